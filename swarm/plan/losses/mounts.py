"""Lists the data that services would no longer find after a change to their specs. Pure.

`list_mount_losses` compares, for each path at which a service has data, what is there before and after the change:

    afterward                                               reported    needs a confirmation
    the same directory                                      no
    another directory, or no mount                          yes         yes
    no service, and the data is in a named volume or path   yes         no
    no service, and the data is in an anonymous volume      yes         yes

`plan/volumes/database_changes.py` adds the changes that move a server within its mounts, and decides which losses are
refused. A new service is compared with the one that it appears to replace, so that a rename is like any other change.
Read-only mounts, disposable volumes and directories that are known to be empty are never reported.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from posixpath import normpath
from typing import NamedTuple

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import Slot
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.reports.losses import DataLoss, LossKind, limit_losses
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.specs.services import get_image, is_job
from swarm.model.store.view import StoreView
from swarm.model.users import User, owns_stack
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import RETENTION_DAYS, DataChoice, DataMount
from swarm.model.volumes.postgresql_images import parse_tag_version
from swarm.model.volumes.server_directories import describe_server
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
from swarm.plan.volumes.database_changes import (
    DatabaseChange,
    Fate,
    foresee_fate,
    get_image_name,
    list_database_changes,
    predict_directory,
)
from swarm.plan.volumes.imported import find_unplaced_volumes
from swarm.plan.volumes.left_behind import find_excluded_files
from swarm.plan.volumes.major_versions import advise_dump, describe_version_conflict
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
    template: str = ""
    """The mount's source, if it is known and names another volume for each replica."""

    def __str__(self) -> str:
        return f"{self.content.description if self.content.is_database else 'data'} in {self.location}"


@frozen
class _Predecessor:
    """A current or removed service whose data a spec may be expected to keep."""

    name: str
    stack: str
    data: Sequence[_MountedData]
    spec: ServiceSpec | None = None
    """The service's spec, or None if it has been removed."""


class _Likeness(NamedTuple):
    """The evidence that a new service is a predecessor under another name, the strongest first."""

    same_mounts: int
    is_same_program: bool
    same_targets: int


def list_mount_losses(
    view: StoreView,
    specs: Sequence[ServiceSpec],
    obsolete: Sequence[Service] = (),
    *,
    kept: Collection[str] = (),
    user: User | None = None,
    is_rollback: bool = False,
) -> tuple[DataLoss, ...]:
    """Return the data that is left behind or hidden if `specs` are created or updated.

    `obsolete` are the services that the change no longer lists. They are removed, unless `kept` has their names. `user` is
    the author, if the change creates services. The result describes the directories that `specs` mount, so show it only
    after the specs have been authorized.
    """
    losses: list[DataLoss] = []
    leaving = [_describe_service(view, service) for service in obsolete]
    created = [spec for spec in specs if view.get_service_by_name(spec.name) is None]
    orphans = cache(partial(_group_orphaned_records, view, user))
    replaced = _match_renamed_services(view, created, leaving, orphans)
    choice = DataChoice.RETURN if is_rollback else DataChoice.KEEP
    for spec in specs:
        if (old := replaced.get(spec.name) or _find_earlier_version(view, spec)) is not None:
            losses += _compare_service(view, old, spec, specs, choice)
    staying = {*kept, *(old.name for old in replaced.values())}
    for old in leaving:
        if old.name not in staying:
            losses += _describe_removal(view, old.data, specs)
    if in_stack := [spec for spec in created if STACK_LABEL in spec.labels]:
        losses += _find_forgotten_databases(view, specs, in_stack, orphans())
        unplaced = find_unplaced_volumes(view, in_stack[0].labels[STACK_LABEL], specs)
        losses += [_describe_unplaced_volume(volume, service) for volume, service in unplaced]
    old_names = {it.name: old.name for it in created if (old := replaced.get(it.name)) and _is_same_service(old, it)}
    losses += find_excluded_databases(view, specs, [old.name for old in leaving], old_names)
    losses += find_excluded_files(view, specs)
    return limit_losses(losses)


def _describe_service(view: StoreView, service: Service) -> _Predecessor:
    spec = service.spec
    return _Predecessor(spec.name, spec.labels.get(STACK_LABEL, ""), _list_service_data(view, service), spec)


def _list_service_data(view: StoreView, service: Service) -> list[_MountedData]:
    spec, read_content = service.spec, cache(partial(_read_content, view))
    recorded_slots = {record.slot for record in view.data_mounts.list_for_service(spec.name)}
    started_slots = {
        task.slot
        for task in (view.tasks_of_service(service.id) if get_mounts(spec) else ())
        if has_task_ever_run(task) and get_mounts(view.spec_of(task) or spec) == get_mounts(spec)
    }
    # A template with the service's name would not lead back to the data after a rename.
    templates = {
        normpath(it.target): it.source
        for it in get_mounts(spec)
        if ".Task." in it.source and ".Service." not in it.source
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
                data = _MountedData(spec.name, slot, target, location, content, templates.get(target, ""))
                found.setdefault((target, location), data)
    return list(found.values())


def _read_content(view: StoreView, location: Location) -> DirectoryContent | None:
    """Return the most valuable content that any node has at a location, or None if it is not known to exist."""
    if records := list_records(view, location):
        return max(records, key=lambda record: (record.is_database, record.has_data)).content
    volume = view.volumes.get_by_name(location.name) if location.path == "/" else None
    return DirectoryContent.UNKNOWN if volume is not None and has_data(volume) else None


def _find_earlier_version(view: StoreView, spec: ServiceSpec) -> _Predecessor | None:
    """Return the current or removed service of the same name, or None if there is nothing to compare."""
    stack = spec.labels.get(STACK_LABEL, "")
    if (service := view.get_service_by_name(spec.name)) is None:
        # Outside a stack, names such as `test` are reused for unrelated services, so only a database counts.
        records = view.data_mounts.list_for_service(spec.name)
        own = [record for record in records if record.stack == stack and (stack or record.is_database)]
        return _Predecessor(spec.name, stack, _list_orphaned_data(view, spec, own)) if own else None
    if (get_mounts(service.spec), service.spec.labels) != (get_mounts(spec), spec.labels):
        return _describe_service(view, service)
    return None if service.spec.task == spec.task else _Predecessor(spec.name, stack, (), service.spec)


def _match_renamed_services(
    view: StoreView,
    created: Sequence[ServiceSpec],
    obsolete: Sequence[_Predecessor],
    group_orphans: Callable[[], Mapping[str, Sequence[DataMount]]],
) -> dict[str, _Predecessor]:
    """Return the predecessor of each renamed service, by the new name. The most similar services are paired first.

    The candidates are the stack's obsolete services, and services with the same Compose key in removed stacks.
    """
    pairs: list[tuple[_Likeness, str, _Predecessor]] = []
    for spec in created:
        for old in (*obsolete, *_list_namesakes(view, spec, group_orphans)):
            likeness = _measure_likeness(view, old, spec)
            # Many stacks have a service named `db`, so a service of another stack matches only if it has the same mounts.
            if likeness.same_mounts or (old.spec is not None and any(likeness)):
                pairs.append((likeness, spec.name, old))
    matched: dict[str, _Predecessor] = {}
    taken: set[str] = set()
    for _, name, old in sorted(pairs, key=lambda pair: pair[0], reverse=True):
        if name not in matched and old.name not in taken:
            matched[name] = old
            taken.add(old.name)
    return matched


def _list_namesakes(
    view: StoreView, spec: ServiceSpec, group_orphans: Callable[[], Mapping[str, Sequence[DataMount]]]
) -> list[_Predecessor]:
    stack, groups = spec.labels.get(STACK_LABEL, ""), dict[tuple[str, str], list[DataMount]]()
    if not stack or any(record.stack == stack for record in view.data_mounts.list_for_service(spec.name)):
        return []
    for record in group_orphans().get(spec.name.removeprefix(f"{stack}_"), ()):
        if not view.stacks.list_services(record.stack):
            groups.setdefault((record.service_name, record.stack), []).append(record)
    return [_Predecessor(*key, _list_orphaned_data(view, spec, records)) for key, records in groups.items()]


def _measure_likeness(view: StoreView, old: _Predecessor, spec: ServiceSpec) -> _Likeness:
    """Compare a new spec with the data that the nodes have recorded for a service."""
    stack, mounts = spec.labels.get(STACK_LABEL, ""), get_mounts(spec)
    names_storage = any(mount.source and not mount.read_only for mount in mounts)

    def has_same_mount(data: _MountedData) -> bool:
        new = map_locations(view, spec, data.slot).get(data.target)
        if data.location.kind is LocationKind.ANONYMOUS:
            return old.stack != stack and data.content.is_database and not names_storage
        if old.stack == stack or new is None:
            return new == data.location
        return bool(new.name) and new.name == stack + data.location.name.removeprefix(old.stack)

    targets = {data.target for data in old.data} & {normpath(mount.target) for mount in mounts}
    return _Likeness(sum(map(has_same_mount, old.data)), _is_same_program(old, spec), len(targets))


def _is_same_program(old: _Predecessor, spec: ServiceSpec) -> bool:
    """Return True if the spec runs a server for a predecessor's database, or has the predecessor's image and command."""
    if (server := describe_server(spec)) is not None:
        is_known = old.spec is None or describe_server(old.spec) is not None
        if is_known and any(data.content is server.content for data in old.data):
            return True
    one, another = spec.task.runtime, old.spec and old.spec.task.runtime
    if old.spec is None or type(one) is not ContainerSpec or type(another) is not ContainerSpec:
        return False
    is_same_command = (one.command, one.args) == (another.command, another.args)
    return is_same_command and get_image_name(old.spec) == get_image_name(spec)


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


def _list_orphaned_data(view: StoreView, spec: ServiceSpec, records: Sequence[DataMount]) -> list[_MountedData]:
    """Return the data that a removed service with these records had when it stopped, for a comparison with `spec`."""
    stopped_at = {record.slot: record.last_used_at for record in sorted(records, key=lambda it: it.last_used_at)}
    # A name that only the node can expand cannot be compared with a record.
    opaque = {target for target, it in map_locations(view, spec, Slot(0)).items() if "{{" in it.owner + it.path}
    return [
        _MountedData(record.service_name, record.slot, record.target, locate_record(record), record.content)
        for record in records
        if record.last_used_at >= stopped_at[record.slot] - SAME_STOP_S
        if record.target not in opaque and _is_unclaimed_data(view, record)
    ]


def _describe_unplaced_volume(volume: str, service: str) -> DataLoss:
    text = (
        f"service {service} would start without volume {volume}, which an import made of its anonymous volume; to use "
        "the data, add that volume's mount point, which is a `VOLUME` of the image, to the service's `volumes`"
    )
    return DataLoss(LossKind.LEFT_BEHIND, service, text, is_refused=True)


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


def _compare_service(
    view: StoreView, old: _Predecessor, spec: ServiceSpec, specs: Sequence[ServiceSpec], choice: DataChoice
) -> Iterator[DataLoss]:
    """Yield one loss for each mount point at which `spec` would not find the predecessor's data."""
    before = {(data.slot, data.target): data for data in old.data}
    losses = {key: _compare_mount(view, data, spec) for key, data in before.items()}
    for change in list_database_changes(view, old.name, spec, choice) if _is_same_service(old, spec) else ():
        key = change.served.record.slot, change.served.record.target
        if old.spec is not None or (key in before and before[key].location == locate_record(change.served.record)):
            losses[key] = _revise_loss(view, change, specs, losses.get(key))
    stack = spec.labels.get(STACK_LABEL, "")
    for loss in filter(None, losses.values()):
        if old.spec is None and old.stack != stack:  # The match is only a guess.
            text = f"if stack {stack} is the removed stack {old.stack} under a new name, {loss.text}"
            yield evolve(loss, text=f"{text}; if it is another application, nothing is lost")
        else:
            yield loss
    if old.spec is not None and old.data:
        yield from _find_covered_directories(view, old.data, old.spec, spec)


def _is_same_service(old: _Predecessor, spec: ServiceSpec) -> bool:
    """Return True if the spec is so clearly the predecessor's next version that it must keep its databases."""
    if old.name == spec.name and (old.spec is not None or old.stack):
        return True
    return old.stack == spec.labels.get(STACK_LABEL, "") and _is_same_program(old, spec)


def _revise_loss(
    view: StoreView, change: DatabaseChange, specs: Sequence[ServiceSpec], loss: DataLoss | None
) -> DataLoss | None:
    """Return the loss for a mount that holds a database, given what the change does to that database.

    `loss` is the loss that was found by comparing only the old and new mounts, if any.
    """
    name, served = change.spec.name, change.served
    match foresee_fate(view, change, specs):
        case Fate.INCOMPATIBLE:
            text = describe_version_conflict(change, parse_tag_version(get_image(change.spec)))
            return DataLoss(LossKind.HIDDEN, name, text, is_refused=True)
        case Fate.UNREAD:
            command = f"swarm exec {served.record.service_name} -- redis-cli config set appendonly yes"
            text = (
                f"{_describe_database(change)}, but with `--appendonly yes` the server ignores its snapshot and later "
                f"overwrites it; to keep the data, run `{command}`, wait a minute, and repeat this change"
            )
            return DataLoss(LossKind.DELETED, name, text, is_refused=True)
        case Fate.LOST:
            return evolve(loss or _describe_move(change), needs_confirmation=True, is_refused=True)
        case Fate.REPLACED:
            advice, is_only_way = advise_dump(change) if change.task.choice is DataChoice.KEEP else ("", False)
            if is_only_way:
                text = f"{_describe_database(change)}, and the change names other storage; {advice}"
                return DataLoss(LossKind.LEFT_BEHIND, name, text)
            if loss is None and predict_directory(change) not in ("", served.container_path):
                loss = _describe_move(change)
            return evolve(loss, text=f"{loss.text}; {advice}") if loss and advice else loss
    return loss


def _describe_database(change: DatabaseChange) -> str:
    served, name = change.served, change.spec.name
    owner = "it" if served.record.service_name == name else f"service {served.record.service_name}"
    return (
        f"service {name} would start without the data at {served.container_path}: {owner} has "
        f"{served.database.description} in {locate_record(served.record)}"
    )


def _describe_move(change: DatabaseChange) -> DataLoss:
    path, directory, server = change.served.container_path, predict_directory(change), change.server
    if server is None or directory in ("", path):
        cause, remedy = "its mounts would no longer show it there", "keep the mounts at and above that path as they are"
    else:
        setting = server.setting or (change.old_server.setting if change.old_server else "")
        cause = f"{'with' if server.setting else 'without'} `{setting}` the server would use {directory}"
        remedy = f"set `{setting}` to {path}, or scale the service to 0 and move the files first"
    text = f"{_describe_database(change)}, but {cause}; to keep using the data, {remedy}"
    return DataLoss(LossKind.HIDDEN, change.spec.name, text)


def _compare_mount(view: StoreView, data: _MountedData, spec: ServiceSpec) -> DataLoss | None:
    locations = map_locations(view, spec, data.slot)
    new = resolve_path(locations, data.target)
    if new == data.location:
        return None
    moved_to = next((target for target, location in locations.items() if location == data.location), "")
    is_covered = data.location.kind is LocationKind.ANONYMOUS and data.service_name == spec.name and new is not None
    kind = LossKind.HIDDEN if moved_to or is_covered else LossKind.LEFT_BEHIND
    if moved_to and _had_data_at(view, spec.name, data.location, moved_to):
        text = f"service {spec.name} mounts {data.location} at {moved_to} again, and no longer at {data.target}"
        return DataLoss(kind, spec.name, text, needs_confirmation=False)
    if not moved_to and new is not None and _read_content(view, new) not in (None, DirectoryContent.EMPTY):
        text = f"service {spec.name} switches {data.target} to the existing data in {new}, and leaves behind {data}"
        return DataLoss(kind, spec.name, f"{text}, with the latest changes")
    return DataLoss(kind, spec.name, _describe_empty_start(view, data, spec.name, new, moved_to))


def _had_data_at(view: StoreView, service_name: str, location: Location, target: str) -> bool:
    records = list_records(view, location)
    return any(it.has_data and (it.service_name, it.target) == (service_name, target) for it in records)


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
        source = data.template or old.name
        remedy = f"mount {source} there (in a Compose file, set `name: {source}` on the volume)"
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
