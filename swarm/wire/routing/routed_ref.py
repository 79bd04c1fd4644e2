"""Actor references for callers on this node. Each call goes to the local actor, or to the leader for leader-only messages.

An agent, a planner or local control code therefore does not need to know which manager is the leader. The leader is
looked up for every call, since leadership can change. The caller acts as this node, and is authorized as it would be
over a link.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, TypeVar

import trio

from swarm.runtime.errors import AskTimeout, SwarmError
from swarm.runtime.message import Message, Request, Subscribe
from swarm.runtime.ref import DEFAULT_STREAM_WINDOW, Caller, Inlet
from swarm.wire.authorize import authorize_sender
from swarm.wire.registry import At, WireMessage
from swarm.wire.remote import RemoteRef, get_declaration_for_actor

if TYPE_CHECKING:
    from swarm.wire.routing.router import Router

R = TypeVar("R")
T = TypeVar("T")


class RoutedRef:
    """A reference to the actor called `name`. Leader-only messages are routed to that actor on the leader, and all
    other messages to the local actor.
    """

    __slots__ = ("_leader", "_router", "name")

    def __init__(self, router: Router, name: str) -> None:
        self.name = name
        self._router = router
        self._leader: RemoteRef | None = None
        """The leader that received the last call. `offer` reuses this reference, because it cannot wait for a link to
        be established.
        """

    def __repr__(self) -> str:
        return f"<Ref {self.name} via router>"

    def offer(self, message: Message) -> bool:
        """Send a message without waiting. Return False if the message could not be queued, or if the leader is not
        known yet from an earlier call.
        """
        declared = get_declaration_for_actor(self.name, message)
        try:
            if self._is_handled_locally(declared):
                return self._router.get_actor(declared).offer(message, caller=self._authorize_self(declared))
        except SwarmError:
            return False
        return self._leader is not None and self._leader.offer(message)

    async def tell(self, message: Message) -> None:
        """Send a message to the local actor or the leader, waiting for space in its mailbox."""
        declared = get_declaration_for_actor(self.name, message)
        if self._is_handled_locally(declared):
            await self._router.get_actor(declared).tell(message, caller=self._authorize_self(declared))
        else:
            await (await self._get_leader_ref(declared)).tell(message)

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """Send a request and return the reply; see `Ref.ask`. Raises NOT_LEADER or UNAVAILABLE if the leader is
        unreachable.
        """
        declared = get_declaration_for_actor(self.name, request)
        deadline = trio.current_time() + timeout_s
        if self._is_handled_locally(declared):
            actor = self._router.get_actor(declared)
            return await self._router.audit.run(
                self._authorize_self(declared),
                declared.tag,
                request,
                lambda caller: actor.ask(request, timeout_s=timeout_s, caller=caller),
            )
        with trio.CancelScope(deadline=deadline):
            leader = await self._get_leader_ref(declared)
            return await leader.ask(request, timeout_s=deadline - trio.current_time())
        raise AskTimeout(f"the leader could not be reached in time ({timeout_s:g} s)")

    def stream(
        self, request: Subscribe[T], *, window: int = DEFAULT_STREAM_WINDOW
    ) -> AbstractAsyncContextManager[Inlet[T]]:
        """Return a context manager that subscribes to a stream. The stream fails if leadership changes."""
        return self._open_stream_to_actor(get_declaration_for_actor(self.name, request), request, window)

    @asynccontextmanager
    async def _open_stream_to_actor(
        self, declaration: WireMessage, request: Subscribe[T], window: int
    ) -> AsyncIterator[Inlet[T]]:
        opening: AbstractAsyncContextManager[Inlet[T]]
        if self._is_handled_locally(declaration):
            opening = self._router.get_actor(declaration).stream(
                request, window=window, caller=self._authorize_self(declaration)
            )
        else:
            opening = (await self._get_leader_ref(declaration)).stream(request, window=window)
        async with opening as stream:
            yield stream

    async def _get_leader_ref(self, declaration: WireMessage) -> RemoteRef:
        link = await self._router.get_leader_link(declaration)
        self._leader = link.ref(self.name)
        return self._leader

    def _is_handled_locally(self, declaration: WireMessage) -> bool:
        return declaration.at is not At.LEADER or self._router.leading

    def _authorize_self(self, declaration: WireMessage) -> Caller:
        me = self._router.me
        peer = authorize_sender(declaration, me, None, me.cluster_id, self._router.removed)
        return Caller(peer.node_id, peer.role.value, peer.cluster_id)
