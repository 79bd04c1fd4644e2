"""Implements `swarm log`, which prints the entries of a manager's Raft log from disk.

It reads a copy of the log, so it works whether the manager is running, stopped or without quorum.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import trio

from swarm.actors.store.proposals import ENTRY_ID_BYTES
from swarm.actors.store.snapshots import decode_snapshot
from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import exit_with_error, exit_with_usage_error, fail
from swarm.model.alerts import Alert
from swarm.model.audit import format_record
from swarm.model.changes import AppendAudit
from swarm.model.codec.changes import decode_transactions
from swarm.model.ids import Instant, Version
from swarm.model.objects import NEVER, Node, Service, Task, Volume
from swarm.model.store.store import Store
from swarm.plan.log_descriptions import describe_log_entry
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.default_paths import LOCAL_CONTEXT, get_current_context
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
    """The approximate commit time. It is inferred from the objects that the entry changes, because log entries have no
    timestamp of their own.
    """
    changes: tuple[str, ...]


def show_log(directory: Path, tail: int | None, text: str, as_json: bool) -> None:
    """Print the last entries, or those that contain `text`."""
    start, entries = read_log(directory)
    entries = [entry for entry in entries if entry.index > start.version]
    matching = [entry for entry in _describe_entries(start, entries) if any(text in change for change in entry.changes)]
    for entry in matching[-tail:] if tail else matching:
        if as_json:
            output.write(output.format_json_line(entry))
            continue
        for change in entry.changes:
            output.write(
                output.sanitize(f"{entry.index}  {output.format_time(entry.at) if entry.at else '-':23}  {change}")
                + "\n"
            )


def read_log(directory: Path) -> tuple[Store, Sequence[Entry]]:
    """Return the latest snapshot in a manager's state directory, and its log entries. The first entries may predate the
    snapshot.
    """
    if not (directory / "raft").is_dir():
        if get_current_context() != LOCAL_CONTEXT:
            text = "this command reads the Raft log from a manager's disk, so it does not work from a login"
            exit_with_error(text, hint="run it on a manager; from here, use `swarm events` or `swarm svc history NAME`")
        exit_with_error(
            f"{directory} does not contain a Raft log",
            hint="run it on a manager, or set --state-dir to the state directory of a manager",
        )
    with tempfile.TemporaryDirectory(prefix="swarm-log-") as copy:
        try:
            shutil.copytree(directory / "raft", Path(copy) / "raft", symlinks=True)
            return trio.run(_load_log, Path(copy))
        except OSError as error:
            exit_with_usage_error(f"{directory} cannot be read: {error.strerror}")
        except SwarmError as error:
            fail(error)


async def _load_log(directory: Path) -> tuple[Store, Sequence[Entry]]:
    state, entropy = StateDir(DiskFiles(directory, -1)), SystemEntropy()
    key, *older = state.ensure_data_keys(entropy)
    log = SqliteLogStore(directory / "raft", key, entropy, older)
    recovered, store = await log.open(), Store()
    snapshot = await log.load_snapshot()
    if snapshot is not None:
        store.replace(await decode_snapshot(snapshot.chunks), Version(snapshot.meta.index))
    await log.aclose()
    return store, recovered.entries


def _describe_entries(store: Store, entries: Sequence[Entry]) -> Iterator[LoggedEntry]:
    timestamp = NEVER
    for entry in entries:
        if entry.kind is not EntryKind.NORMAL:
            word = "the managers changed" if entry.kind is EntryKind.MEMBERSHIP else f"term {entry.term}: a new leader"
            yield LoggedEntry(entry.index, entry.term, timestamp, (word,))
            continue
        groups = decode_transactions(entry.data[ENTRY_ID_BYTES:])
        results, events = store.apply(groups, Version(entry.index))
        applied = [
            change for group, refusal in zip(groups, results, strict=True) if refusal is None for change in group
        ]
        records = [change.record for change in applied if isinstance(change, AppendAudit)]
        timestamp = max(
            [timestamp, *(_get_change_time(event.object) for event in events), *(record.at for record in records)]
        )
        if changes := (
            *describe_log_entry(store, events, timestamp),
            *(f"audit: {format_record(record)}" for record in records),
        ):
            yield LoggedEntry(entry.index, entry.term, timestamp, changes)


def _get_change_time(object: object) -> Instant:
    match object:
        case Task(status=status, created_at=created):
            return max(status.applied_at, created)
        case Alert(fired_at=fired, resolved_at=resolved):
            return resolved or fired
        case Service(updated_at=updated):
            return updated
        case Node(changed_at=changed) | Volume(changed_at=changed):
            return changed
    return NEVER
