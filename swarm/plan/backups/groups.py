"""Finds the groups of volumes that are backed up together, and the repository of each. Pure.

Volumes that are used together form one snapshot, so a policy on one of them covers the whole group. A member that no
task has used yet is left out until it has data (`plan/volumes/usage.py`).

The members of a service (`plan/volumes/member_sets.py`) form one group instead, which has no other volumes. Its
repository is that of slot 1, and each snapshot has the volumes of one member.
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
from swarm.plan.backups.recovery_state import is_volume_recovering
from swarm.plan.slices import Slices
from swarm.plan.store_copy import build_store_copy
from swarm.plan.volumes.colocation import find_colocated_names, find_volume_group
from swarm.plan.volumes.member_sets import FIRST_SLOT, MemberSet, find_member_set, list_other_members
from swarm.plan.volumes.usage import has_data, select_used_volumes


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
    first_slot_names: tuple[str, ...] = ()
    """For a member set, the sorted names of slot 1's volumes. `volumes` are then those of the member that was backed up
    last, and `unused` those of the others.
    """

    @property
    def names(self) -> tuple[str, ...]:
        """The `BackupRepository.volumes` of the group's repository."""
        return self.first_slot_names or tuple([volume.name for volume in self.volumes])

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
    if member_set := find_member_set(view, volume.name):
        return _find_member_groups(view, member_set)
    members = tuple([it for it in find_volume_group(view, volume) if find_member_set(view, it.name) is None])
    policies = [member.backup for member in members if member.backup is not None]
    used = select_used_volumes(members)
    unused = tuple([member for member in members if member not in used])
    return [
        BackupGroup(used, target, tuple([policy for policy in policies if policy.target == target]), unused)
        for target in sorted({policy.target for policy in policies})
    ]


def _find_member_groups(view: StoreView, members: MemberSet) -> list[BackupGroup]:
    listed = {it.name: it for it in members.list_volumes(view) if not it.is_unlisted}
    policies = [it.backup for it in listed.values() if it.backup is not None]
    names, groups = tuple(sorted(members.list_names(FIRST_SLOT))), []
    for target in sorted({policy.target for policy in policies}):
        latest = view.backups.find_latest_backup(build_repository_id(target, build_volume_repository_path(names)))
        slots = sorted({slot for name in listed if (slot := members.find_slot(name))})
        options = [tuple([listed[it] for it in sorted(members.list_names(slot)) if it in listed]) for slot in slots]
        volumes = max(
            options,
            key=lambda own: (
                all(has_data(it) and not is_volume_recovering(it) for it in own),
                latest is not None and own[0].name in latest.member_volumes,
            ),
        )
        others = tuple([it for it in listed.values() if it not in volumes])
        groups.append(
            BackupGroup(volumes, target, tuple([it for it in policies if it.target == target]), others, names)
        )
    return groups


def find_repository_group(view: StoreView, repository_id: str, name: str) -> BackupGroup | None:
    """Return the group of the volume `name` that is backed up to this repository, or None."""
    volume = view.volumes.get_by_name(name)
    if (volume is None or volume.is_unlisted) and find_member_set(view, name) is None:
        return None
    return next(
        (it for it in find_backup_groups(view, volume or Volume(name)) if it.repository_id == repository_id), None
    )


def list_backup_groups(view: StoreView, names: Iterable[str] | None = None) -> list[BackupGroup]:
    """Return the groups that have a backup policy: all of them, or those that have it on one of the named volumes."""
    groups: list[BackupGroup] = []
    covered: set[str] = set()
    for volume in view.volumes.all() if names is None else filter(None, map(view.volumes.get_by_name, names)):
        if volume.backup is not None and not volume.is_unlisted and volume.name not in covered:
            groups += find_backup_groups(view, volume)
            covered.update(groups[-1].covered_names)
    return groups


def find_grouped_names(view: StoreView, names: Iterable[str]) -> list[str]:
    """Return the sorted names of these volumes, and of all that may be in a group with one of them."""
    colocated = find_colocated_names(view, names)
    return sorted(colocated.union(*(list_other_members(view, [name]) for name in colocated)))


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
    groups = list_backup_groups(view, find_grouped_names(view, names))
    return {name for group in groups for name in group.covered_names}
