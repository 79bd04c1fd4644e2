"""The actor `dispatcher`: the leader's side of every agent.

It handles sessions, heartbeats, each node's share of the tasks, and status reports. One watch of the store serves all
sessions. Each event goes to the session of the node that it names, and a session's messages are made from the store's
present state. Reports gather while one proposal is in flight and go into the next. So a single report does not wait, a
thousand cost one commit, and no cost grows with events times nodes.

Heartbeats are not committed: a new leader gives every node time to find it (`presence.py`). A caller is identified by
its certificate alone.
"""

from __future__ import annotations

from functools import partial

import trio
from attrs import evolve

from swarm.actors.dispatcher.batch import NodeWish, Waiter, removed_text
from swarm.actors.dispatcher.departures import Departures
from swarm.actors.dispatcher.permissions import bounded, check_description, check_local_image, file_for, is_news
from swarm.actors.dispatcher.presence import TICK_S, Presence
from swarm.actors.dispatcher.proposer import Proposed, Proposer, take_out
from swarm.actors.dispatcher.secret_drivers import Dial, content_from, question
from swarm.actors.dispatcher.sessions import Session, Sessions
from swarm.actors.meters import Meters
from swarm.actors.set_aside import SetAside
from swarm.actors.store.messages import Committed, ReadBarrier, WatchStore
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Cluster, Node, Task, TaskStatus
from swarm.model.states import Membership, NodeState
from swarm.model.store.view import StoreView
from swarm.plan.networks.directory import Directory
from swarm.plan.nodes.assignments import NodeShare
from swarm.plan.nodes.leases import LEASE_S
from swarm.plan.nodes.removal import is_gone
from swarm.plan.published_ports.directory import MeshDirectory
from swarm.plan.usage import Usages
from swarm.plan.volumes.left_behind import leave_warnings
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.ref import Caller
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.addresses import split_address
from swarm.wire.messages.dispatcher import (
    MANAGER_DETAIL,
    AuthorizeLocalImage,
    AwaitDeparture,
    ConfirmNetworks,
    DescribeNode,
    FileContent,
    FindGoneNodes,
    GetFile,
    GetLeaveWarnings,
    GoneNodes,
    LeaveNode,
    NodeHeartbeat,
    NodeHeartbeatReply,
    OpenSession,
    ReportAccepted,
    ReportStatus,
    SessionItem,
)
from swarm.wire.messages.usage import RenewLease, ReportUsage

WATCHED = WatchStore(frozenset({Kind.CLUSTER, Kind.NODE, Kind.TASK, Kind.NETWORK, Kind.SERVICE}))
WATCH_WINDOW = 256
SESSION_BYTES = 16
REPORTS_MAX = 5000
"""Statuses in one report. An agent with more has to split them."""
FOREIGN_NODES_MAX = 1000
"""Nodes that an agent may ask about in one request."""


class Dispatcher(Actor):
    """The actor `dispatcher` in the leader scope. `term` fences its proposals."""

    mailbox_capacity = 16384
    """Room for the heartbeats and reports of a cluster of 10,000 nodes, all arriving at once."""
    is_patient = True

    def __init__(
        self,
        store: LocalRef,
        clock: Clock,
        entropy: Entropy,
        term: int | None = None,
        aside: SetAside | None = None,
        meters: Meters | None = None,
        usages: Usages | None = None,
        dial_plugin: Dial | None = None,
    ) -> None:
        self._store = store
        self._clock = clock
        self._entropy = entropy
        self._term = term
        self._dial_plugin = dial_plugin
        self._meter = (meters or Meters()).dispatcher
        self._proposer = Proposer(self, store, clock, term)
        self._gathered = self._proposer.gathered
        note = partial((aside or SetAside()).note, "directory")
        self._directory = Directory(note)
        self._mesh = MeshDirectory(note)
        self._usages = usages or Usages()
        self._sessions = Sessions(self._directory, self._mesh, self._usages)
        self._presence = Presence(self._sessions, self._gathered, clock, entropy, self._meter)
        self._departures = Departures(self._directory, self._sessions, self._presence)
        self._pushing = False
        """The next slice of sessions has its turn soon."""

    async def started(self) -> None:
        """Start from the store's present state, then follow it. After a restart the mailbox may already hold
        messages."""
        async with self._store.stream(WatchStore(), window=1) as inlet:
            self._begin((await inlet.receive()).view)
        self.keep_subscribed(self._store, WATCHED, window=WATCH_WINDOW)
        self.job(self._keep_ticking)

    # --- the agents' calls ------------------------------------------------------------------------------------------
    @on(OpenSession)
    def open_session(self, request: OpenSession, turn: StreamTurn[SessionItem]) -> None:
        """Register the node. The session's first items follow once the node is READY in the store."""
        node_id = NodeId(turn.caller.node_id)
        node = self._view.node(node_id)
        if node is None:
            raise SwarmError(ErrorCode.NOT_FOUND, removed_text(node_id))
        if node.spec.membership is not Membership.ACCEPTED:
            raise SwarmError(ErrorCode.DENIED, f"node {node_id} was not accepted into this cluster yet")
        check_description(request.description)
        refused = self._presence.copy_error(node, request.life)
        if refused is not None:
            self._push()
            raise refused
        if not self._presence.may_register(node):
            # By the time that it may register, those that it knows may all have become workers.
            managers = {MANAGER_DETAIL + id: address for id, address in self._sessions.managers.items()}
            raise SwarmError(ErrorCode.UNAVAILABLE, "this node registers too often; wait a few seconds", managers)
        self._sessions.end(node_id, SwarmError(ErrorCode.UNAVAILABLE, "another session of this node began"))
        period = self._presence.registered(node_id, request.life)
        session_id = self._entropy.bytes(SESSION_BYTES).hex()
        share, confirms = NodeShare(node_id), request.confirms_networks
        session = Session(session_id, node_id, turn.caller.role, turn.sink, share, period, request.life, confirms)
        self._sessions.add(session)
        turn.sink.on_close(lambda: self.soon(self._reader_left, node_id, session_id))
        wish = NodeWish(NodeState.READY, "", _host(turn.caller), request.description)
        wish.waiters.append(lambda error: self._registered(session, error))
        self._gathered.add_node(node_id, wish)
        self._propose()

    @on(NodeHeartbeat)
    def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
        """Extend the node's deadline. Nothing is written."""
        session = self._sessions.named(turn.caller, request.session_id)
        return NodeHeartbeatReply(self._presence.heartbeat(session, request.stopping))

    @on(ReportStatus)
    def report(self, request: ReportStatus, turn: Turn[ReportAccepted]) -> ReportAccepted | None:
        """Record the statuses. Answered once they are committed, or at once if none is new."""
        session = self._sessions.named(turn.caller, request.session_id)
        if len(request.reports) > REPORTS_MAX:
            raise SwarmError(ErrorCode.INVALID, f"a report holds {REPORTS_MAX} statuses at most; split it")
        reported = [(report.task_id, bounded(report.status)) for report in request.reports]
        news = [(task_id, status) for task_id, status in reported if self._is_news(session.node_id, task_id, status)]
        if not news:
            return ReportAccepted()
        now = self._clock.now()
        for task_id, status in news:
            self._gathered.add_status(task_id, evolve(status, applied_at=now))
        self._gathered.add_status_waiter(_accepted(turn))
        self._propose()
        return None

    @on(RenewLease)
    def renew_lease(self, request: RenewLease, turn: Turn[None]) -> None:
        """Answer once this manager surely led after the question, so that no other leader has given the tasks up."""
        session = self._sessions.named(turn.caller, request.session_id)
        self._presence.lease_asked(session.node_id)
        self.answer_in_job(turn, self._confirm_lead)

    async def _confirm_lead(self) -> None:
        await self._store.ask(ReadBarrier(), timeout_s=LEASE_S)

    @on(ReportUsage)
    def report_usage(self, request: ReportUsage, turn: Turn[None]) -> None:
        """Take what the node's own tasks use."""
        session = self._sessions.named(turn.caller, request.session_id)
        named = [(usage, self._view.task(usage.task_id)) for usage in request.usages]
        own = [usage for usage, task in named if task is not None and task.node_id == session.node_id]
        self._usages.take(own, self._clock.monotonic())

    @on(ConfirmNetworks)
    def confirm_networks(self, request: ConfirmNetworks, turn: Turn[None]) -> None:
        """Note how far the node follows the changes of its networks."""
        session = self._sessions.named(turn.caller, request.session_id)
        session.confirmed = max(session.confirmed, request.sequence)
        self._departures.confirmed(session.node_id)

    @on(AwaitDeparture)
    def await_departure(self, request: AwaitDeparture, turn: Turn[None]) -> None:
        """Answer once no node leads to the task any more. A task that is wanted again is not waited for."""
        session = self._sessions.named(turn.caller, request.session_id)
        if not self._directory.is_read:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the leader is reading the cluster's networks; ask again")
        task = self._view.task(request.task_id)
        spec = None if task is None or task.is_live or task.node_id != session.node_id else self._view.spec_of(task)
        if spec is not None:
            self._departures.add([use.name.casefold() for use in spec.task.networks], turn.defer())

    @on(DescribeNode)
    def describe(self, request: DescribeNode, turn: Turn[ReportAccepted]) -> None:
        """Record the node's description. Answered once it is committed."""
        session = self._sessions.named(turn.caller, request.session_id)
        check_description(request.description)
        self._gathered.add_node(session.node_id, NodeWish(description=request.description, waiters=[_accepted(turn)]))
        self._propose()

    @on(GetFile)
    def get_file(self, request: GetFile, turn: Turn[FileContent]) -> FileContent | None:
        """Send the file if the spec of the node's own task uses it; anything else is refused. A driver is asked for each task."""
        session = self._sessions.named(turn.caller, request.session_id)
        file = file_for(self._view, session.node_id, request)
        if not file.driver:
            return FileContent(file.data, file.template)
        asked = question(self._view, file, request.task_id)
        self.answer_in_job(turn, content_from, self._dial_plugin, file, asked)
        return None

    @on(AuthorizeLocalImage)
    def authorize_image(self, request: AuthorizeLocalImage, turn: Turn[None]) -> None:
        """Refuse a local image that belongs to another stack than the task."""
        check_local_image(self._view, self._sessions.named(turn.caller, request.session_id).node_id, request)

    @on(FindGoneNodes)
    def find_gone(self, request: FindGoneNodes, turn: Turn[GoneNodes]) -> GoneNodes:
        """Say which of these nodes the cluster no longer has, for a node that found their tasks on its machine."""
        self._sessions.named(turn.caller, request.session_id)
        view, cluster = self._view, self._view.cluster
        if cluster is None:
            return GoneNodes(())
        asked = request.nodes[:FOREIGN_NODES_MAX]
        return GoneNodes(tuple(one.node_id for one in asked if is_gone(view, cluster, one.node_id, one.cluster_id)))

    @on(GetLeaveWarnings)
    def get_leave_warnings(self, request: GetLeaveWarnings, turn: Turn[tuple[str, ...]]) -> tuple[str, ...]:
        """Describe the data that only the calling node has."""
        return leave_warnings(self._view, self._sessions.named(turn.caller, request.session_id).node_id)

    @on(LeaveNode)
    def leave(self, request: LeaveNode, turn: Turn[None]) -> None:
        """Remove the node's record. Answered once it is gone, which also ends the session."""
        session = self._sessions.named(turn.caller, request.session_id)
        self.answer_in_job(turn, take_out, self._store, self._term, self._view, session.node_id, self._clock)

    # --- news -------------------------------------------------------------------------------------------------------
    @on(Committed)
    def committed(self, message: Committed, _turn: Turn[None]) -> None:
        """Hand each event to the session that it concerns, then send what has changed.

        When the watch has started again, open sessions get everything again.
        """
        if message.opens:
            self._begin(message.view)
        for event in message.events:
            if event.kind is Kind.TASK:
                self._task_moved(event)
            elif event.kind is Kind.NODE:
                self._node_moved(event)
            elif event.kind is Kind.CLUSTER and isinstance(event.after, Cluster):
                self._take_cluster(event.after)
            elif event.kind is Kind.NETWORK:
                self._directory.network_changed(self._view, event.object.id)
            elif event.kind is Kind.SERVICE:
                self._directory.service_changed(self._view, ServiceId(event.object.id))
                self._mesh.service_changed(self._view, ServiceId(event.object.id))
        self._sessions.networks_changed(self._clock.monotonic())
        self._push()

    def _reader_left(self, node_id: NodeId, session_id: str) -> None:
        """Mark the node as disconnected as soon as the agent's link is gone."""
        session = self._sessions.of(node_id)
        if session is not None and session.id == session_id:
            self._sessions.drop(node_id)
            self._presence.link_lost(node_id)
            self._propose()

    async def _keep_ticking(self) -> None:
        while True:
            await trio.sleep(TICK_S)
            await self.in_turn(self._tick)

    def _tick(self) -> None:
        """Handle deadlines, refused writes and slow readers."""
        self._meter.sessions = len(self._sessions)
        self._presence.tick(self._view)
        self._proposer.tick(self._view)
        self._sessions.networks_changed(self._clock.monotonic())
        self._departures.check()
        self._sessions.try_slow_again()
        self._sessions.usages_changed()
        self._push()

    @on(Proposed)
    def proposed(self, message: Proposed, _turn: Turn[None]) -> None:
        """Notify the waiters, and propose what has gathered in the meantime."""
        self._proposer.proposed(message, self._view)

    # --- sessions ---------------------------------------------------------------------------------------------------
    def _registered(self, session: Session, error: SwarmError | None) -> None:
        if self._sessions.of(session.node_id) is not session:
            return
        if error is not None:
            self._sessions.end(session.node_id, error)
            return
        self._sessions.opened(session)
        self._push()

    def _removed(self, node_id: NodeId) -> None:
        self._presence.forget(node_id)
        self._sessions.end(node_id, SwarmError(ErrorCode.NOT_FOUND, removed_text(node_id)))

    def _push(self) -> None:
        if self._pushing:
            return
        view = self._view
        if self._directory.read_on(view) or self._mesh.read_on(view) or self._sessions.push(view):
            self._pushing = True
            self.soon(self._push_on)

    def _push_on(self) -> None:
        self._pushing = False
        self._push()

    # --- the store --------------------------------------------------------------------------------------------------
    def _begin(self, view: StoreView) -> None:
        self._view = view
        if view.cluster is not None:
            self._take_cluster(view.cluster)
        self._sessions.managers = {node.id: node.manager.address for node in view.nodes() if node.manager is not None}
        self._directory.start_over(view)
        self._mesh.start_over(view)
        self._presence.watch(view.nodes())
        for session in self._sessions.all():
            if view.node(session.node_id) is None:
                self._removed(session.node_id)
            else:
                self._sessions.start_over(session)

    def _task_moved(self, event: Event) -> None:
        task = event.object
        assert isinstance(task, Task), "the table of tasks holds tasks"
        self._sessions.task_changed(task.node_id, task.id)
        self._directory.task_changed(self._view, task.id)
        self._mesh.task_changed(self._view, task.id)

    def _node_moved(self, event: Event) -> None:
        before, after = event.before, event.after
        assert isinstance(before, Node | None) and isinstance(after, Node | None), "the table of nodes holds nodes"
        if after is not None:
            self._presence.watch([after])
            self._sessions.node_changed(before, after)
        elif before is not None:
            self._removed(before.id)
        self._directory.node_changed(self._view, before, after)
        self._mesh.node_changed(self._view, before, after)
        self._sessions.manager_moved(NodeId(event.object.id), None if after is None else after.manager)

    def _take_cluster(self, cluster: Cluster) -> None:
        self._presence.set_period(cluster.settings.heartbeat_period_s)
        self._mesh.port_is(cluster.settings.data_path_port)
        self._sessions.cluster_is(cluster)

    # --- writing ----------------------------------------------------------------------------------------------------
    def _is_news(self, node_id: NodeId, task_id: TaskId, status: TaskStatus) -> bool:
        return is_news(self._view.task(task_id), node_id, status)

    def _propose(self) -> None:
        self._proposer.propose(self._view)


def _accepted(turn: Turn[ReportAccepted]) -> Waiter:
    """Answers the turn once its changes are committed."""
    later = turn.defer()
    return lambda error: later.answer(ReportAccepted()) if error is None else later.fail(error)


def _host(caller: Caller) -> str:
    try:
        return split_address(caller.address)[0]
    except ValueError:
        return ""
