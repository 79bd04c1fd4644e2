"""Multiplexes both sides' calls and streams over one ordered sequence of frames. Sans-IO.

A table maps (state, frame) to a handler; a frame without an entry raises a `ProtocolError` that names both. Local
operations put frames into the outbox, `receive` turns the peer's frames into events, and `take` returns the next batch
to send.

Every call except an offer ends with exactly one End or Fail from the side that serves it, even after a Cancel, so both
sides always agree on which calls are open. The multiplexer never blocks, reads no clock and decodes no body.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

from swarm.runtime.errors import ErrorCode
from swarm.wire.mux import events as e
from swarm.wire.mux.frames import (
    CALL_KIND_INDEX,
    CALL_NUMBER_INDEX,
    CANCEL,
    CREDIT,
    END,
    FAIL,
    FRAME_BATCH_BYTES,
    FRAME_BODY_INDEX,
    FRAME_KIND_INDEX,
    FRAME_KIND_NAMES,
    FRAME_OVERHEAD_BYTES,
    GO_AWAY,
    HELLO,
    ITEM,
    OFFER,
    OPEN,
    PING,
    STREAM,
    TELL,
    VERSION,
    WANT,
    Frame,
    Hello,
    Open,
    estimate_frame_bytes,
    truncate_text,
)
from swarm.wire.mux.state import (
    DEFAULT_MUX_LIMITS,
    STREAM_WINDOW_MAX,
    MuxClosed,
    MuxLimits,
    MuxState,
    OpenCall,
    ProtocolError,
    TooManyCalls,
)


class Mux:
    """The multiplexer of one connection. The dialer's calls have odd numbers, and the accepting side's calls have even
    ones.
    """

    def __init__(self, *, is_dialer: bool, limits: MuxLimits = DEFAULT_MUX_LIMITS) -> None:
        self.state = MuxState.NEW
        self.limits = limits
        self.over = ""
        """The reason the connection was closed. Empty while it is open."""
        self.peer_cause = ""
        """The `ErrorCause` value in the peer's GoAway, if any."""
        self._next_call_number = 1 if is_dialer else 2
        self._parity = self._next_call_number & 1
        self._last_incoming_number = 0
        self._outgoing: dict[int, OpenCall] = {}
        self._incoming: dict[int, OpenCall] = {}
        self._held_bytes = 0
        self._pre_hello_frames: deque[Frame] = deque()
        """The frames that may be sent before the peer's Hello arrives: this side's own Hello, and possibly an early GoAway.
        """
        self._outbox: deque[tuple[int, Frame]] = deque()
        self.outbox_bytes = 0
        self._events: list[e.MuxEvent] = []

    # --- local operations -------------------------------------------------------------------------------------------

    @property
    def has_space(self) -> bool:
        """Whether the outbox has space for a new call, so that the caller need not wait."""
        return self.outbox_bytes <= self.limits.outbox_bytes

    @property
    def is_overflowing(self) -> bool:
        """Whether the peer is reading so slowly that the connection must be closed."""
        return self.outbox_bytes > self.limits.outbox_bytes_max

    @property
    def has_output(self) -> bool:
        """Whether `take` would return any frames."""
        return bool(self._pre_hello_frames) or (bool(self._outbox) and self.state is not MuxState.NEW)

    def send_hello(self, session: str, lane: str) -> None:
        """Queue our Hello, the first frame of every connection."""
        self._pre_hello_frames.append(Hello(HELLO, VERSION, session, lane))

    def open(
        self,
        kind: int,
        tag: str,
        body: bytes,
        *,
        time_left_s: float | None = None,
        window: int = 0,
        chain: tuple[str, ...] = (),
        caller: tuple[str, ...] | None = None,
    ) -> int:
        """Open a call to the peer. Return the call number that its events will carry, or 0 for an offer.

        The frame is held back until the peer's Hello arrives. Raises `TooManyCalls` or `MuxClosed`.
        """
        if self.state is MuxState.OVER:
            raise MuxClosed(self.over)
        number = 0
        if kind != OFFER:
            if len(self._outgoing) >= self.limits.calls:
                raise TooManyCalls(f"{len(self._outgoing)} calls are open on this connection")
            number = self._next_call_number
            self._next_call_number += 2
            state = MuxState.READING if kind == STREAM else MuxState.WAITING
            self._outgoing[number] = OpenCall(number, state, window, 0)
        size = FRAME_OVERHEAD_BYTES + len(tag) + len(body)
        self._enqueue_frame(size, Open(OPEN, number, kind, tag, body, time_left_s, window, chain, caller))
        return number

    def answer(self, call: int, body: bytes = b"") -> bool:
        """Finish an incoming call with its reply, or end its stream. Return False if the call was canceled in the meantime."""
        if not self._drop_incoming_call(call):
            return False
        self._enqueue_frame(FRAME_OVERHEAD_BYTES + len(body), (END, call, body) if body else (END, call))
        return True

    def send_item(self, call: int, body: bytes) -> bool:
        """Queue the next item of a stream. Return False if the stream has no credit or is no longer open."""
        stream = self._incoming.get(call)
        if stream is None or stream.credit <= 0:
            return False
        stream.credit -= 1
        self._enqueue_frame(FRAME_OVERHEAD_BYTES + len(body), (ITEM, call, body))
        return True

    def get_credit(self, call: int) -> int | None:
        """Return the number of items that may be sent on the peer's stream now, or None if it is no longer open."""
        stream = self._incoming.get(call)
        return None if stream is None else stream.credit

    def fail(self, call: int, code: str, text: str, details: dict[str, str] | None = None) -> bool:
        """Finish an incoming call or stream with an error. Return False if it was canceled in the meantime."""
        if not self._drop_incoming_call(call):
            return False
        frame = (FAIL, call, code, truncate_text(text), details or {})
        self._enqueue_frame(estimate_frame_bytes(frame), frame)
        return True

    def cancel(self, call: int, reason: str) -> bool:
        """Cancel an outgoing call, which then produces no more events. Return False if it has already finished."""
        outgoing = self._outgoing.get(call)
        if outgoing is None or outgoing.state is MuxState.CANCELLED:
            return False
        self._cancel_call(outgoing, reason)
        return True

    def mark_consumed(self, call: int, size: int) -> None:
        """Record that an item of `size` bytes from a subscribed stream was consumed.

        Credit is granted to the peer half a window at a time.
        """
        stream = self._outgoing.get(call)
        if stream is None or stream.state is not MuxState.READING:
            return
        stream.bytes -= size
        self._held_bytes -= size
        stream.taken += 1
        if stream.taken * 2 >= stream.window:
            stream.credit += stream.taken
            self._enqueue_frame(FRAME_OVERHEAD_BYTES, (CREDIT, call, stream.taken))
            stream.taken = 0

    def ping(self, number: int) -> None:
        """Queue a ping to check that the peer is alive."""
        self._enqueue_frame(FRAME_OVERHEAD_BYTES, (PING, number, False))

    def request_lane(self, lane: str) -> None:
        """Ask the dialer to open a lane."""
        self._enqueue_frame(FRAME_OVERHEAD_BYTES + len(lane), (WANT, lane))

    def go_away(self, reason: str, cause: str = "") -> None:
        """Close the connection and send the peer the reason. Nothing is sent or accepted afterward."""
        if self.state is MuxState.OVER:
            return
        frame = (GO_AWAY, truncate_text(reason), cause) if cause else (GO_AWAY, truncate_text(reason))
        # Queued calls may not be sent before the peer's Hello, so drop them and send only the GoAway.
        if self.state is MuxState.NEW:
            self._outbox.clear()
            self.outbox_bytes = 0
            self._pre_hello_frames.append(frame)
        else:
            self._enqueue_frame(estimate_frame_bytes(frame), frame)
        self._mark_closed(reason)

    def take(self, batch_bytes: int = FRAME_BATCH_BYTES) -> list[Frame]:
        """Remove and return the next batch of frames to send, about `batch_bytes` in size. The batch is empty if there
        is nothing to send.
        """
        batch: list[Frame] = []
        while self._pre_hello_frames:
            batch.append(self._pre_hello_frames.popleft())
        if self.state is MuxState.NEW:
            return batch
        outbox, size = self._outbox, 0
        while outbox and size < batch_bytes:
            frame_size, frame = outbox.popleft()
            size += frame_size
            batch.append(frame)
        self.outbox_bytes -= size
        return batch

    # --- the peer's frames ------------------------------------------------------------------------------------------
    def receive(self, frames: Iterable[Frame]) -> list[e.MuxEvent]:
        """Process the peer's frames and return the resulting events, in order.

        Raises `ProtocolError` if a frame is not allowed in the current state.
        """
        for frame in frames:
            kind = frame[FRAME_KIND_INDEX]
            call = None
            state = self.state
            # A frame that belongs to a call is dispatched on the state of that call. Call numbers only increase, so the
            # number of a call that is not open shows whether it has finished or was never used.
            if state is MuxState.UP and OPEN <= kind <= CANCEL:
                number: int = frame[CALL_NUMBER_INDEX]
                is_outgoing = (number & 1) == self._parity
                call = (self._outgoing if is_outgoing else self._incoming).get(number)
                if call is not None:
                    state = call.state
                elif is_outgoing and number:
                    state = MuxState.OURS_GONE if number < self._next_call_number else MuxState.OURS_UNUSED
                else:
                    new = number > self._last_incoming_number or (
                        kind == OPEN and frame[CALL_KIND_INDEX] == OFFER and number == 0
                    )
                    state = MuxState.THEIRS_UNUSED if new else MuxState.THEIRS_GONE
            handler = _FRAME_HANDLERS.get((state, kind))
            if handler is None:
                call_number_suffix = f" {frame[CALL_NUMBER_INDEX]}" if OPEN <= kind <= CANCEL else ""
                raise ProtocolError(
                    f"unexpected frame {FRAME_KIND_NAMES[kind]}{call_number_suffix} in state {state.value!r}"
                )
            handler(self, call, frame)
        events, self._events = self._events, []
        return events

    def _on_hello(self, call: OpenCall | None, frame: Frame) -> None:
        self.state = MuxState.UP
        self._events.append(e.HelloReceived(Hello(*frame[:4])))

    def _on_ping(self, call: OpenCall | None, frame: Frame) -> None:
        _, number, is_answer = frame[:3]
        if is_answer:
            self._events.append(e.PongReceived(number))
        else:
            self._enqueue_frame(FRAME_OVERHEAD_BYTES, (PING, number, True))

    def _on_lane_request(self, call: OpenCall | None, frame: Frame) -> None:
        _, lane = frame[:2]
        self._events.append(e.LaneRequested(lane))

    def _on_go_away(self, call: OpenCall | None, frame: Frame) -> None:
        self._outbox.clear()
        self.outbox_bytes = 0
        _, reason, self.peer_cause = (*frame, "")[:3]
        self._mark_closed(reason)
        self._events.append(e.GoAwayReceived(reason, self.peer_cause))

    def _on_open(self, call: OpenCall | None, frame: Frame) -> None:
        opened = Open(*frame[:9])
        number, kind, size = opened.call, opened.kind, len(opened.body)
        if kind == OFFER:
            if number:
                raise ProtocolError(f"an offer must have call number 0, not {number}")
            self._events.append(e.CallOpened(0, opened))
            return
        if not number or not TELL <= kind <= STREAM or not 0 <= opened.window <= STREAM_WINDOW_MAX:
            raise ProtocolError(f"invalid open frame: call number {number}, kind {kind}, window {opened.window}")
        self._last_incoming_number = number
        state = MuxState.FEEDING if kind == STREAM else MuxState.SERVING
        self._incoming[number] = OpenCall(number, state, opened.window, size)
        self._held_bytes += size
        if len(self._incoming) > self.limits.calls:
            self.fail(number, ErrorCode.MAILBOX_FULL, f"more than {self.limits.calls} calls are open on this link")
        elif self._held_bytes > self.limits.held_bytes:
            self.fail(
                number,
                ErrorCode.MAILBOX_FULL,
                f"the pending calls on this link exceed the limit of {self.limits.held_bytes} bytes",
            )
        else:
            self._events.append(e.CallOpened(number, opened))

    def _on_reply(self, call: OpenCall, frame: Frame) -> None:
        self._drop_outgoing_call(call)
        self._events.append(
            e.CallAnswered(call.number, frame[FRAME_BODY_INDEX] if len(frame) > FRAME_BODY_INDEX else b"")
        )

    def _on_end(self, call: OpenCall, frame: Frame) -> None:
        self._drop_outgoing_call(call)
        self._events.append(e.StreamEnded(call.number))

    def _on_fail(self, call: OpenCall, frame: Frame) -> None:
        self._drop_outgoing_call(call)
        padded: Frame = (*frame, {})  # the details are optional
        _, _, code, text, details = padded[:5]
        self._events.append(
            e.CallFailed(call.number, code, text, {str(key): str(value) for key, value in details.items()})
        )

    def _on_item(self, call: OpenCall, frame: Frame) -> None:
        body: bytes = frame[FRAME_BODY_INDEX]
        if call.credit <= 0:
            raise ProtocolError(f"received an item for stream {call.number} without credit")
        call.credit -= 1
        call.bytes += len(body)
        self._held_bytes += len(body)
        if self._held_bytes > self.limits.held_bytes:
            text = f"more than {self.limits.held_bytes} bytes of this link's streams are unread"
            self._cancel_call(call, text)
            self._events.append(e.CallFailed(call.number, ErrorCode.OVERRUN, text, {}))
        else:
            self._events.append(e.ItemArrived(call.number, body))

    def _on_credit(self, call: OpenCall, frame: Frame) -> None:
        _, _, items = frame[:3]
        if not 0 < items <= STREAM_WINDOW_MAX or call.credit + items > call.window:
            raise ProtocolError(
                f"invalid credit of {items} items for stream {call.number}, which has credit {call.credit} and "
                f"window {call.window}"
            )
        call.credit += items
        self._events.append(e.CreditGranted(call.number))

    def _on_cancel(self, call: OpenCall, frame: Frame) -> None:
        _, _, reason = (*frame, "")[:3]  # the reason is optional
        self.fail(call.number, ErrorCode.TIMEOUT, "the caller gave up")
        self._events.append(e.CallCancelled(call.number, reason))

    def _on_cancelled_call_end(self, call: OpenCall, frame: Frame) -> None:
        self._drop_outgoing_call(call)

    def _ignore_frame(self, call: OpenCall | None, frame: Frame) -> None:
        """Ignore a frame that no longer matters because the state changed while the frame was in transit."""

    # --- bookkeeping ------------------------------------------------------------------------------------------------
    def _enqueue_frame(self, size: int, frame: Frame) -> None:
        if self.state is MuxState.OVER:
            return
        self._outbox.append((size, frame))
        self.outbox_bytes += size

    def _cancel_call(self, call: OpenCall, reason: str) -> None:
        # The call stays in the table until the peer's End or Fail arrives, so both sides agree on the open calls.
        call.state = MuxState.CANCELLED
        self._held_bytes -= call.bytes
        call.bytes = 0
        frame = (CANCEL, call.number, truncate_text(reason))
        self._enqueue_frame(estimate_frame_bytes(frame), frame)

    def _drop_outgoing_call(self, call: OpenCall) -> None:
        del self._outgoing[call.number]
        self._held_bytes -= call.bytes

    def _drop_incoming_call(self, call_number: int) -> bool:
        call = self._incoming.pop(call_number, None)
        if call is None:
            return False
        self._held_bytes -= call.bytes
        return True

    def _mark_closed(self, reason: str) -> None:
        self.state = MuxState.OVER
        self.over = reason
        self._outgoing.clear()
        self._incoming.clear()
        self._held_bytes = 0


_FrameHandler: TypeAlias = Callable[[Mux, Any, Frame], None]
"""A function that handles one frame. Its second argument is the `OpenCall` if the frame belongs to an open call, and
None otherwise.
"""

_FRAME_HANDLERS: dict[tuple[MuxState, int], _FrameHandler] = {
    # the connection
    (MuxState.NEW, HELLO): Mux._on_hello,
    (MuxState.NEW, GO_AWAY): Mux._on_go_away,
    (MuxState.UP, PING): Mux._on_ping,
    (MuxState.UP, WANT): Mux._on_lane_request,
    (MuxState.UP, GO_AWAY): Mux._on_go_away,
    # after either side's GoAway: frames that were still in flight
    **{(MuxState.OVER, kind): Mux._ignore_frame for kind in range(len(FRAME_KIND_NAMES))},
    # outgoing calls
    (MuxState.WAITING, END): Mux._on_reply,
    (MuxState.WAITING, FAIL): Mux._on_fail,
    (MuxState.READING, ITEM): Mux._on_item,
    (MuxState.READING, END): Mux._on_end,
    (MuxState.READING, FAIL): Mux._on_fail,
    (MuxState.CANCELLED, ITEM): Mux._ignore_frame,
    (MuxState.CANCELLED, END): Mux._on_cancelled_call_end,
    (MuxState.CANCELLED, FAIL): Mux._on_cancelled_call_end,
    # incoming calls
    (MuxState.THEIRS_UNUSED, OPEN): Mux._on_open,
    (MuxState.SERVING, CANCEL): Mux._on_cancel,
    (MuxState.FEEDING, CREDIT): Mux._on_credit,
    (MuxState.FEEDING, CANCEL): Mux._on_cancel,
    (MuxState.THEIRS_GONE, CREDIT): Mux._ignore_frame,
    (MuxState.THEIRS_GONE, CANCEL): Mux._ignore_frame,
}
