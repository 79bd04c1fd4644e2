"""The leader's `driver-volumes` actor: tells nodes which CSI volumes to mount and which CSI calls to make, and stores
the results.

The decisions are in `plan/volumes/csi/steps.py`, and the `drivers` planner takes all other steps. A node requests
permission before it makes a call. The permission is valid for only `CALL_START_WINDOW_S`, and a call is abandoned only
when it is certain to have ended. Otherwise a delayed call, such as a detach from before a leader change, could undo
what another node has done since.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.dispatcher.permissions import truncate_status_text
from swarm.actors.store.messages import Committed, WatchStore
from swarm.actors.volumes.followed import HEARTBEAT_INTERVAL_S, STORE_WATCH_WINDOW, WorkPublisherActor
from swarm.model.changes import Delete, Kind, Transaction, Update
from swarm.model.ids import NodeId, TaskId, Version
from swarm.model.specs import Topology
from swarm.model.states import CsiClaimPhase, CsiVolumePhase, FileKind
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiClaim, CsiVolume, make_volume_owner
from swarm.plan.volumes.csi.node_affinity import explain_missing_volume, format_volume_status
from swarm.plan.volumes.csi.steps import (
    CSI_CALL_TIMEOUT_S,
    CsiCallResult,
    apply_call_result,
    apply_release_report,
    find_csi_consumers,
    find_first_consumer_node,
    find_plugin_description,
)
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import csi_plugins as api

CALL_START_WINDOW_S = 10.0
"""The length in seconds of the window in which a node may start a CSI call after receiving permission."""
CSI_CALL_EXPIRY_S = 1.1 * (CALL_START_WINDOW_S + CSI_CALL_TIMEOUT_S) + 5.0
"""Seconds after which a call is certain to have ended, allowing for 10% clock drift between nodes."""


class CsiController(WorkPublisherActor[api.CsiAssignments]):
    """The leader's actor for CSI volumes. It serves the messages in `swarm/wire/messages/csi_plugins.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._issued_at: dict[str, float] = {}
        """The monotonic time at which this leader first saw each in-progress CSI call, or gave a node permission to
        start the call.
        """
        self._unstarted: set[str] = set()
        """The CSI calls that this leader has issued but has not yet given any node permission to start."""

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.DRIVER_VOLUME})), window=STORE_WATCH_WINDOW)
        self.call_later(HEARTBEAT_INTERVAL_S, self._resend_assignments)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        """Track the calls in progress, and send updated work to the affected nodes."""
        calls = {
            volume.call.ticket: volume.id for volume in message.view.volumes.of_drivers.all() if volume.call is not None
        }
        for call_token in self._issued_at.keys() - calls.keys():
            del self._issued_at[call_token]
            self._unstarted.discard(call_token)
        for call_token, name in calls.items():
            if call_token not in self._issued_at:
                self._issued_at[call_token] = self._clock.monotonic()
                # A call in the initial snapshot may already have been permitted by the previous leader.
                self._unstarted.update(() if message.is_initial else (call_token,))
                self.call_later(CSI_CALL_EXPIRY_S, self._expire_call, name, call_token)
        changed = [obj for event in message.events for obj in (event.before, event.after)]
        self._notify_nodes(
            message.view, self._followers if message.is_initial else set().union(*map(_find_affected_nodes, changed))
        )

    @handles(api.FollowCsiAssignments)
    def follow(self, request: api.FollowCsiAssignments, turn: StreamTurn[api.CsiAssignments]) -> None:
        """Stream the calling node's CSI work to it from now on."""
        node = self._get_calling_node(turn)
        self._add_follower(node, turn.sink)
        self._notify_nodes(self._local_view(), [node])

    def _notify_nodes(self, view: StoreView, nodes: Iterable[NodeId]) -> None:
        for node in sorted(node for node in nodes if node in self._followers):
            self._send_work_list(node, build_csi_assignments(view, node))

    def _resend_assignments(self) -> None:
        """Resend each node's current work, as a heartbeat."""
        for node, sink in list(self._followers.items()):
            if node in self._sent:
                sink.offer(self._sent[node])
            else:
                self._notify_nodes(self._local_view(), [node])
        self.call_later(HEARTBEAT_INTERVAL_S, self._resend_assignments)

    # --- calls -----------------------------------------------------------------------------------------------------
    @handles(api.StartCsiCall)
    def begin_call(self, request: api.StartCsiCall, turn: Turn[float]) -> None:
        """Reply with the number of seconds that the node has left to start its CSI call. If this leader issued the
        call, the countdown begins when the node first asks for permission.
        """
        self._serve_read(turn, False, lambda view: self._compute_start_window_remaining_s(request.ticket))

    def _compute_start_window_remaining_s(self, call_token: str) -> float:
        now = self._clock.monotonic()
        if call_token in self._unstarted:
            self._unstarted.remove(call_token)
            self._issued_at[call_token] = now
        if call_token not in self._issued_at:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this manager has no record of the CSI call yet")
        left_s = self._issued_at[call_token] + CALL_START_WINDOW_S - now
        if left_s <= 0:
            raise SwarmError(ErrorCode.PRECONDITION, "the deadline for starting this CSI call has passed")
        return left_s

    @handles(api.ReportCsiResult)
    def handle_csi_call_result(self, request: api.ReportCsiResult, turn: Turn[None]) -> None:
        """Store the result of a CSI call."""
        answer = evolve(request.answer, text=truncate_status_text(request.answer.text))
        self._commit_report(turn, partial(self._plan_call_result, request.volume, request.ticket, answer))

    def _plan_call_result(self, name: str, call_token: str, call_result: CsiCallResult, view: StoreView) -> Transaction:
        volume = view.volumes.of_drivers.get_by_name(name)
        after = None if volume is None else apply_call_result(volume, call_token, call_result, self._clock.now())
        return _build_volume_transaction(volume, after)

    def _expire_call(self, name: str, call_token: str) -> None:
        """Mark a CSI call as failed if its result was never reported. This happens only once the call can no longer be
        running.
        """
        if call_token in self._issued_at:
            left_s = self._issued_at[call_token] + CSI_CALL_EXPIRY_S - self._clock.monotonic()
            if left_s > 0:  # the call started late
                self.call_later(left_s, self._expire_call, name, call_token)
            else:
                self.job(self._commit_call_timeout, name, call_token)

    async def _commit_call_timeout(self, name: str, call_token: str) -> None:
        async def decide(view: StoreView) -> tuple[Transaction, None]:
            volume = view.volumes.of_drivers.get_by_name(name)
            call = None if volume is None else volume.call
            text = "" if call is None else f"no response from {format_node_name(view, call.node_id)}"
            return self._plan_call_result(name, call_token, CsiCallResult("DEADLINE_EXCEEDED", text), view), None

        try:
            await self._commit_with_retry(decide, self._node_id)
        except SwarmError:
            self.call_later(CALL_START_WINDOW_S, self._expire_call, name, call_token)

    # --- mounts ----------------------------------------------------------------------------------------------------
    @handles(api.ReportVolumeReleased)
    def handle_volume_released(self, request: api.ReportVolumeReleased, turn: Turn[None]) -> None:
        """Record that a node has unmounted a volume, or failed to."""
        node = self._get_calling_node(turn)

        def decide(view: StoreView) -> Transaction:
            volume = view.volumes.of_drivers.get_by_name(request.volume)
            after = None if volume is None else apply_release_report(volume, node, truncate_status_text(request.error))
            return _build_volume_transaction(volume, after)

        self._commit_report(turn, decide)

    @handles(api.ConfirmVolume)
    def confirm_volume(self, request: api.ConfirmVolume, turn: Turn[str]) -> None:
        """Reply with the reason why a task must wait for its CSI volume, if there is any. A node sends this request
        before each task start, because its own view of the volume may be stale.
        """
        node = self._get_calling_node(turn)
        self._serve_read(turn, False, lambda view: check_volume_attached(view, request.volume, node, request.task_id))


def check_volume_attached(view: StoreView, name: str, node: NodeId, task_id: TaskId) -> str:
    """Return why a node's task may not use a CSI volume, or an empty string if it may."""
    task = view.task(task_id)
    spec = None if task is None else view.spec_of(task)
    if task is None or spec is None:
        return "the task is no longer assigned to this node"
    volume = view.volumes.of_drivers.resolve_source(name, make_volume_owner(spec, task.slot, node))
    if volume is None:
        return explain_missing_volume(view, name)
    claim = volume.find_claim(node)
    if claim is not None and claim.step is CsiClaimPhase.ATTACHED:
        is_known = task.node_id == node and not task.status.state.is_terminal
        return "" if is_known else "the task is no longer assigned to this node"
    where = "on " if volume.step is CsiVolumePhase.READY else ""
    return f"volume {volume.id} is {where}{format_volume_status(view, volume)}"


def _find_affected_nodes(volume: object) -> set[NodeId]:
    """Return the nodes that must be notified of a change to this volume."""
    if not isinstance(volume, CsiVolume):
        return set()
    return {claim.node_id for claim in volume.claims} | ({volume.call.node_id} if volume.call is not None else set())


def _build_volume_transaction(old_volume: CsiVolume | None, new_volume: CsiVolume | None) -> Transaction:
    if old_volume is None or new_volume == old_volume:
        return ()
    return (
        Delete(Kind.DRIVER_VOLUME, old_volume.id, old_volume.version) if new_volume is None else Update(new_volume),
    )


def build_csi_assignments(view: StoreView, node: NodeId) -> api.CsiAssignments:
    """Build the complete set of CSI assignments for a node. The assignments include only the volume fields and secrets
    that the node needs.
    """
    attached: list[api.CsiAssignment] = []
    released: list[api.CsiAssignment] = []
    calls: list[api.CsiAssignment] = []
    for volume in view.volumes.of_drivers.all():
        node_claim, call = volume.find_claim(node), volume.call
        if node_claim is not None and node_claim.step is CsiClaimPhase.ATTACHED:
            attached.append(_build_assignment(view, volume, node_claim))
        elif node_claim is not None and node_claim.step is CsiClaimPhase.RELEASING:
            released.append(api.CsiAssignment(_trim_volume_for_node(volume, node_claim)))
        if call is not None and call.node_id == node:
            claim = volume.find_claim(call.claim)
            calls.append(
                _build_assignment(view, volume, None if claim is None else evolve(claim, context={}), with_call=True)
            )
    return api.CsiAssignments(tuple(attached), tuple(released), tuple(calls))


def _trim_volume_for_node(volume: CsiVolume, claim: CsiClaim | None, *, with_call: bool = False) -> CsiVolume:
    claims = () if claim is None else (evolve(claim, trouble=None, error=""),)
    call = volume.call if with_call else None
    return evolve(volume, claims=claims, call=call, trouble=None, version=Version(0))


def _build_assignment(
    view: StoreView, volume: CsiVolume, claim: CsiClaim | None, *, with_call: bool = False
) -> api.CsiAssignment:
    secrets: dict[str, str] = {}
    for key, name in volume.spec.secrets.items():
        if (file := view.files.get_latest(FileKind.SECRET, name)) is not None:
            secrets[key] = file.data.decode(errors="replace").rstrip("\n")
    topology = Topology()
    # A new volume is created in the topology of the node with its oldest consumer.
    if with_call and not volume.handle and (consumers := find_csi_consumers(view, volume.id)):
        plugin = find_plugin_description(view.node(find_first_consumer_node(consumers)), volume.spec.driver)
        topology = topology if plugin is None else plugin.topology
    return api.CsiAssignment(_trim_volume_for_node(volume, claim, with_call=with_call), secrets, topology)
