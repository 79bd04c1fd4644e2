"""Checks the backups of one volume against the rows that its database has acknowledged, on any number of clusters.

    1. A backup that is listed as healthy restores, and holds the rows that were acknowledged before its time.
    2. Without `--backup`, a restore returns the rows of the cluster's own newest backup of its database, which is not
       empty. It may instead refuse, and name that backup among those to choose from.
    3. A backup is deleted only by the cluster that made it, and only if that cluster has a later one of the same database.

Damage to the bucket cannot be known before the cluster has looked. A cluster has had its chance once it has run
`swarm backup-target check` after the damage, whatever the result. Until then, rule 1 demands no restore of it.

This is a test oracle. It knows nothing of the cluster's state or design, and must never be loosened to fit them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from math import inf

from attrs import frozen

Rows = frozenset[str]
VOLUME_REPOSITORIES = "volumes/"
"""The directory in the bucket that has the backups of volumes."""


@frozen
class Snapshot:
    """A restic snapshot in the bucket."""

    repository: str
    maker: str
    """The name of the cluster that uploaded it."""
    saved_at: float


class BackupLedger:
    """The record of one sequence: each cluster's rows over time, and the snapshots in the bucket."""

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.snapshots: dict[str, Snapshot] = {}
        """The snapshots that were in the bucket at the last look, by short ID."""
        self._known: dict[str, Snapshot] = {}
        """Every snapshot that was ever seen."""
        self._timelines: defaultdict[str, list[tuple[float, Rows]]] = defaultdict(list)
        self._excused: set[str] = set()
        self._condemned: set[str] = set()
        self._informed: set[str] | None = None
        """The clusters that have run a check since the latest damage, or None if there was no damage."""

    # --- rows ------------------------------------------------------------------------------------------------------
    def record_rows(self, cluster: str, rows: Iterable[str], at: float) -> None:
        """Record all rows that a cluster has acknowledged. Pass none while the operator replaces its database."""
        self._timelines[cluster].append((at, frozenset(rows)))

    def find_rows(self, cluster: str, at: float = inf) -> Rows:
        return next((rows for since, rows in reversed(self._timelines[cluster]) if since < at), Rows())

    def count_rows(self) -> int:
        return len({row for timeline in self._timelines.values() for _, rows in timeline for row in rows})

    def excuse_rows(self, rows: Iterable[str]) -> None:
        """Record rows that no backup must hold, because the operator was told that their directory is not backed up."""
        self._excused.update(rows)

    # --- damage ----------------------------------------------------------------------------------------------------
    @property
    def was_damaged(self) -> bool:
        return self._informed is not None

    def record_damage(self, remaining: Mapping[str, Snapshot]) -> None:
        """Record damage to the bucket, after which it has the `remaining` snapshots."""
        self._informed = set()
        self.snapshots = {id: snapshot for id, snapshot in self.snapshots.items() if id in remaining}

    def condemn(self, ids: Iterable[str]) -> None:
        """Allow the deletion of backups that are listed as damaged, because the operator is about to ask for it."""
        self._condemned.update(ids)

    def record_check(self, cluster: str) -> None:
        if self._informed is not None:
            self._informed.add(cluster)

    def is_informed(self, cluster: str) -> bool:
        """Return whether the cluster has had its chance to notice all damage."""
        return self._informed is None or cluster in self._informed

    # --- rules -----------------------------------------------------------------------------------------------------
    def find_newest(self, cluster: str) -> str:
        """Return the ID of the cluster's own newest backup of its current database in the bucket, or an empty string."""
        own = [
            (snapshot.saved_at, id)
            for id, snapshot in self.snapshots.items()
            if snapshot.maker == cluster and snapshot.repository.startswith(VOLUME_REPOSITORIES)
            if not self._is_other_database(cluster, snapshot.saved_at, inf)
        ]
        return max(own, default=(0.0, ""))[1]

    def check_restore(self, occasion: str, id: str, at: float, found: Collection[str] | None) -> None:
        """Check the rows of a restored backup that was made at `at`. `found` is None if the restore failed."""
        owed = self.find_rows(self._known[id].maker, at) - self._excused if id in self._known else Rows()
        if found is None:
            self.fail(f"not restorable: {occasion} fails")
        elif missing := owed.difference(found):
            self.fail(f"lost rows: {occasion} lacks {len(missing)} of the {len(owed)} rows from before backup {id}")

    def check_not_empty(self, cluster: str, at: float, found: Collection[str]) -> None:
        """Check the newest backup of a healthy volume, for which a warning in the past is no excuse."""
        if self.find_rows(cluster, at) and not found:
            self.fail(f"empty: {cluster} shows a backup as healthy that has none of its rows")

    def check_bucket(self, snapshots: Mapping[str, Snapshot], deleters: Mapping[str, str]) -> None:
        """Compare the bucket with the last look. `deleters` has the cluster that deleted each missing snapshot."""
        self._known |= snapshots
        for id, gone in self.snapshots.items():
            if id in snapshots or id in self._condemned:
                continue
            deleter, backup = deleters.get(id, "an unknown cluster"), f"backup {id} in {gone.repository}"
            if deleter != gone.maker:
                self.fail(f"deleted: {deleter} deleted {backup}, which {gone.maker} had made")
            elif not any(self._is_successor(other, gone) for other in snapshots.values()):
                self.fail(f"deleted: {deleter} deleted {backup}, and has no later backup of that data")
        self.snapshots = dict(snapshots)

    def _is_successor(self, later: Snapshot, earlier: Snapshot) -> bool:
        if (later.maker, later.repository) != (earlier.maker, earlier.repository) or later.saved_at < earlier.saved_at:
            return False
        is_of_volume = earlier.repository.startswith(VOLUME_REPOSITORIES)
        return not (is_of_volume and self._is_other_database(earlier.maker, earlier.saved_at, later.saved_at))

    def _is_other_database(self, cluster: str, earlier: float, later: float) -> bool:
        before, after = (self.find_rows(cluster, at) - self._excused for at in (earlier, later))
        return bool(before and after and before.isdisjoint(after))

    def fail(self, text: str) -> None:
        """Record a violation, unless it is already recorded."""
        if text not in self.violations:
            self.violations.append(text)
