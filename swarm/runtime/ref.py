"""Defines the interface for addressing an actor: the same four methods, whether it is local or remote.

This module contains only protocols and `Caller`, the identity that a turn sees. `runtime/local.py` implements the
protocols for this node, and `wire/remote.py` for other nodes. Nothing here may depend on how a message is transported.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Protocol, TypeAlias, TypeVar

from attrs import field

from swarm.classes import frozen
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Message, Request, Subscribe

if TYPE_CHECKING:
    from swarm.model.audit import AuditedRequest

R = TypeVar("R")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
T_contra = TypeVar("T_contra", contravariant=True)

Chain: TypeAlias = tuple[str, ...]
"""The paths of the actors whose turns are blocked on a call, starting with the original caller."""

NO_CHAIN: Chain = ()
NO_DEADLINE = float("inf")
"""The deadline value that means "no deadline"."""

DEFAULT_STREAM_WINDOW = 64
"""The default number of items that a stream buffers for a slow reader."""

LOCAL_ACTOR_ROLE = "actor"
"""The role of a caller that is code running on this node, as opposed to a remote peer."""


@frozen
class Caller:
    """The identity of a caller. It comes from the link on which the message arrived, never from the message itself."""

    node_id: str = ""
    role: str = LOCAL_ACTOR_ROLE
    """The caller's role: a `PeerRole` value as a string, or `LOCAL_ACTOR_ROLE`."""
    cluster_id: str = ""
    address: str = ""
    reach: Callable[[str], Ref] | None = field(default=None, eq=False, repr=False)
    """A function that takes an actor name and returns a ref to that actor on the caller's side, using the link on which
    the message arrived. None if the caller is local or the request was forwarded.
    """
    audit: AuditedRequest | None = field(default=None, eq=False, repr=False)
    """The request to record in the audit log. The router sets it if the request's transactions must be audited."""
    credential: str = ""
    """The login or access token of a user. See `Peer.credential`."""
    login_name: str = ""
    """The Unix account of a local caller. See `Peer.login_name`."""

    @property
    def is_local_actor(self) -> bool:
        """True if the caller is an actor or other code on this node."""
        return self.role == LOCAL_ACTOR_ROLE

    @staticmethod
    def here() -> Caller:
        """Return the identity of local callers."""
        return LOCAL_CALLER


LOCAL_CALLER = Caller()


class Inlet(Protocol[T_co]):
    """The receiving end of a stream. Iterate over it with `async for`, or call `receive`."""

    async def receive(self) -> T_co:
        """Return the next item.

        Raises `trio.EndOfChannel` if the actor has closed the stream, or `SwarmError` if the stream failed.
        """
        ...

    def __aiter__(self) -> Inlet[T_co]: ...

    async def __anext__(self) -> T_co: ...


class Sink(Protocol[T_contra]):
    """The sending end of a stream, which the actor keeps while it has items to send."""

    @property
    def closed(self) -> bool:
        """True if either side has closed the stream."""
        ...

    def offer(self, item: T_contra) -> bool:
        """Send an item without blocking. Return False if the window is full or the stream is closed."""
        ...

    async def send(self, item: T_contra) -> None:
        """Send an item, blocking while the window is full. Call this from a job. Raises `trio.BrokenResourceError` if
        the stream is closed.
        """
        ...

    def close(self) -> None:
        """Close the stream. Buffered items are still delivered. Do nothing if it is already closed."""
        ...

    def fail(self, error: SwarmError) -> None:
        """Close the stream with an error, which the reader gets after the buffered items."""
        ...

    def on_close(self, callback: Callable[[], None]) -> None:
        """Run `callback` once when the reader closes its end, or immediately if it already has.

        The actor's own `close` does not trigger the callback.
        """
        ...


class Ref(Protocol):
    """A reference to a local or remote actor."""

    @property
    def name(self) -> str:
        """The actor's name, for use in log messages."""
        ...

    def offer(self, message: Message) -> bool:
        """Send a message without blocking. If the mailbox is full or the actor has exited, drop the message and return
        False.
        """
        ...

    async def tell(self, message: Message) -> None:
        """Send a message, blocking while the mailbox is full. Raises `ActorDied` if the actor has exited."""
        ...

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """Send a request and return the reply. Raises the actor's own `SwarmError`, `ActorDied`, `AskTimeout` or
        `WouldDeadlock`.
        """
        ...

    def stream(
        self, request: Subscribe[T], *, window: int = DEFAULT_STREAM_WINDOW
    ) -> AbstractAsyncContextManager[Inlet[T]]:
        """Return a context manager that opens a stream and closes it on exit. `window` is the number of items buffered
        for a slow reader.
        """
        ...
