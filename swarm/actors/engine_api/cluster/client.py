"""Gives the handlers of the cluster's paths a view of the state, and sends their requests."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import TypeVar

import trio
from attrs import frozen

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.identity import Peer, PeerRole
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Inlet
from swarm.wire.codec import declaration
from swarm.wire.local import LOCAL_SOCKET, LOCAL_SOCKET_OF
from swarm.wire.routing.audit_rules import Operation
from swarm.wire.routing.forwarding import NO_LEADER_S, NoLeader
from swarm.wire.routing.impersonation import OnBehalf

R = TypeVar("R")

TIMEOUT_S = 20.0
LEADER_RETRY_S = 0.1
NOT_A_MANAGER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this "
    "command on a manager node or promote the current node to a manager."
)
"""Docker's own message, since programs look for its beginning."""

STARTING = "this manager is still starting: repeat the request in a moment"

operator_login: ContextVar[str] = ContextVar("swarm_docker_login", default="")
"""The login behind the local connection that this task serves; empty for root, or if it is unknown."""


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
    filter_view: Callable[[StoreView], StoreView] = lambda view: view
    """Returns the part of a view that `person` may see."""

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
        """A linearizable view: it has everything that was committed before this call, and that the client may see."""
        return self.filter_view(await (await self._started()).store.ask(ReadBarrier(), timeout_s=TIMEOUT_S))

    async def ask(self, request: Request[R], timeout_s: float = TIMEOUT_S) -> R:
        """The answer to an operator's request, from the actor that the message is declared for.

        Retried for a while if there is no leader, or if the manager that was asked no longer leads; the request then
        had no effect.
        """
        await self._started()
        actor = self._client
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

    @property
    def _client(self) -> OnBehalf:
        """Return the client that sent the current request."""
        if self.person is not None:
            return self.person
        login = operator_login.get()
        address = f"Docker's API on {LOCAL_SOCKET_OF}{login}" if login else f"Docker's API on {LOCAL_SOCKET}"
        return OnBehalf(self.node.router, Peer(PeerRole.LOCAL, self.node.node_id), address)

    # --- the audit log, for requests that become no message --------------------------------------------------------
    async def record_first(self, operation: Operation) -> None:
        """Record a request before it runs. See `AuditTrail.record_first`."""
        await self.node.router.audit.record_first(self._client.caller, operation)

    def record_later(self, operation: Operation) -> None:
        """Record a request without waiting."""
        self.node.router.audit.record_later(self._client.caller, operation)

    def record_refusal(self, operation: Operation, error: SwarmError) -> None:
        """Record that a request was denied."""
        self.node.router.audit.record_refusal(self._client.caller, operation, error)
