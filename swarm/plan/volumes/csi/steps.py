"""The state machine of a CSI volume. Pure.

    volume   CREATING -> READY -> DELETING -> (gone)
    claim    ATTACHING -> ATTACHED -> RELEASING -> DETACHING -> (gone)        one per node that has or needs the volume
                 +----- no longer needed -----------+

A state changes only after the plugin has replied, and every call is idempotent, so a new leader simply continues. A
volume has at most one call in progress, assigned to one node. No other call is issued while that node may still make
it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain

from attrs import evolve, field

from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.model.ids import NO_NODE, IdGenerator, Instant, NodeId, ServiceId
from swarm.model.objects import Node, Task
from swarm.model.specs import CsiPluginDescription, Labels, ServiceSpec, Topology
from swarm.model.states import Availability, CsiClaimPhase, CsiVolumePhase, NodeState, TaskState, VolumeScope
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiCall, CsiCallFailure, CsiClaim, CsiVolume, make_volume_owner
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.csi.controllers import (
    ControllerNeed,
    choose_controller_node,
    explain_missing_controller,
    is_within_topologies,
    list_plugin_instances,
)

CSI_CALL_TIMEOUT_S = 60.0
"""Seconds that a CSI plugin has to complete a call."""
CSI_RETRY_DELAY_S = 1.0
"""Seconds to wait before the first retry of a failed call. The delay doubles with each attempt."""
CSI_RETRY_DELAY_MAX_S = 60.0
NON_RETRYABLE_CODES = frozenset({"INVALID_ARGUMENT", "ALREADY_EXISTS", "OUT_OF_RANGE", "UNIMPLEMENTED"})
"""The gRPC status codes for which a retry is pointless until the volume or the plugin changes."""
PERMANENT_ERROR_RETRY_DELAY_S = 600.0
INDETERMINATE_CODES = frozenset({"CANCELLED", "UNKNOWN", "DEADLINE_EXCEEDED", "ABORTED", "INTERNAL", "UNAVAILABLE"})
"""The gRPC status codes that leave the outcome of a call unknown: the call may have taken effect despite the error."""
RESTART_HOLD_S = 10.0
"""The maximum number of seconds that a volume stays on a node for a task's replacement. Creating and placing the
replacement normally takes milliseconds. It is placed before its restart delay, and then keeps the volume itself.
"""


@frozen
class CsiCapabilities:
    """The controller capabilities that a CSI plugin has on at least one node."""

    creates: bool
    attaches: bool


@frozen
class CsiCallResult:
    """The result of a CSI call. `code` is empty on success."""

    code: str = ""
    text: str = ""
    handle: str = ""
    """The ID that the CSI plugin assigned to a newly created volume. The remaining fields also describe that volume."""
    context: Labels = field(factory=dict)
    size_bytes: int = 0
    topologies: tuple[Topology, ...] = ()


def find_plugin_description(node: Node | None, driver: str) -> CsiPluginDescription | None:
    """Return the node's report on this CSI plugin, or None if the plugin's Node service has not responded there."""
    drivers = () if node is None else node.description.drivers
    return next((plugin for plugin in drivers if plugin.name == driver and plugin.node_name), None)


def find_plugin_capabilities(view: StoreView, volume: CsiVolume) -> CsiCapabilities | None:
    """Return the capabilities of the volume's CSI plugin, or None while no node that runs its controller reports them."""
    driver = volume.spec.driver
    plugins = [plugin for _, plugin in list_plugin_instances(view, driver) if plugin.node_name or plugin.has_controller]
    creates, attaches = any(plugin.creates for plugin in plugins), any(plugin.attaches for plugin in plugins)
    # Some node plugins do not advertise their controller, but a volume that the plugin has created proves that there is
    # one. Assuming otherwise while it is away would skip the calls that detach and delete the volume.
    has_controller = (volume.handle and not volume.is_adopted) or any(plugin.has_controller for plugin in plugins)
    if not plugins or (has_controller and not creates and not attaches):
        return None
    return CsiCapabilities(creates, attaches)


def is_existing_volume(volume: CsiVolume, capabilities: CsiCapabilities | None) -> bool:
    """Return whether the volume's storage exists without a CreateVolume call, because the user gave its handle or its
    plugin cannot create volumes.
    """
    if volume.handle:
        return volume.is_adopted
    return bool(volume.spec.handle) or (capabilities is not None and not capabilities.creates)


def is_outside_topology(volume: CsiVolume, node: Node | None) -> bool:
    """Return True if the node's plugin reports a topology from which the volume is not, or will not be, accessible."""
    plugin = find_plugin_description(node, volume.spec.driver)
    return plugin is not None and not is_within_topologies(plugin, volume.accessible_topologies)


def find_first_consumer_node(consumers: Mapping[NodeId, list[Task]]) -> NodeId:
    """Return the node with the oldest task, in whose topology a new volume is created. `NO_NODE` if there is no task."""
    return min(consumers, key=lambda id: min(task.created_at for task in consumers[id]), default=NO_NODE)


def find_csi_consumers(view: StoreView, name: str) -> dict[NodeId, list[Task]]:
    """Return the tasks that may currently be using a CSI volume, grouped by node, regardless of their desired state."""
    volume = view.volumes.of_drivers.get_by_name(name)
    if volume is None:
        return {}
    consumers: dict[NodeId, list[Task]] = {}
    specs = {
        (revision.service_id, revision.number): revision.spec
        for revision in view.volumes.of_drivers.find_volume_consumers(volume)
    }
    by_name = {revision.service_id for revision in view.volumes.of_drivers.get_consumers(name)}
    for service_id in sorted({service_id for service_id, _ in specs}):
        tasks = (
            view.tasks_of_service(service_id) if service_id in by_name else _find_owner_tasks(view, volume, service_id)
        )
        for task in chain(tasks, view.one_off_tasks_of(service_id)):
            spec = specs.get((service_id, task.revision))
            is_there = task.node_id and task.is_on_node
            if is_there and spec is not None and is_mounted_by(volume, spec, task):
                consumers.setdefault(task.node_id, []).append(task)
    return consumers


def _find_owner_tasks(view: StoreView, volume: CsiVolume, service_id: ServiceId) -> Iterator[Task]:
    """Yield the service's tasks in the slots to which this volume from a CSI volume group is assigned. The service's
    other tasks are not scanned.
    """
    slots = view.slots_of_service(service_id)
    for slot in dict.fromkeys([owner.slot for owner in volume.owners if not owner.node_id]):
        yield from slots.get(slot, ())
    for node_id in dict.fromkeys([owner.node_id for owner in volume.owners if owner.node_id]):
        yield from (task for task in view.tasks_of_node(node_id) if task.service_id == service_id and not task.one_off)


def is_mounted_by(volume: CsiVolume, spec: ServiceSpec, task: Task) -> bool:
    """Return whether a task with this spec mounts the volume."""
    owner = make_volume_owner(spec, task.slot, task.node_id)
    return any(volume.matches_source(source, owner) for source in find_csi_mounts(spec))


def advance_csi_volume(view: StoreView, volume: CsiVolume, now: Instant, ids: IdGenerator) -> CsiVolume | None:
    """Advance a CSI volume by one step that needs no reply from the plugin, and return the updated volume.

    Return the volume unchanged if no such step is due, or None if its record can be deleted.
    """
    capabilities = find_plugin_capabilities(view, volume)
    if (
        volume.step is CsiVolumePhase.DELETING
        and not volume.claims
        and volume.call is None
        and _has_nothing_to_delete(volume, capabilities)
    ):
        return None
    if capabilities is None:
        return volume
    used = find_csi_consumers(view, volume.id)
    if volume.step is not CsiVolumePhase.DELETING and is_existing_volume(volume, capabilities):
        volume = _adopt_volume(volume)
    held = find_restart_holds(view, volume, used, now)
    claims = [
        claim
        for old_claim in volume.claims
        if (
            claim := old_claim
            if old_claim.node_id in held
            else _advance_claim(view, volume, old_claim, used, capabilities)
        )
    ]
    if volume.step is CsiVolumePhase.READY:
        claims += _create_claims(view, volume, claims, used, capabilities)
    volume = volume if claims == [*volume.claims] else evolve(volume, claims=tuple(claims))
    return volume if volume.call is not None else _schedule_call(view, volume, used, now, ids)


def _adopt_volume(volume: CsiVolume) -> CsiVolume:
    """Return an existing volume with the fields that a CreateVolume reply would provide, taken from its spec.

    This also completes a volume that an older leader adopted without its context and topologies.
    """
    spec = volume.spec
    return evolve(
        volume,
        step=CsiVolumePhase.READY,
        handle=spec.handle or spec.name,
        context=spec.options,
        topologies=spec.required,
        trouble=None,
    )


def find_restart_holds(
    view: StoreView, volume: CsiVolume, consumers: Mapping[NodeId, object], now: Instant
) -> dict[NodeId, Instant]:
    """Return the nodes that keep an unused volume because a task is being restarted there, each with a deadline.

    A task's end, the creation of its replacement and the replacement's placement are three transactions. Without the
    hold, every restart would unmount and detach the disk in between.
    """
    holds: dict[NodeId, Instant] = {}
    if volume.step is not CsiVolumePhase.READY or volume.spec.availability is not Availability.ACTIVE:
        return holds
    for claim in volume.claims:
        node = view.node(claim.node_id)
        if claim.step is not CsiClaimPhase.ATTACHED or claim.node_id in consumers or node is None:
            continue
        if node.status.state is not NodeState.READY or node.spec.availability is not Availability.ACTIVE:
            continue
        for task in view.tasks_of_node(node.id):
            ended_at = task.status.applied_at
            is_recent = task.status.state.is_terminal and ended_at <= now < ended_at + RESTART_HOLD_S
            if is_recent and _mounts_volume(view, volume, task) and _awaits_replacement(view, volume, task):
                holds[node.id] = Instant(ended_at + RESTART_HOLD_S)
    return holds


def _mounts_volume(view: StoreView, volume: CsiVolume, task: Task) -> bool:
    spec = view.spec_of(task)
    return spec is not None and is_mounted_by(volume, spec, task)


def _awaits_replacement(view: StoreView, volume: CsiVolume, ended_task: Task) -> bool:
    """Return whether a task's replacement may be about to arrive on the same node."""
    if ended_task.one_off is not None or view.service(ended_task.service_id) is None:
        return False
    if ended_task.is_live:
        return True  # the orchestrator has not handled the task's end yet
    slot_tasks = (
        view.slots_of_service(ended_task.service_id).get(ended_task.slot, ())
        if ended_task.slot
        else [task for task in view.tasks_of_node(ended_task.node_id) if task.service_id == ended_task.service_id]
    )
    # An error means that the scheduler could not place the task here, so it is waiting for the volume to be released.
    return any(
        task.is_live
        and task.status.state <= TaskState.PENDING
        and not task.status.error
        and _mounts_volume(view, volume, task)
        for task in slot_tasks
    )


def _has_nothing_to_delete(volume: CsiVolume, capabilities: CsiCapabilities | None) -> bool:
    """Return True if there is no storage that this cluster created for the volume and must delete through the CSI plugin."""
    # A volume that was adopted under its name stays an existing one, even if its plugin can create volumes by now.
    if volume.spec.handle or volume.is_adopted or (capabilities is not None and not capabilities.creates):
        return True
    return not volume.handle and (volume.trouble is None or volume.trouble.code not in INDETERMINATE_CODES)


def _advance_claim(
    view: StoreView,
    volume: CsiVolume,
    claim: CsiClaim,
    consumers: Mapping[NodeId, list[Task]],
    capabilities: CsiCapabilities,
) -> CsiClaim | None:
    """Advance a node's claim on a CSI volume by one step. Return the updated claim, or None if the claim is finished
    and can be removed.
    """
    # A claim must not change while a call for it is in progress.
    if volume.call is not None and volume.call.claim == claim.node_id:
        return claim
    node, step = view.node(claim.node_id), claim.step
    if claim.node_id not in consumers and step is CsiClaimPhase.ATTACHING:
        step = CsiClaimPhase.DETACHING  # an attach call that got no reply may have succeeded
    elif claim.node_id not in consumers and step is CsiClaimPhase.ATTACHED:
        step = CsiClaimPhase.RELEASING
    elif claim.node_id not in consumers and step is CsiClaimPhase.RELEASING and _can_skip_release(node, capabilities):
        step = CsiClaimPhase.DETACHING
    elif step is CsiClaimPhase.RELEASING and any(task.is_live for task in consumers.get(claim.node_id, ())):
        # A task arrived as the release began. The node may already have mounted the volume for it and then never releases it,
        # while the task waits for the release to end. The disk is still attached, and a late report of a release is ignored.
        step = CsiClaimPhase.ATTACHED
    if step is CsiClaimPhase.DETACHING and not capabilities.attaches:
        return None
    return claim if step is claim.step else evolve(claim, step=step, trouble=None, error="")


def _can_skip_release(node: Node | None, capabilities: CsiCapabilities) -> bool:
    """Return whether a volume may be detached from a node without waiting for the node to confirm the unmount.

    This applies to a node on which no task uses the volume. Detaching is safe if the node has left the cluster or an
    operator has fenced it. It is also safe if the node is unreachable and detaching revokes its access to the storage.
    """
    return node is None or is_fenced(node) or (node.status.state.is_unreachable and capabilities.attaches)


def _create_claims(
    view: StoreView,
    volume: CsiVolume,
    claims: Iterable[CsiClaim],
    consumers: Mapping[NodeId, list[Task]],
    capabilities: CsiCapabilities,
) -> list[CsiClaim]:
    """Return new claims for the nodes whose tasks are waiting for the volume."""
    claimed_nodes = {claim.node_id for claim in claims}
    new_claims: list[CsiClaim] = []
    # The node with the oldest task goes first, which matters if the volume allows only one node.
    for id, tasks in sorted(consumers.items(), key=lambda item: min(task.created_at for task in item[1])):
        plugin = find_plugin_description(view.node(id), volume.spec.driver)
        if id in claimed_nodes or plugin is None or not any(task.is_live for task in tasks):
            continue
        if not is_within_topologies(plugin, volume.topologies):
            continue  # the planner moves these tasks
        if volume.spec.scope is VolumeScope.SINGLE and (claimed_nodes or new_claims):
            break
        step = CsiClaimPhase.ATTACHING if capabilities.attaches else CsiClaimPhase.ATTACHED
        new_claims.append(CsiClaim(id, format_node_name(view, id), plugin.node_name, step))
    return new_claims


# --- calls ---------------------------------------------------------------------------------------------------------
def _schedule_call(
    view: StoreView, volume: CsiVolume, consumers: Mapping[NodeId, list[Task]], now: Instant, ids: IdGenerator
) -> CsiVolume:
    """Return the volume with its next CSI call set, if one is due."""
    for claim, failure in _list_pending_calls(volume, consumers):
        if failure is None or failure.next_at <= now:
            node = choose_controller_node(view, _build_controller_need(view, volume, consumers, claim, failure))
            if node is not None:
                return evolve(volume, call=CsiCall(ids.new(), node.id, claim))
    return volume


def _list_pending_calls(
    volume: CsiVolume, consumers: Mapping[NodeId, object]
) -> list[tuple[NodeId, CsiCallFailure | None]]:
    """Return the volume's pending CSI calls as (node ID, last error) pairs.

    The node ID identifies the claim that the call is for, and is `NO_NODE` for a call on the volume itself.
    """
    if volume.step is CsiVolumePhase.READY or volume.claims:
        steps = (CsiClaimPhase.DETACHING, CsiClaimPhase.ATTACHING)
        return [(claim.node_id, claim.trouble) for step in steps for claim in volume.claims if claim.step is step]
    if volume.step is CsiVolumePhase.CREATING and not consumers:
        return []  # the volume is created in the topology of its first task
    return [(NO_NODE, volume.trouble)]


def find_next_retry_time(volume: CsiVolume, consumers: Mapping[NodeId, object]) -> Instant | None:
    """Return the time at which a failed call should be retried, or None if no retry is pending."""
    if volume.call is not None:
        return None
    return min(
        (failure.next_at for _, failure in _list_pending_calls(volume, consumers) if failure is not None), default=None
    )


def _build_controller_need(
    view: StoreView,
    volume: CsiVolume,
    consumers: Mapping[NodeId, list[Task]],
    claim_node_id: NodeId,
    failure: CsiCallFailure | None,
) -> ControllerNeed:
    """Describe the controller that one of the volume's pending calls needs."""
    driver, failed_on = volume.spec.driver, NO_NODE if failure is None else failure.node_id
    if claim_node_id:
        return ControllerNeed(
            driver, True, _find_attachment_topologies(view, volume, claim_node_id), NO_NODE, failed_on
        )
    if volume.handle:
        return ControllerNeed(driver, False, volume.topologies, NO_NODE, failed_on)
    # Without a task, the call repeats a creation whose reply was lost, in order to learn which volume to delete.
    node_id = find_first_consumer_node(consumers) or failed_on
    topologies = _find_node_topologies(view, driver, node_id)
    return ControllerNeed(driver, False, topologies, node_id if topologies else NO_NODE, failed_on)


def _find_attachment_topologies(view: StoreView, volume: CsiVolume, node_id: NodeId) -> tuple[Topology, ...]:
    """Return the topologies whose controllers may attach the volume to this node or detach it. Empty means all."""
    node = view.node(node_id)
    if node is None:
        return ()  # any controller may confirm that the volume is detached from a node that has left the cluster
    # Network storage such as LINSTOR also has node IDs in its topology, and must fail over without the lost node's
    # controller. Any node that can reach the volume may detach it. For a node-local volume, there is no other such node.
    is_location_known = bool(volume.topologies) or not volume.is_adopted
    if node.status.state is not NodeState.READY and is_location_known:
        return volume.topologies
    return _find_node_topologies(view, volume.spec.driver, node_id) or volume.topologies


def _find_node_topologies(view: StoreView, driver: str, node_id: NodeId) -> tuple[Topology, ...]:
    plugin = find_plugin_description(view.node(node_id), driver)
    return (plugin.topology,) if plugin is not None and plugin.topology.segments else ()


def explain_blocked_volume(view: StoreView, volume: CsiVolume) -> str:
    """Return why the volume cannot make progress for lack of a controller, or an empty string if it can."""
    if volume.call is not None:
        return ""
    consumers, capabilities = find_csi_consumers(view, volume.id), find_plugin_capabilities(view, volume)
    is_unneeded = volume.step is CsiVolumePhase.DELETING and _has_nothing_to_delete(volume, capabilities)
    if capabilities is None:
        attached = {claim.node_id for claim in volume.claims if claim.step is CsiClaimPhase.ATTACHED}
        is_settled = attached == consumers.keys() and len(attached) == len(volume.claims)
        needs = (
            []
            if is_settled and volume.step is not CsiVolumePhase.DELETING
            else [ControllerNeed(volume.spec.driver, False)]
        )
    elif not volume.claims and (is_existing_volume(volume, capabilities) or is_unneeded):
        needs = []  # the planner's next step needs no call
    else:
        needs = [
            _build_controller_need(view, volume, consumers, *call) for call in _list_pending_calls(volume, consumers)
        ]
    return next(filter(None, (explain_missing_controller(view, need) for need in needs)), "")


def apply_call_result(volume: CsiVolume, call_token: str, result: CsiCallResult, now: Instant) -> CsiVolume | None:
    """Apply the result of a CSI call, and return the updated volume, or None if the volume was deleted.

    The result is ignored if `call_token` belongs to an earlier call.
    """
    call = volume.call
    if call is None or call.ticket != call_token:
        return volume
    claim = volume.find_claim(call.claim)
    volume = evolve(volume, call=None)
    if call.claim:
        assert claim is not None, "a claim must remain while a call for it is in progress"
        after = _apply_claim_result(claim, call, result, now)
        claims = [after if other is claim else other for other in volume.claims]
        return evolve(volume, claims=tuple(filter(None, claims)))
    if result.code:
        return evolve(volume, trouble=_record_failure(volume.trouble, call, result, now))
    if volume.step is CsiVolumePhase.DELETING and volume.handle:
        return None
    return evolve(
        volume,
        step=CsiVolumePhase.READY if volume.step is CsiVolumePhase.CREATING else volume.step,
        handle=result.handle,
        context=result.context,
        size_bytes=result.size_bytes,
        topologies=result.topologies,
        trouble=None,
    )


def _apply_claim_result(claim: CsiClaim, call: CsiCall, result: CsiCallResult, now: Instant) -> CsiClaim | None:
    if result.code:
        return evolve(claim, trouble=_record_failure(claim.trouble, call, result, now))
    if claim.step is CsiClaimPhase.DETACHING:
        return None
    return evolve(claim, step=CsiClaimPhase.ATTACHED, context=result.context, trouble=None)


def _record_failure(
    previous_failure: CsiCallFailure | None, call: CsiCall, result: CsiCallResult, now: Instant
) -> CsiCallFailure:
    tries = 1 if previous_failure is None else previous_failure.tries + 1
    pause_s = (
        PERMANENT_ERROR_RETRY_DELAY_S
        if result.code in NON_RETRYABLE_CODES
        else compute_backoff_delay_s(CSI_RETRY_DELAY_S, CSI_RETRY_DELAY_MAX_S, tries)
    )
    return CsiCallFailure(result.code, result.text, tries, Instant(now + pause_s), call.node_id)


def apply_release_report(volume: CsiVolume, node: NodeId, error: str = "") -> CsiVolume:
    """Apply a node's report that it has unmounted the volume, or that unmounting failed with `error`. Return the
    updated volume.
    """
    return evolve(
        volume,
        claims=tuple(
            [
                evolve(claim, error=error, step=claim.step if error else CsiClaimPhase.DETACHING)
                if claim.node_id == node and claim.step is CsiClaimPhase.RELEASING
                else claim
                for claim in volume.claims
            ]
        ),
    )
