"""Gives the handlers of the cluster's paths a view of the state, and sends their requests."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TypeVar

import trio
from attrs import frozen

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.identity import PeerRole
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Inlet
from swarm.wire.codec import declaration
from swarm.wire.routing.behalf import OnBehalf
from swarm.wire.routing.forwarding import NO_LEADER_S, NoLeader

R = TypeVar("R")

TIMEOUT_S = 20.0
LEADER_RETRY_S = 0.1
NOT_A_MANAGER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this "
    "command on a manager node or promote the current node to a manager."
)
"""Docker's own message, since programs look for its beginning."""

STARTING = "this manager is still starting: repeat the request in a moment"


@frozen
class ClusterClient:
    """The cluster as this node reaches it. Its methods raise `SwarmError`, which becomes the answer's status."""

    node: NodeContext
    find_manager: Callable[[], ManagerContext | None]
    next: Callable[[], trio.Event]
    """Returns an event that is set when this machine is something else than this node: see `DockerApi.changed`."""
    present: Callable[[], ClusterClient]
    """Returns the client of the node that this machine is then."""
    continue_alone: Callable[[], None]
    """Starts this node again as the only manager of a new cluster, with the present one's state."""
    person: OnBehalf | None = None
    """Who asks. None: whoever may open this node's socket, and has its rights."""

    @property
    def manager(self) -> ManagerContext:
        """This node's manager side. Raises UNAVAILABLE on a worker, and on a manager that is starting."""
        manager = self.find_manager()
        if manager is None:
            is_manager = self.node.router.me.role is PeerRole.MANAGER
            raise SwarmError(ErrorCode.UNAVAILABLE, STARTING if is_manager else NOT_A_MANAGER)
        return manager

    async def _started(self) -> ManagerContext:
        """The same, waiting for a manager that has just been promoted, unlocked or started."""
        give_up_at = trio.current_time() + NO_LEADER_S
        while self.find_manager() is None and self.node.router.me.role is PeerRole.MANAGER:
            if trio.current_time() >= give_up_at:
                break
            await trio.sleep(LEADER_RETRY_S)
        return self.manager

    async def view(self) -> StoreView:
        """A linearizable view: it has everything that was committed before this call."""
        return await (await self._started()).store.ask(ReadBarrier(), timeout_s=TIMEOUT_S)

    async def ask(self, request: Request[R], timeout_s: float = TIMEOUT_S) -> R:
        """The answer to an operator's request, from the actor that the message is declared for.

        Retried for a while if there is no leader, or if the manager that was asked no longer leads; the request then
        had no effect.
        """
        actor = self.person or (await self._started()).router.local(declaration(request).to)
        give_up_at = trio.current_time() + NO_LEADER_S
        while True:
            try:
                return await actor.ask(request, timeout_s=timeout_s)
            except SwarmError as error:
                undone = error.code is ErrorCode.NOT_LEADER or isinstance(error, NoLeader)
                if not undone or trio.current_time() >= give_up_at:
                    raise
            await trio.sleep(LEADER_RETRY_S)

    def stream(self, request: Subscribe[R]) -> AbstractAsyncContextManager[Inlet[R]]:
        """A context with the items that an operator's request yields. Leaving it ends the request."""
        return (self.person or self.manager.router.local(declaration(request).to)).stream(request)
