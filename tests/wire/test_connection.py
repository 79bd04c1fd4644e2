"""Tests that a prompt offer is sent in the same turn, and that nothing is lost or reordered when that is not possible.

Also tests that no call completes twice when one message both closes the connection and carries the reply.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from swarm.ca.identity import LOCAL, Peer
from swarm.ports.network.net import EagerTransport, TransportClosed
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall, PendingStream
from swarm.wire.connection import Connection
from swarm.wire.mux.frames import (
    ASK,
    CANCEL,
    CREDIT,
    END,
    FAIL,
    HELLO,
    ITEM,
    OFFER,
    OPEN,
    STREAM,
    VERSION,
    Frame,
    Open,
    decode_batch,
    encode_batch,
)
from swarm.wire.mux.state import DEFAULT_MUX_LIMITS, MuxLimits


class Wire:
    """A fake `EagerTransport` whose kernel buffer accepts a configurable number of messages."""

    peer: Peer = LOCAL
    remote_address = "there"

    def __init__(self) -> None:
        self.sent: list[Frame] = []
        self.takes = 1000
        self.broken = False
        self._held: list[Frame] = []
        self._let = trio.Event()
        self._arriving, self._arrived = trio.open_memory_channel[bytes](10)

    def start_send(self, data: bytes) -> bool:
        """Send the data and return True, or buffer it and return False if the kernel buffer is full."""
        if self.broken:
            raise TransportClosed("broken")
        if not self.takes:
            self._held += decode_batch(data)
            return False
        self.takes -= 1
        self.sent += decode_batch(data)
        return True

    async def finish_send(self) -> None:
        """Wait until the kernel accepts more data, then send the buffered frames."""
        if self.broken:
            raise TransportClosed("broken")
        await self._let.wait()
        self.sent += self._held
        self._held = []

    async def send(self, data: bytes) -> None:
        """Send the data, blocking if necessary, as the real transport does."""
        if not self.start_send(data):
            await self.finish_send()

    async def receive(self) -> bytes:
        """Return the next message that the test has injected."""
        return await self._arrived.receive()

    async def aclose(self) -> None:
        """Do nothing; there is nothing to close."""

    def let(self) -> None:
        """Make the kernel accept all messages again."""
        self.takes = 1000
        self._let.set()

    async def greet(self) -> None:
        """Inject the peer's Hello frame."""
        await self.say((HELLO, VERSION, "session", "control"))

    async def say(self, *frames: Frame) -> None:
        """Inject one message from the peer."""
        await self._arriving.send(encode_batch(frames))
        await trio.testing.wait_all_tasks_blocked()

    def bodies(self) -> list[bytes]:
        """Return the bodies of the calls that were sent."""
        return [frame[4] for frame in self.sent if frame[0] == OPEN]


def make_connection(
    handle: Callable[[IncomingCall], object] = bool, limits: MuxLimits = DEFAULT_MUX_LIMITS
) -> Connection:
    def make_closed_error(why: str = "") -> SwarmError:
        return SwarmError(ErrorCode.UNAVAILABLE, why)

    link: Any = SimpleNamespace(
        session="session", make_closed_error=make_closed_error, handler=SimpleNamespace(handle=handle)
    )
    return Connection(link, "control", is_dialer=True, limits=limits)


def make_open_frame(number: int, kind: int, window: int = 0) -> Open:
    """Return the frame with which the peer opens a call."""
    return Open(OPEN, number, kind, "tag", b"", None, window)


async def test_prompt_offer_is_sent_at_once_along_with_queued_frames() -> None:
    wire, here = Wire(), make_connection()
    assert isinstance(wire, EagerTransport)
    async with trio.open_nursery() as nursery:
        here.offer("tag", b"before there was a transport", prompt=True)
        nursery.start_soon(here.run, wire)
        await wire.greet()
        assert wire.bodies() == [b"before there was a transport"]
        here.offer("tag", b"now", prompt=True)
        assert wire.bodies()[1:] == [b"now"]
        wire.sent.clear()
        here.offer("tag", b"later", prompt=False)
        assert wire.bodies() == []
        here.offer("tag", b"with it", prompt=True)
        await trio.testing.wait_all_tasks_blocked()
        assert wire.bodies() == [b"later", b"with it"]
        nursery.cancel_scope.cancel()


async def test_writer_finishes_blocked_write_before_sending_more() -> None:
    wire, here = Wire(), make_connection()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(here.run, wire)
        await wire.greet()
        wire.takes = 0
        here.offer("tag", b"one", prompt=True)
        await trio.testing.wait_all_tasks_blocked()
        wire.takes = 1000
        here.offer("tag", b"two", prompt=True)
        here.offer("tag", b"three", prompt=True)
        await trio.testing.wait_all_tasks_blocked()
        assert wire.bodies() == []
        wire.let()
        await trio.testing.wait_all_tasks_blocked()
        assert wire.bodies() == [b"one", b"two", b"three"]
        nursery.cancel_scope.cancel()


async def test_offer_on_broken_connection_does_not_raise(autojump_clock: object) -> None:
    wire, here = Wire(), make_connection()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(here.run, wire)
        await wire.greet()
        wire.broken = True
        here.offer("tag", b"into the void", prompt=True)
    assert here.mux.over


async def test_frames_after_the_one_that_closed_the_connection_are_ignored(autojump_clock: object) -> None:
    served: list[IncomingCall] = []
    outcomes: list[str] = []

    def handle(incoming: IncomingCall) -> None:
        served.append(incoming)
        if incoming.open.kind == OFFER:
            here.end("enough")

    async def ask() -> None:
        with pytest.raises(SwarmError) as caught:
            await here.call_and_wait(ASK, "tag", b"")
        outcomes.append(caught.value.text)

    wire, here, inflow = Wire(), make_connection(handle), PendingStream(4)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(here.run, wire)
        await wire.greet()
        here.call(inflow, STREAM, "tag", b"", window=4)  # 1
        nursery.start_soon(ask)  # 3 and 5
        nursery.start_soon(ask)
        await wire.say(make_open_frame(2, ASK), make_open_frame(4, STREAM, 1))
        assert served[1].offer(b"item")
        await wire.say(
            make_open_frame(0, OFFER),
            (ITEM, 1, b"late"),
            (END, 1),
            (END, 3, b"late"),
            (FAIL, 5, "invalid", "late"),
            (CANCEL, 2),
            (CREDIT, 4, 1),
        )
    assert outcomes == ["enough", "enough"]
    with pytest.raises(SwarmError, match="enough"):
        await inflow.pipe.receive()
    assert [incoming.done for incoming in served] == [True] * 3


async def test_reply_to_cancelled_call_is_not_sent() -> None:
    served: list[IncomingCall] = []
    told: list[str] = []
    wire, here = Wire(), make_connection(served.append)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(here.run, wire)
        await wire.greet()
        await wire.say(make_open_frame(2, ASK))
        [incoming] = served
        incoming.on_cancel(lambda: told.append("at work"))
        await wire.say((CANCEL, 2))
        incoming.on_cancel(lambda: told.append("late"))
        assert told == ["at work", "late"]
        wire.sent.clear()
        incoming.answer(b"late")
        incoming.fail(SwarmError(ErrorCode.INVALID, "late"))
        await trio.testing.wait_all_tasks_blocked()
        assert wire.sent == []
        nursery.cancel_scope.cancel()


async def test_cancel_callback_can_finish_another_call_during_close() -> None:
    served: list[IncomingCall] = []
    told: list[int] = []
    wire, here = Wire(), make_connection(served.append)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(here.run, wire)
        await wire.greet()
        await wire.say(make_open_frame(2, ASK), make_open_frame(4, ASK))
        served[0].on_cancel(served[1].answer)
        served[1].on_cancel(lambda: told.append(4))
        here.end("enough")
        assert served[1].done and told == []
        nursery.cancel_scope.cancel()


async def test_stream_sender_blocks_while_peer_does_not_read(autojump_clock: object) -> None:
    served: list[IncomingCall] = []
    sent: list[int] = []

    async def feed() -> None:
        try:
            for number in range(100):
                await served[0].send(bytes(200))
                sent.append(number)
        except trio.BrokenResourceError:
            sent.append(-1)

    wire, here = Wire(), make_connection(served.append, MuxLimits(outbox_bytes=1000))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(here.run, wire)
        await wire.greet()
        await wire.say(make_open_frame(2, STREAM, 50))
        wire.takes = 0
        nursery.start_soon(feed)
        await trio.testing.wait_all_tasks_blocked()
        assert len(sent) < 10
        wire.let()
        await trio.testing.wait_all_tasks_blocked()
        assert sent == list(range(50)), "its credit"
        here.end("enough")
    assert sent[50:] == [-1]


async def test_caller_waits_until_outbox_has_space_or_connection_closes(autojump_clock: object) -> None:
    waited: list[str] = []

    async def wait() -> None:
        try:
            await here.wait_for_space()
            waited.append("room")
        except SwarmError as gone:
            waited.append(gone.text)

    wire, here = Wire(), make_connection(limits=MuxLimits(outbox_bytes=1000))
    here.offer("tag", bytes(2000), prompt=False)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        assert waited == []
        nursery.start_soon(here.run, wire)
        await wire.greet()
        assert waited == ["room"]
        wire.takes = 0
        for _ in range(2):
            here.offer("tag", bytes(2000), prompt=False)
            await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        assert waited == ["room"]
        here.end("enough")
    assert waited == ["room", "enough"]
    with pytest.raises(SwarmError) as caught:
        here.offer("tag", b"", prompt=False)
    assert caught.value.code is ErrorCode.UNAVAILABLE


async def test_calls_beyond_peers_limit_are_rejected_locally() -> None:
    here = make_connection(limits=MuxLimits(calls=1))
    here.call(PendingStream(1), STREAM, "tag", b"", window=1)
    with pytest.raises(SwarmError, match="try again") as caught:
        here.call(PendingStream(1), STREAM, "tag", b"", window=1)
    assert caught.value.code is ErrorCode.MAILBOX_FULL
    here.end("enough")
    with pytest.raises(SwarmError) as caught:
        here.call(None, OFFER, "tag", b"")
    assert caught.value.code is ErrorCode.UNAVAILABLE
