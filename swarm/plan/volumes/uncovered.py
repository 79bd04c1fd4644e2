"""Finds the data that a volume's tasks depend on, but that a move, copy, backup or export of the volume lacks. Pure.

    data                                               move, failover   backup, export
    a database in a nested anonymous volume            refused          refused
    other data in a nested anonymous volume            refused          refused if the named volume is empty
    a database in another anonymous volume             refused          refused if the named volume is empty
    a database in a bind mount or an untracked volume  refused          made

"Nested" means mounted inside the named volume's mount. A backup that lacks only a nested `node_modules` is still useful.
SQLite counts as a database for moves and failovers. For backups it counts as other data, but is reported as a gap.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from pathlib import PurePosixPath

from swarm.model.ids import Slot
from swarm.model.objects import Service, Volume
from swarm.model.specs import ContainerSpec
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.ties import NodeTie, TieFinder, TieStrength, describe_tied_data, format_release_advice


def list_uncovered_data(view: StoreView, volume: Volume) -> list[tuple[NodeTie, DataMount]]:
    """Return the required ties, each with its record, that hold the volume's slots on its primary nodes."""
    found: list[tuple[NodeTie, DataMount]] = []
    candidates = view.volumes.find_candidates(volume.name)
    for service in find_consumer_services(view, volume.name):
        slots = candidates[service.id] or _list_essential_slots(view, service)
        users = [slot for slot in sorted(slots) if volume.name in expand_volume_names(service.spec, service.id, slot)]
        found += [(tie, record) for tie, record in _list_required(view, service, users) if tie.node_id in volume.nodes]
    return found


def _list_essential_slots(view: StoreView, service: Service) -> set[Slot]:
    return {record.slot for record in view.data_mounts.list_for_service(service.spec.name) if record.is_essential}


def _list_required(view: StoreView, service: Service, slots: Iterable[Slot]) -> list[tuple[NodeTie, DataMount]]:
    finder, existing = TieFinder(view, service.spec, service.id), view.slots_of_service(service.id)
    ties = (tie for slot in slots if slot <= 1 or slot in existing for tie in finder.list_own_ties(slot))
    return [(tie, tie.record) for tie in ties if tie.strength is TieStrength.REQUIRED and tie.record is not None]


def find_relocation_obstacle(view: StoreView, volumes: Iterable[Volume]) -> str:
    """Return why the volumes' tasks could not follow them to another node, with the remedy, or an empty string."""
    texts = (_describe(view, [volume.name], *it) for volume in volumes for it in list_uncovered_data(view, volume))
    return next(texts, "")


def find_backup_obstacle(view: StoreView, volumes: Collection[Volume]) -> str:
    """Return why a backup or an export of these volumes would be worthless, with the remedy, or an empty string."""
    return next((text for _, text in _list_backup_obstacles(view, volumes)), "")


def find_backup_gap(view: StoreView, volumes: Collection[Volume]) -> str:
    """Return the mount point of an anonymous volume with essential data that a backup of these volumes lacks, or "".

    A database in a bind mount does not count, because users back it up by dumping it into a volume.
    """
    records = [record for volume in volumes for _, record in list_uncovered_data(view, volume)]
    databases = (record.target for record in records if record.is_anonymous and _is_known_database(record))
    return next(databases, "") or next((target for target, _ in _list_backup_obstacles(view, volumes)), "")


def _is_known_database(record: DataMount) -> bool:
    """Return False if there is only a SQLite file that the slot was not seen to use. It may belong to a library."""
    return record.is_database or record.is_served


def _list_backup_obstacles(view: StoreView, volumes: Collection[Volume]) -> Iterator[tuple[str, str]]:
    """Yield the mount point and the description of each anonymous volume without which a backup is worthless."""
    empty = {volume.name for volume in volumes if _is_reported_empty(view, volume)}
    for volume in volumes:
        for tie, record in list_uncovered_data(view, volume):
            is_hidden = record.parent_volume == volume.name and (record.is_database or volume.name in empty)
            if is_hidden or (record.is_anonymous and record.is_database and len(empty) == len(volumes)):
                yield record.target, _describe(view, [volume.name], tie, record)
    # A new database may have initialized itself since its node last looked.
    for service in find_consumer_services(view, *empty):
        yield from (
            (target, text) for parent, target, text in _describe_nested_image_volumes(view, service) if parent in empty
        )


def _is_reported_empty(view: StoreView, volume: Volume) -> bool:
    records = [it for it in view.data_mounts.list_for_source(volume.name) if it.node_id in volume.nodes]
    return bool(records) and not any(record.has_data or record.subpath for record in records)


def is_comparing_files(view: StoreView, service: Service) -> bool:
    """Return True if a ready node is still comparing one of the service's volumes with the current revision's image."""
    records = view.data_mounts.list_for_service(service.spec.name)
    nodes = (view.node(it.node_id) for it in records if it.is_comparing and it.outdated_revision == service.revision)
    return any(node is not None and node.status.state is NodeState.READY for node in nodes)


def list_outdated_file_warnings(view: StoreView, service: Service) -> list[str]:
    """Return a warning for each volume that hides a file that the current revision's image has changed."""
    warnings: dict[str, str] = {}
    for record in view.data_mounts.list_for_service(service.spec.name):
        if record.outdated_file and (record.service_id, record.outdated_revision) == (service.id, service.revision):
            volume = "its anonymous volume" if record.is_anonymous else f"volume {record.source}"
            warnings[record.target] = (
                f"{service.spec.name} does not see the new image's files in {record.target}, such as "
                f"{record.outdated_file!r}, because {volume} hides them; remove that mount if they should come from "
                "the image, or have the task copy them from another directory when it starts"
            )
    return [warnings[target] for target in sorted(warnings)]


def list_misplaced_data_warnings(view: StoreView, service: Service) -> list[str]:
    """Describe the anonymous volumes whose data the user probably expects in one of the service's named volumes.

    Ordinary files in a nested volume that the spec declares are omitted: that is how users exclude a directory.
    """
    if not find_local_volumes(service.spec):
        return []
    warnings = {target: text for _, target, text in _describe_nested_image_volumes(view, service)}
    for tie, record in _list_required(view, service, sorted(_list_essential_slots(view, service))):
        names = expand_volume_names(service.spec, service.id, record.slot)
        if names and record.is_anonymous and (_is_known_database(record) or record.kind is DataMountKind.IMAGE):
            warnings[record.target] = _describe(view, names, tie, record)
    return list(warnings.values())


def _describe_nested_image_volumes(view: StoreView, service: Service) -> Iterator[tuple[str, str, str]]:
    """Yield (named volume, mount point, warning) for each of the image's volumes that hides a part of a named volume.

    A running task shows these at once, whereas a deployment may end before the node has reported their content.
    """
    task = next((it for it in view.tasks_of_service(service.id) if it.is_up), None)
    spec = None if task is None else view.spec_of(task)
    if task is None or spec is None or not isinstance(spec.task.runtime, ContainerSpec):
        return
    for target in task.status.image_volumes:
        outer = [mount for mount in spec.task.runtime.mounts if PurePosixPath(target).is_relative_to(mount.target)]
        parent = max(outer, key=lambda mount: len(mount.target), default=None)
        if parent is not None and not parent.read_only and parent.source in find_local_volumes(spec):
            text = (
                f"the image of {spec.name} has its own volume at {target}, so files there are not moved, copied or "
                f"backed up with volume {parent.source}; mount another named volume at {target}"
            )
            yield parent.source, target, text


def _describe(view: StoreView, names: Iterable[str], tie: NodeTie, record: DataMount) -> str:
    export = f"swarm volume export {record.short_source}" if record.is_anonymous else "tar -C DIRECTORY -c ."
    return (
        f"{describe_tied_data(tie)} of {record.service_name} is not moved, copied or backed up with volume "
        f"{record.parent_volume or min(names)}; to include it, scale the service to 0, run "
        f"`{export} | swarm volume import NAME -`, and mount NAME at {record.target}; "
        f"{format_release_advice(view, tie, record.service_name)}"
    )
