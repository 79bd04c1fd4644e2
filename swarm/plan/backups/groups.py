"""Finds the groups of volumes that are backed up together, and the repository of each. Pure.

Volumes that are used together form one snapshot, so a policy on one of them covers the whole group.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm.classes import frozen
from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.targets import build_repository_id, build_volume_repository_path
from swarm.model.changes import Transaction
from swarm.model.ids import Instant, Slot, Version
from swarm.model.objects import Service, StoreObject, Volume
from swarm.model.reports.backups import describe_ended_backups
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes
from swarm.plan.slices import Slices
from swarm.plan.store_copy import build_store_copy
from swarm.plan.volumes.colocation import find_colocated_names, find_volume_group


@frozen
class BackupGroup:
    """Volumes that are used together, and one of the targets that they are backed up to."""

    volumes: tuple[Volume, ...]
    """The volumes, sorted by name."""
    target: str
    policies: tuple[BackupPolicy, ...]
    """The volumes' policies that name this target. A backup is made when any is due, and kept while any keeps it."""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple([volume.name for volume in self.volumes])

    @property
    def path(self) -> str:
        """The path of the group's repository within the target."""
        return build_volume_repository_path(self.names)

    @property
    def repository_id(self) -> str:
        return build_repository_id(self.target, self.path)

    @property
    def keeps_before(self) -> Instant:
        """The cutoff time for retention: the group's backups that are older than this never expire."""
        return max(policy.keeps_before for policy in self.policies)


def find_backup_groups(view: StoreView, volume: Volume) -> list[BackupGroup]:
    """Return the volume's group once for each target that a member's policy names, sorted by target."""
    members = find_volume_group(view, volume)
    policies = [member.backup for member in members if member.backup is not None]
    return [
        BackupGroup(members, target, tuple([policy for policy in policies if policy.target == target]))
        for target in sorted({policy.target for policy in policies})
    ]


def list_backup_groups(view: StoreView) -> list[BackupGroup]:
    """Return all groups that have a backup policy."""
    groups: list[BackupGroup] = []
    covered: set[str] = set()
    for volume in view.volumes.all():
        if volume.backup is not None and not volume.is_unlisted and volume.name not in covered:
            groups += find_backup_groups(view, volume)
            covered.update(groups[-1].names)
    return groups


def list_covered_volumes(view: StoreView, service: Service) -> list[str]:
    """Return the sorted names of the backed-up volumes that a change to this service could separate from their group."""
    if not view.backups.list_targets() or not find_local_volumes(service.spec):
        return []
    slots = {Slot(1), *view.slots_of_service(service.id)}
    mounted = {name for slot in slots for name in expand_volume_names(service.spec, service.id, slot)}
    return sorted(find_colocated_names(view, mounted) & _find_backed_up_names(view))


def warn_about_ended_backups(view: StoreView, covered: Sequence[str]) -> list[str]:
    """Return a warning for each volume that `list_covered_volumes` listed before a change, and that has no backups now."""
    remaining = _find_backed_up_names(view) if covered else set()
    return [describe_ended_backups(name) for name in covered if name not in remaining]


def preview_ended_backups(
    objects: Iterable[StoreObject], version: Version, change: Transaction, covered: Sequence[str]
) -> Slices[list[str]]:
    """Return the result that `warn_about_ended_backups` would have after applying a change to a dump of the store."""
    scratch = yield from build_store_copy(objects, version)
    scratch.apply([change], Version(version + 1))
    return warn_about_ended_backups(scratch, covered)


def _find_backed_up_names(view: StoreView) -> set[str]:
    return {name for group in list_backup_groups(view) for name in group.names}
