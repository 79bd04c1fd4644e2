"""Decides which backups hold a volume's current data, and which of them is the newest. Pure.

A repository is named after its volumes, so it may also hold the backups of another cluster (`writers.py`) and of earlier
data under the same name (`plan/volumes/lineage.py`). Those are *other data*: they can be restored by their IDs, but they
never expire, displace no backup, and satisfy no schedule.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.changes import Kind
from swarm.model.store.view import StoreView
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.consumers import list_untracked_mounts
from swarm.plan.volumes.lineage import get_lineage
from swarm.plan.volumes.lineage import get_recorded_lineage as get_recorded_lineage
from swarm.plan.volumes.lineage import has_other_lineage as has_other_lineage


def list_lineages(view: StoreView, names: Iterable[str]) -> tuple[str, ...]:
    """Return the `Backup.lineages` of a backup of these volumes that is made now."""
    lineages = ["" if volume is None else get_lineage(volume) for volume in map(view.volumes.get_by_name, names)]
    return tuple(lineages) if all(lineages) else ()


def map_restored_lineages(view: StoreView, restore: BackupOperation) -> dict[str, str]:
    """Return the lineage that a restore's backup records for each volume that is restored under its own name."""
    repository = view.backups.get_repository(restore.repository)
    backup = view.backups.get(Kind.BACKUP, f"{restore.repository}@{restore.snapshot}")
    if repository is None or not isinstance(backup, Backup):
        return {}
    names = [name for name, to in zip(repository.volumes, restore.destinations, strict=False) if name == to]
    return {name: get_recorded_lineage(view, backup, name) for name in names}


def is_other_data(view: StoreView, repository: BackupRepository, backup: Backup) -> bool:
    """Return whether another cluster made the backup, or one of its volumes has another lineage now."""
    return backup.is_foreign or any(has_other_lineage(view, backup, name) for name in repository.volumes)


def is_current(view: StoreView, backup: Backup) -> bool:
    """Return whether the backup is an undamaged backup of the current data."""
    repository = view.backups.get_repository(backup.repository)
    return not backup.is_damaged and (repository is None or not is_other_data(view, repository, backup))


def has_member_history(view: StoreView, name: str) -> bool:
    """Return whether the volume's newest backup is that of a service's members, and of the volume's current data."""
    latest = filter(
        None, (view.backups.find_latest_backup(it.id) for it in view.backups.list_volume_repositories(name))
    )
    backup = max(latest, key=lambda it: it.at, default=None)
    return backup is not None and bool(backup.member_volumes) and not has_other_lineage(view, backup, name)


def find_abandoned_member(view: StoreView, names: Iterable[str]) -> str:
    """Return the volume among these that has the backups of members whose service was removed, or an empty string.

    It must not be backed up. The member may have been behind or empty, and would displace the backups of the others.
    """
    for name in names:
        is_candidate = has_member_history(view, name) and not find_consumer_services(view, name)
        if is_candidate and not any(list_untracked_mounts(view, name)):
            return name
    return ""


def describe_backup(view: StoreView, repository: BackupRepository, backup: Backup) -> str:
    """Return a few words on what sets a backup apart from a good one of the current data, and on its member, or ""."""
    notes = {
        "damaged": backup.is_damaged,
        "may be damaged": repository.needs_repair and not backup.is_damaged,
        "other cluster": backup.is_foreign,
        "earlier data": not backup.is_foreign and is_other_data(view, repository, backup),
        f"from {', '.join(backup.member_volumes)}": bool(backup.member_volumes),
    }
    return ", ".join(note for note, applies in notes.items() if applies)
