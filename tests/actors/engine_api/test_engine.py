"""Connections that are handed over to the engine, and the API versions that clients may use."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.engine_api.engine import (
    REMOTE_VERSIONS_LIFETIME_S,
    EngineBackend,
    RemoteEngineBackend,
    build_request_head,
)
from swarm.actors.engine_api.versions import API_VERSION_MAX, check_api_version
from swarm.http.values import (
    ConnectionTakeover,
    HandlerResult,
    HijackedConnection,
    HttpRejection,
    HttpRequest,
    text_response,
)
from tests.actors.engine_api.engines import FakeEngine, dial_no_engine, open_fake_engine, request
from tests.http.client import connect_to_handler


async def test_large_body_reaches_the_engine_and_the_response_reaches_the_client() -> None:
    async def load(request: HttpRequest) -> HandlerResult:
        body = await request.body.read(10_000_000)
        assert isinstance(body, bytes)
        return text_response(f"{request.version} {len(body)}")

    async with (
        open_fake_engine(FakeEngine({"/images/load": load})) as engine,
        connect_to_handler(engine.hand_over) as client,
    ):
        got = await client.ask("POST", "/v1.47/images/load", b"x" * 3_000_000)
    assert (got.status, got.body) == (200, b"(1, 41) 3000000")
    assert got.headers["connection"] == "close"  # the next request may be for a cluster route


async def test_request_to_another_node_is_sent_in_a_version_that_its_engine_accepts(
    mock_clock: trio.testing.MockClock,
) -> None:
    fake = FakeEngine({"/version": {"MinAPIVersion": "1.12"}}, "1.41")

    async def forward(version: str) -> str:
        async with connect_to_handler(engine.hand_over) as client:
            await client.ask("POST", f"/v{version}/exec/x/start", b"{}")
        return fake.asked[-1].removeprefix("POST /v").removesuffix("/exec/x/start")

    async with open_fake_engine(fake, RemoteEngineBackend) as engine:
        assert [await forward(version) for version in ("1.30", "1.47")] == ["1.30", "1.41"]
        fake.version, fake.answers["/version"] = "1.53", {"MinAPIVersion": "1.44"}  # upgraded to Engine 29.2
        mock_clock.jump(REMOTE_VERSIONS_LIFETIME_S)
        assert [await forward(version) for version in ("1.41", "1.47")] == ["1.44", "1.47"]
    assert fake.asked.count("GET /version") == 2


async def test_upgraded_connection_supports_half_close() -> None:
    """With `echo x | docker run -i ... cat`, the output arrives after the end of the input."""

    async def cat(connection: HijackedConnection) -> None:
        await connection.send_all(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        received = b""
        while data := await connection.receive_some():
            received += data
        await connection.send_all(received)
        await connection.send_eof()

    async def attach(request: HttpRequest) -> HandlerResult:
        assert "Upgrade" in request.header("Connection")
        return ConnectionTakeover(cat)

    async with (
        open_fake_engine(FakeEngine({"/containers/x/attach": attach})) as engine,
        connect_to_handler(engine.hand_over) as client,
    ):
        head = b"POST /containers/x/attach HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
        await client.stream.send_all(head + b"early ")
        await client.stream.send_all(b"late")
        await client.stream.send_eof()
        got = b""
        while data := await client.stream.receive_some():
            got += data
    assert got.endswith(b"\r\n\r\nearly late")


async def test_connection_is_closed_when_the_engine_refuses_an_upgrade() -> None:
    """Otherwise the client could reuse the connection, and its next request might be for a cluster route."""
    async with open_fake_engine(FakeEngine({})) as engine, connect_to_handler(engine.hand_over) as client:
        got = await client.ask("POST", "/exec/x/start", b"{}", ("Connection", "Upgrade"), ("Upgrade", "tcp"))
        assert (got.status, got.headers["connection"]) == (404, "close")
        assert await client.stream.receive_some() == b""


async def test_client_disconnect_closes_the_engines_response() -> None:
    ended = trio.Event()

    async def follow(connection: HijackedConnection) -> None:
        await connection.send_all(b"HTTP/1.1 200 OK\r\n\r\nline\n")
        assert await connection.receive_some() == b""
        ended.set()

    async def logs(request: HttpRequest) -> HandlerResult:
        return ConnectionTakeover(follow)

    async with open_fake_engine(FakeEngine({"/containers/x/logs": logs})) as engine:
        async with connect_to_handler(engine.hand_over) as client:
            await client.stream.send_all(b"GET /containers/x/logs HTTP/1.1\r\nHost: x\r\n\r\n")
            assert await client.stream.receive_some()
        await ended.wait()


async def test_engine_route_returns_404_without_an_engine() -> None:
    answer = await EngineBackend(dial_no_engine).hand_over(request("GET", "/containers/x/json"))
    assert isinstance(answer, HttpRejection)
    assert (answer.status, answer.text.startswith("not supported")) == (404, True)


def test_buffered_body_is_forwarded_with_a_content_length() -> None:
    asked = request("POST", "/networks/create", b"", ("Transfer-Encoding", "chunked"), ("Content-Type", "text/json"))
    head = build_request_head(asked, asked.target, b"four")
    assert head.splitlines() == [
        b"POST /networks/create HTTP/1.1",
        b"Content-Type: text/json",
        b"Connection: close",
        b"Content-Length: 4",
        b"",
    ]


@pytest.mark.parametrize(
    ("version", "says"), [((1, 11), "is too old"), ((1, 99), "is too new"), (API_VERSION_MAX, ""), (None, "")]
)
def test_unsupported_api_version_is_rejected_with_dockers_message(version: tuple[int, int] | None, says: str) -> None:
    refusal = check_api_version(version)
    assert (refusal is None) if not says else (refusal is not None and says in refusal.text)
