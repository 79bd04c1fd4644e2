"""One connection of a link: drives a multiplexer over a transport, with one writer task and one reader task.

Callers only put frames into the multiplexer's outbox. The writer wakes up, drains the whole outbox into messages of at
most about 128 KiB, and is the only task that sends. A canceled caller therefore cannot leave a partial TLS record, and
many small frames cost only one websocket message. The reader reads continuously and dispatches each frame without
blocking.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import trio

from swarm.ca.identity import PeerRole
from swarm.ports.network.net import EagerTransport, MeteredTransport, Transport, TransportClosed
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.step import schedule_in_step, step
from swarm.wire.calls import AnyLink, IncomingCall, PendingCall, PendingReply
from swarm.wire.errors import error_from_wire
from swarm.wire.mux import events as e
from swarm.wire.mux import mux as m
from swarm.wire.mux.frames import FRAME_BATCH_BYTES, OFFER, STREAM, Frame, FrameError, decode_batch, encode_batch
from swarm.wire.mux.state import MuxClosed, MuxLimits, ProtocolError, TooManyCalls

FLUSH_TIMEOUT_S = 2.0
"""Seconds allowed for sending the remaining frames, including GoAway, when a connection closes."""


class Connection:
    """The connection that carries one lane of a link.

    Calls may be made before a transport is attached; they wait in the bounded outbox.
    """

    def __init__(self, link: AnyLink, lane: str, *, is_dialer: bool, limits: MuxLimits) -> None:
        self.link = link
        self.lane = lane
        self.mux = m.Mux(is_dialer=is_dialer, limits=limits)
        self.up = trio.Event()
        """The event that is set when the peer's Hello arrives or the connection closes."""
        self.heard = 0
        """The number of messages received."""
        self.pending: dict[int, PendingCall] = {}
        self.served: dict[int, IncomingCall] = {}
        self._space_waiters = trio.lowlevel.ParkingLot()
        self._writer: trio.lowlevel.Task | None = None
        self._transport: Transport | None = None
        self._eager_transport: EagerTransport | None = None
        """The transport, if it supports non-blocking sends."""
        self._flush_scheduled = False
        """Whether the connection is queued to send at the end of the current step."""
        self._has_partial_send = False
        """Whether `flush` has partially sent a message that the writer must finish."""
        self._scope = trio.CancelScope()
        self.mux.send_hello(link.session, lane)

    @property
    def is_attached(self) -> bool:
        """Whether the connection has a transport."""
        return self._transport is not None

    @property
    def activity(self) -> int:
        """A counter that grows while the peer is alive. Liveness checks compare it with an earlier value.

        A node must deliver whole messages. A user's bytes count too, since a slow uplink takes minutes for one message.
        """
        if self.link.peer.role is PeerRole.PERSON and isinstance(self._transport, MeteredTransport):
            return self.heard + self._transport.received_bytes
        return self.heard

    @property
    def has_unanswered_calls(self) -> bool:
        """Whether the peer is waiting for a reply. Streams are not counted."""
        return not self.mux.over and any(incoming.open.kind != STREAM for incoming in self.served.values())

    # --- calls to the peer ------------------------------------------------------------------------------------------
    async def wait_for_space(self) -> None:
        """Wait until the outbox has free space. Raises UNAVAILABLE if the connection is closed."""
        while not self.mux.has_space and not self.mux.over:
            await self.wait_for_wakeup()
        if self.mux.over:
            raise self.link.make_closed_error(self.mux.over)

    async def wait_for_wakeup(self) -> None:
        """Wait until the outbox may have free space or the connection has closed. The caller must check again afterward."""
        await self._space_waiters.park()

    def offer(self, tag: str, body: bytes, *, prompt: bool) -> None:
        """Queue a one-way message that needs no acknowledgment, and send it immediately if `prompt` is set. Raises
        UNAVAILABLE.
        """
        try:
            self.mux.open(OFFER, tag, body)
        except MuxClosed:
            raise self.link.make_closed_error() from None
        if prompt:
            self.flush()
        else:
            self.kick()

    def call(self, pending: PendingCall | None, kind: int, tag: str, body: bytes, **options: Any) -> int:
        """Queue a call and return its number. `pending` receives the outcome, and is None for offers.

        Raises UNAVAILABLE, or MAILBOX_FULL if too many calls are open.
        """
        try:
            number = self.mux.open(kind, tag, body, **options)
        except MuxClosed:
            raise self.link.make_closed_error() from None
        except TooManyCalls as error:
            raise SwarmError(ErrorCode.MAILBOX_FULL, f"{error} to {self.link}; try again") from None
        if pending is not None:
            self.pending[number] = pending
        self.kick()
        return number

    async def call_and_wait(self, kind: int, tag: str, body: bytes, **options: Any) -> bytes:
        """Send an `ask` or `tell` call and wait for its reply. Canceling the wait cancels the call on the peer."""
        waiter = PendingReply(trio.lowlevel.current_task())
        number = self.call(waiter, kind, tag, body, **options)

        def abort_call(_: object) -> trio.lowlevel.Abort:
            self.cancel_call(number, "the caller gave up")
            return trio.lowlevel.Abort.SUCCEEDED

        answer: bytes = await trio.lowlevel.wait_task_rescheduled(abort_call)
        return answer

    def ping(self) -> None:
        """Send a ping to check that the peer is alive."""
        if self.is_attached and not self.mux.over:
            self.mux.ping(int(trio.current_time()))
            self.kick()

    def cancel_call(self, call_number: int, reason: str) -> None:
        """Cancel a call whose outcome is no longer needed."""
        if self.pending.pop(call_number, None) is not None:
            self.mux.cancel(call_number, reason)
            self.kick()

    def mark_consumed(self, call_number: int, body: bytes) -> None:
        """Record that a stream item was consumed, which grants the peer more credit."""
        self.mux.mark_consumed(call_number, len(body))
        self.kick()

    def kick(self) -> None:
        """Schedule the sending of the outbox. Inside a `step` block, the outbox is sent when the step ends; otherwise
        the writer task sends it.
        """
        if self.mux.is_overflowing and not self.mux.over:
            self.end("the peer is not reading the replies to its requests")
        if self._writer is None or self._flush_scheduled or not (self.mux.has_output or self.mux.over):
            return
        self._flush_scheduled = schedule_in_step(self, last=True)
        if not self._flush_scheduled:
            self._wake_writer()

    def run_inline(self) -> None:
        """Send everything that this step has produced."""
        self._flush_scheduled = False
        self.flush()

    def wake_task(self) -> None:
        """Wake the writer task to send the outbox, because the current event loop step has used up its time budget."""
        self._flush_scheduled = False
        self._wake_writer()

    def _wake_writer(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            trio.lowlevel.reschedule(writer)

    def flush(self) -> None:
        """Send the outbox in the current turn if that does not block. Otherwise leave it to the writer.

        This is for callers that have already queued all their frames: waking the writer would cost an event loop
        iteration without batching any more frames.
        """
        transport, mux = self._eager_transport, self.mux
        if (
            transport is None
            or self._writer is None
            or mux.over
            or not mux.has_output
            or mux.outbox_bytes > FRAME_BATCH_BYTES
            or not mux.has_space  # only the writer wakes the callers that are waiting for space
        ):
            return self._wake_writer()
        try:
            if transport.start_send(encode_batch(mux.take())):
                return None
        except TransportClosed:
            pass  # the reader will find the cause, and the writer will get the same error
        self._has_partial_send = True
        return self._wake_writer()

    def end(self, reason: str, cause: str = "") -> None:
        """Send the peer the reason, flush the remaining frames for up to `FLUSH_TIMEOUT_S`, then close the connection."""
        self.mux.go_away(reason, cause)
        self._scope.deadline = min(self._scope.deadline, trio.current_time() + FLUSH_TIMEOUT_S)
        self.kick()
        self._abort_calls()

    # --- the two tasks ----------------------------------------------------------------------------------------------
    async def run(self, transport: Transport, initial_frames: Sequence[Frame] = ()) -> str:
        """Send and receive frames until the connection closes, and return the reason.

        `initial_frames` holds frames that were already read from the transport.
        """
        self._transport = transport
        self._eager_transport = transport if isinstance(transport, EagerTransport) else None
        reason = ""
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._run_writer, transport, nursery.cancel_scope)
                    reason = await self._run_reader(transport, initial_frames)
                    # Frames that are still queued (an error, GoAway) are sent as long as the transport accepts them.
                    self._scope.deadline = min(self._scope.deadline, trio.current_time() + FLUSH_TIMEOUT_S)
                    self.mux.go_away(reason)
                    self.kick()
        finally:
            self.mux.go_away(reason or "the connection was closed")
            self._abort_calls()
            await transport.aclose()
        return self.mux.over

    async def _run_writer(self, transport: Transport, scope: trio.CancelScope) -> None:
        mux = self.mux
        try:
            while True:
                # A message that `flush` sent only in part must be completed before the next one starts.
                if self._has_partial_send and self._eager_transport is not None:
                    self._has_partial_send = False
                    await self._eager_transport.finish_send()
                batch = mux.take()
                if batch:
                    data = encode_batch(batch)
                    if self._eager_transport is None:
                        await transport.send(data)
                    elif not self._eager_transport.start_send(data):
                        await self._eager_transport.finish_send()
                    if mux.has_space:
                        self._space_waiters.unpark_all()
                elif mux.over:
                    return scope.cancel()
                else:
                    self._writer = trio.lowlevel.current_task()
                    await trio.lowlevel.wait_task_rescheduled(self._abort_writer_wait)
        except TransportClosed:
            # A GoAway with the reason may still be in flight, so give the reader the flush timeout to receive it.
            self._scope.deadline = min(self._scope.deadline, trio.current_time() + FLUSH_TIMEOUT_S)

    def _abort_writer_wait(self, _: object) -> trio.lowlevel.Abort:
        self._writer = None
        return trio.lowlevel.Abort.SUCCEEDED

    async def _run_reader(self, transport: Transport, initial_frames: Sequence[Frame]) -> str:
        try:
            self._dispatch_frames(initial_frames)
            while not self.mux.over:
                self._dispatch_frames(decode_batch(await transport.receive()))
        except TransportClosed as closed:
            return f"the connection ended: {closed}"
        except (FrameError, ProtocolError) as error:
            return f"protocol error: {error}"
        return self.mux.over

    def _dispatch_frames(self, frames: Sequence[Frame]) -> None:
        self.heard += 1
        with step():
            for event in self.mux.receive(frames):
                _EVENT_HANDLERS[type(event)](self, event)
            self.kick()

    def _on_hello(self, event: e.HelloReceived) -> None:
        self.up.set()

    def _on_call_opened(self, event: e.CallOpened) -> None:
        incoming = IncomingCall(self, event.call, event.open)
        if event.call:
            self.served[event.call] = incoming
        self.link.handler.handle(incoming)

    def _on_call_answered(self, event: e.CallAnswered) -> None:
        pending = self.pending.pop(event.call, None)
        if pending is not None:
            pending.on_reply(event.body)

    def _on_call_failed(self, event: e.CallFailed) -> None:
        pending = self.pending.pop(event.call, None)
        if pending is not None:
            pending.on_error(error_from_wire(event.code, event.text, event.details))

    def _on_stream_item(self, event: e.ItemArrived) -> None:
        pending = self.pending.get(event.call)
        if pending is not None:
            pending.on_item(event.body)

    def _on_stream_ended(self, event: e.StreamEnded) -> None:
        pending = self.pending.pop(event.call, None)
        if pending is not None:
            pending.on_end()

    def _on_call_cancelled(self, event: e.CallCancelled) -> None:
        incoming = self.served.get(event.call)
        if incoming is not None:
            incoming.on_cancelled()

    def _on_credit_granted(self, event: e.CreditGranted) -> None:
        incoming = self.served.get(event.call)
        if incoming is not None:
            incoming.wake_senders()

    def _on_pong(self, event: e.PongReceived) -> None:
        """Do nothing: any incoming frame already shows that the peer is alive."""

    def _on_lane_requested(self, event: e.LaneRequested) -> None:
        self.link.handle_lane_request(event.lane)

    def _on_go_away(self, event: e.GoAwayReceived) -> None:
        self._abort_calls()

    def _abort_calls(self) -> None:
        self.up.set()
        self._space_waiters.unpark_all()
        pending, self.pending = self.pending, {}
        for waiting in pending.values():
            waiting.on_error(self.link.make_closed_error(self.mux.over))
        for incoming in list(self.served.values()):
            incoming.on_cancelled()


_EVENT_HANDLERS: dict[type, Callable[[Connection, Any], None]] = {
    e.HelloReceived: Connection._on_hello,
    e.CallOpened: Connection._on_call_opened,
    e.CallAnswered: Connection._on_call_answered,
    e.CallFailed: Connection._on_call_failed,
    e.ItemArrived: Connection._on_stream_item,
    e.StreamEnded: Connection._on_stream_ended,
    e.CallCancelled: Connection._on_call_cancelled,
    e.CreditGranted: Connection._on_credit_granted,
    e.PongReceived: Connection._on_pong,
    e.LaneRequested: Connection._on_lane_requested,
    e.GoAwayReceived: Connection._on_go_away,
}
