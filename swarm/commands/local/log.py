"""Implements `swarm log`: what a manager has decided, entry by entry, as its disk has it.

It reads a copy, so the manager may run, be stopped for good, or have lost its quorum.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import trio
from attrs import frozen

from swarm.actors.store.proposals import NUMBER_BYTES
from swarm.actors.store.snapshots import tables_of
from swarm.commands.common import output
from swarm.commands.common.context import fail, stop, usage
from swarm.model.audit import format_record
from swarm.model.changes import AppendAudit
from swarm.model.codec.changes import decode_groups
from swarm.model.ids import Instant, Version
from swarm.model.objects import NEVER, Node, Service, Task, Volume
from swarm.model.store.store import Store
from swarm.plan.log_descriptions import describe_entry
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.files import DiskFiles
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.raft.messages import Entry, EntryKind
from swarm.runtime.errors import SwarmError


@frozen
class LoggedEntry:
    index: int
    term: int
    at: Instant
    """About when it was committed. An entry does not have its time, but most of what changes has."""
    changes: tuple[str, ...]


def show(directory: Path, last: int | None, text: str, as_json: bool) -> None:
    """Print the last entries, or those in which the text occurs."""
    start, entries = read(directory)
    entries = [entry for entry in entries if entry.index > start.version]
    found = [one for one in _described(start, entries) if any(text in change for change in one.changes)]
    for one in found[-last:] if last else found:
        if as_json:
            output.write(output.json_line(one))
            continue
        for change in one.changes:
            output.write(output.plain(f"{one.index}  {output.time(one.at) if one.at else '-':23}  {change}") + "\n")


def read(directory: Path) -> tuple[Store, Sequence[Entry]]:
    """The last snapshot in a manager's state directory, and the entries of its log. The first ones may be older."""
    if not (directory / "raft").is_dir():
        stop(f"{directory} has no log of a manager", hint="--state-dir names the directory of a manager's node")
    with tempfile.TemporaryDirectory(prefix="swarm-log-") as copy:
        try:
            shutil.copytree(directory / "raft", Path(copy) / "raft", symlinks=True)
            return trio.run(_read, Path(copy))
        except OSError as error:
            usage(f"{directory} cannot be read: {error.strerror}")
        except SwarmError as error:
            fail(error)


async def _read(directory: Path) -> tuple[Store, Sequence[Entry]]:
    state, entropy = StateDir(DiskFiles(directory, -1)), SystemEntropy()
    key, *older = state.data_keys(entropy)
    log = SqliteLogStore(directory / "raft", key, entropy, older)
    recovered, store = await log.open(), Store()
    snapshot = await log.load_snapshot()
    if snapshot is not None:
        store.replace(await tables_of(snapshot.chunks), Version(snapshot.meta.index))
    await log.aclose()
    return store, recovered.entries


def _described(store: Store, entries: Sequence[Entry]) -> Iterator[LoggedEntry]:
    at = NEVER
    for entry in entries:
        if entry.kind is not EntryKind.NORMAL:
            word = "the managers changed" if entry.kind is EntryKind.MEMBERSHIP else f"term {entry.term}: a new leader"
            yield LoggedEntry(entry.index, entry.term, at, (word,))
            continue
        groups = decode_groups(entry.data[NUMBER_BYTES:])
        results, events = store.apply(groups, Version(entry.index))
        applied = [
            change for group, refusal in zip(groups, results, strict=True) if refusal is None for change in group
        ]
        records = [change.record for change in applied if isinstance(change, AppendAudit)]
        at = max([at, *(_time(event.object) for event in events), *(record.at for record in records)])
        if changes := (*describe_entry(store, events, at), *(f"audit: {format_record(one)}" for one in records)):
            yield LoggedEntry(entry.index, entry.term, at, changes)


def _time(object: object) -> Instant:
    match object:
        case Task(status=status, created_at=created):
            return max(status.applied_at, created)
        case Service(updated_at=updated):
            return updated
        case Node(changed_at=changed) | Volume(changed_at=changed):
            return changed
    return NEVER
