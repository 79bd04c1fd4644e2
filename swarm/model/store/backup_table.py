"""Holds the store's backup objects. Readers access them as `StoreView.backups`; only the store changes them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, TypeAlias

from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.changes import Kind

BackupObject: TypeAlias = BackupTarget | BackupRepository | Backup | BackupOperation
BACKUP_KINDS: Mapping[type, Kind] = {
    BackupTarget: Kind.BACKUP_TARGET,
    BackupRepository: Kind.BACKUP_REPOSITORY,
    Backup: Kind.BACKUP,
    BackupOperation: Kind.BACKUP_OPERATION,
}


class BackupTable:
    """The tables of backup targets, repositories, backups and operations. Returned collections are live views."""

    __slots__ = ("_backups_by_repository", "_operations_by_repository", "_repositories_by_volume", "_rows")

    def __init__(self) -> None:
        self._rows: dict[Kind, dict[str, Any]] = {kind: {} for kind in BACKUP_KINDS.values()}
        self._backups_by_repository: dict[str, dict[str, Backup]] = {}
        self._operations_by_repository: dict[str, dict[str, BackupOperation]] = {}
        self._repositories_by_volume: dict[str, dict[str, BackupRepository]] = {}

    def get(self, kind: Kind, id: str) -> BackupObject | None:
        """Return the object of one of the `BACKUP_KINDS` that has this store key, or None."""
        return self._rows[kind].get(id)

    def get_target(self, name: str) -> BackupTarget | None:
        return self._rows[Kind.BACKUP_TARGET].get(name)

    def list_targets(self) -> Collection[BackupTarget]:
        return self._rows[Kind.BACKUP_TARGET].values()

    def get_repository(self, id: str) -> BackupRepository | None:
        return self._rows[Kind.BACKUP_REPOSITORY].get(id)

    def list_repositories(self) -> Collection[BackupRepository]:
        return self._rows[Kind.BACKUP_REPOSITORY].values()

    def list_volume_repositories(self, volume: str) -> Collection[BackupRepository]:
        """Return the repositories that hold a volume, including those of its earlier groups and targets."""
        return self._repositories_by_volume.get(volume, {}).values()

    def list_backups(self, repository: str) -> list[Backup]:
        """Return a new list of a repository's backups, newest first."""
        backups = self._backups_by_repository.get(repository, {}).values()
        return sorted(backups, key=_get_backup_order, reverse=True)

    def find_latest_backup(self, repository: str) -> Backup | None:
        """Return a repository's newest backup, or None if it has none."""
        return max(self._backups_by_repository.get(repository, {}).values(), key=_get_backup_order, default=None)

    def get_operation(self, id: str) -> BackupOperation | None:
        return self._rows[Kind.BACKUP_OPERATION].get(id)

    def list_operations(self, repository: str | None = None) -> Collection[BackupOperation]:
        """Return the operations on one repository or on all of them, in order of creation."""
        if repository is None:
            return self._rows[Kind.BACKUP_OPERATION].values()
        return self._operations_by_repository.get(repository, {}).values()

    def dump(self) -> list[BackupObject]:
        """Return all objects, for a snapshot of the store."""
        return [row for rows in self._rows.values() for row in rows.values()]

    def put(self, before: BackupObject | None, after: BackupObject | None) -> None:
        """Insert, replace or remove an object. The fields by which it is indexed never change."""
        row = after or before
        assert row is not None, "a change has an old or a new object"
        rows = self._rows[BACKUP_KINDS[type(row)]]
        if after is None:
            del rows[row.id]
        else:
            rows[row.id] = after
        match row:
            case Backup():
                _update_index(self._backups_by_repository, row.repository, row.id, after)
            case BackupOperation():
                _update_index(self._operations_by_repository, row.repository, row.id, after)
            case BackupRepository():
                for volume in row.volumes:
                    _update_index(self._repositories_by_volume, volume, row.id, after)


def _get_backup_order(backup: Backup) -> tuple[float, str]:
    return backup.at, backup.snapshot


def _update_index(index: dict[str, dict[str, Any]], key: str, id: str, row: object | None) -> None:
    if row is not None:
        index.setdefault(key, {})[id] = row
        return
    del index[key][id]
    if not index[key]:
        del index[key]
