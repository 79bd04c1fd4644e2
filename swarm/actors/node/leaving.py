"""Implements `swarm leave`, which permanently removes a node from its cluster.

A manager is first demoted to a worker. Then the node's tasks are stopped, a manager deletes the node's record, and the
node exits and erases its state. Until that last step, a failure leaves the node in the cluster, unless the operator
forces it to leave.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

import trio
import trio.lowlevel
from attrs import evolve

from swarm.actors.agent.messages import AgentStatus, GetAgentStatus, LeaveSession, RemoveAllTasks, StayInCluster
from swarm.actors.context import NodeContext
from swarm.actors.ingress.messages import PROXY_ACTOR_NAME, RemoveProxy
from swarm.actors.node.lifecycle_state import ExitReason, LifecycleState
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.tunnel.messages import LeaveTunnels
from swarm.ca.identity import PeerRole
from swarm.classes import frozen
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.states import Role
from swarm.runtime.errors import ActorDied, AskTimeout, ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.wire.messages.control import GetNode, UpdateNode
from swarm.wire.messages.node import LeaveProgress

REQUEST_TIMEOUT_S = 20.0
STATUS_TIMEOUT_S = 5.0
TASK_REMOVAL_TIMEOUT_S = 60.0
"""Seconds that a leaving node's tasks have to stop, in addition to their grace periods."""
DEMOTION_TIMEOUT_S = 45.0
LEAVE_NOTICE_TIMEOUT_S = 15.0
"""Seconds that a leaving node has to find a manager and notify it."""
FORCED_LEAVE_NOTICE_TIMEOUT_S = 3.0
"""Seconds that a node leaving with `--force` has to find a manager and notify it."""
LEAVE_NOTICE_RETRY_DELAY_S = 0.5
"""Seconds between attempts to notify a manager, unless an update about the managers arrives sooner."""
RETRYABLE_SESSION_ERRORS = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.NOT_FOUND})
"""The session error codes that are worth retrying. They occur when the session's manager has lost leadership, or when
the session went through this node's own manager. In both cases, the agent will soon find another manager.
"""


@frozen
class LeaveOperation:
    """One attempt to leave the cluster."""

    node: NodeContext
    facts: LifecycleState
    actors: Mapping[str, Ref]
    """This node's actors, keyed by name."""
    raft: Ref | None
    """This node's Raft member, or None if it has none."""
    news: Callable[[], trio.Event]
    """A function that returns a `trio.Event`. The event is set when the next update from the managers arrives."""
    sink: Sink[LeaveProgress]
    force: bool

    @property
    def agent(self) -> Ref:
        """This node's agent. The agent always exists on a node that is answering requests."""
        return self.actors["agent"]

    async def run(self) -> None:
        """Leave the cluster, or report why the node cannot leave. On success, the node exits after the last reply has
        been sent.
        """
        try:
            # A clone shares the original's node record, so the managers must not be told that this host is leaving.
            is_copy = self.facts.is_copy
            is_last = not is_copy and self.facts.role is PeerRole.MANAGER and not await self._leave_raft()
            self.sink.offer(LeaveProgress("stopping this node's tasks"))
            await self._remove_tasks()
            if not is_last and not is_copy:
                await self._deregister()
        except SwarmError as error:
            self.sink.fail(error)
            await self._abort_leave()
            return
        await self._remove_proxy()
        self.sink.offer(
            LeaveProgress(f"left the cluster; the state directory {self.node.state.root} is being erased", done=True)
        )
        self.sink.close()
        await trio.lowlevel.checkpoint()
        self.facts.set(end=ExitReason.LEFT)

    async def _remove_tasks(self) -> None:
        """Remove all of this node's tasks, allowing each task its stop grace period. If removal takes much longer than
        that, an executor is assumed to be unresponsive.
        """
        status: AgentStatus = await self.agent.ask(GetAgentStatus(), timeout_s=STATUS_TIMEOUT_S)
        within_s = status.grace_s + TASK_REMOVAL_TIMEOUT_S
        try:
            await self.agent.ask(RemoveAllTasks(), timeout_s=within_s)
        except AskTimeout:
            text = f"cannot leave the cluster: this node's tasks were not removed within {within_s:g} s"
            raise SwarmError(ErrorCode.TIMEOUT, text, {"hint": "see the daemon's log for the cause"}) from None
        if "tunnel" in self.actors:
            with suppress(SwarmError):  # A leftover tunnel is harmless, since it leads nowhere.
                await self.actors["tunnel"].ask(LeaveTunnels(), timeout_s=REQUEST_TIMEOUT_S)

    async def _remove_proxy(self) -> None:
        """Stop the proxy and delete its keys. This step cannot be undone, so it runs only once the leave can no longer
        be aborted.
        """
        try:
            await self.actors[PROXY_ACTOR_NAME].ask(RemoveProxy(), timeout_s=REQUEST_TIMEOUT_S)
        except SwarmError as error:
            text = f"could not stop the proxy ({error.text}); reboot this host to end it and to erase its keys"
            self.sink.offer(LeaveProgress(text))

    async def _abort_leave(self) -> None:
        try:
            await self.agent.tell(StayInCluster())
        except ActorDied:
            pass  # A restarted agent does not know about the leave, so there is nothing to undo.

    async def _leave_raft(self) -> bool:
        """Demote this node to a worker. Return False if it is the last manager, in which case the cluster ceases to
        exist and no other manager needs to be notified.
        """
        raft: RaftStatusView | None = None
        if self.raft is not None:
            raft = await self.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
        if raft is None or len(raft.members) <= 1:
            if not self.force:
                raise SwarmError(
                    ErrorCode.PRECONDITION,
                    "this is the last manager: leaving destroys the cluster and all of its services",
                    {"hint": "to leave anyway, run `swarm leave --force`"},
                )
            return raft is None
        self.sink.offer(LeaveProgress("demoting this manager to a worker"))
        control = self.node.router.local("control")
        try:
            node = (await control.ask(GetNode(self.node.node_id), timeout_s=REQUEST_TIMEOUT_S)).node
            spec = evolve(node.spec, desired_role=Role.WORKER)
            await control.ask(UpdateNode(node.id, node.version, spec), timeout_s=REQUEST_TIMEOUT_S)
            with trio.move_on_after(DEMOTION_TIMEOUT_S):
                await self.facts.wait_until(lambda now: now.role is PeerRole.WORKER)
        except SwarmError:
            if not self.force:
                raise
            self.sink.offer(
                LeaveProgress("could not reach the other managers; they will list this manager as unreachable")
            )
        return True

    async def _request_node_removal(self, timeout_s: float) -> None:
        """Ask a manager to delete this node's record. A node that was just demoted has to find another manager first."""
        give_up_at = trio.current_time() + timeout_s
        may_have_been_sent = False
        while True:
            changed = self.news()
            try:
                await self.agent.ask(LeaveSession(), timeout_s=REQUEST_TIMEOUT_S)
                return
            except SwarmError as error:
                # The removal closes this node's connections, which can happen before the reply is sent.
                is_removed = has_cause(error, ErrorCause.NODE_REMOVED)
                if is_removed and may_have_been_sent:
                    return
                may_have_been_sent = not is_removed
                if error.code not in RETRYABLE_SESSION_ERRORS or trio.current_time() >= give_up_at:
                    raise
            with trio.move_on_after(LEAVE_NOTICE_RETRY_DELAY_S):
                await changed.wait()

    async def _deregister(self) -> None:
        self.sink.offer(LeaveProgress("removing this node from the cluster"))
        try:
            await self._request_node_removal(FORCED_LEAVE_NOTICE_TIMEOUT_S if self.force else LEAVE_NOTICE_TIMEOUT_S)
        except SwarmError as error:
            if not self.force:
                raise SwarmError(
                    error.code,
                    f"could not notify a manager: {error.text}",
                    {
                        "hint": "to leave anyway, run `swarm leave --force`; then run `swarm node rm` on a manager that "
                        "still lists this node"
                    },
                ) from None
            self.sink.offer(
                LeaveProgress(
                    "could not notify a manager; if this node is still listed in the cluster, run `swarm node rm` on "
                    "a manager"
                )
            )
