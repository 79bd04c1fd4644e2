"""Finds the groups of volumes that are backed up together, and the repository of each. Pure.

Volumes that are used together form one snapshot, so a policy on one of them covers the whole group. A member that no
task has used yet is left out until it has data (`plan/volumes/usage.py`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm.classes import frozen
from swarm.model.backups.policy import BackupPolicy
from swarm.model.backups.targets import build_repository_id, build_volume_repository_path
from swarm.model.changes import Transaction
from swarm.model.events import Event
from swarm.model.ids import Instant, Slot, Version
from swarm.model.objects import Service, StoreObject, Volume
from swarm.model.reports.backups import describe_ended_backups
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes
from swarm.plan.slices import Slices
from swarm.plan.store_copy import build_store_copy
from swarm.plan.volumes.colocation import find_colocated_names, find_volume_group
from swarm.plan.volumes.usage import select_used_volumes


@frozen
class BackupGroup:
    """Volumes that are used together, and one of the targets that they are backed up to."""

    volumes: tuple[Volume, ...]
    """The volumes, sorted by name."""
    target: str
    policies: tuple[BackupPolicy, ...]
    """The volumes' policies that name this target. A backup is made when any is due, and kept while any keeps it."""
    unused: tuple[Volume, ...] = ()
    """The members that are not in `volumes`, because they have no data while others do."""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple([volume.name for volume in self.volumes])

    @property
    def covered_names(self) -> tuple[str, ...]:
        """The sorted names of the volumes that the policies cover, including those that are not backed up yet."""
        return tuple(sorted([volume.name for volume in (*self.volumes, *self.unused)]))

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
    used = select_used_volumes(members)
    unused = tuple([member for member in members if member not in used])
    return [
        BackupGroup(used, target, tuple([policy for policy in policies if policy.target == target]), unused)
        for target in sorted({policy.target for policy in policies})
    ]


def list_backup_groups(view: StoreView, names: Iterable[str] | None = None) -> list[BackupGroup]:
    """Return the groups that have a backup policy: all of them, or those that have it on one of the named volumes."""
    groups: list[BackupGroup] = []
    covered: set[str] = set()
    for volume in view.volumes.all() if names is None else filter(None, map(view.volumes.get_by_name, names)):
        if volume.backup is not None and not volume.is_unlisted and volume.name not in covered:
            groups += find_backup_groups(view, volume)
            covered.update(groups[-1].covered_names)
    return groups


def list_regrouped_volumes(event: Event) -> list[str | None]:
    """Return the volumes whose groups a change to a service may alter. None stands for those of a templated name."""
    if not event.alters(Service, lambda it: it.spec):
        return []
    specs = [it.spec for it in (event.before, event.after) if isinstance(it, Service)]
    sources = sorted({source for spec in specs for source in find_local_volumes(spec)})
    return [None] if any("{{" in source for source in sources) else [*sources]


def list_covered_volumes(view: StoreView, service: Service) -> list[str]:
    """Return the sorted names of the backed-up volumes that a change to this service could separate from their group."""
    if not view.backups.list_targets() or not find_local_volumes(service.spec):
        return []
    slots = {Slot(1), *view.slots_of_service(service.id)}
    mounted = {name for slot in slots for name in expand_volume_names(service.spec, service.id, slot)}
    return sorted(_find_backed_up_names(view, mounted))


def warn_about_ended_backups(view: StoreView, covered: Sequence[str]) -> list[str]:
    """Return a warning for each volume that `list_covered_volumes` listed before a change, and that has no backups now."""
    remaining = _find_backed_up_names(view, covered)
    return [describe_ended_backups(name) for name in covered if name not in remaining]


def preview_ended_backups(
    objects: Iterable[StoreObject], version: Version, change: Transaction, covered: Sequence[str]
) -> Slices[list[str]]:
    """Return the result that `warn_about_ended_backups` would have after applying a change to a dump of the store."""
    scratch = yield from build_store_copy(objects, version)
    scratch.apply([change], Version(version + 1))
    return warn_about_ended_backups(scratch, covered)


def _find_backed_up_names(view: StoreView, names: Iterable[str]) -> set[str]:
    """Return the names that a policy covers, among these volumes and those that are used together with them."""
    groups = list_backup_groups(view, sorted(find_colocated_names(view, names)))
    return {name for group in groups for name in group.covered_names}
