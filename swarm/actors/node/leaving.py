"""Takes a node out of its cluster for good: `swarm leave`.

A manager becomes a worker first. Then the node's tasks end, a manager deletes its record, and the node ends, which erases its
state. Until then it can still stay, and does so after a failure, unless the operator forces it out.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

import trio
import trio.lowlevel
from attrs import evolve, frozen

from swarm.actors.agent.messages import AgentStatus, GetAgentStatus, LeaveSession, RemoveAllTasks, StayInCluster
from swarm.actors.context import NodeContext
from swarm.actors.node.lifecycle_state import End, Facts
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.tunnel.messages import LeaveTunnels
from swarm.ca.identity import PeerRole
from swarm.model.states import Role
from swarm.runtime.errors import ActorDied, AskTimeout, ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.wire.messages.control import GetNode, UpdateNode
from swarm.wire.messages.node import LeaveProgress

ASK_TIMEOUT_S = 20.0
STATUS_TIMEOUT_S = 5.0
LEAVE_TIMEOUT_S = 60.0
"""Seconds that a leaving node's tasks have to end, beyond their grace periods."""
DEMOTION_TIMEOUT_S = 45.0
REJOIN_S = 15.0
"""Seconds that a leaving node has to find a manager and tell it."""
REJOIN_FORCED_S = 3.0
"""The same for a node that leaves by force."""
REJOIN_RETRY_S = 0.5
"""Seconds between these attempts while there is no news of another manager."""
ANOTHER_MANAGER = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.NOT_FOUND})
"""Errors of a session whose manager no longer leads, or is this node's own manager side. The agent will find another
manager soon."""


@frozen
class Leaving:
    """One request to leave."""

    node: NodeContext
    facts: Facts
    actors: Mapping[str, Ref]
    """The actors of this node, by name."""
    raft: Ref | None
    """This node's member of Raft."""
    news: Callable[[], trio.Event]
    """Returns an event that is set at the next news of the managers."""
    sink: Sink[LeaveProgress]
    force: bool

    @property
    def agent(self) -> Ref:
        """A node that answers has one."""
        return self.actors["agent"]

    async def run(self) -> None:
        """Leave, or say why the node stays. The node ends after the last answer."""
        try:
            # A copy shares the original's record, so the managers must not be told that this machine leaves.
            is_copy = self.facts.is_copy
            is_last = not is_copy and self.facts.role is PeerRole.MANAGER and not await self._leave_raft()
            self.sink.offer(LeaveProgress("stopping this node's tasks"))
            await self._remove_tasks()
            if not is_last and not is_copy:
                await self._forget_me()
        except SwarmError as error:
            self.sink.fail(error)
            await self._stay()
            return
        self.sink.offer(LeaveProgress(f"left the cluster; {self.node.state.root} is erased", done=True))
        self.sink.close()
        await trio.lowlevel.checkpoint()
        self.facts.set(end=End.LEFT)

    async def _remove_tasks(self) -> None:
        """Remove all tasks. Each has its grace period; if it takes much longer, an executor does not answer."""
        status: AgentStatus = await self.agent.ask(GetAgentStatus(), timeout_s=STATUS_TIMEOUT_S)
        within_s = status.grace_s + LEAVE_TIMEOUT_S
        try:
            await self.agent.ask(RemoveAllTasks(), timeout_s=within_s)
        except AskTimeout:
            text = f"this node's tasks are still there after {within_s:g} s, so it stays in the cluster"
            raise SwarmError(ErrorCode.TIMEOUT, text, {"hint": "its log says why"}) from None
        if "tunnel" in self.actors:
            with suppress(SwarmError):  # a tunnel that stays leads nowhere
                await self.actors["tunnel"].ask(LeaveTunnels(), timeout_s=ASK_TIMEOUT_S)

    async def _stay(self) -> None:
        try:
            await self.agent.tell(StayInCluster())
        except ActorDied:
            pass  # a restarted agent does not know of the leave

    async def _leave_raft(self) -> bool:
        """Become a worker. False for the last manager, whose cluster ends and which has no other node to tell."""
        raft: RaftStatusView | None = None
        if self.raft is not None:
            raft = await self.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
        if raft is None or len(raft.members) <= 1:
            if not self.force:
                raise SwarmError(
                    ErrorCode.PRECONDITION,
                    "this is the last manager: leaving ends the cluster and forgets all of its services",
                    {"hint": "to leave anyway, run swarm leave --force"},
                )
            return raft is None
        self.sink.offer(LeaveProgress("becoming a worker: leaving the managers"))
        control = self.node.router.local("control")
        try:
            node = (await control.ask(GetNode(self.node.node_id), timeout_s=ASK_TIMEOUT_S)).node
            spec = evolve(node.spec, desired_role=Role.WORKER)
            await control.ask(UpdateNode(node.id, node.version, spec), timeout_s=ASK_TIMEOUT_S)
            with trio.move_on_after(DEMOTION_TIMEOUT_S):
                await self.facts.until(lambda now: now.role is PeerRole.WORKER)
        except SwarmError:
            if not self.force:
                raise
            self.sink.offer(LeaveProgress("the other managers could not be asked; they keep this one as unreachable"))
        return True

    async def _leave_session(self, patience_s: float) -> None:
        """Have a manager delete this node's record. A node that was just a manager has to find another one first."""
        give_up_at = trio.current_time() + patience_s
        while True:
            news = self.news()
            try:
                await self.agent.ask(LeaveSession(), timeout_s=ASK_TIMEOUT_S)
                return
            except SwarmError as error:
                if error.code not in ANOTHER_MANAGER or trio.current_time() >= give_up_at:
                    raise
            with trio.move_on_after(REJOIN_RETRY_S):
                await news.wait()

    async def _forget_me(self) -> None:
        self.sink.offer(LeaveProgress("taking this node out of the cluster"))
        try:
            await self._leave_session(REJOIN_FORCED_S if self.force else REJOIN_S)
        except SwarmError as error:
            if not self.force:
                raise SwarmError(
                    error.code,
                    f"could not notify a manager: {error.text}",
                    {
                        "hint": "to leave anyway, run swarm leave --force; then run swarm node rm on a manager that "
                        "still lists this node"
                    },
                ) from None
            self.sink.offer(
                LeaveProgress("could not notify a manager; if one still lists this node, run swarm node rm there")
            )
