"""Implements the `dispatcher` actor, which serves every agent from the leader.

It handles sessions, heartbeats, each node's task assignments, and status reports. A single store watch serves all
sessions. Each event is routed to the session of the node that it concerns, and a session's messages are built from the
current store state. Reports that arrive while a proposal is in flight are batched into the next one. So a lone report
is not delayed, a thousand reports cost one commit, and no cost grows with the product of events and nodes.

Heartbeats are not committed. Instead, a new leader gives every node a grace period to find it (see `presence.py`).
Callers are identified only by their certificates.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.actors.dispatcher.batch import CommitCallback, PendingNodeUpdate, make_not_member_error
from swarm.actors.dispatcher.departures import TaskDeregistrationTracker
from swarm.actors.dispatcher.leases import LeaseGrantor
from swarm.actors.dispatcher.permissions import (
    check_description,
    check_local_image,
    check_template_support,
    get_permitted_file,
    is_new_status,
    limit_status,
)
from swarm.actors.dispatcher.presence import TICK_INTERVAL_S, NodePresence
from swarm.actors.dispatcher.proposer import ProposalFinished, Proposer, remove_leaving_node
from swarm.actors.dispatcher.secret_drivers import PluginDialer, build_secret_request, fetch_secret_content
from swarm.actors.dispatcher.sessions import AgentSession, AgentSessions
from swarm.actors.meters import Meters
from swarm.actors.quarantine import QuarantineRegistry
from swarm.actors.raft.messages import GetRaftStatus
from swarm.actors.store.messages import Committed, ReadBarrier, WatchStore
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Cluster, Node, Task, TaskLease, TaskStatus
from swarm.model.states import Membership, NodeState
from swarm.model.store.view import StoreView
from swarm.plan.networks.directory import NetworkDirectory
from swarm.plan.nodes.assignments import AssignmentTracker
from swarm.plan.nodes.leases import LEASE_DURATION_S
from swarm.plan.nodes.manager_addresses import map_manager_addresses
from swarm.plan.nodes.removal import is_removed_node
from swarm.plan.published_ports.directory import MeshDirectory
from swarm.plan.usage import UsageTracker
from swarm.plan.volumes.left_behind import list_leave_warnings
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.ref import Caller, Ref
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.addresses import split_address
from swarm.wire.messages.dispatcher import (
    MANAGER_DETAIL_PREFIX,
    AuthorizeLocalImage,
    AwaitTaskDeregistration,
    ConfirmNetworks,
    DescribeNode,
    FileContent,
    FindFormerNodes,
    FormerNodes,
    GetFile,
    GetLeaveWarnings,
    LeaveNode,
    NodeHeartbeat,
    NodeHeartbeatReply,
    OpenSession,
    ReportAck,
    ReportStatus,
    SessionItem,
)
from swarm.wire.messages.usage import RenewLease, ReportUsage

STORE_WATCH_REQUEST = WatchStore(frozenset({Kind.CLUSTER, Kind.NODE, Kind.TASK, Kind.NETWORK, Kind.SERVICE}))
STORE_WATCH_WINDOW = 256
SESSION_ID_BYTES = 16
RAFT_STATUS_TIMEOUT_S = 5.0
STATUSES_PER_REPORT_MAX = 5000
"""The maximum number of statuses in one report. An agent with more must split them across reports."""
FORMER_NODE_QUERY_IDS_MAX = 1000
"""The maximum number of nodes that an agent may ask about in one `FindFormerNodes` request."""


class Dispatcher(Actor):
    """The `dispatcher` actor, which runs in the leader scope. Its proposals are fenced by the Raft `term`."""

    mailbox_capacity = 16384
    """The mailbox capacity. It is large enough for the heartbeats and reports of 10,000 nodes to arrive at once."""
    is_patient = True

    def __init__(
        self,
        store: LocalRef,
        clock: Clock,
        entropy: Entropy,
        term: int | None = None,
        quarantine: QuarantineRegistry | None = None,
        meters: Meters | None = None,
        usages: UsageTracker | None = None,
        dial_plugin: PluginDialer | None = None,
        raft: Ref | None = None,
    ) -> None:
        self._store = store
        self._raft = raft
        self._clock = clock
        self._entropy = entropy
        self._term = term
        self._dial_plugin = dial_plugin
        self._meter = (meters or Meters()).dispatcher
        self._proposer = Proposer(self, store, clock, term)
        self._pending_writes = self._proposer.gathered
        note = partial((quarantine or QuarantineRegistry()).record, "directory")
        self._directory = NetworkDirectory(note)
        self._mesh = MeshDirectory(note)
        self._usages = usages or UsageTracker()
        self._sessions = AgentSessions(self._directory, self._mesh, self._usages)
        self._presence = NodePresence(self._sessions, self._pending_writes, clock, entropy, self._meter)
        self._departures = TaskDeregistrationTracker(self._directory, self._sessions, self._presence)
        self._leases = LeaseGrantor(self, store, term)
        self._pushing = False
        """Whether an actor turn has already been scheduled to send updates to the next batch of sessions."""

    async def on_start(self) -> None:
        """Load the current store state, then subscribe to changes. The state is loaded first because after a restart
        the mailbox may already hold messages.
        """
        async with self._store.stream(WatchStore(), window=1) as store_changes:
            self._resync((await store_changes.receive()).view)
        self.keep_subscribed(self._store, STORE_WATCH_REQUEST, window=STORE_WATCH_WINDOW)
        self.job(self._run_ticker)
        if self._raft is not None:
            self.job(self._check_former_leader, self._raft, self._presence.heartbeat_timeout_s)

    # --- requests from agents ---------------------------------------------------------------------------------------
    @handles(OpenSession)
    def open_session(self, request: OpenSession, turn: StreamTurn[SessionItem]) -> None:
        """Register the node. The session's first items are sent once the node is READY in the store."""
        node_id = NodeId(turn.caller.node_id)
        node = self._view.node(node_id)
        if node is None:
            raise make_not_member_error(node_id)
        if node.spec.membership is not Membership.ACCEPTED:
            raise SwarmError(ErrorCode.DENIED, f"node {node_id} has not been accepted into this cluster yet")
        check_description(request.description)
        refused = self._presence.check_for_clone(node, request.life)
        if refused is not None:
            self._push_updates()
            raise refused
        if not self._presence.may_register(node):
            # Send the current managers, since all the ones that the node knows may be workers by the time it may register.
            managers = {MANAGER_DETAIL_PREFIX + id: address for id, address in self._sessions.managers.items()}
            raise SwarmError(ErrorCode.UNAVAILABLE, "this node is registering too often; wait a few seconds", managers)
        self._sessions.end(
            node_id, SwarmError(ErrorCode.UNAVAILABLE, "this session was replaced by a newer session of the same node")
        )
        period = self._presence.record_registration(node_id, request.life)
        session_id = self._entropy.bytes(SESSION_ID_BYTES).hex()
        share, confirms = AssignmentTracker(node_id), request.confirms_networks
        session = AgentSession(session_id, node_id, turn.caller.role, turn.sink, share, period, request.life, confirms)
        self._sessions.add(session)
        turn.sink.on_close(lambda: self.call_soon(self._handle_stream_closed, node_id, session_id))
        wish = PendingNodeUpdate(NodeState.READY, "", _get_caller_host(turn.caller), request.description)
        wish.waiters.append(lambda error: self._finish_registration(session, error))
        wish.is_kept = node.status.state is NodeState.READY
        self._pending_writes.add_node(node_id, wish)
        self._propose_pending_writes()
        self._register_despite_stall(session)

    @handles(NodeHeartbeat)
    def handle_heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
        """Extend the node's heartbeat deadline. Nothing is written to the store."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        return NodeHeartbeatReply(self._presence.record_heartbeat(session, request.stopping))

    @handles(ReportStatus)
    def report_status(self, request: ReportStatus, turn: Turn[ReportAck]) -> ReportAck | None:
        """Record the statuses. Reply once they are committed, or immediately if none of them is new.

        An empty report tests whether the managers can commit, so its reply always waits for a commit.
        """
        session = self._sessions.require_session(turn.caller, request.session_id)
        if request.reports == ():
            self._pending_writes.add_probe(_make_reply_waiter(turn))
            self._propose_pending_writes()
            return None
        if len(request.reports) > STATUSES_PER_REPORT_MAX:
            raise SwarmError(
                ErrorCode.INVALID,
                f"a report may contain at most {STATUSES_PER_REPORT_MAX} statuses; split the statuses across several reports",
            )
        reported = [(report.task_id, limit_status(report.status)) for report in request.reports]
        new_statuses = [
            (task_id, status) for task_id, status in reported if self._is_new_status(session.node_id, task_id, status)
        ]
        if not new_statuses:
            return ReportAck()
        now = self._clock.now()
        for task_id, status in new_statuses:
            self._pending_writes.add_status(task_id, evolve(status, applied_at=now))
        self._pending_writes.add_status_waiter(_make_reply_waiter(turn))
        self._propose_pending_writes()
        return None

    @handles(RenewLease)
    def renew_lease(self, request: RenewLease, turn: Turn[tuple[TaskLease, ...] | None]) -> None:
        """Grant the leases on their stored terms, and revise those terms for later renewals."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        self._presence.record_lease_request(session.node_id)
        self._leases.revise_terms(self._view, session.node_id, request.leases)
        self.answer_in_job(turn, self._leases.grant, session.node_id, request.leases)

    async def _confirm_leadership(self) -> None:
        await self._store.ask(ReadBarrier(), timeout_s=LEASE_DURATION_S)

    @handles(ReportUsage)
    def report_usage(self, request: ReportUsage, turn: Turn[None]) -> None:
        """Record the reported usage, ignoring tasks that are not assigned to the calling node."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        reported = [(usage, self._view.task(usage.task_id)) for usage in request.usages]
        usages = [usage for usage, task in reported if task is not None and task.node_id == session.node_id]
        self._usages.record_usage(usages, self._clock.monotonic())
        for failure in request.failures:
            task = self._view.task(failure.task_id)
            if task is not None and task.node_id == session.node_id:
                self._usages.record_failure(task.service_id, failure, self._clock.monotonic())

    @handles(ConfirmNetworks)
    def confirm_networks(self, request: ConfirmNetworks, turn: Turn[None]) -> None:
        """Record the last network change that the node has applied."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        session.confirmed = max(session.confirmed, request.sequence)
        self._departures.record_confirmation(session.node_id)

    @handles(AwaitTaskDeregistration)
    def await_departure(self, request: AwaitTaskDeregistration, turn: Turn[None]) -> None:
        """Reply once no node routes to the task. If the task is supposed to run again, reply immediately."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        if not self._directory.is_loaded:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the leader is still loading the cluster's networks; try again")
        task = self._view.task(request.task_id)
        if task is None or task.node_id != session.node_id or (task.is_live and not task.status.is_withdrawn):
            return
        spec = self._view.spec_of(task)
        if spec is not None:
            self._departures.add([use.name.casefold() for use in spec.task.networks], turn.defer())

    @handles(DescribeNode)
    def describe_node(self, request: DescribeNode, turn: Turn[ReportAck]) -> None:
        """Record the node's description, and reply once it is committed."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        check_description(request.description)
        self._pending_writes.add_node(
            session.node_id, PendingNodeUpdate(description=request.description, waiters=[_make_reply_waiter(turn)])
        )
        self._propose_pending_writes()

    @handles(GetFile)
    def get_file(self, request: GetFile, turn: Turn[FileContent]) -> FileContent | None:
        """Send a secret or config if the spec of one of the node's tasks uses it, and refuse any other request.

        For a secret with a driver, the driver is queried separately for each task.
        """
        session = self._sessions.require_session(turn.caller, request.session_id)
        file = get_permitted_file(self._view, session.node_id, request)
        if not file.driver:
            content = FileContent(file.data, file.template, file.unpacked_bytes)
            check_template_support(self._view, request, content)
            return content
        request_body = build_secret_request(self._view, file, request.task_id)

        async def fetch_checked_content() -> FileContent:
            content = await fetch_secret_content(self._dial_plugin, file, request_body)
            check_template_support(self._view, request, content)
            return content

        self.answer_in_job(turn, fetch_checked_content)
        return None

    @handles(AuthorizeLocalImage)
    def authorize_image(self, request: AuthorizeLocalImage, turn: Turn[None]) -> None:
        """Refuse to let a task run a local image if the image belongs to another stack."""
        check_local_image(self._view, self._sessions.require_session(turn.caller, request.session_id).node_id, request)

    @handles(FindFormerNodes)
    def find_former_nodes(self, request: FindFormerNodes, turn: Turn[FormerNodes]) -> FormerNodes:
        """Return the subset of the given nodes that are no longer in the cluster. An agent sends this request after
        finding tasks of those nodes on its host.
        """
        self._sessions.require_session(turn.caller, request.session_id)
        view, cluster = self._view, self._view.cluster
        if cluster is None:
            return FormerNodes(())
        candidates = request.nodes[:FORMER_NODE_QUERY_IDS_MAX]
        return FormerNodes(
            tuple(
                candidate.node_id
                for candidate in candidates
                if is_removed_node(view, cluster, candidate.node_id, candidate.cluster_id)
            )
        )

    @handles(GetLeaveWarnings)
    def get_leave_warnings(self, request: GetLeaveWarnings, turn: Turn[tuple[str, ...]]) -> tuple[str, ...]:
        """Return warnings about data that exists only on the calling node and would be lost if the node left."""
        return list_leave_warnings(self._view, self._sessions.require_session(turn.caller, request.session_id).node_id)

    @handles(LeaveNode)
    def leave_node(self, request: LeaveNode, turn: Turn[None]) -> None:
        """Remove the calling node from the store, which also ends its session. Reply once the removal is committed."""
        session = self._sessions.require_session(turn.caller, request.session_id)
        self.answer_in_job(turn, remove_leaving_node, self._store, self._term, self._view, session.node_id, self._clock)

    # --- notifications ----------------------------------------------------------------------------------------------
    @handles(Committed)
    def handle_committed(self, message: Committed, _turn: Turn[None]) -> None:
        """Route each store event to the session that it concerns, then send the changes.

        If the watch has restarted, open sessions are sent their full state again.
        """
        if message.is_initial:
            self._resync(message.view)
        for event in message.events:
            if event.kind is Kind.TASK:
                self._handle_task_event(event)
            elif event.kind is Kind.NODE:
                self._handle_node_event(event)
            elif event.kind is Kind.CLUSTER and isinstance(event.after, Cluster):
                self._apply_cluster_change(event.after)
            elif event.kind is Kind.NETWORK:
                self._directory.update_network(self._view, event.object.id)
            elif event.kind is Kind.SERVICE:
                self._directory.update_service(self._view, ServiceId(event.object.id))
                self._mesh.update_service(self._view, ServiceId(event.object.id))
        self._sessions.update_ingress(self._view)
        self._sessions.mark_networks_changed(self._clock.monotonic())
        self._push_updates()

    def _handle_stream_closed(self, node_id: NodeId, session_id: str) -> None:
        """Mark the node as disconnected as soon as its agent's link closes."""
        session = self._sessions.get_by_node(node_id)
        if session is not None and session.id == session_id:
            self._sessions.drop(node_id)
            self._presence.record_link_lost(node_id)
            self._propose_pending_writes()

    async def _check_former_leader(self, raft: Ref, after_s: float) -> None:
        """Wait `after_s`, then pass on how long each manager has been silent in Raft.

        A former leader whose silence caused the election is then marked as DOWN without extra time to find this leader.
        """
        await trio.sleep(after_s)
        with suppress(SwarmError):  # Without an answer, the former leader keeps the longer grace period.
            status = await raft.ask(GetRaftStatus(), timeout_s=RAFT_STATUS_TIMEOUT_S)
            await self.call_in_turn(self._presence.record_raft_silences, status.silences_s)

    async def _run_ticker(self) -> None:
        while True:
            await trio.sleep(TICK_INTERVAL_S)
            await self.call_in_turn(self._tick)

    def _tick(self) -> None:
        """Check deadlines, and retry failed writes and slow readers."""
        self._meter.sessions = len(self._sessions)
        self._meter.is_stalled = self._proposer.is_stalled
        self._presence.tick(self._view)
        self._proposer.tick(self._view)
        self._sessions.mark_networks_changed(self._clock.monotonic())
        self._departures.check()
        self._sessions.retry_slow_readers()
        self._sessions.mark_metrics_changed()
        self._push_updates()

    @handles(ProposalFinished)
    def handle_proposal_result(self, message: ProposalFinished, _turn: Turn[None]) -> None:
        """Notify the waiters of a finished proposal, and propose the writes that have been queued since."""
        self._proposer.finish_proposal(message, self._view)

    # --- sessions ---------------------------------------------------------------------------------------------------
    def _finish_registration(self, session: AgentSession, error: SwarmError | None) -> None:
        # The session may have been replaced or closed while the write was in flight.
        if not self._is_registering(session):
            return
        if error is None:
            self._sessions.activate(session)
            self._push_updates()
        elif not (self._proposer.is_stalled and self._is_stored_as_ready(session.node_id)):
            self._sessions.end(session.node_id, error)

    def _register_despite_stall(self, session: AgentSession, is_leader_confirmed: bool = False) -> None:
        """Open the session without a commit if proposals are stalled, because lease renewals need a session.

        The node must be READY in the store. Otherwise a stalled proposal may be giving its tasks to another node.
        """
        if not self._is_registering(session) or not self._is_stored_as_ready(session.node_id):
            return
        if is_leader_confirmed:
            self._finish_registration(session, None)
        elif self._proposer.is_stalled:
            self.job(self._confirm_and_register, session)
        else:
            self.call_later(TICK_INTERVAL_S, self._register_despite_stall, session)

    async def _confirm_and_register(self, session: AgentSession) -> None:
        with suppress(SwarmError):  # The agent tries again.
            await self._confirm_leadership()  # A deposed leader would send outdated assignments.
            await self.call_in_turn(self._register_despite_stall, session, True)

    def _is_registering(self, session: AgentSession) -> bool:
        return self._sessions.get_by_node(session.node_id) is session and not session.is_open

    def _is_stored_as_ready(self, node_id: NodeId) -> bool:
        node = self._view.node(node_id)
        return node is not None and node.status.state is NodeState.READY

    def _handle_node_removed(self, node_id: NodeId) -> None:
        self._presence.forget(node_id)
        self._sessions.end(node_id, make_not_member_error(node_id))

    def _push_updates(self) -> None:
        if self._pushing:
            return
        view = self._view
        # Each call does a bounded amount of work and returns True if more remains, which then continues in another turn.
        if self._directory.load_batch(view) or self._mesh.load_batch(view) or self._sessions.push(view):
            self._pushing = True
            self.call_soon(self._push_remaining_updates)

    def _push_remaining_updates(self) -> None:
        self._pushing = False
        self._push_updates()

    # --- the store --------------------------------------------------------------------------------------------------
    def _resync(self, view: StoreView) -> None:
        self._view = view
        if view.cluster is not None:
            self._apply_cluster_change(view.cluster)
        self._sessions.managers = map_manager_addresses(view.nodes())
        self._directory.reset(view)
        self._mesh.reset(view)
        self._sessions.update_ingress(view)
        self._presence.watch(view.nodes())
        for session in self._sessions.list_all():
            if view.node(session.node_id) is None:
                self._handle_node_removed(session.node_id)
            else:
                self._sessions.mark_for_resync(session)

    def _handle_task_event(self, event: Event) -> None:
        task = event.object
        assert isinstance(task, Task), "a task event must contain a Task"
        self._sessions.mark_task_changed(task.node_id, task.id)
        self._directory.update_task(self._view, task.id)
        self._mesh.update_task(self._view, task.id)

    def _handle_node_event(self, event: Event) -> None:
        before, after = event.before, event.after
        assert isinstance(before, Node | None) and isinstance(after, Node | None), (
            "a node event must contain Node objects"
        )
        if after is not None:
            self._presence.watch([after])
            self._sessions.mark_node_changed(before, after)
        elif before is not None:
            self._handle_node_removed(before.id)
        self._directory.update_node(self._view, before, after)
        self._mesh.update_node(self._view, before, after)
        self._sessions.set_manager_address(NodeId(event.object.id), None if after is None else after.manager)

    def _apply_cluster_change(self, cluster: Cluster) -> None:
        self._presence.set_period(cluster.settings.heartbeat_period_s)
        self._mesh.set_vxlan_port(cluster.settings.data_path_port)
        self._sessions.set_cluster(cluster)

    # --- writing ----------------------------------------------------------------------------------------------------
    def _is_new_status(self, node_id: NodeId, task_id: TaskId, status: TaskStatus) -> bool:
        return is_new_status(self._view.task(task_id), node_id, status)

    def _propose_pending_writes(self) -> None:
        self._proposer.propose(self._view)


def _make_reply_waiter(turn: Turn[ReportAck]) -> CommitCallback:
    """Return a waiter that replies to the turn once its changes are committed or have failed."""
    later = turn.defer()
    return lambda error: later.answer(ReportAck()) if error is None else later.fail(error)


def _get_caller_host(caller: Caller) -> str:
    try:
        return split_address(caller.address)[0]
    except ValueError:
        return ""
