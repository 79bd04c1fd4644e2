"""Tests `TlsStream` on memory streams and sockets: ordering, cancellation, errors and shutdown."""

from __future__ import annotations

import socket
import ssl
import weakref
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
from trio.abc import HalfCloseableStream
from trio.testing import memory_stream_pair

from swarm.runtime.passes import PassQueue
from swarm.wire.websocket.peer_certificates import identify_peer
from swarm.wire.websocket.tls import make_client_context, make_server_context
from swarm.wire.websocket.tls_stream import TlsStream
from tests.wire.certs import TestCluster

HERE = TestCluster()
ELSEWHERE = TestCluster("cluster-b")
SEND_BUFFER_BYTES = 200_000
"""Much smaller than the data that the tests send. The default is several megabytes on some machines."""


@asynccontextmanager
async def open_raw_pair(kind: str) -> AsyncIterator[tuple[HalfCloseableStream, HalfCloseableStream]]:
    near: HalfCloseableStream
    far: HalfCloseableStream
    if kind == "memory":
        near, far = memory_stream_pair()
    else:
        sockets = trio.socket.socketpair()
        for each in sockets:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
        near, far = map(trio.SocketStream, sockets)
    try:
        yield near, far
    finally:
        await trio.aclose_forcefully(near)
        await trio.aclose_forcefully(far)


@asynccontextmanager
async def open_tls_pair(kind: str = "socket") -> AsyncIterator[tuple[TlsStream, TlsStream]]:
    async with open_raw_pair(kind) as (near_raw, far_raw):
        near = TlsStream(near_raw, make_client_context(HERE.credentials("m1"), anonymous=False))
        far = TlsStream(far_raw, make_server_context(HERE.credentials("m2")), server_side=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(near.do_handshake)
            nursery.start_soon(far.do_handshake)
        yield near, far


class CountedQueue(PassQueue):
    """Counts the tasks that have passed through the queue."""

    turns = 0

    async def wait_for_turn(self) -> None:
        await super().wait_for_turn()
        self.turns += 1


async def test_failed_handshake_leaves_no_reference_cycle() -> None:
    """A reference cycle used to hold 50 KB for hours after each port scan."""
    async with open_raw_pair("memory") as (near, far):
        stream = TlsStream(far, make_server_context(HERE.credentials("m1")), server_side=True)
        left = weakref.ref(stream)
        await near.send_all(b"GET / HTTP/1.0\r\n\r\n")
        try:
            await stream.do_handshake()
        except trio.BrokenResourceError:
            del stream
        assert left() is None


async def test_started_handshake_does_not_queue_behind_new_ones() -> None:
    """Otherwise hundreds of concurrent handshakes all stay half finished until they are evicted."""
    queue, turns_at_end = CountedQueue(), []

    async def run_handshake(far: TlsStream) -> None:
        await far.do_handshake(queue)
        turns_at_end.append(queue.turns)

    async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
        for _ in range(20):
            near_raw, far_raw = await stack.enter_async_context(open_raw_pair("memory"))
            near = TlsStream(near_raw, make_client_context(HERE.credentials("m1"), anonymous=False))
            far = TlsStream(far_raw, make_server_context(HERE.credentials("m2")), server_side=True)
            nursery.start_soon(near.do_handshake)
            nursery.start_soon(run_handshake, far)
    assert turns_at_end[0] < 10, "the first is done before most have begun"


async def read(stream: TlsStream, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = await stream.receive_some(1000)
        assert 0 < len(more) <= 1000
        data += more
    return data


@pytest.mark.parametrize("kind", ["memory", "socket"])
async def test_data_and_eof_are_delivered(kind: str) -> None:
    async with open_tls_pair(kind) as (near, far):
        assert identify_peer(near.session).node_id == "m2"
        assert identify_peer(far.session).node_id == "m1"
        await near.send(b"small")
        assert await far.receive_some() == b"small"
        await far.send_all(b"back")
        assert await near.receive_some() == b"back"
        await near.aclose()
        assert await far.receive_some() == b""
        assert await far.receive_some() == b""
        with pytest.raises(trio.BrokenResourceError):
            await near.send(b"late")


@pytest.mark.parametrize("kind", ["memory", "socket"])
async def test_blocked_senders_keep_their_order(kind: str) -> None:
    parts = [bytes([number]) * 700_000 for number in range(5)]
    async with open_tls_pair(kind) as (near, far), trio.open_nursery() as nursery:

        async def send_after(number: int) -> None:
            await trio.testing.wait_all_tasks_blocked(0.001 * number)
            await near.send(parts[number])

        if kind == "memory":
            for part in parts:
                nursery.start_soon(near.send, part)
        else:
            for number in range(len(parts)):
                nursery.start_soon(send_after, number)
            await trio.testing.wait_all_tasks_blocked(0.01)
        received = await read(far, sum(map(len, parts)))
    runs = [received[at] for at in range(0, len(received), 700_000)]
    assert sorted(runs) == [0, 1, 2, 3, 4]
    assert received == b"".join(parts[number] for number in runs)
    if kind == "socket":
        assert runs == sorted(runs)


async def test_send_canceled_within_a_record_breaks_the_stream() -> None:
    async with open_tls_pair() as (near, _), trio.open_nursery() as nursery:
        nursery.start_soon(near.send, bytes(5_000_000))
        await trio.testing.wait_all_tasks_blocked()
        with trio.move_on_after(0):
            await near.send(b"in line")
        nursery.cancel_scope.cancel()
    with pytest.raises(trio.BrokenResourceError):
        await near.send(b"more")


async def test_sender_queued_behind_a_canceled_send_gets_an_error() -> None:
    refused: list[str] = []
    async with open_tls_pair() as (near, far), trio.open_nursery() as nursery:

        async def send_behind() -> None:
            with pytest.raises(trio.BrokenResourceError):
                await near.send(b"in line")
            refused.append("in line")

        with trio.CancelScope() as scope:
            nursery.start_soon(send_behind)

            async def cut_off() -> None:
                await trio.testing.wait_all_tasks_blocked()
                scope.cancel()

            nursery.start_soon(cut_off)
            await near.send(bytes(5_000_000))
        await trio.testing.wait_all_tasks_blocked()
        await trio.aclose_forcefully(near)
        with trio.move_on_after(1):
            while await far.receive_some():
                pass
    assert refused == ["in line"]


async def test_finish_raises_after_a_failed_begin() -> None:
    async with open_tls_pair() as (near, far):
        await trio.aclose_forcefully(far)
        with pytest.raises(trio.BrokenResourceError):
            for _ in range(3):  # the kernel accepts data until the peer's reset arrives
                near.begin(b"nobody reads this")
        with pytest.raises(trio.BrokenResourceError):
            await near.finish()


async def test_data_left_by_a_canceled_send_goes_out_with_the_next_send() -> None:
    async with open_tls_pair() as (near, far), trio.open_nursery() as nursery:
        big = bytes(2_000_000)
        with trio.CancelScope() as scope:
            scope.cancel()
            await near.send(big)  # the kernel accepts part; the wait to send the rest is cancelled at once
        assert scope.cancelled_caught
        nursery.start_soon(near.send, b"the end")
        assert await read(far, len(big) + 7) == big + b"the end"


async def test_foreign_client_receives_an_alert() -> None:
    async with open_raw_pair("socket") as (near_raw, far_raw):
        trusting = ELSEWHERE.credentials("x")
        context = make_client_context(trusting, anonymous=False)
        context.load_verify_locations(cadata=HERE.root_pem.decode())
        near = TlsStream(near_raw, context)
        far = TlsStream(far_raw, make_server_context(HERE.credentials("m2")), server_side=True)

        async def refuse() -> None:
            with pytest.raises(trio.BrokenResourceError) as caught:
                await far.do_handshake()
            assert isinstance(caught.value.__cause__, ssl.SSLError)
            await far.send_alert()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(refuse)
            await near.do_handshake()
        with pytest.raises(trio.BrokenResourceError) as caught:
            await near.receive_some()
        assert "UNKNOWN_CA" in str(caught.value.__cause__).upper().replace(" ", "_")
        with pytest.raises(trio.BrokenResourceError):
            await near.receive_some()


async def test_eof_during_the_handshake_and_corrupt_records_are_errors() -> None:
    async with open_raw_pair("memory") as (near_raw, far_raw):
        near = TlsStream(near_raw, make_client_context(None, anonymous=True))
        await far_raw.send_eof()
        with pytest.raises(trio.BrokenResourceError) as caught:
            await near.do_handshake()
        assert isinstance(caught.value.__cause__, ssl.SSLError)
    async with open_tls_pair("memory") as (near, far):
        await near.raw.send_all(b"\x17\x03\x03\x00\x20" + bytes(32))
        with pytest.raises(trio.BrokenResourceError):
            await far.receive_some()
        with pytest.raises(trio.BrokenResourceError):
            await far.send(b"!")


async def test_corrupt_record_after_an_intact_one_fails_the_next_receive() -> None:
    async with open_tls_pair("socket") as (near, far):
        near.session.write(b"whole")
        record = near._outgoing.read()
        await near.raw.send_all(record + b"\x17\x03\x03\x00\x20" + bytes(32))
        assert await far.receive_some() == b"whole"
        with trio.fail_after(60), pytest.raises(trio.BrokenResourceError) as caught:
            await far.receive_some()
        assert isinstance(caught.value.__cause__, ssl.SSLError)


async def test_close_notify_ends_the_stream_after_pending_data() -> None:
    async with open_tls_pair() as (near, far):
        near.session.write(b"the last")
        with pytest.raises(ssl.SSLWantReadError):
            near.session.unwrap()
        await near.send_alert()
        assert await far.receive_some() == b"the last"
        assert await far.receive_some() == b""
        assert await far.receive_some() == b""


async def test_eof_is_repeated_after_both_sides_send_close_notify() -> None:
    async with open_tls_pair() as (near, far):
        for side in (far, near):
            if side is near:
                near.session.write(b"the last")
            with pytest.raises(ssl.SSLWantReadError):
                side.session.unwrap()
        await near.send_alert()
        assert await far.receive_some() == b"the last"
        assert await far.receive_some() == b""
        assert await far.receive_some() == b""


def test_client_without_a_certificate_must_be_anonymous() -> None:
    for credentials in (None, HERE.root_only()):
        with pytest.raises(ValueError, match="no certificate to authenticate with"):
            make_client_context(credentials, anonymous=False)


async def test_closing_wakes_the_receiver() -> None:
    async with open_tls_pair() as (near, _), trio.open_nursery() as nursery:

        async def receive() -> None:
            with pytest.raises(trio.ClosedResourceError):
                await near.receive_some()

        nursery.start_soon(receive)
        await trio.testing.wait_all_tasks_blocked()
        await near.aclose()


async def test_finish_sends_the_remainder_in_order() -> None:
    big = bytes(2_000_000)
    async with open_tls_pair() as (near, far), trio.open_nursery() as nursery:
        assert near.begin(b"at once")
        assert await read(far, 7) == b"at once"
        assert not near.begin(big)
        assert not near.begin(b"behind")
        nursery.start_soon(near.finish)
        assert await read(far, len(big) + 6) == big + b"behind"


def test_client_key_exchange_uses_p256() -> None:
    context = make_client_context(None, anonymous=True)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(incoming, outgoing).do_handshake()
    key_share = bytes.fromhex("00330047004500170041")  # a single key share, on P-256 (RFC 8446, section 4.2.8)
    assert key_share in outgoing.read()
