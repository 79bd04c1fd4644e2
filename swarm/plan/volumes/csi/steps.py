"""Says what happens next to a volume that a driver makes. Pure.

    volume   CREATING -> READY -> DELETING -> (gone)
    claim    ATTACHING -> ATTACHED -> RELEASING -> DETACHING -> (gone)        one for each node that has or gets the volume
                 \\----- no longer wanted -----------/

A state changes only after an answer, and each call may be repeated, so a new leader goes on. One call at a time is under way
for a volume, and one node makes it. While that node may still make it, nobody makes another one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from attrs import evolve, field, frozen

from swarm.backoff import growing_pause_s
from swarm.model.ids import NO_NODE, Ids, Instant, NodeId, ServiceId
from swarm.model.objects import Node, Task
from swarm.model.specs import DriverDescription, Labels, ServiceSpec, Topology
from swarm.model.states import ClaimStep, NodeState, Role, VolumeScope, VolumeStep
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import Claim, DriverCall, DriverTrouble, DriverVolume, owner_of
from swarm.model.volumes.mounts import driver_volumes
from swarm.plan.nodes.fencing import is_fenced

CALL_S = 60.0
"""Seconds that a driver has for a call."""
AGAIN_S = 1.0
"""First pause before a call is repeated. It doubles each time."""
AGAIN_S_MAX = 60.0
HOPELESS = frozenset({"INVALID_ARGUMENT", "ALREADY_EXISTS", "OUT_OF_RANGE", "UNIMPLEMENTED"})
"""Codes that only a changed volume or driver helps against."""
HOPELESS_S = 600.0
UNCERTAIN = frozenset({"CANCELLED", "UNKNOWN", "DEADLINE_EXCEEDED", "ABORTED", "INTERNAL", "UNAVAILABLE"})
"""Codes after which the call may have had its effect."""


@frozen
class Abilities:
    """What a driver does on some node."""

    creates: bool
    attaches: bool


@frozen
class Answer:
    """The outcome of a call. `code` is empty for a success."""

    code: str = ""
    text: str = ""
    handle: str = ""
    """Of a new volume, like the rest."""
    context: Labels = field(factory=dict)
    size_bytes: int = 0
    topologies: tuple[Topology, ...] = ()


def description_of(node: Node | None, driver: str) -> DriverDescription | None:
    """What a node says of a driver that has answered there."""
    drivers = () if node is None else node.description.drivers
    return next((one for one in drivers if one.name == driver and one.node_name), None)


def abilities(view: StoreView, driver: str) -> Abilities | None:
    """What the driver can do; None while no node with its controller has told."""
    found = [one for node in view.nodes() if (one := description_of(node, driver))]
    creates, attaches = any(one.creates for one in found), any(one.attaches for one in found)
    if not found or (any(one.has_controller for one in found) and not creates and not attaches):
        return None
    return Abilities(creates, attaches)


def users(view: StoreView, name: str) -> dict[NodeId, list[Task]]:
    """The tasks that may use a volume now, by their nodes, whatever is wanted of them."""
    volume = view.volumes.of_drivers.named(name)
    if volume is None:
        return {}
    found: dict[NodeId, list[Task]] = {}
    specs = {(one.service_id, one.number): one.spec for one in view.volumes.of_drivers.users_of(volume)}
    by_name = {one.service_id for one in view.volumes.of_drivers.users(name)}
    for service_id in sorted({service_id for service_id, _ in specs}):
        tasks = view.tasks_of_service(service_id) if service_id in by_name else _of_owners(view, volume, service_id)
        for task in tasks:
            spec = specs.get((service_id, task.revision))
            is_there = task.node_id and task.is_on_node
            if is_there and spec is not None and is_mounted(volume, spec, task):
                found.setdefault(task.node_id, []).append(task)
    return found


def _of_owners(view: StoreView, volume: DriverVolume, service_id: ServiceId) -> Iterator[Task]:
    """The service's tasks in the slots that have a volume of a group. There may be many others."""
    slots = view.slots_of_service(service_id)
    for slot in dict.fromkeys([owner.slot for owner in volume.owners if not owner.node_id]):
        yield from slots.get(slot, ())
    for node_id in dict.fromkeys([owner.node_id for owner in volume.owners if owner.node_id]):
        yield from (task for task in view.tasks_of_node(node_id) if task.service_id == service_id)


def is_mounted(volume: DriverVolume, spec: ServiceSpec, task: Task) -> bool:
    """Whether a task of this spec has the volume."""
    owner = owner_of(spec, task.slot, task.node_id)
    return any(volume.is_meant(source, owner) for source in driver_volumes(spec))


def advanced(view: StoreView, volume: DriverVolume, now: Instant, ids: Ids) -> DriverVolume | None:
    """The volume after the next step that needs no answer; None once it is gone. Equal if nothing is to be done."""
    able = abilities(view, volume.spec.driver)
    if volume.step is VolumeStep.DELETING and not volume.claims and volume.call is None and _is_unmade(volume, able):
        return None
    if able is None:
        return volume
    used = users(view, volume.id)
    if volume.step is VolumeStep.CREATING and (volume.spec.handle or not able.creates):
        volume = evolve(volume, step=VolumeStep.READY, handle=volume.spec.handle or volume.spec.name, trouble=None)
    claims = [claim for one in volume.claims if (claim := _moved(view, volume, one, used, able))]
    if volume.step is VolumeStep.READY:
        claims += _new_claims(view, volume, claims, used, able)
    volume = volume if claims == [*volume.claims] else evolve(volume, claims=tuple(claims))
    return volume if volume.call is not None else _with_call(view, volume, used, now, ids)


def _is_unmade(volume: DriverVolume, able: Abilities | None) -> bool:
    """Whether the driver has nothing of ours to delete."""
    if volume.spec.handle or (able is not None and not able.creates):
        return True
    return not volume.handle and (volume.trouble is None or volume.trouble.code not in UNCERTAIN)


def _moved(
    view: StoreView, volume: DriverVolume, claim: Claim, used: Mapping[NodeId, list[Task]], able: Abilities
) -> Claim | None:
    """A claim after its next step; None once it is gone."""
    if volume.call is not None and volume.call.claim == claim.node_id:
        return claim
    node, step = view.node(claim.node_id), claim.step
    if claim.node_id not in used and step is ClaimStep.ATTACHING:
        step = ClaimStep.DETACHING  # an attachment without an answer may have happened
    elif claim.node_id not in used and step is ClaimStep.ATTACHED:
        step = ClaimStep.RELEASING
    elif claim.node_id not in used and step is ClaimStep.RELEASING and _is_given_up(node, able):
        step = ClaimStep.DETACHING
    elif step is ClaimStep.RELEASING and any(task.is_live for task in used.get(claim.node_id, ())):
        # A task arrived as the release began. The node may already have mounted the volume for it and then never releases it,
        # while the task waits for the release to end. The disk is still attached, and a late report of a release is ignored.
        step = ClaimStep.ATTACHED
    if step is ClaimStep.DETACHING and not able.attaches:
        return None
    return claim if step is claim.step else evolve(claim, step=step, trouble=None, error="")


def _is_given_up(node: Node | None, able: Abilities) -> bool:
    """Whether a node without tasks needs no longer say that it has unmounted a volume: it left, it is off as an operator says,
    or it is lost and the storage refuses it from the detachment on."""
    return node is None or is_fenced(node) or (node.status.state.is_away and able.attaches)


def _new_claims(
    view: StoreView, volume: DriverVolume, claims: Iterable[Claim], used: Mapping[NodeId, list[Task]], able: Abilities
) -> list[Claim]:
    """The claims of nodes whose tasks wait for the volume."""
    held = {claim.node_id for claim in claims}
    found: list[Claim] = []
    for id, tasks in sorted(used.items(), key=lambda item: min(task.created_at for task in item[1])):
        there = description_of(view.node(id), volume.spec.driver)
        if id in held or there is None or not any(task.is_live for task in tasks):
            continue
        if volume.spec.scope is VolumeScope.SINGLE and (held or found):
            break
        step = ClaimStep.ATTACHING if able.attaches else ClaimStep.ATTACHED
        found.append(Claim(id, node_name(view, id), there.node_name, step))
    return found


# --- calls ---------------------------------------------------------------------------------------------------------
def _with_call(
    view: StoreView, volume: DriverVolume, used: Mapping[NodeId, object], now: Instant, ids: Ids
) -> DriverVolume:
    """The volume with its next call, if one is due."""
    for claim, trouble in _due(volume, used):
        if trouble is None or trouble.next_at <= now:
            node = _caller(view, volume, claim, NO_NODE if trouble is None else trouble.node_id)
            if node is not None:
                return evolve(volume, call=DriverCall(ids.new(), node.id, claim))
    return volume


def _due(volume: DriverVolume, used: Mapping[NodeId, object]) -> list[tuple[NodeId, DriverTrouble | None]]:
    """The calls that are to be made, each with the trouble that it had: by the node of the claim, or by none."""
    if volume.step is VolumeStep.READY or volume.claims:
        steps = (ClaimStep.DETACHING, ClaimStep.ATTACHING)
        return [(one.node_id, one.trouble) for step in steps for one in volume.claims if one.step is step]
    if volume.step is VolumeStep.CREATING and not used:
        return []  # it is made where its first task is
    return [(NO_NODE, volume.trouble)]


def wakes_at(volume: DriverVolume, used: Mapping[NodeId, object]) -> Instant | None:
    """When a failed call is to be repeated; None if none has failed."""
    if volume.call is not None:
        return None
    return min((trouble.next_at for _, trouble in _due(volume, used) if trouble is not None), default=None)


def _caller(view: StoreView, volume: DriverVolume, claim: NodeId, failed: NodeId) -> Node | None:
    """The node that makes a call: another one than the last time if there is one, managers first."""
    found: list[Node] = []
    for node in view.nodes():
        there = description_of(node, volume.spec.driver)
        if there is not None and not there.problem and node.status.state is NodeState.READY:
            found += [node] if (there.attaches if claim else there.creates) else []
    return min(found, key=lambda node: (node.id == failed, node.role is not Role.MANAGER, node.id), default=None)


def answered(volume: DriverVolume, ticket: str, answer: Answer, now: Instant) -> DriverVolume | None:
    """The volume after the answer to a call; None once it is gone. An answer to an older call changes nothing."""
    call = volume.call
    if call is None or call.ticket != ticket:
        return volume
    claim = volume.claim_of(call.claim)
    volume = evolve(volume, call=None)
    if call.claim:
        assert claim is not None, "a claim stays while a call is under way for it"
        after = _claim_answered(claim, call, answer, now)
        claims = [after if one is claim else one for one in volume.claims]
        return evolve(volume, claims=tuple(filter(None, claims)))
    if answer.code:
        return evolve(volume, trouble=_trouble(volume.trouble, call, answer, now))
    if volume.step is VolumeStep.DELETING and volume.handle:
        return None
    return evolve(
        volume,
        step=VolumeStep.READY if volume.step is VolumeStep.CREATING else volume.step,
        handle=answer.handle,
        context=answer.context,
        size_bytes=answer.size_bytes,
        topologies=answer.topologies,
        trouble=None,
    )


def _claim_answered(claim: Claim, call: DriverCall, answer: Answer, now: Instant) -> Claim | None:
    if answer.code:
        return evolve(claim, trouble=_trouble(claim.trouble, call, answer, now))
    if claim.step is ClaimStep.DETACHING:
        return None
    return evolve(claim, step=ClaimStep.ATTACHED, context=answer.context, trouble=None)


def _trouble(before: DriverTrouble | None, call: DriverCall, answer: Answer, now: Instant) -> DriverTrouble:
    tries = 1 if before is None else before.tries + 1
    pause_s = HOPELESS_S if answer.code in HOPELESS else growing_pause_s(AGAIN_S, AGAIN_S_MAX, tries)
    return DriverTrouble(answer.code, answer.text, tries, Instant(now + pause_s), call.node_id)


def released(volume: DriverVolume, node: NodeId, error: str = "") -> DriverVolume:
    """The volume after a node has unmounted it, or has said why it cannot."""
    return evolve(
        volume,
        claims=tuple(
            [
                evolve(one, error=error, step=one.step if error else ClaimStep.DETACHING)
                if one.node_id == node and one.step is ClaimStep.RELEASING
                else one
                for one in volume.claims
            ]
        ),
    )
