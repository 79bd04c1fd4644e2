"""Tests that the HTTP server serves valid requests, rejects those that exceed a limit, and survives any other input."""

from __future__ import annotations

import random
import re
from collections.abc import AsyncGenerator
from contextlib import suppress

import h11
import pytest
import trio
import trio.testing
from trio.testing import MockClock

from swarm.http.exchange import HttpLimits
from swarm.http.server import HttpServer
from swarm.http.values import (
    ConnectionTakeover,
    HandlerResult,
    HijackedConnection,
    HttpRejection,
    HttpRequest,
    Response,
    json_response,
    text_response,
)
from tests.http.client import Client, connect_to_handler


async def echo(request: HttpRequest) -> HandlerResult:
    """Respond with the request's method, path, query, API version and body."""
    body = await request.body.read(1_000)
    if isinstance(body, HttpRejection):
        return body
    return json_response([request.method, request.path, dict(request.query), request.version, body.decode("latin-1")])


async def test_connection_serves_sequential_requests() -> None:
    async with connect_to_handler(echo) as client:
        first = await client.ask("GET", "/v1.41/services?a=1&a=2&b=%7B%7D&c")
        second = await client.ask("POST", "/x", b"text")
    assert first.status == 200
    assert first.headers["content-type"] == "application/json"
    assert first.body == b'["GET","/services",{"a":["1","2"],"b":["{}"],"c":[""]},[1,41],""]\n'
    assert second.body == b'["POST","/x",{},null,"text"]\n'


async def test_chunked_body_is_reassembled_and_pipelined_request_waits() -> None:
    async with connect_to_handler(echo) as client:
        head = b"POST /x HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        await client.stream.send_all(head + b"2\r\nab\r\n1\r\nc\r\n0\r\n\r\nGET /y HTTP/1.1\r\nHost: x\r\n\r\n")
        await client.stream.send_eof()
        got = b""
        while data := await client.stream.receive_some():
            got += data
    assert got.index(b'["POST","/x",{},null,"abc"]\n') < got.index(b'["GET","/y",{},null,""]\n')


async def test_error_response_is_sent_only_after_the_body_is_drained() -> None:
    async def refuse(request: HttpRequest) -> HandlerResult:
        return HttpRejection(409, "it exists")

    async with connect_to_handler(refuse) as client:
        await client.stream.send_all(b"POST /x HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nab")
        await trio.testing.wait_all_tasks_blocked()
        with trio.move_on_after(0) as early:
            await client.stream.receive_some()
        assert early.cancelled_caught
        await client.stream.send_all(b"cd")
        client.http.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
        client.http.send(h11.EndOfMessage())
        got = await client.answer()
    assert (got.status, got.body) == (409, b'{"message":"it exists"}\n')


@pytest.mark.parametrize(
    ("sent", "status", "says"),
    [
        (b"nonsense\r\n\r\n", 400, b"invalid HTTP/1.1 request"),
        # The start of a TLS handshake, which newer engines try first with a loopback registry.
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500), 400, b"invalid HTTP/1.1 request"),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * 300_000, 431, b"invalid HTTP/1.1 request"),
        (b"GET http://x/ HTTP/1.1\r\nHost: x\r\n\r\n", 400, b"begin with /"),
        (b"GET /?" + b"a&" * 2_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", 400, b"more than 1000 parameters"),
        (b"GET / HTTP/1.1\r\nHost:", 408, b"took more than 10 s"),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nab", 408, b"rest of the request body"),
        (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", 400, b"body is malformed"),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2000\r\n\r\n" + b"a" * 2_000, 413, b"longer than 1000 bytes"),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9000000\r\n\r\n" + b"a" * 5_000, 413, b"longer than 1000"),
    ],
)
async def test_bad_requests_are_refused_with_a_reason(
    sent: bytes, status: int, says: bytes, autojump_clock: MockClock
) -> None:
    async with connect_to_handler(echo) as client:
        await client.stream.send_all(sent)
        client.http.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
        client.http.send(h11.EndOfMessage())
        got = await client.answer()
    assert got.status == status
    assert says in got.body


async def test_100_continue_is_sent_when_the_handler_reads_the_body() -> None:
    async with connect_to_handler(echo) as client:
        await client.stream.send_all(
            b"POST /x HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        )
        assert (await client.stream.receive_some()).startswith(b"HTTP/1.1 100 ")
        await client.stream.send_all(b"ab")
        assert (await client.stream.receive_some()).startswith(b"HTTP/1.1 200 ")


async def test_handler_exception_returns_500_and_keeps_the_connection(caplog: pytest.LogCaptureFixture) -> None:
    async def broken(request: HttpRequest) -> HandlerResult:
        raise KeyError("x")

    async with connect_to_handler(broken) as client:
        for _ in range(2):
            assert (await client.ask("GET", "/")).status == 500
    assert "KeyError" in caplog.text


async def test_unsendable_response_closes_only_its_connection(caplog: pytest.LogCaptureFixture) -> None:
    async def broken(request: HttpRequest) -> HandlerResult:
        return Response(headers=(("X", "a\nb"),))

    async with connect_to_handler(broken) as client:
        await client.stream.send_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert await client.stream.receive_some() == b""
    assert "while serving an HTTP connection" in caplog.text


async def test_body_of_tiny_chunks_is_cut_off_early() -> None:
    async def refuse(request: HttpRequest) -> HandlerResult:
        return HttpRejection(401, "who are you?")

    async def read(request: HttpRequest) -> HandlerResult:
        body = await request.body.read()
        return body if isinstance(body, HttpRejection) else text_response(str(len(body)))

    for handler, status in ((refuse, 401), (read, 413)):
        async with connect_to_handler(handler) as client, trio.open_nursery() as nursery:
            sent = 0

            async def send(client: Client = client) -> None:
                nonlocal sent
                with suppress(trio.BrokenResourceError):
                    await client.stream.send_all(b"POST /x HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
                    for _ in range(100):
                        await client.stream.send_all(b"1\r\na\r\n" * 1_000)
                        sent += 1

            client.http.send(h11.Request(method="POST", target="/x", headers=[("Host", "x")]))
            nursery.start_soon(send)
            assert (await client.answer()).status == status
            assert sent < 10, "the answer comes long before the end"
            nursery.cancel_scope.cancel()


async def test_malformed_request_after_a_head_request_gets_an_error_body() -> None:
    async with connect_to_handler(echo) as client:
        await client.stream.send_all(b"HEAD /x HTTP/1.1\r\nHost: x\r\n\r\nnonsense\r\n\r\n")
        got = b""
        while data := await client.stream.receive_some():
            got += data
    assert b"HTTP/1.1 400" in got and b"invalid HTTP/1.1 request" in got


async def test_head_response_has_no_body() -> None:
    async def hello(request: HttpRequest) -> HandlerResult:
        return text_response("hello")

    async with connect_to_handler(hello) as client:
        got = await client.ask("HEAD", "/")
        assert (got.status, got.body, got.headers["content-length"]) == (200, b"", "5")
        assert (await client.ask("GET", "/")).body == b"hello"


async def test_streamed_response_applies_backpressure_and_ends_on_disconnect(autojump_clock: MockClock) -> None:
    made: list[int] = []
    closed = trio.Event()

    async def numbers() -> AsyncGenerator[bytes, None]:
        try:
            for number in range(3):
                made.append(number)
                yield f"{number}\n".encode()
            await trio.sleep_forever()
        finally:
            closed.set()

    async def follow(request: HttpRequest) -> HandlerResult:
        return Response(body=numbers())

    ours, theirs = trio.testing.lockstep_stream_pair()  # a lockstep stream has no buffer
    async with trio.open_nursery() as nursery:
        nursery.start_soon(HttpServer(follow).serve_connection, theirs)
        client = Client(ours)
        await ours.send_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        client.http.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
        client.http.send(h11.EndOfMessage())
        assert isinstance(await client.event(), h11.Response)
        await trio.sleep(1_000)
        assert made == [0]
        for _ in range(3):
            assert isinstance(await client.event(), h11.Data)
        await trio.sleep(1_000)
        assert not closed.is_set()
        await ours.send_eof()
        await closed.wait()
        await ours.aclose()


async def test_client_closing_with_unread_stream_data_is_not_an_error(caplog: pytest.LogCaptureFixture) -> None:
    """`docker logs --follow` does this after Ctrl-C. Only real sockets distinguish it from an orderly shutdown."""
    closed = trio.Event()

    async def lines() -> AsyncGenerator[bytes, None]:
        try:
            yield b"line\n"
            await trio.sleep_forever()
        finally:
            closed.set()

    async def follow(request: HttpRequest) -> HandlerResult:
        return Response(body=lines())

    ours, theirs = trio.socket.socketpair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(HttpServer(follow).serve_connection, trio.SocketStream(theirs))
        await ours.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert await ours.recv(1)
        ours.close()
    assert closed.is_set() and not caplog.records


async def test_finite_stream_is_delivered_in_full_after_client_half_closes() -> None:
    async def parts() -> AsyncGenerator[bytes, None]:
        for _ in range(10):
            await trio.lowlevel.checkpoint()
            yield b"part"

    async def answer(request: HttpRequest) -> HandlerResult:
        return Response(body=parts())

    async with connect_to_handler(answer) as client:
        await client.stream.send_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        await client.stream.send_eof()
        client.http.send(h11.Request(method="GET", target="/", headers=[("Host", "x")]))
        client.http.send(h11.EndOfMessage())
        assert (await client.answer()).body == b"part" * 10


async def test_hijacking_handler_receives_every_byte_after_the_headers() -> None:
    async def upper(connection: HijackedConnection) -> None:
        await connection.send_all(b"HTTP/1.1 101 UPGRADED\r\n\r\n")
        while data := await connection.receive_some():
            await connection.send_all(data.upper())
        await connection.send_eof()

    async def upgrade(request: HttpRequest) -> HandlerResult:
        return ConnectionTakeover(upper)

    async with connect_to_handler(upgrade) as client:
        await client.stream.send_all(b"POST / HTTP/1.1\r\nHost: x\r\nUpgrade: tcp\r\nConnection: Upgrade\r\n\r\nab")
        await client.stream.send_all(b"cd")
        await client.stream.send_eof()
        got = b""
        while data := await client.stream.receive_some():
            got += data
    assert got == b"HTTP/1.1 101 UPGRADED\r\n\r\nABCD"


async def test_connections_past_the_limit_get_503() -> None:
    server = HttpServer(echo, HttpLimits(connections=1))
    async with trio.open_nursery() as nursery:
        clients = []
        for _ in range(2):
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(server.serve_connection, theirs)
            clients.append(Client(ours))
        statuses = [(await client.ask("GET", "/")).status for client in clients]
        assert sorted(statuses) == [200, 503]
        nursery.cancel_scope.cancel()


async def test_an_idle_connection_is_closed(autojump_clock: MockClock) -> None:
    async with connect_to_handler(echo) as client:
        assert (await client.ask("GET", "/")).status == 200
        assert await client.stream.receive_some() == b""
        assert trio.current_time() >= HttpLimits().idle_s


REQUESTS = (
    b"GET /v1.41/a?b=c HTTP/1.1\r\nHost: x\r\n\r\n",
    b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello",
    b"POST /a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    b"HEAD /a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
)


@pytest.mark.parametrize("seed", range(150))
async def test_fuzzed_requests_get_a_response_or_a_closed_connection(seed: int, autojump_clock: MockClock) -> None:
    """Send valid requests with some bytes changed, dropped or added, in chunks of random size."""
    chance = random.Random(seed)
    sent = bytearray(b"".join(chance.choices(REQUESTS, k=chance.randint(1, 5))))
    for _ in range(chance.choice((0, 1, 1, 3, 20))):
        at = chance.randrange(len(sent))
        sent[at : at + chance.randint(0, 3)] = chance.randbytes(chance.randint(0, 3))
    asked = 0

    async def count(request: HttpRequest) -> HandlerResult:
        nonlocal asked
        asked += 1
        return await echo(request)

    ours, theirs = trio.testing.memory_stream_pair()
    received = bytearray()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(HttpServer(count).serve_connection, theirs)

        async def read() -> None:
            while data := await ours.receive_some():
                received.extend(data)

        nursery.start_soon(read)
        while sent:
            size = chance.randint(1, 60)
            try:
                await ours.send_all(bytes(sent[:size]))
            except trio.BrokenResourceError:
                break
            del sent[:size]
        await ours.send_eof()
    answers = len(re.findall(rb"(?m)^HTTP/1.1 \d", received))
    assert answers in (asked, asked + 1)  # one extra response for a malformed request head
    assert b"500" not in received
