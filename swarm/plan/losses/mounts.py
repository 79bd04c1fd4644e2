"""Lists the data that services would no longer find after a change to their specs. Pure.

`list_mount_losses` compares, for each path at which a service has data, what is there before and after the change:

    afterward                                               reported    needs a confirmation
    the same directory                                      no
    an empty or unknown directory, or no mount              yes         yes
    other existing data, as after a rollback                yes         no
    no service, and the data is in a named volume or path   yes         no
    no service, and the data is in an anonymous volume      yes         yes

A new service is compared with the one that it appears to replace, so that a rename is treated like any other change.
Read-only mounts, disposable volumes and directories that are known to be empty are never reported.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial

from swarm.classes import frozen
from swarm.model.ids import Slot
from swarm.model.image import to_familiar_name
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.reports.losses import DataLoss, LossKind, limit_losses
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.model.store.view import StoreView
from swarm.model.users import User, owns_stack
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import RETENTION_DAYS, DataMount
from swarm.plan.losses.constraints import find_excluded_databases
from swarm.plan.losses.locations import (
    Location,
    LocationKind,
    get_mounts,
    list_records,
    locate_record,
    map_locations,
    resolve_path,
)
from swarm.plan.volumes.left_behind import find_excluded_files
from swarm.plan.volumes.placement import has_task_ever_run
from swarm.plan.volumes.usage import has_data

SAME_STOP_S = 1.0
"""Seconds within which the records of one task's mounts all show its stop."""


@frozen
class _MountedData:
    """Data that a service has at a mount point before the change."""

    service_name: str
    slot: Slot
    target: str
    location: Location
    content: DirectoryContent

    def __str__(self) -> str:
        return f"{self.content.description if self.content.is_database else 'data'} in {self.location}"


def list_mount_losses(
    view: StoreView,
    specs: Sequence[ServiceSpec],
    obsolete: Sequence[Service] = (),
    *,
    kept: Collection[str] = (),
    user: User | None = None,
) -> tuple[DataLoss, ...]:
    """Return the data that is left behind or hidden if `specs` are created or updated.

    `obsolete` are the services that the change no longer lists. They are removed, unless `kept` has their names. `user` is
    the author, if the change creates services. The result describes the directories that `specs` mount, so show it only
    after the specs have been authorized.
    """
    losses: list[DataLoss] = []
    replaced: set[str] = set()
    orphans = cache(partial(_group_orphaned_records, view, user))
    for spec in specs:
        if (service := view.get_service_by_name(spec.name)) is not None:
            is_same = (get_mounts(service.spec), service.spec.labels) == (get_mounts(spec), spec.labels)
            before = [] if is_same else _list_service_data(view, service)
        elif service := _find_renamed_service(spec, [it for it in obsolete if it.spec.name not in replaced]):
            replaced.add(service.spec.name)
            before = _list_service_data(view, service)
        else:
            before = _list_orphaned_data(view, spec, orphans)
        losses += _compare_mounts(view, before, spec)
        if service is not None and before:
            losses += _find_covered_directories(view, before, service.spec, spec)
    for service in obsolete:
        if service.spec.name not in replaced and service.spec.name not in kept:
            losses += _describe_removal(view, _list_service_data(view, service), specs)
    if created := [it for it in specs if STACK_LABEL in it.labels and view.get_service_by_name(it.name) is None]:
        losses += _find_forgotten_databases(view, specs, created, orphans())
    losses += find_excluded_databases(view, specs, [service.spec.name for service in obsolete])
    losses += find_excluded_files(view, specs)
    return limit_losses(losses)


def _list_service_data(view: StoreView, service: Service) -> list[_MountedData]:
    spec, read_content = service.spec, cache(partial(_read_content, view))
    recorded_slots = {record.slot for record in view.data_mounts.list_for_service(spec.name)}
    started_slots = {
        task.slot
        for task in (view.tasks_of_service(service.id) if get_mounts(spec) else ())
        if has_task_ever_run(task) and get_mounts(view.spec_of(task) or spec) == get_mounts(spec)
    }
    found: dict[tuple[str, Location], _MountedData] = {}
    for slot in sorted(recorded_slots | started_slots) or [Slot(1)]:
        for target, location in map_locations(view, spec, slot).items():
            content = read_content(location)
            # Nothing is reported about CSI volumes and network shares, nor by older nodes. A host path without a report
            # may be a socket or a configuration file, and a job's anonymous volume is scratch space.
            is_volume = location.kind is LocationKind.VOLUME or (
                location.kind is LocationKind.ANONYMOUS and not is_job(spec)
            )
            if content is None and is_volume and slot in started_slots:
                content = DirectoryContent.UNKNOWN
            if location.is_written and content is not None and content is not DirectoryContent.EMPTY:
                found.setdefault((target, location), _MountedData(spec.name, slot, target, location, content))
    return list(found.values())


def _read_content(view: StoreView, location: Location) -> DirectoryContent | None:
    """Return the most valuable content that any node has at a location, or None if it is not known to exist."""
    if records := list_records(view, location):
        return max(records, key=lambda record: (record.is_database, record.has_data)).content
    volume = view.volumes.get_by_name(location.name) if location.path == "/" else None
    return DirectoryContent.UNKNOWN if volume is not None and has_data(volume) else None


def _find_renamed_service(spec: ServiceSpec, obsolete: Iterable[Service]) -> Service | None:
    """Return the obsolete service that is most like a new one, if any has the same image or a mount point in common."""

    def measure_likeness(service: Service) -> tuple[int, bool, int]:
        old, new = get_mounts(service.spec), get_mounts(spec)
        targets = {mount.target for mount in old if not mount.read_only} & {mount.target for mount in new}
        is_same_image = _get_image_name(service.spec) == _get_image_name(spec)
        return sum(mount in new for mount in old if mount.target in targets), is_same_image, len(targets)

    best = max(obsolete, key=measure_likeness, default=None)
    return best if best is not None and any(measure_likeness(best)) else None


def _get_image_name(spec: ServiceSpec) -> str:
    runtime = spec.task.runtime
    return (
        to_familiar_name(runtime.image.partition("@")[0]).rpartition(":")[0]
        if isinstance(runtime, ContainerSpec)
        else ""
    )


def _group_orphaned_records(view: StoreView, user: User | None) -> dict[str, list[DataMount]]:
    """Return the records that removed services of stacks have left, by the service's key in its Compose file."""
    groups: dict[str, list[DataMount]] = {}
    for record in view.data_mounts.all():
        if record.stack and view.get_service_by_name(record.service_name) is None and _is_visible(record, user):
            groups.setdefault(record.service_name.removeprefix(f"{record.stack}_"), []).append(record)
    return groups


def _is_visible(record: DataMount, user: User | None) -> bool:
    """Return True if the user may learn of the directory. Every user can list the named volumes of all stacks."""
    return user is None or owns_stack(user, record.stack) or locate_record(record).kind is LocationKind.VOLUME


def _list_orphaned_data(
    view: StoreView, spec: ServiceSpec, group_orphans: Callable[[], Mapping[str, Sequence[DataMount]]]
) -> list[_MountedData]:
    """Return the data left by a removed service of the same name, whose stack may have had another name."""
    stack = spec.labels.get(STACK_LABEL, "")
    # Outside a stack, names such as `test` are reused for unrelated services, so only a database counts.
    own = view.data_mounts.list_for_service(spec.name)
    records = [record for record in own if record.stack == stack and (stack or record.is_database)]
    if stack and not records:
        namesakes = group_orphans().get(spec.name.removeprefix(f"{stack}_"), ())
        records = [record for record in namesakes if _is_renamed_with_stack(view, record, spec)]
    stopped_at = {record.slot: record.last_used_at for record in sorted(records, key=lambda it: it.last_used_at)}
    # A name that only the node can expand cannot be compared with a record.
    opaque = {target for target, it in map_locations(view, spec, Slot(0)).items() if "{{" in it.owner + it.path}
    return [
        _MountedData(record.service_name, record.slot, record.target, locate_record(record), record.content)
        for record in records
        if record.last_used_at >= stopped_at[record.slot] - SAME_STOP_S
        if record.target not in opaque and _is_unclaimed_data(view, record)
    ]


def _find_forgotten_databases(
    view: StoreView,
    specs: Sequence[ServiceSpec],
    created: Sequence[ServiceSpec],
    orphans: Mapping[str, Sequence[DataMount]],
) -> Iterator[DataLoss]:
    """Yield a loss for each unused database of a removed service, whose stack now gets services with other names.

    The removed service's spec is gone, so it is unknown which of the `created` services replaces it, if any.
    """
    stack, names = created[0].labels[STACK_LABEL], {spec.name for spec in specs}
    targets = {mount.target for spec in created for mount in get_mounts(spec)}
    records = [it for group in orphans.values() for it in group if it.stack == stack and it.service_name not in names]
    unused = {locate_record(it): it for it in records if it.is_database and _is_unclaimed_data(view, it)}
    for location, record in unused.items():
        if any(location in map_locations(view, spec, record.slot).values() for spec in specs):
            continue
        remedy = f"keep the name {record.service_name}" if record.is_anonymous else f"mount {location} there"
        text = (
            f"the removed service {record.service_name} had {record.content.description} at {record.target}, in "
            f"{location}, which no service of stack {stack} mounts; to keep using the data, {remedy}"
        )
        is_replaced = record.target in targets or len(created) == len(specs)
        volume = view.volumes.get_by_name(record.source)
        if is_replaced or volume is None or not volume.removed_id:
            yield DataLoss(LossKind.LEFT_BEHIND, created[0].name, text, needs_confirmation=is_replaced)


def _is_renamed_with_stack(view: StoreView, record: DataMount, spec: ServiceSpec) -> bool:
    """Return True if another stack's service mounted this data as `spec` would, apart from the stack's name."""
    new = map_locations(view, spec, record.slot).get(record.target)
    if not record.is_anonymous:
        return new is not None and new.name == spec.labels[STACK_LABEL] + record.source.removeprefix(record.stack)
    # Many stacks have a service named `db`. One that mounts a volume or path is not this one.
    return record.is_database and not any(mount.source and not mount.read_only for mount in get_mounts(spec))


def _is_unclaimed_data(view: StoreView, record: DataMount) -> bool:
    """Return True for local data that no other service has taken over. `volume rm` leaves the data on its node, so a
    removed volume still counts if it holds a database.
    """
    if not record.has_data or record.is_read_only or record.is_disposable or record.is_shared:
        return False
    volume = view.volumes.get_by_name(record.source)
    # A removed service's revisions remain until its tasks have stopped.
    is_claimed = any(map(view.service, view.volumes.list_consumer_services(record.source)))
    return volume is None or not (is_claimed or (volume.removed_id and not record.is_database))


def _compare_mounts(view: StoreView, before: Sequence[_MountedData], spec: ServiceSpec) -> Iterator[DataLoss]:
    old_locations = {data.location for data in before}
    for data in before:
        locations = map_locations(view, spec, data.slot)
        new = resolve_path(locations, data.target)
        if new == data.location:
            continue
        moved_to = next((target for target, location in locations.items() if location == data.location), "")
        is_covered = data.location.kind is LocationKind.ANONYMOUS and data.service_name == spec.name and new is not None
        kind = LossKind.HIDDEN if moved_to or is_covered else LossKind.LEFT_BEHIND
        if moved_to and _had_data_at(view, spec.name, data.location, moved_to):
            text = f"service {spec.name} mounts {data.location} at {moved_to} again, and no longer at {data.target}"
            yield DataLoss(kind, spec.name, text, needs_confirmation=False)
        elif not moved_to and new is not None and _is_other_data(view, data, new, spec.name, old_locations):
            text = f"service {spec.name} switches {data.target} to the existing data in {new}, and leaves behind {data}"
            yield DataLoss(kind, spec.name, text, needs_confirmation=False)
        else:
            yield DataLoss(kind, spec.name, _describe_empty_start(view, data, spec.name, new, moved_to))


def _had_data_at(view: StoreView, service_name: str, location: Location, target: str) -> bool:
    records = list_records(view, location)
    return any(it.has_data and (it.service_name, it.target) == (service_name, target) for it in records)


def _is_other_data(
    view: StoreView, data: _MountedData, new: Location, service_name: str, old_locations: Collection[Location]
) -> bool:
    """Return True if the new location holds something that can take the place of `data`."""
    content = _read_content(view, new)
    if content in (None, DirectoryContent.EMPTY) or (data.content.is_database and content is DirectoryContent.FILES):
        return False
    # What the service has written for another path, or above or below this one, does not have the expected layout.
    is_rearranged = new in old_locations or (bool(new.name) and new.name == data.location.name)
    return not is_rearranged or _had_data_at(view, service_name, new, data.target)


def _describe_empty_start(view: StoreView, data: _MountedData, name: str, new: Location | None, moved_to: str) -> str:
    old, is_renamed = data.location, data.service_name != name
    if moved_to:
        change = f"which would be mounted at {moved_to} instead"
    elif new is None or new.kind is LocationKind.ANONYMOUS:
        change = "which would no longer be mounted"
    else:
        change = f"and {new} would take its place"
    if old.kind is LocationKind.ANONYMOUS:
        undo = f"keep the name {data.service_name}" if is_renamed else "leave this mount point as it is"
        record = max(list_records(view, old), key=lambda record: record.recency, default=None)
        volume = new.name if new is not None and new.name else "NAME"
        copy = f"swarm volume export {record.short_source} | swarm volume import {volume} -" if record else ""
        remedy = f"{undo}, or stop the service and copy the data first with `{copy}`" if copy else undo
    elif not moved_to and new is not None and old.name and new.name not in ("", old.name):
        remedy = f"mount {old.name} there (in a Compose file, set `name: {old.name}` on the volume)"
    else:
        remedy = f"mount {old} at {data.target}"
    owner = f"service {data.service_name}" if is_renamed else "it"
    return (
        f"service {name} would start without the data at {data.target}: {owner} has {data}, {change}; "
        f"to keep using the data, {remedy}"
    )


def _find_covered_directories(
    view: StoreView, before: Sequence[_MountedData], old_spec: ServiceSpec, spec: ServiceSpec
) -> Iterator[DataLoss]:
    """Yield a loss for each new volume inside a mount with data. Nodes do not report whether that path has any."""
    slot = before[0].slot
    old, with_data = map_locations(view, old_spec, slot), {it.target: it.location for it in before if it.slot == slot}
    for target, new in map_locations(view, spec, slot).items():
        if target in old or new.kind is not LocationKind.VOLUME or _read_content(view, new) is not None:
            continue
        if (covered := resolve_path(with_data, target)) not in (None, new):
            text = f"{new} starts empty, and hides any files that service {spec.name} has at {target} in {covered}"
            yield DataLoss(LossKind.HIDDEN, spec.name, text, needs_confirmation=False)


def _describe_removal(
    view: StoreView, before: Iterable[_MountedData], remaining: Sequence[ServiceSpec]
) -> Iterator[DataLoss]:
    mounted = {location for spec in remaining for location in map_locations(view, spec, Slot(1)).values()}
    for data in before:
        text = f"removing service {data.service_name} leaves behind {data}, mounted at {data.target}"
        if data.location.kind is LocationKind.ANONYMOUS:
            yield DataLoss(LossKind.LEFT_BEHIND, data.service_name, f"{text}; {_describe_fate(view, data.location)}")
        elif data.location not in mounted:
            yield DataLoss(LossKind.LEFT_BEHIND, data.service_name, f"{text}; it is kept", needs_confirmation=False)


def _describe_fate(view: StoreView, location: Location) -> str:
    records = list_records(view, location)
    if not records:
        return "a node that runs an older version of swarm deletes it, so first copy what you need with `swarm cp`"
    name = records[0].short_source if len(records) == 1 else "NAME"
    remedy = f"a new service of this name gets it back, unless you run `swarm volume prune {name}`"
    if all(record.can_expire or not record.has_data for record in records):
        return (
            "if a task wrote to it, `swarm volume ls --anonymous` lists it until it is deleted "
            f"after {RETENTION_DAYS} days, unless it holds a database; {remedy}"
        )
    return f"it has no backup, and `swarm volume ls --anonymous` lists it until you prune it; {remedy}"
