"""Checks that an engine restart in the middle of a response fails only that request, which is retried later."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.transfer import engine as module
from swarm.transfer.engine import LocalEngine, LoopbackRegistryLogin

BEGUN = b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n" + b'{"status": "Preparing"}\n'


@asynccontextmanager
async def open_disconnecting_engine(folder: Path, answer: bytes, then_s: float = 0) -> AsyncIterator[LocalEngine]:
    """Yield a client of a fake engine that sends `answer`, waits `then_s` seconds, and closes the connection."""
    listening = trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM)
    await listening.bind(str(folder / "engine"))
    listening.listen()

    async def serve(stream: trio.SocketStream) -> None:
        async with stream:
            if answer:
                await stream.receive_some()
                await stream.send_all(answer)
            await trio.sleep(then_s)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(listening)])
        yield LocalEngine(str(folder / "engine"))
        nursery.cancel_scope.cancel()


async def _push(engine: LocalEngine) -> None:
    async for _ in engine.push("127.0.0.1:5/app", "1", LoopbackRegistryLogin(5, "secret")):
        pass


async def _inspect(engine: LocalEngine) -> None:
    await engine.inspect_image("app:1")


async def _tag(engine: LocalEngine) -> None:
    await engine.tag("app:1", "x" * 4_000_000, "1")


@pytest.mark.parametrize(("ask", "answer"), [(_inspect, BEGUN), (_push, BEGUN), (_tag, b"")])
async def test_engine_disconnect_raises_engine_unavailable(
    tmp_path: Path, ask: Callable[[LocalEngine], Awaitable[None]], answer: bytes
) -> None:
    """The engine disconnects either during its response or while the request is being sent."""
    async with open_disconnecting_engine(tmp_path, answer) as engine:
        with pytest.raises(EngineUnavailable):
            await ask(engine)


@pytest.mark.parametrize("answer", [b"", BEGUN])
async def test_push_without_progress_times_out(tmp_path: Path, answer: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """A stalled push would block other pushes."""
    monkeypatch.setattr(module, "PROGRESS_TIMEOUT_S", 0.1)
    async with open_disconnecting_engine(tmp_path, answer, 60) as engine:
        with trio.fail_after(10), pytest.raises(EngineError, match="reported no progress for"):
            await _push(engine)


async def test_refused_events_count_as_none(tmp_path: Path) -> None:
    """A deploy would take the error for a missing image, and release the registry's instead of the local build."""
    async with open_disconnecting_engine(tmp_path, b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n") as engine:
        assert await engine.list_tag_events(1.0) == []
