"""How to reach an actor: the same four calls, on this node or across the wire.

This module has only protocols, and the `Caller` that a turn sees. `runtime/local.py` implements them for this node,
`wire/remote.py` for other nodes. Nothing here may know how a message travels.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Protocol, TypeAlias, TypeVar

from attrs import field, frozen

from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Message, Request, Subscribe

if TYPE_CHECKING:
    from swarm.model.audit import AuditedRequest

R = TypeVar("R")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
T_contra = TypeVar("T_contra", contravariant=True)

Chain: TypeAlias = tuple[str, ...]
"""Paths of the actors whose turns wait for this call, first caller first."""

NO_CHAIN: Chain = ()
INFINITY = float("inf")
"""No deadline."""

DEFAULT_WINDOW = 64
"""Items that a stream buffers for a slow reader."""

LOCAL_ACTOR = "actor"
"""The role of callers on this node that are not peers."""


@frozen
class Caller:
    """The identity of a caller, taken from the link that the message arrived on and never from the message."""

    node_id: str = ""
    role: str = LOCAL_ACTOR
    """A `PeerRole` value as text, or `LOCAL_ACTOR`."""
    cluster_id: str = ""
    address: str = ""
    reach: Callable[[str], Ref] | None = field(default=None, eq=False, repr=False)
    """An actor of the caller's, by name, over the link that the message arrived on. None for forwarded callers, and on this
    node."""
    audit: AuditedRequest | None = field(default=None, eq=False, repr=False)
    """Set by the router for a request whose transactions need an audit record."""

    @property
    def is_local_actor(self) -> bool:
        """Whether the caller is an actor, or other code, of this node."""
        return self.role == LOCAL_ACTOR

    @staticmethod
    def here() -> Caller:
        """The identity of callers on this node."""
        return HERE


HERE = Caller()


class Inlet(Protocol[T_co]):
    """The receiving end of a stream: `async for item in inlet`, or item by item."""

    async def receive(self) -> T_co:
        """The next item.

        Raises `trio.EndOfChannel` when the actor has closed the stream, `SwarmError` when it failed.
        """
        ...

    def __aiter__(self) -> Inlet[T_co]: ...

    async def __anext__(self) -> T_co: ...


class Sink(Protocol[T_contra]):
    """The sending end of a stream, which the actor keeps while it has items to send."""

    @property
    def closed(self) -> bool:
        """Whether either side has ended the stream."""
        ...

    def offer(self, item: T_contra) -> bool:
        """Send without waiting. False when the window is full or the stream is closed."""
        ...

    async def send(self, item: T_contra) -> None:
        """Send, waiting for room; call it from a job. Raises `trio.BrokenResourceError` when the stream is closed."""
        ...

    def close(self) -> None:
        """End the stream after the buffered items. Does nothing if it is closed."""
        ...

    def fail(self, error: SwarmError) -> None:
        """End the stream with this error after the buffered items."""
        ...

    def on_close(self, callback: Callable[[], None]) -> None:
        """Run `callback` once when the reader leaves, or at once if it has left.

        The actor's own `close` does not trigger it.
        """
        ...


class Ref(Protocol):
    """A reference to an actor, on this node or another."""

    @property
    def name(self) -> str:
        """The actor's name, for logs."""
        ...

    def offer(self, message: Message) -> bool:
        """Send without waiting. False when the mailbox is full or the actor has ended; the message is then dropped."""
        ...

    async def tell(self, message: Message) -> None:
        """Send, waiting for room in the mailbox. Raises `ActorDied` when the actor has ended."""
        ...

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """The answer. Raises the actor's own `SwarmError`, `ActorDied`, `AskTimeout` or `WouldDeadlock`."""
        ...

    def stream(self, request: Subscribe[T], *, window: int = DEFAULT_WINDOW) -> AbstractAsyncContextManager[Inlet[T]]:
        """A stream that lasts as long as its context. `window` is the number of items buffered for a slow reader."""
        ...
