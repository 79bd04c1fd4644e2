"""Tracks the outgoing and incoming calls of a connection."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import outcome
import trio

from swarm.ca.identity import Peer
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Caller
from swarm.runtime.stream import StreamBuffer
from swarm.wire.errors import to_peer_error
from swarm.wire.mux.frames import Open
from swarm.wire.mux.mux import Mux


class RequestHandler(Protocol):
    """A handler for calls from the peer."""

    def handle(self, incoming: IncomingCall) -> None:
        """Reply to the call, now or later. Must not block and must not raise."""
        ...


class AnyLink(Protocol):
    """The interface that connections and request handlers need from a link to a node or to the local daemon."""

    peer: Peer
    caller: Caller
    remote_address: str
    session: str

    @property
    def handler(self) -> RequestHandler:
        """The handler for calls from the peer."""
        ...

    def make_closed_error(self, reason: str = "") -> SwarmError:
        """Return the error for calls that fail because the link is closed."""
        ...

    def handle_lane_request(self, lane: str) -> None:
        """Handle the peer's request to open a lane (an additional connection of the link). Only the side that dialed
        the link can open lanes.
        """
        ...


class CallConnection(Protocol):
    """The connection that a call from the peer arrived on."""

    link: AnyLink
    mux: Mux
    served: dict[int, IncomingCall]

    def kick(self) -> None:
        """Schedule the multiplexer's pending output to be sent."""
        ...

    async def wait_for_wakeup(self) -> None:
        """Wait until the outbox may have free space."""
        ...


class PendingCall:
    """An outgoing call that is still in progress. The multiplexer only delivers the events that are valid for each kind
    of call.
    """

    __slots__ = ()

    def on_reply(self, body: bytes) -> None:
        """Handle the reply to the call."""
        raise AssertionError

    def on_error(self, error: SwarmError) -> None:
        """Handle the rejection of the call or the loss of its connection."""
        raise AssertionError

    def on_item(self, body: bytes) -> None:
        """Handle the next item of the stream."""
        raise AssertionError

    def on_end(self) -> None:
        """Handle the normal end of the stream."""
        raise AssertionError


class PendingReply(PendingCall):
    """An outgoing `ask` or `tell` call. The calling task is suspended until the reply arrives."""

    __slots__ = ("_task",)

    def __init__(self, task: trio.lowlevel.Task) -> None:
        self._task = task

    def on_reply(self, body: bytes) -> None:
        trio.lowlevel.reschedule(self._task, outcome.Value(body))

    def on_error(self, error: SwarmError) -> None:
        trio.lowlevel.reschedule(self._task, outcome.Error(error))


class PendingStream(PendingCall):
    """The receiving end of a stream from the peer. Buffers at most `window` bodies."""

    __slots__ = ("pipe",)

    def __init__(self, window: int) -> None:
        self.pipe: StreamBuffer[bytes] = StreamBuffer(window)

    def on_error(self, error: SwarmError) -> None:
        """Fail the stream once the buffered items have been read."""
        self.pipe.fail(error)

    def on_item(self, body: bytes) -> None:
        """Buffer an item. Credit-based flow control keeps the peer within the window."""
        accepted = self.pipe.offer(body)
        assert accepted or self.pipe.closed

    def on_end(self) -> None:
        """End the stream once the buffered items have been read."""
        self.pipe.close()


class IncomingCall:
    """A call from the peer. It stays open until it gets a reply or an error, or the peer cancels it or disconnects."""

    __slots__ = ("_callbacks", "_credit", "connection", "deadline", "done", "number", "open")

    def __init__(self, connection: CallConnection, number: int, open_frame: Open) -> None:
        self.connection = connection
        self.number = number
        self.open = open_frame
        self.deadline = float("inf")
        """The `trio.current_time()` at which the peer's timeout expires."""
        if open_frame.time_left_s is not None:
            self.deadline = trio.current_time() + open_frame.time_left_s
        self.done = number == 0
        """Whether the call has finished. A call made with `offer` gets no reply, so it counts as finished from the start."""
        self._callbacks: list[Callable[[], object]] = []
        self._credit: trio.Event | None = None
        """The event that wakes all waiting senders when credit arrives. An actor may feed one stream from several tasks."""

    @property
    def link(self) -> AnyLink:
        """The link that the call arrived on."""
        return self.connection.link

    def answer(self, body: bytes = b"") -> None:
        """Reply to the call, or end the stream. Does nothing if the call has finished."""
        if not self.done:
            self._finish_call()
            self.connection.mux.answer(self.number, body)
            self.connection.kick()

    def fail(self, error: SwarmError) -> None:
        """Fail the call with an error. Does nothing if the call has finished."""
        if not self.done:
            self._finish_call()
            error = to_peer_error(error)
            self.connection.mux.fail(self.number, error.code.value, error.text, error.details)
            self.connection.kick()

    def offer(self, body: bytes) -> bool:
        """Send the next stream item without blocking. Return False if the stream has no credit or has finished."""
        if not self.connection.mux.send_item(self.number, body):
            return False
        self.connection.kick()
        return True

    async def send(self, body: bytes) -> None:
        """Send the next stream item, waiting for credit and for space in the outbox.

        Raises `trio.BrokenResourceError` if the stream has finished.
        """
        while not self.connection.mux.has_space and not self.done:
            await self.connection.wait_for_wakeup()
        while not self.offer(body):
            if self.done:
                raise trio.BrokenResourceError("the subscriber has disconnected")
            if self._credit is None:
                self._credit = trio.Event()
            await self._credit.wait()

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Run `callback` when the peer cancels the call or the connection closes, or immediately if the call has finished."""
        if self.done:
            callback()
        else:
            self._callbacks.append(callback)

    def wake_senders(self) -> None:
        """Wake the senders that are waiting for credit."""
        credit, self._credit = self._credit, None
        if credit is not None:
            credit.set()

    def on_cancelled(self) -> None:
        """Finish the call because the peer canceled it or the connection closed, and run the cancel callbacks."""
        if self.done:
            return
        callbacks = self._callbacks
        self._finish_call()
        for callback in callbacks:
            callback()

    def _finish_call(self) -> None:
        self.done = True
        self._callbacks = []
        self.connection.served.pop(self.number, None)
        # Wake blocked senders so that they notice that the stream has finished.
        self.wake_senders()
