"""Calls of the engine without the SDK, for what lasts and goes in both directions: programs in containers, and archives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any, TypeAlias

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.http.docker_client import DockerClient, EngineError, EngineUnavailable, parse_error_message
from swarm.http.values import Response, header

PART_BYTES = 64 * 1024
HEAD_BYTES_MAX = 64 * 1024
ANSWER_S = 60.0
CLOSED = "the Docker Engine closed the connection"

Dial: TypeAlias = Callable[[], Awaitable[trio.abc.HalfCloseableStream | None]]
"""Connects to the engine; None when that is impossible."""


@define(eq=False)
class EngineCalls:
    """Calls of the engine that `dial` reaches."""

    dial: Dial

    async def ask(self, method: str, target: str, body: Any = None) -> Any:
        """The JSON value of an answer; None if it has no body."""
        with _translate_engine_errors():
            return await DockerClient(self._connection).call(method, target, body=body, timeout_s=ANSWER_S)

    async def open(self, method: str, target: str, body: bytes = b"") -> Response:
        """An answer whose body is read as it arrives. Raises `ExecutorError` for a refusal."""
        with _translate_engine_errors():
            return await DockerClient(self._connection).open(method, target, body=body)

    async def hijack(self, method: str, target: str, head: tuple[str, ...], body: bytes = b"") -> Hijacked:
        """A connection on which the request's body, or an upgraded stream, follows."""
        stream = await self._connection()
        lines = (f"{method} {target} HTTP/1.1", "Host: localhost", *head, "", "")
        async with AsyncExitStack() as given_up:
            given_up.push_async_callback(trio.aclose_forcefully, stream)
            try:
                await stream.send_all("\r\n".join(lines).encode() + body)
            except trio.BrokenResourceError:
                raise TemporaryError(CLOSED) from None
            given_up.pop_all()
        return Hijacked(stream)

    async def _connection(self) -> trio.abc.HalfCloseableStream:
        stream = await self.dial()
        if stream is None:
            raise TemporaryError("the Docker Engine does not answer, or only over TLS")
        return stream


def refusal(body: bytes) -> str:
    """The engine's words."""
    return f"the Docker Engine refused: {parse_error_message(body)}"


@contextmanager
def _translate_engine_errors() -> Iterator[None]:
    """Convert the errors of `DockerClient` to those that executors raise."""
    try:
        yield
    except EngineUnavailable as error:
        raise TemporaryError(str(error)) from None
    except EngineError as error:
        raise ExecutorError(f"the Docker Engine refused: {error}") from None


@define(eq=False)
class Hijacked:
    """A connection that was taken from HTTP."""

    stream: trio.abc.HalfCloseableStream
    _head: bytes = field(default=b"", repr=False)
    early: bytes = field(default=b"", repr=False)
    """What came with the head."""

    def fileno(self) -> int | None:
        """The connection's descriptor; None for one that is not a socket of this process."""
        return self.stream.socket.fileno() if isinstance(self.stream, trio.SocketStream) else None

    async def head(self) -> int:
        """The answer's status. What came behind its head is read next."""
        data = b""
        while b"\r\n\r\n" not in data:
            part = await self.receive()
            data += part
            if not part or len(data) > HEAD_BYTES_MAX:
                raise TemporaryError(CLOSED)
        self._head, _, self.early = data.partition(b"\r\n\r\n")
        try:
            return int(self._head.split()[1])
        except (IndexError, ValueError):
            raise TemporaryError(f"the Docker Engine answered {self._head[:80]!r}, which is not HTTP") from None

    def header(self, name: str) -> str:
        lines = self._head.decode("latin-1").split("\r\n")
        fields = (line.partition(":") for line in lines[1:])
        return header(tuple((key, value.strip()) for key, _, value in fields), name)

    async def receive(self) -> bytes:
        """The next bytes; empty at the end."""
        early, self.early = self.early, b""
        if early:
            return early
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            return bytes(await self.stream.receive_some(PART_BYTES))
        return b""

    async def rest(self) -> bytes:
        """Everything up to the end."""
        data = b""
        while part := await self.receive():
            data += part
        return data
