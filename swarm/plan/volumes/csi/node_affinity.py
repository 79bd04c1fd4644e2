"""Says which nodes may have a task with volumes of drivers, and tells the state of such a volume in words. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import Availability, ClaimStep, NodeState, Sharing, VolumeScope, VolumeStep
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import Claim, DriverTrouble, DriverVolume, owner_of
from swarm.model.volumes.mounts import GROUP, driver_volumes, group_of
from swarm.plan.formatting import listed
from swarm.plan.volumes.csi.steps import description_of, users
from swarm.plan.volumes.placement import Stay

WITHOUT = "cannot have its volume"
NODES_MAX = 3
"""Nodes that are named in one text."""


def claim_key(name: str) -> str:
    """The key for what the scheduler has just given nodes to. No local volume has this name."""
    return f"{name}@driver"


def stay_with_drivers(
    view: StoreView, spec: ServiceSpec, task: Task, claimed: Mapping[str, Collection[NodeId]]
) -> Stay | None:
    """Where a new task may go; None if it has no volumes of drivers. `claimed`: see `stay_of`."""
    nodes: frozenset[NodeId] | None = None
    stays: list[Stay] = []
    owner = owner_of(spec, task.slot, task.node_id)
    for source, writes in driver_volumes(spec).items():
        volume = view.volumes.of_drivers.meant(source, owner)
        stay = _without_one(view, source) if volume is None else _places(view, volume, writes, task, claimed)
        nodes = stay.nodes if nodes is None else nodes & stay.nodes
        stays.append(stay)
    if nodes is None:
        return None
    remedies = dict.fromkeys(stay.remedy for stay in stays if stay.remedy)
    return Stay(nodes, "; ".join(stay.text for stay in stays), WITHOUT, remedy=" and ".join(remedies))


def _nowhere(text: str, remedy: str = "") -> Stay:
    return Stay(frozenset(), text, remedy=remedy)


def _without_one(view: StoreView, source: str) -> Stay:
    group = group_of(source)
    words = f"NAME --driver DRIVER --group {group}" if group else f"{source} --driver DRIVER"
    is_one_free = bool(group) and any(not volume.owners for volume in view.volumes.of_drivers.of_group(group))
    return _nowhere(why_none(view, source), "" if is_one_free else f"run `swarm volume create {words}`")


def why_none(view: StoreView, source: str) -> str:
    """Why there is no volume for a task."""
    group = group_of(source)
    volumes = view.volumes.of_drivers.of_group(group) if group else []
    if not volumes:
        return f"there is no volume {f'in group {group}' if group else source}"
    free = [volume.id for volume in volumes if not volume.owners]
    if free:
        return f"no node can have volume {free[0]} of group {group}: its driver does not answer there, or it is paused"
    number = "the only one belongs" if len(volumes) == 1 else f"all {len(volumes)} belong"
    return f"no volume of group {group} is free: {number} to others"


def _places(
    view: StoreView, volume: DriverVolume, writes: bool, task: Task, claimed: Mapping[str, Collection[NodeId]]
) -> Stay:
    """The nodes that may have the volume for this task, and why others may not."""
    name, driver = volume.id, volume.spec.driver
    if volume.step is VolumeStep.DELETING or volume.spec.availability is not Availability.ACTIVE:
        state = {Availability.PAUSE: "paused", Availability.DRAIN: "drained"}.get(volume.spec.availability, "deleted")
        remedy = "" if volume.step is VolumeStep.DELETING else f"run `swarm volume update {name} --availability active`"
        return _nowhere(f"volume {name} is {state}", remedy)
    used = users(view, name)
    # The orchestrator waits for a stopping task of the same service, but knows nothing of another one's, as after a redeploy.
    unfinished = [one for tasks in used.values() for one in tasks if one.id != task.id]
    others = [one for one in unfinished if one.is_live or one.service_id != task.service_id]
    new = claimed.get(claim_key(name), ())
    if text := _taken(view, volume, writes, others, len(new)):
        return _nowhere(text, "change the service's mount" if volume.spec.sharing is Sharing.READONLY else "")
    if volume.spec.scope is VolumeScope.SINGLE:
        holders = {claim.node_id for claim in volume.claims} | used.keys() | set(new)
        if holders:
            found = frozenset(holders) if len(holders) == 1 else frozenset()
            return Stay(found, f"volume {name} is on {', '.join(sorted(_holder(view, volume, id) for id in holders))}")
    with_driver = [node for node in view.nodes() if description_of(node, driver)]
    if not with_driver:
        return _nowhere(f"no node has the driver {driver}: {_silence(view, driver)}", "start that driver")
    reached = [node for node in with_driver if is_reached(volume, node)]
    if not reached:
        places = " or ".join(map(str, volume.topologies or volume.spec.required))
        text = f"volume {name} can be reached only from {places}, where no node is"
        return _nowhere(text, f"add a node there, with the driver {driver}")
    free = _with_room(view, volume, reached, claimed)
    if not free:
        text = f"volume {name}: {_named(view, reached)} have as many volumes of {driver} as they can"
        return _nowhere(text, f"add a node with the driver {driver}")
    return Stay(frozenset([node.id for node in free]), f"volume {name} can be on {_named(view, free)}")


def _taken(view: StoreView, volume: DriverVolume, writes: bool, others: Collection[Task], new: int) -> str:
    """Why the way in which tasks share the volume keeps another one from it; empty if it does not."""
    sharing, name = volume.spec.sharing, volume.id
    if sharing is Sharing.READONLY and writes:
        return f"volume {name} is only for reading: add readonly to the mount"
    if sharing is Sharing.NONE and (others or new):
        return f"volume {name} is for one task at a time, and {_label(view, others)} has it"
    if sharing is Sharing.ONEWRITER and writes:
        sources = name, GROUP + volume.spec.group
        mounts = [(one, driver_volumes(spec)) for one in others if (spec := view.spec_of(one))]
        writers = [one for one, found in mounts if any(found.get(source) for source in sources)]
        if writers or new:
            return f"volume {name} has one writer at a time, which is {_label(view, writers)}"
    return ""


def _label(view: StoreView, tasks: Iterable[Task]) -> str:
    task = next(iter(tasks), None)
    service = None if task is None else view.service(task.service_id)
    return "another one" if task is None or service is None else f"{service.spec.name}.{task.slot}"


def is_reached(volume: DriverVolume, node: Node) -> bool:
    """Whether the volume is, or may be made, where the node is."""
    there = description_of(node, volume.spec.driver)
    places = volume.topologies if volume.step is VolumeStep.READY else volume.spec.required
    return there is not None and (not places or any(place.holds(there.topology) for place in places))


def _with_room(
    view: StoreView, volume: DriverVolume, nodes: Collection[Node], claimed: Mapping[str, Collection[NodeId]]
) -> list[Node]:
    """Those of the nodes that may have one more volume of the driver."""
    driver = volume.spec.driver
    most = {node.id: there.volumes_max for node in nodes if (there := description_of(node, driver))}
    taken = Counter[NodeId]()
    for one in view.volumes.of_drivers.all() if any(most.values()) else ():
        if one.spec.driver == driver and one.id != volume.id:
            holders = {claim.node_id for claim in one.claims}
            taken.update(holders.union(claimed.get(claim_key(one.id), ()), users(view, one.id)))
    return [node for node in nodes if not most[node.id] or taken[node.id] < most[node.id]]


# --- words ---------------------------------------------------------------------------------------------------------
def _named(view: StoreView, nodes: Collection[Node]) -> str:
    return listed(sorted(node_name(view, node.id) for node in nodes), NODES_MAX)


def _silence(view: StoreView, driver: str) -> str:
    """Why a driver takes no volumes anywhere."""
    for node in view.nodes():
        for one in node.description.drivers:
            if one.name == driver and one.problem:
                return f"on {node_name(view, node.id)}, {one.problem}"
    return f"its socket is {driver}.sock in the directory csi of a node's state"


def _holder(view: StoreView, volume: DriverVolume, id: NodeId) -> str:
    claim = volume.claim_of(id)
    return node_name(view, id) if claim is None else claim_text(view, volume, claim)


def claim_text(view: StoreView, volume: DriverVolume, claim: Claim) -> str:
    """A node that has a volume, and what happens there: `w1 (releasing): umount: target is busy`."""
    node, name = view.node(claim.node_id), claim.hostname or claim.node_id
    notes = [] if claim.step is ClaimStep.ATTACHED else [claim.step.value]
    if node is None:
        notes.append("left the cluster")
    elif node.status.state is not NodeState.READY:
        notes.append(node.status.state.name.lower())
    error = claim.error or trouble_text(volume, claim.trouble)
    return name + (f" ({', '.join(notes)})" if notes else "") + (f": {error}" if error else "")


def trouble_text(volume: DriverVolume, trouble: DriverTrouble | None) -> str:
    """What the driver said last: `hcloud says RESOURCE_EXHAUSTED: volume limit exceeded (try 3)`."""
    if trouble is None:
        return ""
    return f"{volume.spec.driver} says {trouble.code}: {trouble.text} (try {trouble.tries})"


def volume_text(view: StoreView, volume: DriverVolume) -> str:
    """Where a volume is, or what it waits for."""
    if volume.step is VolumeStep.READY:
        return ", ".join(claim_text(view, volume, claim) for claim in volume.claims) or "no node"
    trouble = trouble_text(volume, volume.trouble)
    if volume.step is VolumeStep.DELETING:
        return f"being deleted{f': {trouble}' if trouble else ''}"
    if trouble:
        return f"not made yet: {trouble}"
    return "being made" if volume.call else "made with its first task"
