"""Implements `swarm replay`, which compares the managers' past decisions with the decisions that this version's
planners would make.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import trio

from swarm.actors.manager.leader import PLANNERS
from swarm.actors.store.proposals import ENTRY_ID_BYTES
from swarm.actors.store.snapshots import decode_snapshot
from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import exit_with_error, report_usage_errors
from swarm.commands.diagnostics.events import parse_time_range
from swarm.commands.local import backup, log
from swarm.model.codec.changes import decode_transactions
from swarm.model.codec.plain import CodecError
from swarm.model.ids import Version
from swarm.model.store.store import Store
from swarm.model.text.quantities import pluralize
from swarm.plan.replay import DecisionComparison, RaftLogReplay
from swarm.ports.entropy import SystemEntropy
from swarm.raft.messages import Entry, EntryKind


@frozen
class ReplayQuery:
    """Selects the decisions to show. The log is always replayed from its beginning."""

    since: str | None
    until: str | None
    text: str
    differences: bool


def show_replay(
    directory: Path, file: str | None, passphrase: str | None, query: ReplayQuery, now: float, as_json: bool
) -> None:
    """Print the decisions, and how many of them this version would make differently."""
    with report_usage_errors():
        since, until = parse_time_range("--from", query.since, query.until, now)
    start, entries = log.read_log(directory)
    if file is not None:
        start = _load_backup_state(file, passphrase)
    entries = [entry for entry in entries if entry.index > start.version]
    if not entries:
        exit_with_error(
            f"the log in {directory} has no entries to replay after change {start.version} "
            f"(the starting point taken from {file or 'the log'})"
        )
    if entries[0].index > start.version + 1:
        text = (
            f"the log in {directory} begins with change {entries[0].index}, but the backup {file} ends with change "
            f"{start.version}"
        )
        exit_with_error(text, hint="use a later backup, or omit the backup to replay from the start of the log")
    decisions = [
        decision
        for decision in _replay_entries(start, entries)
        if (since is None or decision.at >= since)
        and (until is None or decision.at <= until)
        and (query.text in f"{decision.task} {decision.then} {decision.today}")
    ]
    differing = sum(not decision.is_same for decision in decisions)
    selected = [decision for decision in decisions if not (query.differences and decision.is_same)]
    if as_json:
        output.print_json(selected)
        return
    for decision in selected:
        output.write(output.sanitize(f"{output.format_time(decision.at):23}  {decision.task} {decision.then}") + "\n")
        if not decision.is_same:
            output.write(output.sanitize(f"{'':23}  {'':{len(decision.task)}} today: {decision.today}") + "\n")
    output.note(
        f"{pluralize(len(decisions), 'decision')}; this version would make {differing or 'none'} of them differently"
    )


def _load_backup_state(file: str, passphrase: str | None) -> Store:
    header, body = backup.read_backup(file, passphrase)
    store = Store()
    try:
        store.replace(trio.run(decode_snapshot, [body]), Version(header.index))
    except CodecError as error:
        exit_with_error(f"{file} cannot be read: {error}")
    return store


def _replay_entries(start: Store, entries: Sequence[Entry]) -> Iterator[DecisionComparison]:
    replay = RaftLogReplay(start, [planner() for planner in PLANNERS], SystemEntropy())
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            yield from replay.apply_entry(decode_transactions(entry.data[ENTRY_ID_BYTES:]), Version(entry.index))
        elif entry.kind is not EntryKind.MEMBERSHIP:
            replay.restart_planners()
    yield from replay.iter_unmatched_decisions()
