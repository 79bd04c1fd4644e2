"""Replaces the data of volumes with data that a node has staged, as a restore or an import does. Pure.

The swap is a promotion: one transaction commits a new generation of every volume and stops their tasks. The node then
sets the old data aside under a dated name, and marks the staged data as primary (`ports/volumes/staging.py`).

The new generation replaces all known generations but includes none of them. Therefore the old data is never deleted
implicitly, old replicas stop being candidates for a failover, and a lost node that returns sets its data aside.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from swarm.classes import frozen
from swarm.model.changes import Advance, Change, Transaction, Update
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Volume, VolumePrimary
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import Availability, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.visibility import Shown
from swarm.model.volumes.local import DataReplacement
from swarm.model.volumes.markers import DirectoryRole, PromotionSource, VolumePromotion
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import find_colocated_names
from swarm.plan.volumes.consumers import find_desired_consumers, find_unfinished_consumers, list_untracked_mounts
from swarm.plan.volumes.directories import build_volume_transaction, find_directory, has_reported_directories
from swarm.plan.volumes.lineage import record_lineage
from swarm.plan.volumes.member_sets import find_member_set, list_other_members
from swarm.plan.volumes.member_swap import empty_members, find_member_obstacle, list_member_tasks
from swarm.plan.volumes.migration import cancel_move, find_volumes_moving_together, is_node_lost
from swarm.plan.volumes.promotion import (
    find_replaced_primary,
    promote_new_data,
)
from swarm.plan.volumes.readiness import find_volume_problem, is_awaiting_first_use
from swarm.plan.volumes.replacements import record_replacement
from swarm.plan.volumes.targets import MoveTargets, filter_eligible_nodes, supports_volume_transfer


@frozen
class ReplacedVolume:
    """The data that a swap replaces in one volume."""

    name: Shown[str]
    node: Shown[str] = ""
    """The hostname of the node that has the data. Empty if the volume has no data, or if no node is known to have it."""
    is_node_lost: Shown[bool] = False
    is_node_unfenced: Shown[bool] = False
    """Whether that node is down but may only be partitioned, so that its tasks may still write to the old data."""


@frozen
class SwapPreview:
    """The effects of a swap, for the confirmation prompt."""

    node: Shown[str]
    """The hostname of the node that will have the volumes."""
    volumes: Shown[tuple[ReplacedVolume, ...]] = ()
    services: Shown[tuple[str, ...]] = ()
    """The names of the services whose tasks restart, or start if they are waiting for the volumes."""
    unchanged: Shown[tuple[str, ...]] = ()
    """The volumes that are used together with these, but keep their data."""
    emptied: Shown[tuple[ReplacedVolume, ...]] = ()
    """If the volumes are a member's, the other volumes of the service's members. All members stop, and these start empty."""


def choose_staging_node(
    view: StoreView,
    names: Sequence[str],
    *,
    beside: Sequence[str] = (),
    arriving: Mapping[str, NodeId] | None = None,
    allows_unsuitable: bool = False,
    size: DiskUsage = NO_USAGE,
) -> Node:
    """Return the node that should receive new data for the volumes. Raises `SwarmError` if there is none.

    The first of these applies:

    1. The primary node of one of the volumes, or of a volume that is used together with them, if it is up.
    2. The primary node of one of the volumes in `beside`, if it is usable and active.
    3. The least busy node that can run the volumes' services, preferably with room for `size`. If there is no such
       node, `allows_unsuitable` accepts any active node.

    `arriving` maps the volumes of other unfinished restores to their nodes, whose capacity they will need.
    """
    colocated = sorted(find_colocated_names(view, names) - set(names))
    if primary := next(_find_live_primary_nodes(view, [*names, *colocated]), None):
        return primary
    candidates = [
        candidate
        for candidate in view.nodes()
        if candidate.spec.availability is Availability.ACTIVE and not _explain_unusable_node(view, names, candidate.id)
    ]
    if primary := next((other for other in _find_live_primary_nodes(view, beside) if other in candidates), None):
        return primary
    targets, volumes = MoveTargets(view), [_get_volume(view, name) for name in names]
    for name, node_id in (arriving or {}).items():
        targets.reserve([_get_volume(view, name)], node_id)
    load = Counter((arriving or {}).values())
    reasons = {candidate.id: targets.check(volumes, candidate.id) for candidate in candidates}

    def rank(node: Node) -> tuple[bool, bool, int]:
        lacks_room = (room := node.description.restore_room) is not None and not size.fits_in(room)
        return bool(reasons[node.id]), lacks_room, view.get_node_usage(node.id).active_tasks + load[node.id]

    best = min(candidates, key=rank, default=None)
    if best is not None and (allows_unsuitable or not reasons[best.id]):
        return best
    text = f"no node can take volume {', '.join(names)}"
    if best is None:
        reason = "it needs an active node with a Docker Engine and this version of swarm"
        raise SwarmError(ErrorCode.PRECONDITION, f"{text}: {reason}")
    raise SwarmError(ErrorCode.PRECONDITION, f"{text}: {reasons[best.id]}", {"hint": "choose a node with --node"})


def list_alternative_nodes(view: StoreView, names: Sequence[str]) -> list[Node]:
    """Return the nodes of other members that could take the new data of these volumes, because those members start empty."""
    members, others = find_member_set(view, *names), _find_live_primary_nodes(view, list_other_members(view, names))
    usable = {it.id: it for it in others if not _explain_unusable_node(view, names, it.id)}
    return [] if members is None else [usable[id] for id in filter_eligible_nodes(view, members.service, [*usable])]


def check_swap(view: StoreView, names: Sequence[str], node_id: NodeId, emptied: Sequence[str] = ()) -> None:
    """Raise PRECONDITION unless the volumes can be replaced with data that is staged on this node."""
    if reason := find_swap_obstacle(view, names, node_id, emptied):
        raise SwarmError(ErrorCode.PRECONDITION, reason)


def find_swap_obstacle(view: StoreView, names: Sequence[str], node_id: NodeId, emptied: Sequence[str] = ()) -> str:
    """Return why the volumes cannot be replaced with data that is staged on this node, or an empty string if they can.

    `emptied` is as for `build_swap_transaction`.
    """
    if not view.versions.supports(Feature.BACKUPS):
        return "a manager runs an older version of swarm; upgrade all managers first"
    if reason := _explain_unusable_node(view, names, node_id) or describe_untracked_consumer(view, names, node_id):
        return reason
    if emptied and (reason := _find_member_swap_obstacle(view, names, node_id, emptied)):
        return reason
    relocated: list[Volume] = []
    for volume in (_get_volume(view, name) for name in names):
        if view.volumes.of_drivers.get_by_name(volume.name) is not None:
            return f"volume {volume.name} belongs to a CSI plugin; only local volumes can be replaced"
        # A volume that is blocked or whose node is lost may be replaced even during a move or another swap, because the
        # swap is how the operator repairs it.
        if not volume.homes or is_node_lost(view.node(volume.homes[0].node_id)) or find_volume_problem(view, volume):
            continue
        if volume.move is not None:
            target = format_node_name(view, volume.move.target)
            return f"volume {volume.name} is moving to {target}; try again when the move has finished"
        if get_staging_id(volume.homes[0]):
            return f"the data of volume {volume.name} is being replaced; try again when that has finished"
        relocated += [] if node_id in volume.nodes or emptied else [volume]
    for name in sorted(find_colocated_names(view, names) - {*names, *emptied}):
        nodes = [node.id for node in _find_live_primary_nodes(view, [name])]
        if nodes and node_id not in nodes:
            return (
                f"volume {name} is used together with {', '.join(names)}, but is on {format_node_name(view, nodes[0])} "
                f"and not on {format_node_name(view, node_id)}"
            )
    return MoveTargets(view).check(relocated, node_id) if relocated else ""


def _find_member_swap_obstacle(view: StoreView, names: Sequence[str], node_id: NodeId, emptied: Sequence[str]) -> str:
    members, node = find_member_set(view, *names), view.node(node_id)
    assert members is not None and node is not None, "only a swap of members on a usable node empties volumes"
    if reason := find_member_obstacle(view, members):
        return reason
    for other in _find_live_primary_nodes(view, emptied):
        if reason := describe_untracked_consumer(view, emptied, other.id):
            return reason
    # The other members start empty, so the service has no data until this one runs.
    if node.spec.availability is not Availability.ACTIVE:
        return f"node {format_node_name(view, node_id)} is not active, so the restored member could not start there"
    if node in (*_find_live_primary_nodes(view, names), *list_alternative_nodes(view, names)):
        return ""
    return MoveTargets(view).check([_get_volume(view, name) for name in names], node_id)


def describe_untracked_consumer(view: StoreView, names: Sequence[str], node_id: NodeId) -> str:
    """Describe a service whose task uses one of the volumes on this node and is not stopped by a swap, or return an empty
    string. The swap would stop the volumes' other tasks, and then wait for this one forever.
    """
    for name in names:
        for service, _ in list_untracked_mounts(view, name):
            tasks = view.tasks_of_service(service.id)
            if any(task.is_live and task.is_on_node and task.node_id == node_id for task in tasks):
                return (
                    f"cannot replace the data of volume {name}: service {service.spec.name} uses it, and is not restarted "
                    f"because it is global or has `x-home: any`; remove service {service.spec.name} or its mount of {name}, "
                    "and add it again afterwards"
                )
    return ""


def preview_swap(view: StoreView, names: Sequence[str], node_id: NodeId, emptied: Sequence[str] = ()) -> SwapPreview:
    """Return the data that a swap on this node would replace, and the services that it would restart."""
    replaced: list[ReplacedVolume] = []
    for name in (*names, *emptied):
        primary = find_replaced_primary(_get_volume(view, name), node_id)
        if primary is None or not primary.node_id or is_awaiting_first_use(primary):
            replaced.append(ReplacedVolume(name))
        else:
            node = view.node(primary.node_id)
            is_unfenced = node is not None and is_node_lost(node) and not is_fenced(node)
            node_name = primary.hostname if node is None else format_node_name(view, node.id)
            replaced.append(ReplacedVolume(name, node_name, is_node_lost(node), is_unfenced))
    service_ids = {task.service_id for name in (*names, *emptied) for task in find_desired_consumers(view, name)}
    return SwapPreview(
        format_node_name(view, node_id),
        tuple(replaced[: len(names)]),
        tuple(sorted(service.spec.name for id in service_ids if (service := view.service(id)) is not None)),
        tuple(sorted(find_colocated_names(view, [*names, *emptied]) - {*names, *emptied})),
        tuple(replaced[len(names) :]),
    )


def build_swap_transaction(
    view: StoreView,
    names: Sequence[str],
    node_id: NodeId,
    staging_id: str,
    now: Instant,
    ids: IdGenerator,
    lineages: Mapping[str, str] | None = None,
    emptied: Sequence[str] = (),
) -> Transaction:
    """Return the transaction that commits staged data as the new generation of the volumes, and stops their tasks.

    Volumes that the store does not have are created. The caller must have called `check_swap`. `lineages` has the
    lineage that a restored backup records for each volume. Any other volume begins a new one. `emptied` names the other
    volumes of their member set, if the swap replaces the data of all members (`member_swap.py`).
    """
    stopped = list_member_tasks(view, [*names, *emptied]) if emptied else ()
    replacement, filled = DataReplacement(staging_id, is_restore=True, stopped_tasks=stopped), list[Volume]()
    changes: list[Change] = []
    moving: dict[str, Volume] = {}
    stops: dict[str, Advance] = {}
    for name in names:
        stored = view.volumes.get_by_name(name)
        volume = stored or Volume(name, created_at=now)
        after = promote_new_data(view, volume, node_id, VolumePromotion(PromotionSource.STAGED, staging_id), ids)
        after = record_lineage(view, volume, after, (lineages or {}).get(name))
        filled.append(record_replacement(view, volume, after, replacement))
        changes += build_volume_transaction(stored, filled[-1])
        moving |= {other.name: other for other in find_volumes_moving_together(view, volume)}
        reason = TaskReason(ReasonCode.CONSTRAINT, f"the data of volume {name} was replaced")
        # The `volumes` planner stops the tasks on nodes that no longer have a primary.
        for task in find_unfinished_consumers(view, name):
            if task.is_live and task.node_id == node_id:
                stops.setdefault(task.id, Advance(task.id, TaskState.SHUTDOWN, reason=reason))
    changes += [Update(cancel_move(it)) for it in moving.values() if it.move and it.name not in names]
    return (*changes, *(empty_members(view, emptied, filled, replacement, now, ids) if emptied else stops.values()))


def get_staging_id(primary: VolumePrimary) -> str:
    """Return the ID of the staged data that the primary's pending promotion needs, or an empty string."""
    promotion = primary.promotion
    return promotion.location if promotion is not None and promotion.source is PromotionSource.STAGED else ""


def _get_volume(view: StoreView, name: str) -> Volume:
    return view.volumes.get_by_name(name) or Volume(name)


def _find_live_primary_nodes(view: StoreView, names: Collection[str]) -> Iterator[Node]:
    for name in names:
        nodes = (view.node(id) for id in _get_volume(view, name).nodes)
        yield from (node for node in nodes if node is not None and not is_node_lost(node))


def _explain_unusable_node(view: StoreView, names: Collection[str], node_id: NodeId) -> str:
    node, hostname = view.node(node_id), format_node_name(view, node_id)
    if node is None:
        return f"node {hostname} has left the cluster"
    if node.status.state is NodeState.DOWN:
        return f"node {hostname} is down"
    if not supports_volume_transfer(node):
        return f"node {hostname} has no Docker Engine"
    if node.description.version < Feature.BACKUPS:
        return f"node {hostname} runs an older version of swarm; upgrade it first"
    if not has_reported_directories(node):
        return f"node {hostname} has not reported its volumes yet"
    for name in names:
        mounted = find_directory(_get_volume(view, name), node_id)
        if mounted is not None and mounted.marker.role is DirectoryRole.OPAQUE:
            return (
                f"node {hostname} cannot change the files of volume {name}: the daemon must run as root on the engine's "
                "host, and the volume must have no driver or options"
            )
    return ""
