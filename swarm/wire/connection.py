"""One connection of a link: drives a multiplexer over a transport, with one writer task and one reader task.

Callers only put frames into the multiplexer's outbox. The writer wakes, drains the whole outbox into messages of about
128 KiB at most, and is the only one that sends. So a cancelled caller cannot tear a TLS record, and many small frames
cost one websocket message. The reader always reads, and hands on what arrives without waiting.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import trio

from swarm.ports.network.net import PromptTransport, Transport, TransportClosed
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.step import in_this_step, step
from swarm.wire.calls import AnyLink, Incoming, Pending, PendingAnswer
from swarm.wire.errors import error_of
from swarm.wire.mux import events as e
from swarm.wire.mux import mux as m
from swarm.wire.mux.frames import BATCH_BYTES, OFFER, STREAM, Frame, FrameError, decode_batch, encode_batch
from swarm.wire.mux.state import MuxClosed, MuxLimits, ProtocolError, TooManyCalls

FLUSH_S = 2.0
"""Seconds to send what is left, GoAway included, once a connection ends."""


class Connection:
    """The connection of one lane.

    Calls may be made before it has a transport; they wait in the outbox, whose size is limited.
    """

    def __init__(self, link: AnyLink, lane: str, *, dialler: bool, limits: MuxLimits) -> None:
        self.link = link
        self.lane = lane
        self.mux = m.Mux(dialler=dialler, limits=limits)
        self.up = trio.Event()
        """Set when the peer's Hello has arrived, or the connection is over."""
        self.heard = 0
        """Number of messages that have arrived. Whoever waits for a sign of life compares it with an earlier one."""
        self.pending: dict[int, Pending] = {}
        self.served: dict[int, Incoming] = {}
        self._room = trio.lowlevel.ParkingLot()
        self._writer: trio.lowlevel.Task | None = None
        self._transport: Transport | None = None
        self._prompt: PromptTransport | None = None
        """The transport, if it can send without waiting."""
        self._in_line = False
        """Whether the connection is queued to send at the end of the current step."""
        self._unfinished = False
        """Whether `flush` has begun a message that the writer has to finish."""
        self._scope = trio.CancelScope()
        self.mux.hello(link.session, lane)

    @property
    def attached(self) -> bool:
        """Whether the connection has a transport."""
        return self._transport is not None

    @property
    def owes_answers(self) -> bool:
        """Whether the peer waits for an answer. Streams do not count."""
        return not self.mux.over and any(incoming.open.kind != STREAM for incoming in self.served.values())

    # --- calls to the peer ------------------------------------------------------------------------------------------
    async def room(self) -> None:
        """Wait until the outbox has room. Raises UNAVAILABLE when the connection is over."""
        while not self.mux.has_room and not self.mux.over:
            await self.parked()
        if self.mux.over:
            raise self.link.gone(self.mux.over)

    async def parked(self) -> None:
        """Wait for a sign that the outbox has room or the connection is over; check again afterwards."""
        await self._room.park()

    def offer(self, tag: str, body: bytes, *, prompt: bool) -> None:
        """Queue an offer, and send it at once if `prompt`. Raises UNAVAILABLE."""
        try:
            self.mux.open(OFFER, tag, body)
        except MuxClosed:
            raise self.link.gone() from None
        if prompt:
            self.flush()
        else:
            self.kick()

    def call(self, pending: Pending | None, kind: int, tag: str, body: bytes, **options: Any) -> int:
        """Queue a call and return its number. `pending` receives the outcome; None for offers.

        Raises UNAVAILABLE, and MAILBOX_FULL when too many calls are open.
        """
        try:
            number = self.mux.open(kind, tag, body, **options)
        except MuxClosed:
            raise self.link.gone() from None
        except TooManyCalls as error:
            raise SwarmError(ErrorCode.MAILBOX_FULL, f"{error} to {self.link}; try again") from None
        if pending is not None:
            self.pending[number] = pending
        self.kick()
        return number

    async def answer_to(self, kind: int, tag: str, body: bytes, **options: Any) -> bytes:
        """Make an ask or a tell, and wait for its answer. Cancelling the wait cancels the call at the peer."""
        waiter = PendingAnswer(trio.lowlevel.current_task())
        number = self.call(waiter, kind, tag, body, **options)

        def abort(_: object) -> trio.lowlevel.Abort:
            self.give_up(number, "the caller gave up")
            return trio.lowlevel.Abort.SUCCEEDED

        answer: bytes = await trio.lowlevel.wait_task_rescheduled(abort)
        return answer

    def ping(self) -> None:
        """Ask the peer for a sign of life."""
        if self.attached and not self.mux.over:
            self.mux.ping(int(trio.current_time()))
            self.kick()

    def give_up(self, number: int, reason: str) -> None:
        """Cancel a call; its outcome is no longer needed."""
        if self.pending.pop(number, None) is not None:
            self.mux.cancel(number, reason)
            self.kick()

    def taken(self, number: int, body: bytes) -> None:
        """A stream's item was read: grant the peer credit for more."""
        self.mux.taken(number, len(body))
        self.kick()

    def kick(self) -> None:
        """Have the outbox sent, at the end of the current step or else by the writer."""
        if self.mux.overflown and not self.mux.over:
            self.end("the peer does not read what it asked for")
        if self._writer is None or self._in_line or not (self.mux.has_output or self.mux.over):
            return
        self._in_line = in_this_step(self, last=True)
        if not self._in_line:
            self._wake_writer()

    def now(self) -> None:
        """Send everything that this step has produced."""
        self._in_line = False
        self.flush()

    def later(self) -> None:
        """Let the writer send, since the step took too long."""
        self._in_line = False
        self._wake_writer()

    def _wake_writer(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            trio.lowlevel.reschedule(writer)

    def flush(self) -> None:
        """Send the outbox in the current turn, if that needs no waiting. Otherwise the writer sends it.

        For callers that have already gathered all their frames: waking the writer would cost a turn of the loop and
        gather no more.
        """
        transport, mux = self._prompt, self.mux
        if (
            transport is None
            or self._writer is None
            or mux.over
            or not mux.has_output
            or mux.outbox_bytes > BATCH_BYTES
            or not mux.has_room  # the writer wakes the callers that wait for room
        ):
            return self._wake_writer()
        try:
            if transport.begin(encode_batch(mux.take())):
                return None
        except TransportClosed:
            pass  # the reader finds out why, and the writer gets the same error
        self._unfinished = True
        return self._wake_writer()

    def end(self, reason: str) -> None:
        """Tell the peer the reason, send what is left for up to `FLUSH_S`, then close."""
        self.mux.go_away(reason)
        self._scope.deadline = min(self._scope.deadline, trio.current_time() + FLUSH_S)
        self.kick()
        self._over()

    # --- the two tasks ----------------------------------------------------------------------------------------------
    async def run(self, transport: Transport, first: Sequence[Frame] = ()) -> str:
        """Carry frames until the connection is over, and return the reason.

        `first` are frames that were already read from it.
        """
        self._transport = transport
        self._prompt = transport if isinstance(transport, PromptTransport) else None
        why = ""
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._write, transport, nursery.cancel_scope)
                    why = await self._read(transport, first)
                    # Frames that are queued now (an error, GoAway) still go out while the transport accepts them.
                    self._scope.deadline = min(self._scope.deadline, trio.current_time() + FLUSH_S)
                    self.mux.go_away(why)
                    self.kick()
        finally:
            self.mux.go_away(why or "the connection was closed")
            self._over()
            await transport.aclose()
        return self.mux.over

    async def _write(self, transport: Transport, scope: trio.CancelScope) -> None:
        mux = self.mux
        try:
            while True:
                if self._unfinished and self._prompt is not None:
                    self._unfinished = False
                    await self._prompt.finish()
                batch = mux.take()
                if batch:
                    data = encode_batch(batch)
                    if self._prompt is None:
                        await transport.send(data)
                    elif not self._prompt.begin(data):
                        await self._prompt.finish()
                    if mux.has_room:
                        self._room.unpark_all()
                elif mux.over:
                    return scope.cancel()
                else:
                    self._writer = trio.lowlevel.current_task()
                    await trio.lowlevel.wait_task_rescheduled(self._unpark)
        except TransportClosed:
            # A GoAway with the reason may still be arriving: the reader gets as long as a flush.
            self._scope.deadline = min(self._scope.deadline, trio.current_time() + FLUSH_S)

    def _unpark(self, _: object) -> trio.lowlevel.Abort:
        self._writer = None
        return trio.lowlevel.Abort.SUCCEEDED

    async def _read(self, transport: Transport, first: Sequence[Frame]) -> str:
        try:
            self._receive(first)
            while not self.mux.over:
                self._receive(decode_batch(await transport.receive()))
        except TransportClosed as closed:
            return f"the connection ended: {closed}"
        except (FrameError, ProtocolError) as error:
            return f"protocol error: {error}"
        return self.mux.over

    def _receive(self, frames: Sequence[Frame]) -> None:
        self.heard += 1
        with step():
            for event in self.mux.receive(frames):
                _ON[type(event)](self, event)
            self.kick()

    def _on_up(self, event: e.Up) -> None:
        self.up.set()

    def _on_opened(self, event: e.Opened) -> None:
        incoming = Incoming(self, event.call, event.open)
        if event.call:
            self.served[event.call] = incoming
        self.link.handler.handle(incoming)

    def _on_answered(self, event: e.Answered) -> None:
        pending = self.pending.pop(event.call, None)
        if pending is not None:
            pending.answered(event.body)

    def _on_failed(self, event: e.Failed) -> None:
        pending = self.pending.pop(event.call, None)
        if pending is not None:
            pending.failed(error_of(event.code, event.text, event.details))

    def _on_item(self, event: e.ItemArrived) -> None:
        pending = self.pending.get(event.call)
        if pending is not None:
            pending.arrived(event.body)

    def _on_ended(self, event: e.Ended) -> None:
        pending = self.pending.pop(event.call, None)
        if pending is not None:
            pending.ended()

    def _on_cancelled(self, event: e.Cancelled) -> None:
        incoming = self.served.get(event.call)
        if incoming is not None:
            incoming.cancelled()

    def _on_credited(self, event: e.Credited) -> None:
        incoming = self.served.get(event.call)
        if incoming is not None:
            incoming.credited()

    def _on_ponged(self, event: e.Ponged) -> None:
        """Nothing to do: any frame that arrives shows that the peer is alive."""

    def _on_wanted(self, event: e.LaneWanted) -> None:
        self.link.wanted(event.lane)

    def _on_gone_away(self, event: e.GoneAway) -> None:
        self._over()

    def _over(self) -> None:
        self.up.set()
        self._room.unpark_all()
        pending, self.pending = self.pending, {}
        for waiting in pending.values():
            waiting.failed(self.link.gone(self.mux.over))
        for incoming in list(self.served.values()):
            incoming.cancelled()


_ON: dict[type, Callable[[Connection, Any], None]] = {
    e.Up: Connection._on_up,
    e.Opened: Connection._on_opened,
    e.Answered: Connection._on_answered,
    e.Failed: Connection._on_failed,
    e.ItemArrived: Connection._on_item,
    e.Ended: Connection._on_ended,
    e.Cancelled: Connection._on_cancelled,
    e.Credited: Connection._on_credited,
    e.Ponged: Connection._on_ponged,
    e.LaneWanted: Connection._on_wanted,
    e.GoneAway: Connection._on_gone_away,
}
