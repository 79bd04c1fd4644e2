"""Makes requests on behalf of an external client, such as the requests that Docker API calls are translated into.

Each request is treated as the user's own: it is authorized by the same rules as if the user had sent it, and the
history shows the user's name.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from swarm.ca.identity import Peer, PeerRole
from swarm.classes import frozen
from swarm.runtime.errors import SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Caller, Inlet
from swarm.wire.authorize import authorize_sender
from swarm.wire.codec import get_declaration
from swarm.wire.mux.frames import encode_caller
from swarm.wire.registry import At
from swarm.wire.remote import RemoteRef
from swarm.wire.routing.delivery import redact_nothing

if TYPE_CHECKING:
    from swarm.wire.routing.router import Router

R = TypeVar("R")
T = TypeVar("T")


@frozen
class ImpersonatingClient:
    """A client that accesses the cluster as a user, through the manager of `router`. Calls that the user may not make
    raise DENIED.
    """

    router: Router
    person: Peer
    """The identity to act as: either a user, or an operator (role LOCAL) who uses the Docker API on this node."""
    address: str
    """The host:port of the client's machine, or the socket that it uses."""

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """Send a request and return the reply, redacted for the user."""
        actor, veil = await self._authorize_and_find_actor(request)
        if isinstance(actor, LocalRef):
            tag = get_declaration(request).tag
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
        """Subscribe to a stream whose items are redacted for the user."""
        actor, veil = await self._authorize_and_find_actor(request)
        if isinstance(actor, LocalRef):
            async with actor.stream(request, caller=self.caller) as stream:
                yield _RedactedStream(stream, veil)
        else:
            async with actor.stream(request) as stream:
                yield stream

    @property
    def caller(self) -> Caller:
        """The client's identity for actors and the audit log."""
        peer = self.person
        return Caller(
            peer.node_id,
            peer.role.value,
            peer.cluster_id,
            self.address,
            credential=peer.credential,
            login_name=peer.login_name,
        )

    async def _authorize_and_find_actor(self, message: Any) -> tuple[LocalRef | RemoteRef, Callable[[Any], Any]]:
        """Authorize a message, and return its receiving actor and the function that redacts replies. A remote leader
        redacts its own replies.
        """
        declared, router = get_declaration(message), self.router
        try:
            authorize_sender(declared, self.person, None, router.me.cluster_id, router.removed)
            veil = router.people.admit(self.person, message) if self.person.role is PeerRole.PERSON else redact_nothing
        except SwarmError as refusal:
            router.audit.finish_request(self.caller, declared.tag, message, refusal)
            raise
        if declared.at is not At.LEADER or router.leading:
            return router.get_actor(declared), veil
        link = await router.get_leader_link(declared)
        return RemoteRef(link, declared.to, encode_caller(self.person, self.address)), veil


@frozen(eq=False)
class _RedactedStream(Generic[T]):
    """A stream that redacts each item, removing the data that the reader is not allowed to see."""

    inlet: Inlet[T]
    veil: Callable[[Any], Any]

    async def receive(self) -> T:
        item: T = self.veil(await self.inlet.receive())
        return item

    def __aiter__(self) -> _RedactedStream[T]:
        return self

    async def __anext__(self) -> T:
        item: T = self.veil(await anext(self.inlet))
        return item
