"""References to actors at the other end of a link. `offer`, `tell`, `ask` and `stream` behave as they do for a local actor.

The remaining timeout and the chain of callers travel with each call, and canceling a caller cancels the remote job. As
with a local actor, a tell waits until the remote mailbox has accepted the message.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, Generic, Protocol, TypeVar

import trio

from swarm.ca.identity import PeerRole
from swarm.runtime.context import get_call_context, qualify_chain
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.runtime.message import Message, Request, Subscribe
from swarm.runtime.ref import DEFAULT_STREAM_WINDOW, Inlet
from swarm.wire.calls import PendingStream
from swarm.wire.codec import decode_reply, encode_message, get_declaration
from swarm.wire.connection import Connection
from swarm.wire.mux.frames import ASK, STREAM, TELL
from swarm.wire.registry import Lane, WireMessage, get_wire_tag

LIVENESS_CHECK_INTERVAL_S = 3.5
"""Seconds between liveness checks while waiting for the next item of a bulk stream. A ping is sent after the first
check that finds the connection silent.
"""
SILENT_CHECKS_MAX = 3
"""The number of consecutive liveness checks without any data from the peer after which the peer is considered
unresponsive. This gives an overloaded peer 7 s to reply.
"""
LOCAL_STALL_THRESHOLD_S = 1.0
"""The delay, in seconds, that indicates a local stall. If a liveness check runs this much later than scheduled, the
silence is blamed on this process and not on the peer.
"""

R = TypeVar("R")
T = TypeVar("T")


class LocalNodeIdentity(Protocol):
    """The local node that owns a link."""

    @property
    def node_id(self) -> str:
        """This node's ID. Empty until it has one."""
        ...


class LaneProvider(Protocol):
    """The interface that outgoing calls need from a link."""

    @property
    def owner(self) -> LocalNodeIdentity:
        """The local side of the link."""
        ...

    def connection(self, lane: Lane) -> Connection:
        """Return the connection for a lane, dialing it on first use. Raises UNAVAILABLE."""
        ...


def get_declaration_for_actor(actor: str, message: object) -> WireMessage:
    """Return a message's declaration. Raises `TypeError` if the message is addressed to another actor."""
    declared = get_declaration(message)
    if declared.to != actor:
        raise TypeError(f"{declared.tag} must be sent to the actor {declared.to!r}, not to {actor!r}")
    return declared


class RemoteRef:
    """A reference to a named actor on the peer. Its calls raise UNAVAILABLE once the link has closed.

    A manager may specify a `caller`, in which case `ask` and `stream` calls are made on behalf of that caller.
    """

    __slots__ = ("_caller", "link", "name")

    def __init__(self, link: LaneProvider, name: str, caller: tuple[str, ...] | None = None) -> None:
        self.link = link
        self.name = name
        self._caller = caller

    def __repr__(self) -> str:
        return f"<Ref {self.name} of {self.link}>"

    def offer(self, message: Message) -> bool:
        """Send a message without waiting.

        Return False if the link is closed or its outbox is full. True does not guarantee delivery.
        """
        declared = get_declaration_for_actor(self.name, message)
        try:
            connection = self.link.connection(declared.lane)
            if not connection.mux.has_space:
                return False
            connection.offer(declared.tag, encode_message(declared, message), prompt=declared.prompt)
        except SwarmError:
            return False
        return True

    async def tell(self, message: Message) -> None:
        """Send a message and wait until the remote mailbox has accepted it. Raises `SwarmError` if it is rejected."""
        declared = get_declaration_for_actor(self.name, message)
        connection = self.link.connection(declared.lane)
        body = encode_message(declared, message)
        await connection.wait_for_space()
        context = get_call_context()
        await connection.call_and_wait(
            TELL, declared.tag, body, chain=qualify_chain(context.chain, self.link.owner.node_id)
        )

    async def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """Send a request and return the reply; see `Ref.ask`.

        Raises UNAVAILABLE if the link closes first, in which case the outcome is unknown.
        """
        declared = get_declaration_for_actor(self.name, request)
        connection = self.link.connection(declared.lane)
        body = encode_message(declared, request)
        # An older leader must refuse a client's request rather than drop part of it. Nodes check versions themselves.
        tag = declared.tag if self._caller is None else get_wire_tag(declared, request)
        context = get_call_context()
        chain = qualify_chain(context.chain, self.link.owner.node_id) if context.chain else ()
        deadline = min(trio.current_time() + timeout_s, context.deadline)
        with trio.CancelScope(deadline=deadline):
            if not connection.mux.has_space:
                await connection.wait_for_space()
            remaining_s = deadline - trio.current_time()
            answer = await connection.call_and_wait(
                ASK, tag, body, time_left_s=remaining_s, chain=chain, caller=self._caller
            )
            value: R = decode_reply(declared, answer)
            return value
        raise AskTimeout(f"{self.link} did not answer in time ({timeout_s:g} s)")

    def stream(self, request: Subscribe[T], *, window: int = DEFAULT_STREAM_WINDOW) -> RemoteStream[T]:
        """Return a context manager that subscribes to a stream. Exiting it also cancels the stream on the peer."""
        return RemoteStream(self.link, get_declaration_for_actor(self.name, request), request, window, self._caller)


class RemoteStream(AbstractAsyncContextManager[Inlet[T]], Generic[T]):
    """A context manager for a subscription to a stream on the peer."""

    __slots__ = ("_caller", "_declared", "_inlet", "_link", "_request", "_window")

    def __init__(
        self,
        link: LaneProvider,
        declaration: WireMessage,
        request: Subscribe[T],
        window: int,
        caller: tuple[str, ...] | None = None,
    ) -> None:
        self._link = link
        self._declared = declaration
        self._request = request
        self._window = window
        self._caller = caller
        self._inlet: RemoteInlet[T]

    async def __aenter__(self) -> Inlet[T]:
        connection = self._link.connection(self._declared.lane)
        body = encode_message(self._declared, self._request)
        await connection.wait_for_space()
        chain = qualify_chain(get_call_context().chain, self._link.owner.node_id)
        self._inlet = RemoteInlet(connection, self._declared, body, self._window, chain=chain, caller=self._caller)
        return self._inlet

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._inlet.leave()


class RemoteInlet(Generic[T]):
    """The receiving end of a stream from the peer. Reading an item gives the peer credit for another."""

    __slots__ = ("_connection", "_declared", "_inflow", "_number")

    def __init__(
        self, connection: Connection, declaration: WireMessage, body: bytes, window: int, **options: Any
    ) -> None:
        self._connection = connection
        self._declared = declaration
        self._inflow = PendingStream(window)
        self._number = connection.call(self._inflow, STREAM, declaration.tag, body, window=window, **options)

    async def receive_body(self) -> bytes:
        """Return the next item without decoding it.

        Raises `trio.EndOfChannel` after the last item, and `SwarmError` if the stream failed.
        """
        pipe, peer = self._inflow.pipe, self._connection.link.peer
        # Local clients are not pinged: the kernel reports when they exit, and a suspended one cannot reply.
        is_watched = self._declared.lane is Lane.BULK and peer.role is not PeerRole.LOCAL
        body = await (self._receive_with_keepalive() if is_watched and not pipe.unread else pipe.receive())
        self._connection.mark_consumed(self._number, body)
        return body

    async def _receive_with_keepalive(self) -> bytes:
        """Return the next item of a stream that may be idle for hours. Raises UNAVAILABLE if the peer does not reply to
        a ping.

        The link itself pings workers only once a minute (`routing/link.py`). The more frequent pings are sent from here
        so that they reach only the workers that have an open stream.
        """
        pipe, connection = self._inflow.pipe, self._connection
        activity, silent = connection.activity, 0
        while silent < SILENT_CHECKS_MAX:
            with trio.move_on_after(LIVENESS_CHECK_INTERVAL_S) as wait:
                return await pipe.receive()
            # If this process was stalled, the silence says nothing about the peer, so the count starts again.
            was_stalled = trio.current_time() > wait.deadline + LOCAL_STALL_THRESHOLD_S
            silent = 0 if connection.activity != activity or was_stalled else silent + 1
            activity = connection.activity
            if silent == 1:
                connection.ping()
        text = f"{connection.link} has not answered for {SILENT_CHECKS_MAX * LIVENESS_CHECK_INTERVAL_S:g} s"
        raise SwarmError(ErrorCode.UNAVAILABLE, text)

    async def receive(self) -> T:
        """Return the next item. Raises `trio.EndOfChannel` after the last item, and `SwarmError` if the stream failed."""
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
        """Cancel the subscription."""
        self._connection.cancel_call(self._number, "the subscriber has disconnected")
        self._inflow.pipe.close_reader()
