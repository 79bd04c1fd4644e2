"""The actor `node`: answers for this machine (status, stop, leave), and turns news from the managers into facts.

It opens and closes no scope itself: `role_states.py` follows the facts.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

import trio
import trio.lowlevel
from attrs import evolve

import swarm
from swarm.actors.agent.finder import former_managers
from swarm.actors.agent.messages import (
    AgentStatus,
    DescribeAgain,
    GetAgentStatus,
    SessionNews,
    StateIsCopy,
)
from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.identity.messages import CredentialsChanged, DiskLocked, RenewNow, TrustRoots
from swarm.actors.manager.handle import ManagerLife
from swarm.actors.node.leaving import Leaving
from swarm.actors.node.lifecycle_state import End, Facts
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.tunnel.messages import KeysWanted
from swarm.ca.certificates import issuer_key_hash, peer_of
from swarm.ca.credentials import Credentials
from swarm.ca.identity import ANONYMOUS, PeerRole
from swarm.model.ids import Instant, NodeId
from swarm.model.states import Role
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Message
from swarm.runtime.ref import Ref
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.locks import UnlockNode
from swarm.wire.messages.node import GetNodeStatus, LeaveCluster, LeaveProgress, NodeStatusView, StopNode
from swarm.wire.websocket.tls import drops_root
from swarm.wire.websocket.transport import ROOT_REPLACED

log = logging.getLogger(__name__)

STATUS_TIMEOUT_S = 5.0
NO_LEADER = "waiting for a leader: too few managers can be reached, or an election is under way"
PEER_ROLES = {Role.WORKER: PeerRole.WORKER, Role.MANAGER: PeerRole.MANAGER}


def use_credentials(node: NodeContext, credentials: Credentials) -> None:
    """Use these credentials for new connections.

    If the role has changed, open links end. If a root is no longer trusted, accepted links end: a peer with a certificate of
    that root could otherwise keep working, and even have the certificate renewed.
    """
    peer = peer_of(credentials.certificate_pem)
    before = node.router.me
    if drops_root(node.credentials.root_pem, credentials.root_pem):
        node.links.close_where(lambda link: not link.dialler and link.peer.role is not PeerRole.LOCAL, ROOT_REPLACED)
    node.credentials = credentials
    node.net.set_credentials(credentials)
    node.router.me = peer
    if before != ANONYMOUS and before.role is not peer.role:
        node.links.close_where(
            lambda link: link.peer.role is not PeerRole.LOCAL, f"this node is a {peer.role.value} now"
        )
    role = Role.MANAGER if peer.role is PeerRole.MANAGER else Role.WORKER
    node.learn(evolve(node.file, role=role))


def _in_the_way(raft: RaftStatusView) -> Iterable[str]:
    """Disk and connection problems that may explain a missing leader."""
    if raft.problem:
        yield raft.problem
    for member in raft.members:
        if member.problem:
            yield member.problem if member.address in member.problem else f"{member.address}: {member.problem}"


class NodeActor(Actor):
    """The actor `node`: answers for this machine, and turns news from the managers into facts."""

    def __init__(self, node: NodeContext, facts: Facts, say: Callable[[str], None]) -> None:
        self._node = node
        self._facts = facts
        self.say = say
        """Shows a text to the process that started the daemon, until the node is ready."""
        self._waiting = "starting"
        self.news = trio.Event()
        """Set at the next change of what this node waits for, and then replaced by a new event. Take it before checking
        the state."""
        self.actors: dict[str, Ref] = {}
        """The actors of this node that have started, by name."""
        self.manager: ManagerLife | None = None
        self._asked_for: RenewNow | None = None
        """What the renewer was last told about the certificate that the managers want."""
        self._is_manager_by_record = False
        """Whether the managers last listed this node as a manager that is to remain one."""
        self.kept_log = ""
        """Why there is still a manager's log on a node that is none, in words."""

    def manager_context(self) -> ManagerContext | None:
        """This node's manager side, while it has one."""
        return None if self.manager is None else self.manager.context

    def offer(self, actor: str, message: Message) -> None:
        """Send a message to another actor of this node, if that has started."""
        if (ref := self.actors.get(actor)) is not None:
            ref.offer(message)

    # --- news ------------------------------------------------------------------------------------------------------
    @on(SessionNews)
    def session_news(self, news: SessionNews, turn: Turn[None]) -> None:
        """Take the managers' view of this node: its role, the trust roots, and the managers' addresses."""
        self._renew(RenewNow(PEER_ROLES[news.node.role], news.issuer), news.root_certificate)
        self._is_manager_by_record = news.node.role is news.node.spec.desired_role is Role.MANAGER
        self._facts.set(is_worker=news.node.role is Role.WORKER)
        if self._facts.removed and self._is_manager_by_record:
            self._facts.set(removed=False)
        self._ring()
        self.offer("tunnel", KeysWanted(news.node.tunnel_generation, news.tunnel_key_expiry_s))
        addresses = tuple(manager.address for manager in news.managers)
        if addresses:
            file = self._node.file
            former = former_managers((*file.managers, *file.former_managers), addresses)
            self._node.learn(evolve(file, managers=addresses, former_managers=former))

    @on(StateIsCopy)
    def state_is_copy(self, message: StateIsCopy, turn: Turn[None]) -> None:
        """Close the manager scope: a second Raft member with the same identity could vote twice."""
        self._facts.set(is_copy=True)

    def _renew(self, wanted: RenewNow, roots: bytes) -> None:
        """Ask the renewer for what this node's credentials lack. Each session begins with this news, and usually
        nothing is missing.

        A new root is trusted before a certificate of it is asked for.
        """
        mine = self._node.credentials
        if roots != mine.root_pem:
            self.offer("renewer", TrustRoots(roots))
        is_old = wanted.issuer and wanted.issuer != issuer_key_hash(mine.certificate_pem, mine.root_pem)
        if wanted.role is not self._facts.role or is_old or wanted != self._asked_for:
            self._asked_for = wanted
            self.offer("renewer", wanted)

    @on(CredentialsChanged)
    def credentials_changed(self, news: CredentialsChanged, turn: Turn[None]) -> None:
        """Use a renewed certificate from now on."""
        role = news.peer.role
        if role is not self._facts.role:
            log.info("this node is a %s now", role.value)
            self._facts.set(role=role)
        self._ring()
        use_credentials(self._node, news.credentials)
        self.offer("agent", DescribeAgain())  # the managers wait for this when they replace the root

    def replace_certificate(self) -> None:
        """Get a new certificate, since the disk has a new lock."""
        self.offer("renewer", DiskLocked())

    async def is_wanted_as_manager(self) -> bool:
        """Whether the managers that this node is registered with list it as a manager."""
        if not self._is_manager_by_record:
            return False
        try:
            agent: AgentStatus = await self.actors["agent"].ask(GetAgentStatus(), timeout_s=STATUS_TIMEOUT_S)
        except SwarmError:
            return False  # it is busy, or just starts again
        return agent.registered

    def manager_waits(self, text: str) -> None:
        """Note what the manager scope waits for at its start."""
        self._waiting = text
        self._ring()

    def _ring(self) -> None:
        self.news.set()
        self.news = trio.Event()

    async def hear(self, event: trio.Event) -> None:
        """Report as news that the event was set."""
        await event.wait()
        self._ring()

    # --- status ----------------------------------------------------------------------------------------------------
    @on(GetNodeStatus)
    def status(self, request: GetNodeStatus, turn: Turn[NodeStatusView]) -> None:
        """This node's own state. Anonymous callers see less."""
        if turn.caller.role == PeerRole.ANONYMOUS.value:
            turn.defer().answer(self._view(None, None, anonymous=True))
            return
        self.answer_in_job(turn, self.read_status)

    async def read_status(self) -> NodeStatusView:
        """Ask the agent and the Raft member for their state."""
        agent: AgentStatus | None = None
        raft: RaftStatusView | None = None
        try:
            if "agent" in self.actors:
                agent = await self.actors["agent"].ask(GetAgentStatus(), timeout_s=STATUS_TIMEOUT_S)
            life = self.manager
            if life is not None and life.context is not None:
                raft = await life.context.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
        except SwarmError as error:
            log.debug("status is incomplete: %s", error.text)
        return self._view(agent, raft)

    def _view(self, agent: AgentStatus | None, raft: RaftStatusView | None, anonymous: bool = False) -> NodeStatusView:
        file = self._node.file
        leader = next((member.node_id for member in raft.members if member.leader), NodeId("")) if raft else NodeId("")
        state = self._state(agent, raft)
        return NodeStatusView(
            version=swarm.__version__,
            node_id=file.node_id,
            cluster_id=file.cluster_id,
            hostname="" if anonymous else file.hostname,
            role=self._facts.role.value,
            state=state,
            pid=self._node.ports.pid(),
            state_dir="" if anonymous else str(self._node.state.root),
            listen_address="" if anonymous else file.listen,
            advertise_address="" if anonymous else file.advertise,
            managers=() if anonymous else file.managers,
            executors=agent.executors if agent is not None and not anonymous else (),
            certificate_expires_at=Instant(self._node.router.me.expires_at),
            tasks_running=agent.running if agent is not None else 0,
            leader=leader,
            term=raft.term if raft is not None else 0,
            commit_index=raft.commit_index if raft is not None else 0,
            applied_index=raft.applied_index if raft is not None else 0,
            members=raft.members if raft is not None and not anonymous else (),
            notes=() if anonymous else tuple(note for note in self._notes(agent, raft) if note not in state),
            last_index=raft.last_index if raft is not None else 0,
            last_term=raft.last_term if raft is not None else 0,
            registered_through=agent.manager if agent is not None and not anonymous else NodeId(""),
            has_lost=raft.has_lost if raft is not None else False,
            http_address="" if anonymous else file.http,
        )

    def _notes(self, agent: AgentStatus | None, raft: RaftStatusView | None) -> tuple[str, ...]:
        life = self.manager
        found = [life.note if life is not None else self.kept_log, raft.problem if raft is not None else ""]
        found += agent.notes if agent is not None else ()
        return tuple(text for text in found if text)

    def _state(self, agent: AgentStatus | None, raft: RaftStatusView | None = None) -> str:
        if self._facts.end is not None:
            return "stopping"
        if agent is not None and agent.refused:
            return f"refused by the managers: {agent.refused}"
        if self._facts.role is PeerRole.MANAGER:
            life = self.manager
            if life is None:
                return "leaving the managers"
            if life.context is None:
                return self._waiting
            if not life.ready.is_set():
                return "; ".join([NO_LEADER, *(_in_the_way(raft) if raft is not None else ())])
        elif self.manager is not None:
            return "leaving the managers"  # a worker by its certificate, but its manager scope is still open
        if agent is None or not agent.registered:
            return agent.waiting if agent is not None and agent.waiting else "waiting for a manager to register with"
        return "ready"

    # --- stop and leave --------------------------------------------------------------------------------------------
    @on(StopNode)
    def stop(self, request: StopNode, turn: Turn[None]) -> None:
        """Stop the daemon. Tasks keep running."""
        self._facts.set(end=End.STOPPED)

    @on(UnlockNode)
    def unlock(self, request: UnlockNode, turn: Turn[None]) -> None:
        """Refused: a locked manager has no such actor yet (`locked.py`)."""
        raise SwarmError(ErrorCode.PRECONDITION, "this node is not locked")

    @on(LeaveCluster)
    def leave(self, request: LeaveCluster, turn: StreamTurn[LeaveProgress]) -> None:
        """Leave the cluster permanently."""
        raft = None if self.manager is None or self.manager.context is None else self.manager.context.raft
        leaving = Leaving(self._node, self._facts, self.actors, raft, lambda: self.news, turn.sink, request.force)
        self.job(leaving.run, name="leave")
