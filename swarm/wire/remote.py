"""Refs to actors at the other end of a link: the four calls of `Ref`, with the same meaning as for a local actor.

The remaining time and the chain of callers travel with each call, and cancelling a caller cancels the remote job. A
tell waits until the remote mailbox has accepted the message, as it does locally.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, Generic, Protocol, TypeVar

import trio

from swarm.ca.identity import PeerRole
from swarm.runtime.context import asking, qualify
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.runtime.message import Message, Request, Subscribe
from swarm.runtime.ref import DEFAULT_WINDOW, Inlet
from swarm.wire.calls import Inflow
from swarm.wire.codec import declaration, decode_reply, encode_message
from swarm.wire.connection import Connection
from swarm.wire.mux.frames import ASK, STREAM, TELL
from swarm.wire.registry import Lane, WireMessage

CHECK_S = 3.5
"""Seconds between two checks of a reader who waits for the next item of a stream on the bulk lane. A ping goes out after the
first at which nothing has arrived on the connection."""
SILENT_CHECKS = 3
"""After so many in a row, the peer does not answer. It had 7 s, since its machine may have too much to do."""
STALL_S = 1.0
"""A check that came this much too late shows that this process stood still, and not the peer."""

R = TypeVar("R")
T = TypeVar("T")


class Local(Protocol):
    """The node that a link belongs to."""

    @property
    def node_id(self) -> str:
        """This node's id; empty before it has one."""
        ...


class Lanes(Protocol):
    """The link as calls to the peer use it."""

    @property
    def owner(self) -> Local:
        """This side of the link."""
        ...

    def connection(self, lane: Lane) -> Connection:
        """The connection of a lane, dialled on first use. Raises UNAVAILABLE."""
        ...


def declared_for(actor: str, message: object) -> WireMessage:
    """How a message is declared. Raises `TypeError` if it is for another actor."""
    declared = declaration(message)
    if declared.to != actor:
        raise TypeError(f"{declared.tag} is for the actor {declared.to!r}, not for {actor!r}")
    return declared


class RemoteRef:
    """An actor of the peer, by name. Its calls raise UNAVAILABLE once the link has ended.

    A manager may name a `caller` on whose behalf it asks and subscribes.
    """

    __slots__ = ("_caller", "link", "name")

    def __init__(self, link: Lanes, name: str, caller: tuple[str, ...] | None = None) -> None:
        self.link = link
        self.name = name
        self._caller = caller

    def __repr__(self) -> str:
        return f"<Ref {self.name} of {self.link}>"

    def offer(self, message: Message) -> bool:
        """Send without waiting.

        False when the link is over or its outbox is full. True does not prove that the message arrived.
        """
        declared = declared_for(self.name, message)
        try:
            connection = self.link.connection(declared.lane)
            if not connection.mux.has_room:
                return False
            connection.offer(declared.tag, encode_message(declared, message), prompt=declared.prompt)
        except SwarmError:
            return False
        return True

    async def tell(self, message: Message) -> None:
        """Send, and wait until the remote mailbox has the message. Raises the `SwarmError` that it was refused with."""
        declared = declared_for(self.name, message)
        connection = self.link.connection(declared.lane)
        body = encode_message(declared, message)
        await connection.room()
        context = asking()
        await connection.answer_to(TELL, declared.tag, body, chain=qualify(context.chain, self.link.owner.node_id))

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """The answer; see `Ref.ask`. Raises UNAVAILABLE when the link ends first: the outcome is then unknown."""
        declared = declared_for(self.name, request)
        connection = self.link.connection(declared.lane)
        body = encode_message(declared, request)
        context = asking()
        chain = qualify(context.chain, self.link.owner.node_id) if context.chain else ()
        deadline = min(trio.current_time() + timeout_s, context.deadline)
        with trio.CancelScope(deadline=deadline):
            if not connection.mux.has_room:
                await connection.room()
            left = deadline - trio.current_time()
            answer = await connection.answer_to(
                ASK, declared.tag, body, time_left_s=left, chain=chain, caller=self._caller
            )
            value: R = decode_reply(declared, answer)
            return value
        raise AskTimeout(f"{self.link} did not answer in time ({timeout_s:g} s)")

    def stream(self, request: Subscribe[T], *, window: int = DEFAULT_WINDOW) -> RemoteStream[T]:
        """A stream that lasts as long as its context. Leaving the context also ends it at the peer."""
        return RemoteStream(self.link, declared_for(self.name, request), request, window, self._caller)


class RemoteStream(AbstractAsyncContextManager[Inlet[T]], Generic[T]):
    """A subscription at the peer, as a context."""

    __slots__ = ("_caller", "_declared", "_inlet", "_link", "_request", "_window")

    def __init__(
        self,
        link: Lanes,
        declared: WireMessage,
        request: Subscribe[T],
        window: int,
        caller: tuple[str, ...] | None = None,
    ) -> None:
        self._link = link
        self._declared = declared
        self._request = request
        self._window = window
        self._caller = caller
        self._inlet: RemoteInlet[T]

    async def __aenter__(self) -> Inlet[T]:
        connection = self._link.connection(self._declared.lane)
        body = encode_message(self._declared, self._request)
        await connection.room()
        chain = qualify(asking().chain, self._link.owner.node_id)
        self._inlet = RemoteInlet(connection, self._declared, body, self._window, chain=chain, caller=self._caller)
        return self._inlet

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._inlet.leave()


class RemoteInlet(Generic[T]):
    """The receiving end of a stream from the peer. Reading an item gives the peer credit for another."""

    __slots__ = ("_connection", "_declared", "_inflow", "_number")

    def __init__(self, connection: Connection, declared: WireMessage, body: bytes, window: int, **options: Any) -> None:
        self._connection = connection
        self._declared = declared
        self._inflow = Inflow(window)
        self._number = connection.call(self._inflow, STREAM, declared.tag, body, window=window, **options)

    async def receive_body(self) -> bytes:
        """The next item, still encoded.

        Raises `trio.EndOfChannel` after the last, `SwarmError` when the stream failed.
        """
        pipe, peer = self._inflow.pipe, self._connection.link.peer
        # The kernel reports the end of a local program, and one that its user has stopped for a while does not answer.
        is_watched = self._declared.lane is Lane.BULK and peer.role is not PeerRole.LOCAL
        body = await (self._receive_watched() if is_watched and not pipe.unread else pipe.receive())
        self._connection.taken(self._number, body)
        return body

    async def _receive_watched(self) -> bytes:
        """The next item of a stream that may be silent for hours. Raises UNAVAILABLE when the peer does not answer a ping.

        The link itself checks workers only once a minute (`routing/link.py`), so idle ones cost nothing for this.
        """
        pipe, connection = self._inflow.pipe, self._connection
        heard, silent = connection.heard, 0
        while silent < SILENT_CHECKS:
            with trio.move_on_after(CHECK_S) as wait:
                return await pipe.receive()
            stood_still = trio.current_time() > wait.deadline + STALL_S
            silent = 0 if connection.heard != heard or stood_still else silent + 1
            heard = connection.heard
            if silent == 1:
                connection.ping()
        text = f"{connection.link} has not answered for {SILENT_CHECKS * CHECK_S:g} s"
        raise SwarmError(ErrorCode.UNAVAILABLE, text)

    async def receive(self) -> T:
        """The next item. Raises `trio.EndOfChannel` after the last, `SwarmError` when the stream failed."""
        item: T = decode_reply(self._declared, await self.receive_body())
        return item

    def __aiter__(self) -> RemoteInlet[T]:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.receive()
        except trio.EndOfChannel:
            raise StopAsyncIteration from None

    def leave(self) -> None:
        """End the subscription."""
        self._connection.give_up(self._number, "the subscriber has gone")
        self._inflow.pipe.leave()
