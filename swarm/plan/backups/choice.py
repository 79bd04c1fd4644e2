"""Chooses the backup to restore when the user has named none, and says when that choice is in doubt. Pure.

The newest snapshot is not always the right one: it may be damaged, a stale twin may have made it, or it may hold the empty
database of a reinstallation. A choice that passes over other data is never silent.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Protocol

from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import BackupTarget
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size
from swarm.plan.backups.schedule import is_misdated
from swarm.plan.backups.series import get_recorded_lineage, has_other_lineage
from swarm.plan.backups.writers import CLUSTER_TAG, find_sole_writer_time, get_snapshot_writer
from swarm.plan.volumes.lineage import resolve_lineage

DOUBT_WINDOW_S = 30 * 86400.0
"""Seconds by which other data may be older than the chosen backup, and still be what the user means."""
SOLE_WRITER_TAG = "sole-since"
"""The tag of a backup of the cluster's state that holds `find_sole_writer_time`, as a Unix time."""


class TaggedSnapshot(Protocol):
    """A snapshot in the `cluster` repository."""

    @property
    def at(self) -> Instant: ...
    @property
    def tags(self) -> Mapping[str, str]: ...


def choose_volume_backup(view: StoreView, name: str, backups: Iterable[Backup], now: Instant | None) -> Backup | None:
    """Return the newest of a volume's backups, or None if there is none.

    A backup that is damaged, foreign, of another lineage or misdated is chosen only if there is no better one.
    """

    def rank(backup: Backup) -> tuple[list[bool], Instant, str]:
        flaws = backup.is_damaged, backup.is_foreign, has_other_lineage(view, backup, name), is_misdated(backup.at, now)
        return [not flaw for flaw in flaws], backup.at, backup.id

    return max(backups, key=rank, default=None)


def find_rival_backup(view: StoreView, name: str, chosen: Backup, backups: Iterable[Backup]) -> Backup | None:
    """Return the backup of other data that the user may mean instead of `chosen`, or None.

    Each lineage and foreign writer is represented by its newest backup, and the largest of these is returned.
    """
    volume = view.volumes.get_by_name(name)

    def identify(backup: Backup) -> tuple[str, str | None]:
        recorded = get_recorded_lineage(view, backup, name)
        lineage = recorded if volume is None else resolve_lineage(volume, recorded)
        return lineage, backup.writer if backup.is_foreign else None

    def is_earlier_state(backup: Backup) -> bool:
        recorded = get_recorded_lineage(view, backup, name)
        return backup.at < chosen.at and bool(recorded) and recorded == get_recorded_lineage(view, chosen, name)

    recent = [
        it for it in backups if it.at > chosen.at - DOUBT_WINDOW_S and not (it.is_damaged or is_earlier_state(it))
    ]
    newest = {identify(backup): backup for backup in sorted(recent, key=lambda it: it.at)}
    newest.pop(identify(chosen), None)
    return max(newest.values(), key=lambda it: (it.size_bytes, it.at), default=None)


def may_be_empty_successor(view: StoreView, name: str, chosen: Backup, rival: Backup) -> bool:
    """Return whether `chosen` looks like the backup of a volume that has started over where `rival` has its data."""
    lineages = {get_recorded_lineage(view, backup, name) for backup in (chosen, rival)}
    return len(lineages) > 1 and rival.at < chosen.at and rival.size_bytes > chosen.size_bytes


def describe_passed_over_backups(view: StoreView, name: str, chosen: Backup, backups: Sequence[Backup]) -> str:
    """Return a warning about the backups that the choice of `chosen` has passed over, or an empty string."""
    notes = []
    if damaged := [it for it in backups if it.is_damaged and it.at > chosen.at and not it.is_foreign]:
        notes.append(f"the newer backup {summarize_backup(max(damaged, key=lambda it: it.at))} of {name} is damaged")
    if rival := find_rival_backup(view, name, chosen, backups):
        source = "from another cluster" if rival.is_foreign else "of other data"
        notes.append(
            f"volume {name} also has backup {summarize_backup(rival)} {source}; to use it, run "
            f"`swarm volume restore {name} --backup {rival.snapshot}`"
        )
    return "; ".join(notes)


def describe_flawed_successor(name: str, chosen: Backup, backups: Sequence[Backup]) -> str:
    """Return a warning if a restore to a time may have passed over the backup after `chosen`, or an empty string."""
    successor = min((it for it in backups if it.at > chosen.at), key=lambda it: it.at, default=None)
    if successor is None or (successor.is_damaged, successor.is_foreign) <= (chosen.is_damaged, chosen.is_foreign):
        return ""
    flaw = "damaged" if successor.is_damaged else "from another cluster"
    return f"the next backup of {name}, {summarize_backup(successor)}, is {flaw}"


def summarize_backup(backup: Backup) -> str:
    """Return a backup's ID, time and size."""
    return f"{backup.snapshot} ({format_utc(backup.at)}, {format_size(backup.size_bytes)})"


def format_utc(at: Instant) -> str:
    """Format a time as `--at` accepts it."""
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%SZ}"


def format_sole_writer_tag(view: StoreView, target: BackupTarget) -> dict[str, str]:
    """Return the tag by which `find_rival_cluster_backup` knows which other writers an operator has already dismissed."""
    return {SOLE_WRITER_TAG: str(math.floor(find_sole_writer_time(view, target)))}


def find_rival_cluster_backup(chosen: TaggedSnapshot, snapshots: Sequence[TaggedSnapshot]) -> TaggedSnapshot | None:
    """Return the newest backup of another cluster that a recovery from `chosen` would ignore, or None if there is no doubt.

    `snapshots` is sorted newest first. The storage cannot tell which of two clusters is the real one. A twin that wrote
    after production looks just like an old server that wrote after its successor.
    """
    writer, cluster = get_snapshot_writer(chosen.tags), chosen.tags.get(CLUSTER_TAG)
    first_at = min(it.at for it in (chosen, *snapshots) if get_snapshot_writer(it.tags) == writer)
    tag = chosen.tags.get(SOLE_WRITER_TAG, "")
    sole_since = float(tag) if tag.isdecimal() else NEVER
    for other in snapshots:
        if get_snapshot_writer(other.tags) in ("", writer) or not 0 <= chosen.at - other.at < DOUBT_WINDOW_S:
            continue
        # Skip the other cluster's backup if the operator has already chosen between the two clusters, by running a
        # recovery or by taking the target back from a twin. A new cluster that claims the target does not count as such
        # a choice, because it may be a reinstallation that lacks the data.
        is_related = other.tags.get(CLUSTER_TAG) == cluster or writer != cluster
        if not (is_related and math.floor(other.at) <= max(first_at, sole_since)):
            return other
    return None


def describe_cluster_doubt(chosen: TaggedSnapshot, rival: TaggedSnapshot) -> tuple[str, str]:
    """Return an error and a hint that make the operator choose between the backups of two clusters."""

    def describe(snapshot: TaggedSnapshot) -> str:
        cluster = snapshot.tags.get(CLUSTER_TAG, "")
        copy = "" if get_snapshot_writer(snapshot.tags) == cluster else "a recovered copy of "
        return f"{copy}cluster {cluster}"

    text = (
        f"two clusters have written to this target: {describe(chosen)} until {format_utc(chosen.at)}, and "
        f"{describe(rival)} until {format_utc(rival.at)}"
    )
    return (
        text,
        f"choose the first with `--at {format_utc(chosen.at)}`, or the second with `--at {format_utc(rival.at)}`",
    )
