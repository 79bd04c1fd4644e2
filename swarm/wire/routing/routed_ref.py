"""Refs for callers on this node. Each call goes to the local actor, or to the leader for messages that only it answers.

So an agent, a planner or the local control code need not know which manager leads. Each call looks up the leader again,
since leadership moves. The caller acts as this node, and is authorized as it would be over a link.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, TypeVar

import trio

from swarm.runtime.errors import AskTimeout, SwarmError
from swarm.runtime.message import Message, Request, Subscribe
from swarm.runtime.ref import DEFAULT_WINDOW, Caller, Inlet
from swarm.wire.authorize import authorize
from swarm.wire.registry import At, WireMessage
from swarm.wire.remote import RemoteRef, declared_for

if TYPE_CHECKING:
    from swarm.wire.routing.router import Router

R = TypeVar("R")
T = TypeVar("T")


class RoutedRef:
    """The actor `name` for callers on this node: the local one, or the leader's for messages that only it answers."""

    __slots__ = ("_leader", "_router", "name")

    def __init__(self, router: Router, name: str) -> None:
        self.name = name
        self._router = router
        self._leader: RemoteRef | None = None
        """Where the last call went. Offers use it, since they cannot wait for a link."""

    def __repr__(self) -> str:
        return f"<Ref {self.name} by the router>"

    def offer(self, message: Message) -> bool:
        """Send without waiting. False when the message could not be queued, or no call has found the leader yet."""
        declared = declared_for(self.name, message)
        try:
            if self._is_here(declared):
                return self._router.actor(declared).offer(message, caller=self._caller(declared))
        except SwarmError:
            return False
        return self._leader is not None and self._leader.offer(message)

    async def tell(self, message: Message) -> None:
        """Send, waiting for room in the mailbox, here or at the leader."""
        declared = declared_for(self.name, message)
        if self._is_here(declared):
            await self._router.actor(declared).tell(message, caller=self._caller(declared))
        else:
            await (await self._to_leader(declared)).tell(message)

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """The answer; see `Ref.ask`. Raises NOT_LEADER or UNAVAILABLE when the leader cannot be reached."""
        declared = declared_for(self.name, request)
        deadline = trio.current_time() + timeout_s
        if self._is_here(declared):
            actor = self._router.actor(declared)
            return await self._router.audit.run(
                self._caller(declared),
                declared.tag,
                request,
                lambda caller: actor.ask(request, timeout_s=timeout_s, caller=caller),
            )
        with trio.CancelScope(deadline=deadline):
            leader = await self._to_leader(declared)
            return await leader.ask(request, timeout_s=deadline - trio.current_time())
        raise AskTimeout(f"no way to the leader was found in time ({timeout_s:g} s)")

    def stream(self, request: Subscribe[T], *, window: int = DEFAULT_WINDOW) -> AbstractAsyncContextManager[Inlet[T]]:
        """A stream that lasts as long as its context. It fails when leadership moves away."""
        return self._stream(declared_for(self.name, request), request, window)

    @asynccontextmanager
    async def _stream(self, declared: WireMessage, request: Subscribe[T], window: int) -> AsyncIterator[Inlet[T]]:
        opening: AbstractAsyncContextManager[Inlet[T]]
        if self._is_here(declared):
            opening = self._router.actor(declared).stream(request, window=window, caller=self._caller(declared))
        else:
            opening = (await self._to_leader(declared)).stream(request, window=window)
        async with opening as inlet:
            yield inlet

    async def _to_leader(self, declared: WireMessage) -> RemoteRef:
        link = await self._router.leader_link(declared)
        self._leader = link.ref(self.name)
        return self._leader

    def _is_here(self, declared: WireMessage) -> bool:
        return declared.at is not At.LEADER or self._router.leading

    def _caller(self, declared: WireMessage) -> Caller:
        me = self._router.me
        peer = authorize(declared, me, None, me.cluster_id, self._router.removed)
        return Caller(peer.node_id, peer.role.value, peer.cluster_id)
