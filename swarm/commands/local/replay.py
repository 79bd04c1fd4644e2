"""Implements `swarm replay`: what the managers decided then, and what the planners of this version decide in the same place."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import trio
from attrs import frozen

from swarm.actors.manager.leader import PLANNERS
from swarm.actors.store.proposals import NUMBER_BYTES
from swarm.actors.store.snapshots import tables_of
from swarm.commands.common import output
from swarm.commands.common.context import checking_usage, stop
from swarm.commands.diagnostics.events import span_of
from swarm.commands.local import backup, log
from swarm.model.codec.changes import decode_groups
from swarm.model.codec.plain import PlainError
from swarm.model.ids import Version
from swarm.model.store.store import Store
from swarm.plan.replay import Replay, Replayed
from swarm.ports.entropy import SystemEntropy
from swarm.raft.messages import Entry, EntryKind


@frozen
class Query:
    """Which decisions are shown. The log is always followed from its beginning."""

    since: str | None
    until: str | None
    text: str
    differences: bool


def show(directory: Path, file: str | None, passphrase: str | None, query: Query, now: float, as_json: bool) -> None:
    """Print the decisions, and how many differ."""
    with checking_usage():
        since, until = span_of("--from", query.since, query.until, now)
    start, entries = log.read(directory)
    if file is not None:
        start = _state_of(file, passphrase)
    entries = [entry for entry in entries if entry.index > start.version]
    if not entries:
        stop(f"the log in {directory} has nothing after change {start.version}, where {file or 'it'} begins")
    if entries[0].index > start.version + 1:
        text = f"the log in {directory} begins with change {entries[0].index}, and {file} ends with {start.version}"
        stop(text, hint="take a later backup, or leave it out to begin with the log")
    found = [
        each
        for each in _replayed(start, entries)
        if (since is None or each.at >= since)
        and (until is None or each.at <= until)
        and (query.text in f"{each.task} {each.then} {each.today}")
    ]
    differing = sum(not each.is_same for each in found)
    shown = [each for each in found if not (query.differences and each.is_same)]
    if as_json:
        output.print_json(shown)
        return
    for each in shown:
        output.write(output.plain(f"{output.time(each.at):23}  {each.task} {each.then}") + "\n")
        if not each.is_same:
            output.write(output.plain(f"{'':23}  {'':{len(each.task)}} today: {each.today}") + "\n")
    output.note(
        f"{output.counted(len(found), 'decision')}; this version decides {differing or 'none'} of them otherwise"
    )


def _state_of(file: str, passphrase: str | None) -> Store:
    header, body = backup.read(file, passphrase)
    store = Store()
    try:
        store.replace(trio.run(tables_of, [body]), Version(header.index))
    except PlainError as error:
        stop(f"{file} cannot be read: {error}")
    return store


def _replayed(start: Store, entries: Sequence[Entry]) -> Iterator[Replayed]:
    replay = Replay(start, [planner() for planner in PLANNERS], SystemEntropy())
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            yield from replay.enter(decode_groups(entry.data[NUMBER_BYTES:]), Version(entry.index))
        elif entry.kind is not EntryKind.MEMBERSHIP:
            replay.new_leader()
    yield from replay.left()
