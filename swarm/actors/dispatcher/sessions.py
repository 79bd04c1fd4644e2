"""The dispatcher's sessions: what each agent has received, and what it still has to get.

A session keeps marks, not messages. Changes are marked, and a message is made from the store's present state when the
reader has room. So a slow reader costs one message and a set of marks, however much happens in the meantime.
"""

from __future__ import annotations

import logging

from attrs import define, evolve, field, frozen

from swarm.actors.set_aside import in_words
from swarm.ca.roots import root_key_hash
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Cluster, ManagerStatus, Node
from swarm.model.specs import ClusterSettings
from swarm.model.store.view import StoreView
from swarm.plan.networks.directory import Directory, SentVersions
from swarm.plan.networks.versioned_table import gathering_s
from swarm.plan.nodes.assignments import NodeShare
from swarm.plan.published_ports.directory import MeshDirectory
from swarm.plan.usage import Usages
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
from swarm.wire.messages.usage import ToMeasure

log = logging.getLogger(__name__)

PUSHES_A_TURN = 100
"""Sessions that get messages in one turn, so that it stays short."""
TASKS_A_TURN = 400
"""After this many tasks, or lines of networks, the other sessions wait for the next turn. That takes about 4 ms."""
LATE_SHARE = 0.5
GATHER_S_MAX = 0.5
"""Longest time for which changes of networks gather."""


@frozen
class SessionMessage:
    """A message of a session. It may not be written yet."""

    session_id: str
    sequence: int


@define(eq=False)
class Session:
    """One agent's present session."""

    id: str
    node_id: NodeId
    role: str
    """The role in the certificate that the session was opened with."""
    sink: Sink[SessionItem]
    share: NodeShare
    period_s: float
    life: str = ""
    """Identifies the run of the daemon that opened it; empty for an older version."""
    confirms: bool = False
    """Whether the node sends `ConfirmNetworks`."""
    is_open: bool = False
    """Whether the node is READY in the store, so that it may get messages."""
    news: bool = True
    """Whether its node, the managers or the roots have changed since the last message."""
    full: bool = True
    """Whether it has to get its whole share."""
    changed: dict[TaskId, None] = field(factory=dict)
    """Tasks that have changed since the last message, in order."""
    networks: SentVersions = field(factory=dict)
    networks_sequence: int = 0
    """Number of the last message with changes of networks."""
    confirmed: int = 0
    """Number of the last such message that the node has confirmed."""
    mesh: int | None = None
    """The version of the last change of published ports that was sent."""
    measures: tuple[ToMeasure, ...] = ()
    """What it was told to measure."""
    unsent: list[SessionItem] = field(factory=list)
    """Messages that are made and wait for room; at most one round."""
    heard_at: float | None = None
    """When the last heartbeat came, by the clock that nodes are judged by."""

    def heard(self, now: float) -> bool:
        """Note a heartbeat. Returns whether it came more than `LATE_SHARE` of its period late."""
        before, self.heard_at = self.heard_at, now
        return before is not None and now - before > (1 + LATE_SHARE) * self.period_s


class Sessions:
    """All sessions of a leader, at most one per node."""

    def __init__(self, directory: Directory, mesh: MeshDirectory, usages: Usages) -> None:
        self.managers: dict[NodeId, str] = {}
        """Each manager's host:port. Every agent gets them, together with the root certificate."""
        self._trusted_roots = b""
        self._issuer = ""
        """Hash of the key of the root that signs certificates now."""
        self._tunnel_key_expiry_s = ClusterSettings().tunnel_key_expiry_s
        self._directory = directory
        self._mesh = mesh
        self._usages = usages
        self._measured = usages.version
        """The version of the last change of what is measured that all sessions were marked for."""
        self._by_node: dict[NodeId, Session] = {}
        self._due: dict[NodeId, None] = {}
        """Nodes whose session has a mark, oldest first."""
        self._slow: dict[NodeId, None] = {}
        """Nodes whose reader had no room."""
        self._lines = 0
        """Lines of networks sent in this turn."""
        self._gathers_until = 0.0
        self.begun = 0
        """Number of sessions since this leader's start."""

    def __len__(self) -> int:
        return len(self._by_node)

    def of(self, node_id: NodeId) -> Session | None:
        """The node's session, if it has one."""
        return self._by_node.get(node_id)

    def named(self, caller: Caller, id: str) -> Session:
        """The open session that the caller names. NOT_FOUND: the caller has to open another one."""
        session = self._by_node.get(NodeId(caller.node_id))
        if session is None or session.id != id or not session.is_open:
            raise SwarmError(ErrorCode.NOT_FOUND, "this session is not, or no longer, open; open another one")
        if session.role != caller.role:
            text = "this node's certificate has another role now; open another session"
            self.end(session.node_id, SwarmError(ErrorCode.NOT_FOUND, text))
            raise SwarmError(ErrorCode.NOT_FOUND, text)
        return session

    def all(self) -> list[Session]:
        """A copy of the list of sessions."""
        return list(self._by_node.values())

    def add(self, session: Session) -> None:
        """Add a session. The node must have none."""
        assert session.node_id not in self._by_node, "an earlier session was not ended"
        self._by_node[session.node_id] = session
        self.begun += 1

    def opened(self, session: Session) -> None:
        """Start sending to the session, with `SessionOpened` first."""
        session.is_open = True
        session.unsent.append(SessionOpened(session.id, session.period_s, awaits_networks=True))
        self._due[session.node_id] = None

    def drop(self, node_id: NodeId) -> Session | None:
        """Forget the node's session without notifying its reader."""
        self._due.pop(node_id, None)
        self._slow.pop(node_id, None)
        return self._by_node.pop(node_id, None)

    def end(self, node_id: NodeId, error: SwarmError) -> None:
        """End the node's session, if it has one, with this error for its reader."""
        session = self.drop(node_id)
        if session is not None:
            session.sink.fail(error)

    # --- marks ------------------------------------------------------------------------------------------------------
    def task_changed(self, node_id: NodeId, task_id: TaskId) -> None:
        """Mark a changed task of the node."""
        session = self._by_node.get(node_id)
        if session is not None:
            session.changed[task_id] = None
            self._due[node_id] = None

    def node_changed(self, before: Node | None, after: Node) -> None:
        """Mark a change of the node's own record. What the agent reported itself is not sent back."""
        session = self._by_node.get(after.id)
        if session is not None and (before is None or _concerns_agent(before, after)):
            session.news = True
            self._due[after.id] = None

    def networks_changed(self, now: float) -> None:
        """Mark the nodes whose networks or published ports have changed. After a large round this waits, and has to be
        called again."""
        if now < self._gathers_until:
            return
        due = self._directory.due()
        if self._mesh.due():
            due = {**dict.fromkeys(due), **dict.fromkeys(self._by_node)}
        for node_id in due:
            if node_id in self._by_node:
                self._due[node_id] = None
        self._gathers_until = now + min(gathering_s(len(due)), GATHER_S_MAX)

    def manager_moved(self, node_id: NodeId, manager: ManagerStatus | None) -> None:
        """Note the node's address as a manager, or that it has none, and mark all sessions if it changed."""
        address = "" if manager is None else manager.address
        if self.managers.get(node_id, "") != address:
            if address:
                self.managers[node_id] = address
            else:
                del self.managers[node_id]
            self._news_for_all()

    def cluster_is(self, cluster: Cluster) -> None:
        """Note what every agent gets of the cluster's object, and mark all sessions if it changed."""
        issuer = root_key_hash(cluster.signing_root) if cluster.signing_root else ""
        newest = cluster.trusted_roots, issuer, cluster.settings.tunnel_key_expiry_s
        if newest != (self._trusted_roots, self._issuer, self._tunnel_key_expiry_s):
            self._trusted_roots, self._issuer, self._tunnel_key_expiry_s = newest
            self._news_for_all()

    def _news_for_all(self) -> None:
        for session in self._by_node.values():
            session.news = True
            self._due[session.node_id] = None

    def probe(self, session: Session) -> None:
        """Send the session what it knows already: if its machine has restarted, the connection breaks at once."""
        session.news = True
        self._due[session.node_id] = None

    def usages_changed(self) -> None:
        """Mark all sessions if other tasks have to be measured."""
        if self._measured != self._usages.version:
            self._measured = self._usages.version
            self._due.update(dict.fromkeys(self._by_node))

    def start_over(self, session: Session) -> None:
        """Mark the whole share, because events were missed."""
        session.full = session.news = True
        self._due[session.node_id] = None

    def try_slow_again(self) -> None:
        """Mark the sessions whose readers had no room."""
        self._due.update(self._slow)
        self._slow.clear()

    # --- what nodes confirm ------------------------------------------------------------------------------------------
    def unconfirmed(self, session: Session) -> SessionMessage | None:
        """The message after which the node follows the present state of its networks. None if it does already, or has
        an older version."""
        has_all = self._directory.has_all(session.node_id, session.networks)
        needed = session.networks_sequence if has_all else session.share.sequence + 1
        return SessionMessage(session.id, needed) if session.confirms and session.confirmed < needed else None

    # --- telling ----------------------------------------------------------------------------------------------------
    def push(self, view: StoreView) -> bool:
        """Send to a slice of the marked sessions. Returns whether more are left."""
        tasks = self._lines = 0
        for _ in range(PUSHES_A_TURN):
            if not self._due or tasks + self._lines >= TASKS_A_TURN:
                break
            node_id = next(iter(self._due))
            del self._due[node_id]
            session = self._by_node.get(node_id)
            if session is not None:
                tasks += len(session.changed)
                if session.is_open and not self._tell_or_end(session, view):
                    self._slow[node_id] = None
        return bool(self._due)

    def _tell_or_end(self, session: Session, view: StoreView) -> bool:
        """Like `_tell`, but a bug in one node's share ends only that node's session."""
        try:
            return self._tell(session, view)
        except Exception as bug:
            log.error("cannot send node %s its tasks", session.node_id, exc_info=bug)
            text = f"a bug on the managers keeps this node from getting its tasks: {in_words(bug)}"
            self.end(session.node_id, SwarmError(ErrorCode.UNAVAILABLE, text))
            return True

    def _tell(self, session: Session, view: StoreView) -> bool:
        """Send what is marked. False when the reader has no room; the rest is kept."""
        while True:
            while session.unsent:
                if not session.sink.offer(session.unsent[0]):
                    return False
                session.unsent.pop(0)
            session.unsent = self._items(session, view)
            if not session.unsent:
                return True

    def _items(self, session: Session, view: StoreView) -> list[SessionItem]:
        items: list[SessionItem] = []
        measured = self._usages.measured(view.usage(session.node_id).active_by_service)
        measures = tuple([ToMeasure(service_id, metrics) for service_id, metrics in measured])
        session.news = session.news or measures != session.measures
        session.measures = measures
        node = view.node(session.node_id) if session.news else None
        if node is not None:
            managers = tuple(ManagerAddress(id, address) for id, address in sorted(self.managers.items()))
            known = self._trusted_roots, self._tunnel_key_expiry_s, self._issuer
            items.append(SessionChanged(node, managers, *known, measures=measures))
        assignments = self._assignments(session, view)
        if assignments is not None:
            items.append(assignments)
        session.news = session.full = False
        session.changed.clear()
        return items

    def _assignments(self, session: Session, view: StoreView) -> Assignments | None:
        if session.full:
            session.networks.clear()
        networks, left = self._directory.news(view, session.node_id, session.networks)
        mesh, session.mesh = self._mesh.news(None if session.full else session.mesh)
        self._lines += sum([len(change.entries) + len(change.peers) for change in networks])
        self._lines += 0 if mesh is None else len(mesh.backends) + len(mesh.nodes)
        share = session.share
        change = share.full(view) if session.full else share.change(view, session.changed) if session.changed else None
        if change is None:
            if not networks and not left and mesh is None:
                return None
            change = share.nothing()
        if networks:
            session.networks_sequence = change.sequence
        return Assignments(
            sequence=change.sequence,
            full=change.full,
            specs=tuple([AssignedSpec(*key, spec) for key, spec in change.specs]),
            tasks=tuple([AssignedTask(task) for task in change.tasks]),
            removed=change.removed,
            networks=networks,
            networks_left=left,
            mesh=mesh,
        )


def _concerns_agent(before: Node, after: Node) -> bool:
    return evolve(before, status=after.status, description=after.description, version=after.version) != after
