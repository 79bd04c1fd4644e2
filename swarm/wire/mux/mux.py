"""The multiplexer: calls and streams of both sides over one ordered pipe of frames. Sans-IO.

A table maps (state, frame) to a handler; a frame without an entry raises a `ProtocolError` that names both. Local
operations put frames into the outbox, `receive` turns the peer's frames into events, and `take` returns the next batch
to send.

Every call except an offer ends with exactly one End or Fail from the side that serves it, even after a Cancel, so that
both sides always agree on which calls are open. The multiplexer never waits, reads no clock and decodes no body.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

from swarm.runtime.errors import ErrorCode
from swarm.wire.mux import events as e
from swarm.wire.mux.frames import (
    BATCH_BYTES,
    BODY_AT,
    CALL_AT,
    CALL_KIND_AT,
    CANCEL,
    CREDIT,
    END,
    FAIL,
    FRAME_BYTES,
    GO_AWAY,
    HELLO,
    ITEM,
    KIND_AT,
    NAMES,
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
    cut,
    frame_bytes,
)
from swarm.wire.mux.state import (
    LIMITS,
    WINDOW_MAX,
    MuxClosed,
    MuxLimits,
    MuxState,
    OpenCall,
    ProtocolError,
    TooManyCalls,
)


class Mux:
    """The calls of one connection. The dialler's have odd numbers, the accepting side's even ones."""

    def __init__(self, *, dialler: bool, limits: MuxLimits = LIMITS) -> None:
        self.state = MuxState.NEW
        self.limits = limits
        self.over = ""
        """Why the connection is over; empty while it is not."""
        self._next = 1 if dialler else 2
        self._parity = self._next & 1
        self._last_theirs = 0
        self._ours: dict[int, OpenCall] = {}
        self._theirs: dict[int, OpenCall] = {}
        self._held_bytes = 0
        self._urgent: deque[Frame] = deque()
        """Hello, and a GoAway before the connection is up: the frames that may precede the peer's Hello."""
        self._outbox: deque[tuple[int, Frame]] = deque()
        self.outbox_bytes = 0
        self._events: list[e.Event] = []

    # --- local operations -------------------------------------------------------------------------------------------

    @property
    def has_room(self) -> bool:
        """Whether a caller may add a call now instead of waiting."""
        return self.outbox_bytes <= self.limits.outbox_bytes

    @property
    def overflown(self) -> bool:
        """Whether the peer reads so slowly that the connection has to end."""
        return self.outbox_bytes > self.limits.outbox_bytes_max

    @property
    def has_output(self) -> bool:
        """Whether `take` would return any frames."""
        return bool(self._urgent) or (bool(self._outbox) and self.state is not MuxState.NEW)

    def hello(self, session: str, lane: str) -> None:
        """Send our Hello, the first frame of every connection."""
        self._urgent.append(Hello(HELLO, VERSION, session, lane))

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
        """Call the peer. Returns the number that events will use for the call; 0 for an offer.

        The frame waits for the peer's Hello. Raises `TooManyCalls` and `MuxClosed`.
        """
        if self.state is MuxState.OVER:
            raise MuxClosed(self.over)
        number = 0
        if kind != OFFER:
            if len(self._ours) >= self.limits.calls:
                raise TooManyCalls(f"{len(self._ours)} calls are open on this connection")
            number = self._next
            self._next += 2
            state = MuxState.READING if kind == STREAM else MuxState.WAITING
            self._ours[number] = OpenCall(number, state, window, 0)
        size = FRAME_BYTES + len(tag) + len(body)
        self._put(size, Open(OPEN, number, kind, tag, body, time_left_s, window, chain, caller))
        return number

    def answer(self, call: int, body: bytes = b"") -> bool:
        """End the peer's call with its answer, or end its stream. False if it was cancelled in the meantime."""
        if not self._drop_theirs(call):
            return False
        self._put(FRAME_BYTES + len(body), (END, call, body) if body else (END, call))
        return True

    def item(self, call: int, body: bytes) -> bool:
        """Send a stream's next item. False if it has no credit or is no longer open."""
        stream = self._theirs.get(call)
        if stream is None or stream.credit <= 0:
            return False
        stream.credit -= 1
        self._put(FRAME_BYTES + len(body), (ITEM, call, body))
        return True

    def credit(self, call: int) -> int | None:
        """Number of items that the peer's stream can take now; None if it is no longer open."""
        stream = self._theirs.get(call)
        return None if stream is None else stream.credit

    def fail(self, call: int, code: str, text: str, details: dict[str, str] | None = None) -> bool:
        """End the peer's call or stream with an error. False if it was cancelled in the meantime."""
        if not self._drop_theirs(call):
            return False
        frame = (FAIL, call, code, cut(text), details or {})
        self._put(frame_bytes(frame), frame)
        return True

    def cancel(self, call: int, reason: str) -> bool:
        """Cancel our call; no further event names it. False if it has already ended."""
        ours = self._ours.get(call)
        if ours is None or ours.state is MuxState.CANCELLED:
            return False
        self._cancel(ours, reason)
        return True

    def taken(self, call: int, size: int) -> None:
        """Record that an item of `size` bytes of our stream was consumed.

        Grants the peer new credit for half a window at a time.
        """
        stream = self._ours.get(call)
        if stream is None or stream.state is not MuxState.READING:
            return
        stream.bytes -= size
        self._held_bytes -= size
        stream.taken += 1
        if stream.taken * 2 >= stream.window:
            stream.credit += stream.taken
            self._put(FRAME_BYTES, (CREDIT, call, stream.taken))
            stream.taken = 0

    def ping(self, number: int) -> None:
        """Ask the peer for a sign of life."""
        self._put(FRAME_BYTES, (PING, number, False))

    def want(self, lane: str) -> None:
        """Ask the dialler to open a lane."""
        self._put(FRAME_BYTES + len(lane), (WANT, lane))

    def go_away(self, reason: str) -> None:
        """End the connection and tell the peer the reason. Nothing is sent or accepted afterwards."""
        if self.state is MuxState.OVER:
            return
        frame = (GO_AWAY, cut(reason))
        if self.state is MuxState.NEW:
            self._outbox.clear()
            self.outbox_bytes = 0
            self._urgent.append(frame)
        else:
            self._put(frame_bytes(frame), frame)
        self._end(reason)

    def take(self, batch_bytes: int = BATCH_BYTES) -> list[Frame]:
        """The next frames to send as one message, about `batch_bytes` in size. Empty when there is nothing to send."""
        batch: list[Frame] = []
        while self._urgent:
            batch.append(self._urgent.popleft())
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
    def receive(self, frames: Iterable[Frame]) -> list[e.Event]:
        """The events of these frames, in order.

        Raises `ProtocolError` when a frame is not allowed in the current state.
        """
        for frame in frames:
            kind = frame[KIND_AT]
            call = None
            state = self.state
            if state is MuxState.UP and OPEN <= kind <= CANCEL:
                number: int = frame[CALL_AT]
                ours = (number & 1) == self._parity
                call = (self._ours if ours else self._theirs).get(number)
                if call is not None:
                    state = call.state
                elif ours and number:
                    state = MuxState.OURS_GONE if number < self._next else MuxState.OURS_UNUSED
                else:
                    new = number > self._last_theirs or (kind == OPEN and frame[CALL_KIND_AT] == OFFER and number == 0)
                    state = MuxState.THEIRS_UNUSED if new else MuxState.THEIRS_GONE
            handler = _TABLE.get((state, kind))
            if handler is None:
                about = f" {frame[CALL_AT]}" if OPEN <= kind <= CANCEL else ""
                raise ProtocolError(f"{NAMES[kind]}{about} came in state {state.value!r}")
            handler(self, call, frame)
        events, self._events = self._events, []
        return events

    def _on_hello(self, call: OpenCall | None, frame: Frame) -> None:
        self.state = MuxState.UP
        self._events.append(e.Up(Hello(*frame[:4])))

    def _on_ping(self, call: OpenCall | None, frame: Frame) -> None:
        _, number, is_answer = frame[:3]
        if is_answer:
            self._events.append(e.Ponged(number))
        else:
            self._put(FRAME_BYTES, (PING, number, True))

    def _on_want(self, call: OpenCall | None, frame: Frame) -> None:
        _, lane = frame[:2]
        self._events.append(e.LaneWanted(lane))

    def _on_go_away(self, call: OpenCall | None, frame: Frame) -> None:
        self._outbox.clear()
        self.outbox_bytes = 0
        _, reason = frame[:2]
        self._end(reason)
        self._events.append(e.GoneAway(reason))

    def _on_open(self, call: OpenCall | None, frame: Frame) -> None:
        opened = Open(*frame[:9])
        number, kind, size = opened.call, opened.kind, len(opened.body)
        if kind == OFFER:
            if number:
                raise ProtocolError(f"an offer with the number {number}")
            self._events.append(e.Opened(0, opened))
            return
        if not number or not TELL <= kind <= STREAM or not 0 <= opened.window <= WINDOW_MAX:
            raise ProtocolError(f"open {number} of kind {kind} with window {opened.window}")
        self._last_theirs = number
        state = MuxState.FEEDING if kind == STREAM else MuxState.SERVING
        self._theirs[number] = OpenCall(number, state, opened.window, size)
        self._held_bytes += size
        if len(self._theirs) > self.limits.calls:
            self.fail(number, ErrorCode.MAILBOX_FULL, f"more than {self.limits.calls} calls are open on this link")
        elif self._held_bytes > self.limits.held_bytes:
            self.fail(number, ErrorCode.MAILBOX_FULL, f"calls of more than {self.limits.held_bytes} bytes are waiting")
        else:
            self._events.append(e.Opened(number, opened))

    def _on_answer(self, call: OpenCall, frame: Frame) -> None:
        self._drop_ours(call)
        self._events.append(e.Answered(call.number, frame[BODY_AT] if len(frame) > BODY_AT else b""))

    def _on_end(self, call: OpenCall, frame: Frame) -> None:
        self._drop_ours(call)
        self._events.append(e.Ended(call.number))

    def _on_fail(self, call: OpenCall, frame: Frame) -> None:
        self._drop_ours(call)
        _, _, code, text, details = (*frame, {})[:5]  # the details may be left out
        self._events.append(e.Failed(call.number, code, text, {str(key): str(value) for key, value in details.items()}))

    def _on_item(self, call: OpenCall, frame: Frame) -> None:
        body: bytes = frame[BODY_AT]
        if call.credit <= 0:
            raise ProtocolError(f"item {call.number} came without credit")
        call.credit -= 1
        call.bytes += len(body)
        self._held_bytes += len(body)
        if self._held_bytes > self.limits.held_bytes:
            text = f"more than {self.limits.held_bytes} bytes of this link's streams are unread"
            self._cancel(call, text)
            self._events.append(e.Failed(call.number, ErrorCode.OVERRUN, text, {}))
        else:
            self._events.append(e.ItemArrived(call.number, body))

    def _on_credit(self, call: OpenCall, frame: Frame) -> None:
        _, _, items = frame[:3]
        if not 0 < items <= WINDOW_MAX or call.credit + items > call.window:
            raise ProtocolError(f"credit {call.number} of {items} on top of {call.credit}, window {call.window}")
        call.credit += items
        self._events.append(e.Credited(call.number))

    def _on_cancel(self, call: OpenCall, frame: Frame) -> None:
        _, _, reason = (*frame, "")[:3]  # the reason may be left out
        self.fail(call.number, ErrorCode.TIMEOUT, "the caller gave up")
        self._events.append(e.Cancelled(call.number, reason))

    def _on_end_of_cancelled(self, call: OpenCall, frame: Frame) -> None:
        self._drop_ours(call)

    def _ignore(self, call: OpenCall | None, frame: Frame) -> None:
        """A frame that crossed with the one that made it obsolete."""

    # --- bookkeeping ------------------------------------------------------------------------------------------------
    def _put(self, size: int, frame: Frame) -> None:
        if self.state is MuxState.OVER:
            return
        self._outbox.append((size, frame))
        self.outbox_bytes += size

    def _cancel(self, call: OpenCall, reason: str) -> None:
        call.state = MuxState.CANCELLED
        self._held_bytes -= call.bytes
        call.bytes = 0
        frame = (CANCEL, call.number, cut(reason))
        self._put(frame_bytes(frame), frame)

    def _drop_ours(self, call: OpenCall) -> None:
        del self._ours[call.number]
        self._held_bytes -= call.bytes

    def _drop_theirs(self, number: int) -> bool:
        call = self._theirs.pop(number, None)
        if call is None:
            return False
        self._held_bytes -= call.bytes
        return True

    def _end(self, reason: str) -> None:
        self.state = MuxState.OVER
        self.over = reason
        self._ours.clear()
        self._theirs.clear()
        self._held_bytes = 0


_Handler: TypeAlias = Callable[[Mux, Any, Frame], None]
"""Gets the `OpenCall` in the states of an open call, and None in all others."""

_TABLE: dict[tuple[MuxState, int], _Handler] = {
    # the connection
    (MuxState.NEW, HELLO): Mux._on_hello,
    (MuxState.NEW, GO_AWAY): Mux._on_go_away,
    (MuxState.UP, PING): Mux._on_ping,
    (MuxState.UP, WANT): Mux._on_want,
    (MuxState.UP, GO_AWAY): Mux._on_go_away,
    # after our GoAway or theirs: frames that were still in transit
    **{(MuxState.OVER, kind): Mux._ignore for kind in range(len(NAMES))},
    # calls made by us
    (MuxState.WAITING, END): Mux._on_answer,
    (MuxState.WAITING, FAIL): Mux._on_fail,
    (MuxState.READING, ITEM): Mux._on_item,
    (MuxState.READING, END): Mux._on_end,
    (MuxState.READING, FAIL): Mux._on_fail,
    (MuxState.CANCELLED, ITEM): Mux._ignore,
    (MuxState.CANCELLED, END): Mux._on_end_of_cancelled,
    (MuxState.CANCELLED, FAIL): Mux._on_end_of_cancelled,
    # calls made by the peer
    (MuxState.THEIRS_UNUSED, OPEN): Mux._on_open,
    (MuxState.SERVING, CANCEL): Mux._on_cancel,
    (MuxState.FEEDING, CREDIT): Mux._on_credit,
    (MuxState.FEEDING, CANCEL): Mux._on_cancel,
    (MuxState.THEIRS_GONE, CREDIT): Mux._ignore,
    (MuxState.THEIRS_GONE, CANCEL): Mux._ignore,
}
