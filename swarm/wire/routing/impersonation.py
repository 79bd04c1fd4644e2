"""Requests that this manager makes for somebody outside the cluster, such as those that Docker's API becomes.

They count as that person's: the same rules admit them as if the person had sent the message, and the history has their name.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from attrs import frozen

from swarm.ca.identity import Peer, PeerRole
from swarm.runtime.errors import SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Caller, Inlet
from swarm.wire.authorize import authorize
from swarm.wire.codec import declaration
from swarm.wire.mux.frames import caller_of
from swarm.wire.registry import At
from swarm.wire.remote import RemoteRef
from swarm.wire.routing.delivery import as_it_is

if TYPE_CHECKING:
    from swarm.wire.routing.router import Router

R = TypeVar("R")
T = TypeVar("T")


@frozen
class OnBehalf:
    """The cluster as a person reaches it through the manager of `router`. Calls raise DENIED for what they may not ask for."""

    router: Router
    person: Peer
    """A user, or with the role LOCAL an operator who uses Docker's API on this node."""
    address: str
    """host:port of their machine, or the socket that they use."""

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """The answer, as the person may see it."""
        actor, veil = await self._admitted(request)
        if isinstance(actor, LocalRef):
            tag = declaration(request).tag
            try:
                answer = await self.router.audit.run(
                    self.caller, tag, request, lambda caller: actor.ask(request, timeout_s=timeout_s, caller=caller)
                )
            except SwarmError as error:
                raise veil(error) from None
            filtered: R = veil(answer)
            return filtered
        return await actor.ask(request, timeout_s=timeout_s)

    @asynccontextmanager
    async def stream(self, request: Subscribe[T]) -> AsyncIterator[Inlet[T]]:
        """The items, as the person may see them."""
        actor, veil = await self._admitted(request)
        if isinstance(actor, LocalRef):
            async with actor.stream(request, caller=self.caller) as inlet:
                yield _Veiled(inlet, veil)
        else:
            async with actor.stream(request) as inlet:
                yield inlet

    @property
    def caller(self) -> Caller:
        """The client as actors and the audit log see it."""
        return Caller(self.person.node_id, self.person.role.value, self.person.cluster_id, self.address)

    async def _admitted(self, message: Any) -> tuple[LocalRef | RemoteRef, Callable[[Any], Any]]:
        """Who answers, and what to make of the answer. The leader veils its own."""
        declared, router = declaration(message), self.router
        try:
            authorize(declared, self.person, None, router.me.cluster_id, router.removed)
            veil = router.people.admit(self.person, message) if self.person.role is PeerRole.PERSON else as_it_is
        except SwarmError as refusal:
            router.audit.end(self.caller, declared.tag, message, refusal)
            raise
        if declared.at is not At.LEADER or router.leading:
            return router.actor(declared), veil
        link = await router.leader_link(declared)
        return RemoteRef(link, declared.to, caller_of(self.person, self.address)), veil


@frozen(eq=False)
class _Veiled(Generic[T]):
    """A stream without what its reader may not see."""

    inlet: Inlet[T]
    veil: Callable[[Any], Any]

    async def receive(self) -> T:
        item: T = self.veil(await self.inlet.receive())
        return item

    def __aiter__(self) -> _Veiled[T]:
        return self

    async def __anext__(self) -> T:
        item: T = self.veil(await anext(self.inlet))
        return item
