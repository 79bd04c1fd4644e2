"""Gives the Docker API handlers a view of the cluster state, and sends their requests to the control API."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from typing import TypeVar

import trio

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.identity import Peer, PeerRole
from swarm.classes import frozen
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Inlet
from swarm.wire.audit_rules import AuditOperation
from swarm.wire.codec import get_declaration
from swarm.wire.local import LOCAL_SOCKET_DESCRIPTION
from swarm.wire.routing.forwarding import LEADER_WAIT_TIMEOUT_S, NoLeader
from swarm.wire.routing.impersonation import ImpersonatingClient

R = TypeVar("R")

REQUEST_TIMEOUT_S = 20.0
LEADER_RETRY_DELAY_S = 0.1
NOT_A_MANAGER_MESSAGE = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this "
    "command on a manager node or promote the current node to a manager."
)
"""Docker's error message for a node that is not a manager. It is kept verbatim because clients match on its beginning."""

MANAGER_STARTING_MESSAGE = "this manager is still starting: try again in a moment"

operator_login: ContextVar[str] = ContextVar("swarm_docker_login", default="")
"""The OS user who opened the local connection that the current Trio task serves. Empty for root or an unknown user."""


@frozen
class ClusterClient:
    """This node's client for the cluster. Its methods raise `SwarmError`, whose code is later mapped to an HTTP status."""

    node: NodeContext
    find_manager: Callable[[], ManagerContext | None]
    next: Callable[[], trio.Event]
    """A function that returns a `trio.Event`. The event is set the next time this host's node identity changes. See
    `DockerApi.changed`.
    """
    present: Callable[[], ClusterClient]
    """A function that returns the client for the host's current node, after the node identity has changed."""
    continue_alone: Callable[[], None]
    """A function that restarts this node as the only manager of a new cluster. The new cluster keeps the current
    cluster's state.
    """
    person: ImpersonatingClient | None = None
    """The user on whose behalf requests are sent, or None for a local operator. A local operator has all the
    permissions that access to this node's socket grants.
    """
    filter_view: Callable[[StoreView], StoreView] = lambda view: view
    """A function that returns the part of a view that the user (`person`) may see."""

    @property
    def manager(self) -> ManagerContext:
        """This node's manager context. Raises UNAVAILABLE on a worker, or on a manager that is still starting."""
        manager = self.find_manager()
        if manager is None:
            is_manager = self.node.router.me.role is PeerRole.MANAGER
            raise SwarmError(ErrorCode.UNAVAILABLE, MANAGER_STARTING_MESSAGE if is_manager else NOT_A_MANAGER_MESSAGE)
        return manager

    async def _wait_for_manager(self) -> ManagerContext:
        """Return the manager context, waiting for it if this node was just promoted, unlocked or started."""
        give_up_at = trio.current_time() + LEADER_WAIT_TIMEOUT_S
        while self.find_manager() is None and self.node.router.me.role is PeerRole.MANAGER:
            if trio.current_time() >= give_up_at:
                break
            await trio.sleep(LEADER_RETRY_DELAY_S)
        return self.manager

    async def view(self) -> StoreView:
        """Return a linearizable view of the cluster state. The view includes all changes committed before this call,
        filtered to what the client may see.
        """
        return self.filter_view(
            await (await self._wait_for_manager()).store.ask(ReadBarrier(), timeout_s=REQUEST_TIMEOUT_S)
        )

    async def ask(self, request: Request[R], timeout_s: float = REQUEST_TIMEOUT_S) -> R:
        """Send an operator request to the actor that handles its message type, and return the reply.

        The request is retried for a while if there is no leader or the manager that received it is no longer the
        leader. This is safe because the request had no effect in those cases.
        """
        await self._wait_for_manager()
        actor = self._client
        give_up_at = trio.current_time() + LEADER_WAIT_TIMEOUT_S
        while True:
            try:
                return await actor.ask(request, timeout_s=timeout_s)
            except SwarmError as error:
                had_no_effect = error.code is ErrorCode.NOT_LEADER or isinstance(error, NoLeader)
                if not had_no_effect or trio.current_time() >= give_up_at:
                    raise
            await trio.sleep(LEADER_RETRY_DELAY_S)

    def stream(self, request: Subscribe[R]) -> AbstractAsyncContextManager[Inlet[R]]:
        """Return a context manager for the items of a streaming operator request. Exiting it cancels the request."""
        return (self.person or self.manager.router.local(get_declaration(request).to)).stream(request)

    @property
    def _client(self) -> ImpersonatingClient:
        """The client that sends messages on behalf of whoever made the current HTTP request."""
        if self.person is not None:
            return self.person
        peer = Peer(PeerRole.LOCAL, self.node.node_id, login_name=operator_login.get())
        return ImpersonatingClient(self.node.router, peer, f"Docker's API on {LOCAL_SOCKET_DESCRIPTION}")

    # --- auditing of requests that do not become messages ----------------------------------------------------------
    async def record_first(self, operation: AuditOperation) -> None:
        """Write a request to the audit log before it runs. See `AuditTrail.record_first`."""
        await self.node.router.audit.record_first(self._client.caller, operation)

    def record_later(self, operation: AuditOperation) -> None:
        """Write a request to the audit log without waiting for the commit."""
        self.node.router.audit.record_later(self._client.caller, operation)

    def record_refusal(self, operation: AuditOperation, error: SwarmError) -> None:
        """Record that a request was denied."""
        self.node.router.audit.record_refusal(self._client.caller, operation, error)
