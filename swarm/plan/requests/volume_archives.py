"""Decides whether a volume may be exported, imported or copied to and from, and on which node. Pure."""

from __future__ import annotations

from swarm.model.changes import Transaction
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Service, Volume, VolumePrimary
from swarm.model.prefixes import count_common_prefix
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.users import User, owns_name
from swarm.model.volumes.archives import CONFIRMATION_DETAIL, ArchiveAction, ArchiveGrant, VolumeArchiveSpec
from swarm.model.volumes.markers import Generation
from swarm.model.volumes.mounts import is_local_volume
from swarm.plan.access.revisions import find_root_access
from swarm.plan.formatting import format_list
from swarm.plan.requests.anonymous_volumes import (
    authorize_anonymous_volume,
    find_anonymous_volume,
    require_reachable_node,
)
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.refusals import refuse_requirements, require_name_ownership
from swarm.plan.requests.volumes import find_volume
from swarm.plan.volumes.colocation import find_consumer_services
from swarm.plan.volumes.consumers import find_unfinished_consumers, list_untracked_mounts
from swarm.plan.volumes.directories import find_directory
from swarm.plan.volumes.member_sets import find_member_set, list_counterparts
from swarm.plan.volumes.migration import is_node_lost
from swarm.plan.volumes.node_rules import parse_quarantine_name
from swarm.plan.volumes.placement import describe_move_or_failover
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.swap import build_swap_transaction, check_swap, choose_staging_node, get_staging_id
from swarm.plan.volumes.uncovered import find_backup_obstacle
from swarm.plan.volumes.usage import is_used

_ACTION_VERBS = {
    ArchiveAction.EXPORT: "export",
    ArchiveAction.IMPORT: "import into",
    ArchiveAction.STAT: "copy files of",
    ArchiveAction.COPY_OUT: "copy files from",
    ArchiveAction.COPY_IN: "copy files to",
}


def authorize_archive(view: StoreView, user: User, name: str, action: ArchiveAction, node: str = "") -> None:
    """Raise DENIED unless the volume is in the deployer's stacks, and the action affects no other stack's service.

    An export pauses the volume's tasks. A write changes the files that services run with, so the user must also be
    allowed the privileges of those services. `node` may select one of the volume's nodes, or place a new volume.
    """
    if find_anonymous_volume(view, name) is not None:
        authorize_anonymous_volume(view, user, name)
        return
    verb = f"{_ACTION_VERBS[action]} volume"
    require_name_ownership(user, name, verb)
    volume = view.volumes.get_by_name(name)
    if (
        action is ArchiveAction.IMPORT
        and node
        and volume
        and volume.homes
        and find_node(view, node).id not in volume.nodes
    ):
        text = f"{user.name} may not import volume {name} on another node: only admins move volumes"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "omit --node, or ask an admin"})
    is_write = action in (ArchiveAction.IMPORT, ArchiveAction.COPY_IN)
    if not is_write and action is not ArchiveAction.EXPORT:
        return
    services = [*_find_running_services(view, name), *(find_consumer_services(view, name) if is_write else ())]
    for service in services:
        reason = f"{verb} {name}, because service {service.spec.name} uses it and"
        if not owns_name(user, service.spec.name):
            text = f"{user.name} may not {reason} belongs to another stack"
            raise SwarmError(ErrorCode.DENIED, text, {"hint": "ask an admin to run the command"})
        if is_write:
            refuse_requirements(user, find_root_access(view, user, service.spec), f"{reason} has")


def locate_archive_volume(view: StoreView, name: str, spec: VolumeArchiveSpec) -> tuple[str, NodeId, Generation | None]:
    """Return the full name, the node and the generation of a named or anonymous volume. Raises `SwarmError`."""
    mount = find_anonymous_volume(view, name)
    if mount is None:
        return name, *choose_archive_node(view, name, spec)
    if spec.action is not ArchiveAction.EXPORT:
        hint = f"copy it into a named volume with `swarm volume export {name} | swarm volume import NAME`"
        raise SwarmError(
            ErrorCode.PRECONDITION, f"volume {name} is anonymous, and can only be exported", {"hint": hint}
        )
    if spec.node and find_node(view, spec.node).id != mount.node_id:
        text = f"volume {name} is on {format_node_name(view, mount.node_id)}, not on {spec.node}"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    require_reachable_node(view, mount)
    return mount.source, mount.node_id, None


def choose_archive_node(view: StoreView, name: str, spec: VolumeArchiveSpec) -> tuple[NodeId, Generation | None]:
    """Return the node that serves the request, and the volume's generation. Raises `SwarmError` if it is refused."""
    if older := view.versions.list_older_managers(Feature.BACKUPS):
        text = f"cannot {_ACTION_VERBS[spec.action]} volume {name}: {format_list(older)} must be upgraded first"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "all managers need this version of swarm"})
    _require_local_volume(view, name)
    if spec.action is ArchiveAction.IMPORT:
        return _choose_import_node(view, name, spec)
    split_volume_path(spec.path)
    volume = find_volume(view, name)
    _require_settled(view, volume)
    primary = _choose_primary(view, volume, spec.node)
    if spec.action is not ArchiveAction.EXPORT:
        require_unused(view, name)
    elif obstacle := find_backup_obstacle(view, [volume]):
        hint = "to copy only the volume's own files, use `swarm cp`"
        raise SwarmError(ErrorCode.PRECONDITION, obstacle, {"hint": hint})
    return primary.node_id, primary.generation


def require_unused(view: StoreView, name: str) -> None:
    """Raise PRECONDITION if a task uses the volume, or has been assigned to a node in order to use it."""
    if names := [service.spec.name for service in _find_running_services(view, name)]:
        hint = (
            f"copy through the task with `swarm cp` and {names[0]}:PATH, or stop it with `swarm svc scale {names[0]}=0`"
        )
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {name} is in use by {format_list(names)}", {"hint": hint})
    if find_unfinished_consumers(view, name):
        text = f"volume {name} is in use by a task of a removed service"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "try again when the task has stopped"})


def check_destination_name(name: str) -> None:
    """Raise INVALID unless an import or a restore may create a volume with this name."""
    if problem := find_volume_name_problem(name):
        raise SwarmError(ErrorCode.INVALID, problem)
    if parse_quarantine_name(name):
        raise SwarmError(ErrorCode.INVALID, f"the name {name} is reserved for data that was set aside")


def commit_import(
    view: StoreView, node_id: NodeId, grant: ArchiveGrant, now: Instant, ids: IdGenerator, *, is_confirmed: bool
) -> Transaction:
    """Return the transaction that commits a staged import as the volume's new generation. Raises `SwarmError`.

    The checks of `choose_archive_node` are repeated, because an upload can take hours. A repeated request changes
    nothing: a second swap would refer to staged data that the first one has consumed.
    """
    name, volume = grant.volume, view.volumes.get_by_name(grant.volume)
    if volume is not None and grant.session_id in map(get_staging_id, volume.homes):
        return ()
    if _find_replaced_generation(volume, node_id) != grant.generation:
        text = f"volume {name} was created, moved or replaced while the archive was being imported"
        hint = f"check the volume with `swarm volume inspect {name}`, and run the command again if necessary"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    choose_archive_node(view, name, VolumeArchiveSpec(ArchiveAction.IMPORT, node=node_id, is_confirmed=is_confirmed))
    return build_swap_transaction(view, [name], node_id, grant.session_id, now, ids)


def split_volume_path(path: str) -> tuple[str, ...]:
    """Return the components of a path below a volume's root. Raises INVALID if it leaves the volume."""
    parts: list[str] = []
    for part in path.split("/"):
        if "\0" in part or (part == ".." and not parts):
            raise SwarmError(ErrorCode.INVALID, f"{quote_input(path)} is not a path inside the volume")
        if part == "..":
            parts.pop()
        elif part not in ("", "."):
            parts.append(part)
    return tuple(parts)


def _choose_import_node(view: StoreView, name: str, spec: VolumeArchiveSpec) -> tuple[NodeId, Generation | None]:
    check_destination_name(name)
    _refuse_single_member(view, name)
    volume = view.volumes.get_by_name(name)
    if volume is not None and not volume.is_unlisted:
        _require_settled(view, volume)
        if volume.homes and not spec.node:
            _choose_primary(view, volume, "")  # only an explicit --node may abandon the data on a lost node
    beside = _list_stack_siblings(view, name)
    node_id = (find_node(view, spec.node) if spec.node else choose_staging_node(view, [name], beside=beside)).id
    check_swap(view, [name], node_id)
    if not spec.is_confirmed and volume is not None and (effects := _describe_replacement(view, volume, node_id)):
        raise SwarmError(ErrorCode.PRECONDITION, effects, {CONFIRMATION_DETAIL: "1", "hint": "add --yes to confirm"})
    return node_id, _find_replaced_generation(volume, node_id)


def _refuse_single_member(view: StoreView, name: str) -> None:
    """Raise PRECONDITION if other members have data, with which they would overwrite an import into this volume."""
    members, others = find_member_set(view, name), map(view.volumes.get_by_name, list_counterparts(view, name)[1:])
    if members is not None and (filled := [it.name for it in others if it is not None and is_used(it)]):
        text = (
            f"cannot import into volume {name}: it belongs to a member of service {members.service.spec.name}, which "
            f"would take its data from {format_list(filled)} again"
        )
        hint = "load the data with the service's own client, or import it before the service first starts"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _list_stack_siblings(view: StoreView, name: str) -> list[str]:
    """Return the volumes with the same stack prefix, unless a service already shows where this volume is needed.

    A stack's directories are imported before the deploy that mounts them, and a task needs all of its own on one node.
    """
    if "_" not in name or find_consumer_services(view, name):
        return []
    prefix = name.partition("_")[0] + "_"
    names = [volume.name for volume in view.volumes.all() if volume.name.startswith(prefix)]
    return sorted(names, key=lambda other: (-count_common_prefix(name, other), other))


def _find_replaced_generation(volume: Volume | None, node_id: NodeId) -> Generation | None:
    primaries = () if volume is None else volume.homes
    on_node = [primary for primary in primaries if primary.node_id == node_id]
    return next((primary.generation for primary in on_node or primaries), None)


def _describe_replacement(view: StoreView, volume: Volume, node_id: NodeId) -> str:
    """Describe the effects of an import on existing data. Return an empty string if the volume is empty and unused."""
    services = [service.spec.name for service in _find_running_services(view, volume.name)]
    directories = [find_directory(volume, id) for id in dict.fromkeys([*volume.nodes, node_id])]
    holders = [format_node_name(view, entry.node_id) for entry in directories if entry and not entry.is_empty]
    lost = [primary.hostname for primary in volume.homes if is_node_lost(view.node(primary.node_id))]
    if not (services or holders or lost):
        return ""
    nodes = format_list(holders or [primary.hostname for primary in volume.homes] or [format_node_name(view, node_id)])
    text = f"the import replaces the data of volume {volume.name} on {nodes}, which is kept as {volume.name}.lost-DATE"
    return f"{text}, and restarts {format_list(services)}" if services else text


def _require_local_volume(view: StoreView, name: str) -> None:
    """Raise PRECONDITION unless the name can refer to a volume whose location the cluster tracks."""
    if view.volumes.of_drivers.get_by_name(name) is not None:
        reason = "belongs to a CSI plugin"
    elif (mount := next((mount for _, mount in list_untracked_mounts(view, name)), None)) is None:
        return
    elif not is_local_volume(mount):
        reason = "is a network share, or has a driver or options"
    elif (volume := view.volumes.get_by_name(name)) is None or not volume.homes:
        reason = "has separate data on each node"
    else:
        return
    hint = "copy its files through a running task, with `swarm cp` and SERVICE:PATH"
    raise SwarmError(
        ErrorCode.PRECONDITION, f"volume {name} {reason}; only local volumes are supported", {"hint": hint}
    )


def _require_settled(view: StoreView, volume: Volume) -> None:
    """Raise PRECONDITION if the volume is blocked, or is being moved, failed over or replaced."""
    if problem := find_volume_problem(view, volume):
        raise SwarmError(ErrorCode.PRECONDITION, problem.text, {"hint": problem.remedy or "try again later"})
    text = describe_move_or_failover(view, volume)
    if not text and volume.move is not None:
        text = f"volume {volume.name} is moving to {format_node_name(view, volume.move.target)}"
    if not text and any(primary.promotion for primary in volume.homes):
        text = f"volume {volume.name} is being created or replaced"
    if text:
        hint = f"try again when `swarm volume inspect {volume.name}` shows that this has finished"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _choose_primary(view: StoreView, volume: Volume, node_name: str) -> VolumePrimary:
    """Return the volume's only primary, or its primary on the named node. Raises `SwarmError` if it cannot be used."""
    name, hostnames = volume.name, format_list([primary.hostname for primary in volume.homes])
    if not volume.homes:
        hint = f"choose a node with `swarm volume update {name} --home NODE`, or fill it with `swarm volume import`"
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {name} is not on any node yet", {"hint": hint})
    node_id = find_node(view, node_name).id if node_name else None
    primaries = [primary for primary in volume.homes if node_id in (None, primary.node_id)]
    if not primaries:
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {name} is on {hostnames}, not on {node_name}")
    if len(primaries) > 1:
        hint = "choose one with the --node option of `swarm volume export` or `swarm volume import`"
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {name} has separate data on {hostnames}", {"hint": hint})
    primary, node = primaries[0], view.node(primaries[0].node_id)
    if node is None or is_node_lost(node):
        text = f"volume {name} is on {primary.hostname}, which {'has left the cluster' if node is None else 'is down'}"
        hint = f"start that node, or replace the data with `swarm volume import {name} --node NODE`"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    if node.description.version < Feature.BACKUPS:
        text = f"volume {name} is on {primary.hostname}, which runs an older version of swarm"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "upgrade that node"})
    return primary


def _find_running_services(view: StoreView, name: str) -> list[Service]:
    """Return the services that have a task with the volume on a node, sorted by name."""
    ids = {task.service_id for task in find_unfinished_consumers(view, name)}
    for service, _ in list_untracked_mounts(view, name):
        if any(task.is_on_node for task in view.tasks_of_service(service.id)):
            ids.add(service.id)
    return sorted(filter(None, map(view.service, ids)), key=lambda service: service.spec.name)
