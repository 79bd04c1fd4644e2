"""Decides on which nodes a task with CSI volumes may run, and formats the status of a CSI volume. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from swarm.model.features import Feature
from swarm.model.ids import NO_NODE, NodeId
from swarm.model.objects import Node, Task
from swarm.model.specs import ServiceSpec
from swarm.model.specs.csi_volumes import VOLUME_GROUP_PREFIX, parse_volume_group
from swarm.model.states import Availability, CsiClaimPhase, CsiVolumePhase, NodeState, VolumeScope, VolumeSharing
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiCallFailure, CsiClaim, CsiVolume, make_volume_owner
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.formatting import format_list
from swarm.plan.volumes.csi.controllers import (
    ControllerNeed,
    describe_failing_socket,
    explain_missing_controller,
    list_plugin_instances,
)
from swarm.plan.volumes.csi.steps import (
    explain_blocked_volume,
    find_csi_consumers,
    find_first_consumer_node,
    find_plugin_capabilities,
    find_plugin_description,
    is_existing_volume,
    is_outside_topology,
)
from swarm.plan.volumes.placement import VolumeAffinity

VOLUME_UNAVAILABLE_REASON = "cannot access the task's volume"
LISTED_NODES_MAX = 3
"""The maximum number of nodes that one message lists by name."""


def make_claim_key(name: str) -> str:
    """Return the key under which the scheduler records its uncommitted node assignments for a CSI volume.

    The key cannot collide with the name of a local volume.
    """
    return f"{name}@driver"


def compute_csi_affinity(
    view: StoreView, spec: ServiceSpec, task: Task, claimed_nodes: Mapping[str, Collection[NodeId]]
) -> VolumeAffinity | None:
    """Return the node affinity that a new task's CSI volumes impose, or None if the task mounts no CSI volumes.

    See `compute_volume_affinity` for the meaning of `claimed_nodes`.
    """
    nodes: frozenset[NodeId] | None = None
    affinities: list[VolumeAffinity] = []
    owner = make_volume_owner(spec, task.slot, task.node_id)
    for source, writes in find_csi_mounts(spec).items():
        volume = view.volumes.of_drivers.resolve_source(source, owner)
        affinity = (
            _build_missing_volume_affinity(view, source)
            if volume is None
            else _compute_affinity(view, volume, writes, task, claimed_nodes)
        )
        nodes = affinity.nodes if nodes is None else nodes & affinity.nodes
        affinities.append(affinity)
    if nodes is None:
        return None
    remedies = dict.fromkeys(affinity.remedy for affinity in affinities if affinity.remedy)
    return VolumeAffinity(
        nodes,
        "; ".join(affinity.text for affinity in affinities),
        VOLUME_UNAVAILABLE_REASON,
        remedy=" and ".join(remedies),
    )


def find_preassigned_obstacle(view: StoreView, spec: ServiceSpec, task: Task) -> VolumeAffinity | None:
    """Return an empty affinity if the node of a global service's task cannot reach one of the task's CSI volumes."""
    node, owner = view.node(task.node_id), make_volume_owner(spec, task.slot, task.node_id)
    for source in find_csi_mounts(spec):
        volume = view.volumes.of_drivers.resolve_source(source, owner)
        if volume is None:
            continue
        if find_plugin_description(node, volume.spec.driver) is None:
            text = f"{format_node_name(view, task.node_id)} does not run the node plugin of driver {volume.spec.driver}"
            return _exclude_all_nodes(text, "start the driver's node plugin there, or add a constraint to the service")
        if node is not None and not _supports_owner(volume, node):
            return _build_outdated_node_affinity(view, volume, [node])
        if is_outside_topology(volume, node):
            return _exclude_all_nodes(describe_topologies(volume), "add a constraint that excludes this node")
    return None


def _supports_owner(volume: CsiVolume, node: Node) -> bool:
    return not volume.spec.file_owner or node.description.version >= Feature.CSI_DIRECTORIES


def _build_outdated_node_affinity(view: StoreView, volume: CsiVolume, nodes: Collection[Node]) -> VolumeAffinity:
    names = _format_nodes(view, nodes)
    return _exclude_all_nodes(
        f"volume {volume.id} has an owner, which the version of swarm on {names} cannot set", f"upgrade {names}"
    )


def describe_topologies(volume: CsiVolume) -> str:
    """Return a sentence that names the topologies from which the volume is accessible."""
    return f"volume {volume.id} is accessible only from {' or '.join(map(str, volume.accessible_topologies))}"


def _exclude_all_nodes(text: str, remedy: str = "") -> VolumeAffinity:
    return VolumeAffinity(frozenset(), text, VOLUME_UNAVAILABLE_REASON, remedy=remedy)


def _build_missing_volume_affinity(view: StoreView, source: str) -> VolumeAffinity:
    group = parse_volume_group(source)
    arguments = f"NAME --driver DRIVER --group {group}" if group else f"{source} --driver DRIVER"
    is_one_free = bool(group) and any(not volume.owners for volume in view.volumes.of_drivers.list_group(group))
    return _exclude_all_nodes(
        explain_missing_volume(view, source), "" if is_one_free else f"run `swarm volume create {arguments}`"
    )


def explain_missing_volume(view: StoreView, source: str) -> str:
    """Explain why no CSI volume is available for a mount source."""
    group = parse_volume_group(source)
    volumes = view.volumes.of_drivers.list_group(group) if group else []
    if not volumes:
        return f"there is no volume {f'in group {group}' if group else source}"
    free = [volume.id for volume in volumes if not volume.owners]
    if free:
        return (
            f"no node can use volume {free[0]} of group {group}: the volume's driver is not responding, or the volume "
            "is paused"
        )
    subject_and_verb = "the group's only volume belongs" if len(volumes) == 1 else f"all {len(volumes)} belong"
    return f"no volume of group {group} is free: {subject_and_verb} to other tasks"


def _compute_affinity(
    view: StoreView, volume: CsiVolume, is_writable: bool, task: Task, claimed_nodes: Mapping[str, Collection[NodeId]]
) -> VolumeAffinity:
    """Return the nodes on which this task may use the volume, and the reason why other nodes are excluded."""
    name = volume.id
    if volume.step is CsiVolumePhase.DELETING or volume.spec.availability is not Availability.ACTIVE:
        state = {Availability.PAUSE: "paused", Availability.DRAIN: "drained"}.get(volume.spec.availability, "deleted")
        remedy = (
            "" if volume.step is CsiVolumePhase.DELETING else f"run `swarm volume update {name} --availability active`"
        )
        return _exclude_all_nodes(f"volume {name} is {state}", remedy)
    used = find_csi_consumers(view, name)
    # The orchestrator waits for a stopping task of the same service, but not for one of another service, as after a
    # redeploy. It does not know about one-off tasks either.
    unfinished = [other for tasks in used.values() for other in tasks if other.id != task.id]
    others = [
        other
        for other in unfinished
        if other.is_live or other.service_id != task.service_id or other.one_off or task.one_off
    ]
    new = claimed_nodes.get(make_claim_key(name), ())
    if text := _find_sharing_violation(view, volume, is_writable, others, len(new)):
        return _exclude_all_nodes(
            text, "change the service's mount" if volume.spec.sharing is VolumeSharing.READONLY else ""
        )
    # A single-node volume pins the task to the node that holds it. While several nodes hold it, the task waits.
    if volume.spec.scope is VolumeScope.SINGLE:
        holders = {claim.node_id for claim in volume.claims} | used.keys() | set(new)
        if holders:
            is_usable = len(holders) == 1 and not is_outside_topology(volume, view.node(min(holders)))
            text = f"volume {name} is on {', '.join(sorted(_format_claiming_node(view, volume, id) for id in holders))}"
            return VolumeAffinity(frozenset(holders if is_usable else ()), _append_blocker(view, volume, text))
    return _compute_plugin_affinity(
        view, volume, find_first_consumer_node(used) or min(new, default=NO_NODE), claimed_nodes
    )


def _compute_plugin_affinity(
    view: StoreView, volume: CsiVolume, first_node_id: NodeId, claimed_nodes: Mapping[str, Collection[NodeId]]
) -> VolumeAffinity:
    """Return the nodes whose plugin can mount the volume. `first_node_id` is the node of its oldest task, if it has one."""
    name, driver = volume.id, volume.spec.driver
    with_driver = [node for node in view.nodes() if find_plugin_description(node, driver)]
    if not with_driver:
        return _build_missing_plugin_affinity(view, driver)
    if find_plugin_capabilities(view, volume) is None and not volume.claims:
        text = explain_missing_controller(view, ControllerNeed(driver, is_attachment=False))
        return _exclude_all_nodes(text, "start the driver's controller plugin on one of the nodes")
    accessible_nodes = [node for node in with_driver if is_accessible_from(volume, node)]
    first = find_plugin_description(view.node(first_node_id), driver)
    if volume.step is CsiVolumePhase.CREATING and first is not None and first.topology.segments:
        # The volume is being created in that node's topology. Whether others can reach it is known only afterwards.
        accessible_nodes = [
            node
            for node in accessible_nodes
            if (plugin := find_plugin_description(node, driver)) and plugin.topology == first.topology
        ]
    if not accessible_nodes:
        text = f"{describe_topologies(volume)}, which has no nodes"
        return _exclude_all_nodes(text, f"add a node with the driver {driver} in that topology")
    current_nodes = [node for node in accessible_nodes if _supports_owner(volume, node)]
    if not current_nodes:
        return _build_outdated_node_affinity(view, volume, accessible_nodes)
    available_nodes = _filter_by_volume_limit(view, volume, current_nodes, claimed_nodes)
    if not available_nodes:
        text = f"volume {name}: the volume limit of {driver} has been reached on {_format_nodes(view, current_nodes)}"
        return _exclude_all_nodes(text, f"add a node with the driver {driver}")
    return VolumeAffinity(
        frozenset([node.id for node in available_nodes]),
        f"volume {name} is available on {_format_nodes(view, available_nodes)}",
    )


def _find_sharing_violation(
    view: StoreView, volume: CsiVolume, is_writable: bool, other_tasks: Collection[Task], new_claim_count: int
) -> str:
    """Return why the volume's sharing mode does not allow another task, or an empty string if it does."""
    sharing, name = volume.spec.sharing, volume.id
    if sharing is VolumeSharing.READONLY and is_writable:
        return f"volume {name} is read-only: add readonly to the mount"
    if sharing is VolumeSharing.NONE and (other_tasks or new_claim_count):
        return f"volume {name} allows one task at a time, and is in use by {_format_first_task(view, other_tasks)}"
    if sharing is VolumeSharing.ONEWRITER and is_writable:
        sources = name, VOLUME_GROUP_PREFIX + volume.spec.group
        mounts = [(other, find_csi_mounts(spec)) for other in other_tasks if (spec := view.spec_of(other))]
        writers = [other for other, writable in mounts if any(writable.get(source) for source in sources)]
        if writers or new_claim_count:
            return f"volume {name} allows one writer at a time, and is in use by {_format_first_task(view, writers)}"
    return ""


def _format_first_task(view: StoreView, tasks: Iterable[Task]) -> str:
    task = next(iter(tasks), None)
    service = None if task is None else view.service(task.service_id)
    return "another task" if task is None or service is None else f"{service.spec.name}.{task.slot}"


def is_accessible_from(volume: CsiVolume, node: Node) -> bool:
    """Return whether the node's CSI topology gives it access to the volume. For a volume that does not exist yet,
    return whether it may be created in that topology.
    """
    return find_plugin_description(node, volume.spec.driver) is not None and not is_outside_topology(volume, node)


def _filter_by_volume_limit(
    view: StoreView, volume: CsiVolume, nodes: Collection[Node], claimed_nodes: Mapping[str, Collection[NodeId]]
) -> list[Node]:
    """Return the nodes that are below the CSI plugin's limit of volumes per node."""
    driver = volume.spec.driver
    most = {node.id: plugin.volumes_max for node in nodes if (plugin := find_plugin_description(node, driver))}
    volume_counts = Counter[NodeId]()
    for other in view.volumes.of_drivers.all() if any(most.values()) else ():
        if other.spec.driver == driver and other.id != volume.id:
            holders = {claim.node_id for claim in other.claims}
            volume_counts.update(
                holders.union(claimed_nodes.get(make_claim_key(other.id), ()), find_csi_consumers(view, other.id))
            )
    return [node for node in nodes if not most[node.id] or volume_counts[node.id] < most[node.id]]


# --- status text ---------------------------------------------------------------------------------------------------
def _format_nodes(view: StoreView, nodes: Collection[Node]) -> str:
    return format_list(sorted(format_node_name(view, node.id) for node in nodes), LISTED_NODES_MAX)


def _build_missing_plugin_affinity(view: StoreView, driver: str) -> VolumeAffinity:
    """Explain why no node can mount the volumes of a CSI plugin."""
    error = describe_failing_socket(view, driver)
    if any(plugin.has_controller for _, plugin in list_plugin_instances(view, driver)):
        text = f"no node runs the node plugin of driver {driver}{error or ', only its controller plugin'}"
        return _exclude_all_nodes(text, "start the driver's node plugin on the nodes that run the tasks")
    error = error or f": its socket must be csi/{driver}.sock in a node's state directory"
    return _exclude_all_nodes(f"no node has the driver {driver}{error}", "start that driver")


def _append_blocker(view: StoreView, volume: CsiVolume, text: str) -> str:
    blocker = explain_blocked_volume(view, volume)
    return f"{text}; {blocker}" if blocker else text


def _format_claiming_node(view: StoreView, volume: CsiVolume, id: NodeId) -> str:
    claim = volume.find_claim(id)
    return format_node_name(view, id) if claim is None else format_claim(view, volume, claim)


def format_claim(view: StoreView, volume: CsiVolume, claim: CsiClaim) -> str:
    """Format a node's claim on a volume with its status, such as `w1 (releasing): umount: target is busy`."""
    node, name = view.node(claim.node_id), claim.hostname or claim.node_id
    notes = [] if claim.step is CsiClaimPhase.ATTACHED else [claim.step.value]
    if node is None:
        notes.append("left the cluster")
    elif node.status.state is not NodeState.READY:
        notes.append(node.status.state.name.lower())
    error = claim.error or format_plugin_error(volume, claim.trouble)
    return name + (f" ({', '.join(notes)})" if notes else "") + (f": {error}" if error else "")


def format_plugin_error(volume: CsiVolume, failure: CsiCallFailure | None) -> str:
    """Format the CSI plugin's last error, such as `hcloud says RESOURCE_EXHAUSTED: volume limit exceeded (try 3)`."""
    if failure is None:
        return ""
    return f"{volume.spec.driver} says {failure.code}: {failure.text} (try {failure.tries})"


def format_volume_status(view: StoreView, volume: CsiVolume) -> str:
    """Describe which nodes a CSI volume is attached to, or what it is waiting for."""
    blocker = explain_blocked_volume(view, volume)
    if volume.step is CsiVolumePhase.READY:
        nodes = ", ".join(format_claim(view, volume, claim) for claim in volume.claims) or "no node"
        return f"{nodes}; {blocker}" if blocker else nodes
    error = blocker or format_plugin_error(volume, volume.trouble)
    if volume.step is CsiVolumePhase.DELETING:
        return f"being deleted{f': {error}' if error else ''}"
    if is_existing_volume(volume, find_plugin_capabilities(view, volume)):
        return f"not usable yet: {error}" if error else "ready for its first task"
    if error:
        return f"not created yet: {error}"
    return "being created" if volume.call else "made with its first task"
