"""Tracks the dispatcher's sessions: what each agent has received, and what it still needs.

A session stores dirty marks instead of queued messages. Each change sets a mark, and a message is built from the
current store state when the reader can accept one. So a slow reader costs one message and a set of marks, no matter how
much changes in the meantime.
"""

from __future__ import annotations

import logging

from attrs import define, evolve, field

from swarm.actors.quarantine import summarize_exception
from swarm.ca.roots import hash_root_key
from swarm.classes import frozen
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Cluster, ManagerStatus, Node
from swarm.model.specs import ClusterSettings, IngressSettings
from swarm.model.store.view import StoreView
from swarm.plan.ingress.nodes import is_ingress_node
from swarm.plan.networks.directory import NetworkDirectory, SentVersions
from swarm.plan.networks.versioned_table import compute_batch_interval_s
from swarm.plan.nodes.assignments import AssignmentTracker
from swarm.plan.published_ports.directory import MeshDirectory
from swarm.plan.usage import UsageTracker
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Sink
from swarm.wire.messages.dispatcher import (
    AssignedSpec,
    AssignedTask,
    Assignments,
    ManagerAddress,
    SessionChanged,
    SessionItem,
    SessionOpened,
)
from swarm.wire.messages.usage import UsageSamplingTarget

log = logging.getLogger(__name__)

SESSIONS_PER_TURN_MAX = 100
"""The maximum number of sessions that are sent updates in one actor turn. The limit keeps each turn short."""
TASKS_PER_TURN_MAX = 400
"""The maximum number of tasks and network entries to send in one actor turn, which takes about 4 ms. Once the limit is
reached, the remaining sessions wait for the next turn.
"""
LATE_HEARTBEAT_FRACTION = 0.5
NETWORK_COALESCE_DELAY_MAX_S = 0.5
"""The maximum time for which network changes are coalesced before they are sent."""


@frozen
class SessionMessageId:
    """The identity of one message in a session. The message may not have been sent yet."""

    session_id: str
    sequence: int


@define(eq=False)
class AgentSession:
    """The current session of one agent."""

    id: str
    node_id: NodeId
    role: str
    """The role in the certificate that the session was opened with."""
    sink: Sink[SessionItem]
    share: AssignmentTracker
    period_s: float
    life: str = ""
    """The incarnation ID of the daemon that opened the session. Empty for older versions."""
    confirms: bool = False
    """Whether the node sends `ConfirmNetworks`."""
    is_open: bool = False
    """Whether the node is READY in the store, which is required before it is sent any messages."""
    news: bool = True
    """Whether the node's record, the managers or the trust roots have changed since the last message."""
    full: bool = True
    """Whether the next message must contain the node's full set of assignments."""
    changed: dict[TaskId, None] = field(factory=dict)
    """The tasks that have changed since the last message, in order."""
    networks: SentVersions = field(factory=dict)
    networks_sequence: int = 0
    """The sequence number of the last message that contained network changes."""
    confirmed: int = 0
    """The sequence number of the last message with network changes that the node has confirmed."""
    mesh: int | None = None
    """The version of the last routing mesh change that was sent."""
    measures: tuple[UsageSamplingTarget, ...] = ()
    """The metrics that the node was last told to measure."""
    unsent: list[SessionItem] = field(factory=list)
    """The messages that have been built and are waiting for the reader to accept them. No new messages are built until
    this list is empty.
    """
    heard_at: float | None = None
    """The time of the last heartbeat, on the clock used for node deadlines."""

    def record_heartbeat(self, now: float) -> bool:
        """Record a heartbeat. Return True if it was late by more than `LATE_HEARTBEAT_FRACTION` of its period."""
        before, self.heard_at = self.heard_at, now
        return before is not None and now - before > (1 + LATE_HEARTBEAT_FRACTION) * self.period_s


class AgentSessions:
    """All agent sessions on the leader, with at most one per node."""

    def __init__(self, directory: NetworkDirectory, mesh: MeshDirectory, usages: UsageTracker) -> None:
        self.managers: dict[NodeId, str] = {}
        """The host:port of each manager. These are sent to every agent along with the root certificate."""
        self._trusted_roots = b""
        self._issuer = ""
        """The key hash of the root that currently signs certificates."""
        self._tunnel_key_expiry_s = ClusterSettings().tunnel_key_expiry_s
        self._ingress: IngressSettings | None = None
        """The settings that select the ingress nodes, or None while the cluster has no routes."""
        self._directory = directory
        self._mesh = mesh
        self._usages = usages
        self._usages_version = usages.version
        """The version of the set of requested metrics at the time when all sessions were last marked dirty."""
        self._by_node: dict[NodeId, AgentSession] = {}
        self._dirty: dict[NodeId, None] = {}
        """The nodes whose sessions have something to send, oldest first."""
        self._slow: dict[NodeId, None] = {}
        """The nodes whose stream was full at the last attempt to send."""
        self._entries_sent = 0
        """The number of network entries sent in this turn."""
        self._coalesce_until = 0.0
        self.begun = 0
        """The number of sessions opened since this manager became the leader."""

    def __len__(self) -> int:
        return len(self._by_node)

    def get_by_node(self, node_id: NodeId) -> AgentSession | None:
        """Return the node's session, or None if it has none."""
        return self._by_node.get(node_id)

    def require_session(self, caller: Caller, id: str) -> AgentSession:
        """Return the caller's open session with the given ID. Otherwise raise NOT_FOUND, which tells the caller to open
        a new one.
        """
        session = self._by_node.get(NodeId(caller.node_id))
        if session is None or session.id != id or not session.is_open:
            raise SwarmError(ErrorCode.NOT_FOUND, "the agent session is not open; open a new session")
        if session.role != caller.role:
            text = "the role in this node's certificate has changed; open a new session"
            self.end(session.node_id, SwarmError(ErrorCode.NOT_FOUND, text))
            raise SwarmError(ErrorCode.NOT_FOUND, text)
        return session

    def list_all(self) -> list[AgentSession]:
        """Return a new list of all sessions."""
        return list(self._by_node.values())

    def add(self, session: AgentSession) -> None:
        """Add a session. The node must not already have one."""
        assert session.node_id not in self._by_node, (
            "the node's previous session must be ended before a new one is added"
        )
        self._by_node[session.node_id] = session
        self.begun += 1

    def activate(self, session: AgentSession) -> None:
        """Start sending messages on the session, beginning with `SessionOpened`."""
        session.is_open = True
        session.unsent.append(SessionOpened(session.id, session.period_s, awaits_networks=True))
        self._dirty[session.node_id] = None

    def drop(self, node_id: NodeId) -> AgentSession | None:
        """Forget the node's session without notifying its reader."""
        self._dirty.pop(node_id, None)
        self._slow.pop(node_id, None)
        return self._by_node.pop(node_id, None)

    def end(self, node_id: NodeId, error: SwarmError) -> None:
        """End the node's session, if it has one, and send `error` to its reader."""
        session = self.drop(node_id)
        if session is not None:
            session.sink.fail(error)

    # --- marks ------------------------------------------------------------------------------------------------------
    def mark_task_changed(self, node_id: NodeId, task_id: TaskId) -> None:
        """Mark one of the node's tasks as changed."""
        session = self._by_node.get(node_id)
        if session is not None:
            session.changed[task_id] = None
            self._dirty[node_id] = None

    def mark_node_changed(self, old_node: Node | None, new_node: Node) -> None:
        """Mark the node's own record as changed. Changes that the agent itself reported are not sent back to it."""
        session = self._by_node.get(new_node.id)
        if session is not None and (
            old_node is None
            or _is_change_relevant_to_agent(old_node, new_node)
            or self._serves_routes(old_node) != self._serves_routes(new_node)
        ):
            session.news = True
            self._dirty[new_node.id] = None

    def mark_networks_changed(self, now: float) -> None:
        """Mark the sessions of nodes whose networks or published ports have changed.

        After many sessions have been marked, this method does nothing for a short time, so that changes coalesce. The
        caller must therefore call it again later.
        """
        if now < self._coalesce_until:
            return
        due = self._directory.pop_pending_nodes()
        if self._mesh.poll_changed():
            due = {**dict.fromkeys(due), **dict.fromkeys(self._by_node)}
        for node_id in due:
            if node_id in self._by_node:
                self._dirty[node_id] = None
        self._coalesce_until = now + min(compute_batch_interval_s(len(due)), NETWORK_COALESCE_DELAY_MAX_S)

    def set_manager_address(self, node_id: NodeId, manager: ManagerStatus | None) -> None:
        """Record a node's manager address, or record that the node is not a manager. If the address changed, mark all
        sessions dirty.
        """
        address = "" if manager is None else manager.address
        if self.managers.get(node_id, "") != address:
            if address:
                self.managers[node_id] = address
            else:
                del self.managers[node_id]
            self._mark_all_changed()

    def set_cluster(self, cluster: Cluster) -> None:
        """Record the parts of the cluster object that every agent receives. If those parts changed, mark all sessions
        dirty.
        """
        issuer = hash_root_key(cluster.signing_root) if cluster.signing_root else ""
        newest = cluster.trusted_roots, issuer, cluster.settings.tunnel_key_expiry_s
        if newest != (self._trusted_roots, self._issuer, self._tunnel_key_expiry_s):
            self._trusted_roots, self._issuer, self._tunnel_key_expiry_s = newest
            self._mark_all_changed()

    def update_ingress(self, view: StoreView) -> None:
        """Mark all sessions dirty if the cluster has gained its first route or lost its last one, or if the ingress
        constraints have changed.
        """
        ingress = None
        if view.routes.has_routes and view.cluster is not None:
            ingress = IngressSettings(constraints=view.cluster.settings.ingress.constraints)
        if ingress != self._ingress:
            self._ingress = ingress
            self._mark_all_changed()

    def _serves_routes(self, node: Node) -> bool:
        return self._ingress is not None and is_ingress_node(self._ingress, node)

    def _mark_all_changed(self) -> None:
        for session in self._by_node.values():
            session.news = True
            self._dirty[session.node_id] = None

    def probe(self, session: AgentSession) -> None:
        """Test the session's connection by sending a redundant update. If the node's host has rebooted, the write makes
        the stale connection fail immediately.
        """
        session.news = True
        self._dirty[session.node_id] = None

    def mark_metrics_changed(self) -> None:
        """Mark all sessions dirty if the set of tasks to measure has changed."""
        if self._usages_version != self._usages.version:
            self._usages_version = self._usages.version
            self._dirty.update(dict.fromkeys(self._by_node))

    def mark_for_resync(self, session: AgentSession) -> None:
        """Mark the session to receive its full state again, because store events were missed."""
        session.full = session.news = True
        self._dirty[session.node_id] = None

    def retry_slow_readers(self) -> None:
        """Mark the sessions whose streams were full as dirty, so that sending is retried."""
        self._dirty.update(self._slow)
        self._slow.clear()

    # --- confirmations -----------------------------------------------------------------------------------------------
    def find_unconfirmed_message(self, session: AgentSession) -> SessionMessageId | None:
        """Return the message that the node must confirm to be up to date with its networks.

        Return None if it is up to date already, or runs an older version that sends no confirmations.
        """
        has_all = self._directory.is_up_to_date(session.node_id, session.networks)
        # If some changes have not been sent yet, they will be in the session's next message.
        needed = session.networks_sequence if has_all else session.share.sequence + 1
        return SessionMessageId(session.id, needed) if session.confirms and session.confirmed < needed else None

    # --- sending ----------------------------------------------------------------------------------------------------
    def push(self, view: StoreView) -> bool:
        """Send updates to a bounded number of dirty sessions. Return True if more dirty sessions remain."""
        tasks = self._entries_sent = 0
        for _ in range(SESSIONS_PER_TURN_MAX):
            if not self._dirty or tasks + self._entries_sent >= TASKS_PER_TURN_MAX:
                break
            node_id = next(iter(self._dirty))
            del self._dirty[node_id]
            session = self._by_node.get(node_id)
            if session is not None:
                tasks += len(session.changed)
                if session.is_open and not self._send_updates_or_end_session(session, view):
                    self._slow[node_id] = None
        return bool(self._dirty)

    def _send_updates_or_end_session(self, session: AgentSession, view: StoreView) -> bool:
        """Call `_send_updates`. If that call raises an unexpected exception, end only this node's session."""
        try:
            return self._send_updates(session, view)
        except Exception as bug:
            log.error("cannot send assignments to node %s", session.node_id, exc_info=bug)
            text = f"an internal error on the leader prevents sending tasks to this node: {summarize_exception(bug)}"
            self.end(session.node_id, SwarmError(ErrorCode.UNAVAILABLE, text))
            return True

    def _send_updates(self, session: AgentSession, view: StoreView) -> bool:
        """Send all of the session's pending updates. Return False if the stream is full, in which case the unsent
        updates are kept for later.
        """
        while True:
            while session.unsent:
                if not session.sink.offer(session.unsent[0]):
                    return False
                session.unsent.pop(0)
            session.unsent = self._build_items(session, view)
            if not session.unsent:
                return True

    def _build_items(self, session: AgentSession, view: StoreView) -> list[SessionItem]:
        items: list[SessionItem] = []
        measured = self._usages.select_measured_services(view.get_node_usage(session.node_id).active_by_service)
        measures = tuple([UsageSamplingTarget(service_id, metrics) for service_id, metrics in measured])
        session.news = session.news or measures != session.measures
        session.measures = measures
        node = view.node(session.node_id) if session.news else None
        if node is not None:
            managers = tuple(ManagerAddress(id, address) for id, address in sorted(self.managers.items()))
            security_settings = self._trusted_roots, self._tunnel_key_expiry_s, self._issuer
            items.append(SessionChanged(node, managers, *security_settings, measures, self._serves_routes(node)))
        assignments = self._build_assignments(session, view)
        if assignments is not None:
            items.append(assignments)
        session.news = session.full = False
        session.changed.clear()
        return items

    def _build_assignments(self, session: AgentSession, view: StoreView) -> Assignments | None:
        if session.full:
            session.networks.clear()
        networks, left_networks = self._directory.build_deltas(view, session.node_id, session.networks)
        mesh, session.mesh = self._mesh.build_delta(None if session.full else session.mesh)
        self._entries_sent += sum([len(change.entries) + len(change.peers) for change in networks])
        self._entries_sent += 0 if mesh is None else len(mesh.backends) + len(mesh.nodes)
        share = session.share
        change = (
            share.build_full_update(view)
            if session.full
            else share.build_incremental_update(view, session.changed)
            if session.changed
            else None
        )
        if change is None:
            if not networks and not left_networks and mesh is None:
                return None
            change = share.build_empty_update()
        if networks:
            session.networks_sequence = change.sequence
        return Assignments(
            sequence=change.sequence,
            full=change.full,
            specs=tuple([AssignedSpec(*key, spec) for key, spec in change.specs]),
            tasks=tuple([AssignedTask(task) for task in change.tasks]),
            removed=change.removed,
            networks=networks,
            networks_left=left_networks,
            mesh=mesh,
        )


def _is_change_relevant_to_agent(old_node: Node, new_node: Node) -> bool:
    return (
        evolve(old_node, status=new_node.status, description=new_node.description, version=new_node.version) != new_node
    )
