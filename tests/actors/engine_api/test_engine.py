"""Connections that are handed over to the engine, and the versions that clients are offered."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.engine_api.engine import EngineBackend, head_for_engine
from swarm.actors.engine_api.versions import HIGHEST, wrong_version
from swarm.http.values import Answer, HijackedConnection, HttpRequest, Refusal, Takeover, text_response
from tests.actors.engine_api.engines import FakeEngine, engine_of, no_engine, request
from tests.http.client import connected


async def test_a_body_of_any_length_reaches_the_engine_and_its_answer_the_client() -> None:
    async def load(request: HttpRequest) -> Answer:
        body = await request.body.read(10_000_000)
        assert isinstance(body, bytes)
        return text_response(f"{request.version} {len(body)}")

    async with engine_of(FakeEngine({"/images/load": load})) as engine, connected(engine.hand_over) as client:
        got = await client.ask("POST", "/v1.47/images/load", b"x" * 3_000_000)
    assert (got.status, got.body) == (200, b"(1, 41) 3000000")
    assert got.headers["connection"] == "close"  # the next request may be the cluster's


async def test_after_an_upgrade_each_side_ends_alone() -> None:
    """`echo x | docker run -i ... cat`: the answer comes after the end of the input."""

    async def cat(connection: HijackedConnection) -> None:
        await connection.send_all(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        received = b""
        while data := await connection.receive_some():
            received += data
        await connection.send_all(received)
        await connection.send_eof()

    async def attach(request: HttpRequest) -> Answer:
        assert "Upgrade" in request.header("Connection")
        return Takeover(cat)

    async with engine_of(FakeEngine({"/containers/x/attach": attach})) as engine, connected(engine.hand_over) as client:
        head = b"POST /containers/x/attach HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
        await client.stream.send_all(head + b"early ")
        await client.stream.send_all(b"late")
        await client.stream.send_eof()
        got = b""
        while data := await client.stream.receive_some():
            got += data
    assert got.endswith(b"\r\n\r\nearly late")


async def test_a_connection_ends_when_the_engine_refuses_an_upgrade() -> None:
    """The client may use it again, and its next request may be the cluster's."""
    async with engine_of(FakeEngine({})) as engine, connected(engine.hand_over) as client:
        got = await client.ask("POST", "/exec/x/start", b"{}", ("Connection", "Upgrade"), ("Upgrade", "tcp"))
        assert (got.status, got.headers["connection"]) == (404, "close")
        assert await client.stream.receive_some() == b""


async def test_a_client_that_leaves_ends_the_engines_answer() -> None:
    ended = trio.Event()

    async def follow(connection: HijackedConnection) -> None:
        await connection.send_all(b"HTTP/1.1 200 OK\r\n\r\nline\n")
        assert await connection.receive_some() == b""
        ended.set()

    async def logs(request: HttpRequest) -> Answer:
        return Takeover(follow)

    async with engine_of(FakeEngine({"/containers/x/logs": logs})) as engine:
        async with connected(engine.hand_over) as client:
            await client.stream.send_all(b"GET /containers/x/logs HTTP/1.1\r\nHost: x\r\n\r\n")
            assert await client.stream.receive_some()
        await ended.wait()


async def test_without_an_engine_a_client_may_look_on() -> None:
    answer = await EngineBackend(no_engine).hand_over(request("GET", "/containers/x/json"))
    assert isinstance(answer, Refusal)
    assert (answer.status, answer.text.startswith("not supported")) == (404, True)


def test_a_body_that_was_read_gets_its_length_stated() -> None:
    asked = request("POST", "/networks/create", b"", ("Transfer-Encoding", "chunked"), ("Content-Type", "text/json"))
    head = head_for_engine(asked, (1, 41), b"four")
    assert head.splitlines() == [
        b"POST /networks/create HTTP/1.1",
        b"Content-Type: text/json",
        b"Connection: close",
        b"Content-Length: 4",
        b"",
    ]


@pytest.mark.parametrize(
    ("version", "says"), [((1, 11), "is too old"), ((1, 99), "is too new"), (HIGHEST, ""), (None, "")]
)
def test_a_version_out_of_range_is_refused_in_dockers_words(version: tuple[int, int] | None, says: str) -> None:
    refusal = wrong_version(version)
    assert (refusal is None) if not says else (refusal is not None and says in refusal.text)
