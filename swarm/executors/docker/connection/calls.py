"""Makes engine requests without the SDK, for long-lived bidirectional streams: exec processes and archives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from typing import Any, TypeAlias

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.http.docker_client import DockerClient, EngineError, EngineUnavailable, parse_error_message
from swarm.http.values import Response, get_header

RECEIVE_CHUNK_BYTES = 64 * 1024
RESPONSE_HEADER_BYTES_MAX = 64 * 1024
RESPONSE_TIMEOUT_S = 60.0
CONNECTION_CLOSED_MESSAGE = "the Docker Engine closed the connection"

Dial: TypeAlias = Callable[[], Awaitable[trio.abc.HalfCloseableStream | None]]
"""A function that opens a connection to the engine, or returns None if it cannot."""


@define(eq=False)
class RawEngineClient:
    """A minimal HTTP client for the engine that `dial` connects to."""

    dial: Dial

    async def ask(self, method: str, target: str, body: Any = None) -> Any:
        """Send a request and return the parsed JSON response, or None if the response has no body."""
        with _translate_engine_errors():
            return await DockerClient(self._open_connection).call(
                method, target, body=body, timeout_s=RESPONSE_TIMEOUT_S
            )

    async def open(self, method: str, target: str, body: bytes = b"") -> Response:
        """Send a request and return a response with a streaming body. Raises `ExecutorError` if the engine rejects the
        request.
        """
        with _translate_engine_errors():
            return await DockerClient(self._open_connection).open(method, target, body=body)

    async def hijack(
        self, method: str, target: str, head: tuple[str, ...], body: bytes = b""
    ) -> HijackedEngineConnection:
        """Send the request headers and return the raw connection. The caller then uses the connection to send the
        request body, or as an upgraded stream.
        """
        stream = await self._open_connection()
        lines = (f"{method} {target} HTTP/1.1", "Host: localhost", *head, "", "")
        async with AsyncExitStack() as cleanup:
            cleanup.push_async_callback(trio.aclose_forcefully, stream)
            try:
                await stream.send_all("\r\n".join(lines).encode() + body)
            except trio.BrokenResourceError:
                raise TemporaryError(CONNECTION_CLOSED_MESSAGE) from None
            cleanup.pop_all()
        return HijackedEngineConnection(stream)

    async def _open_connection(self) -> trio.abc.HalfCloseableStream:
        stream = await self.dial()
        if stream is None:
            raise TemporaryError("the Docker Engine is not responding, or accepts only TLS connections")
        return stream


def format_engine_refusal(body: bytes) -> str:
    """Return an error message built from the body of the engine's error response."""
    return f"the Docker Engine refused: {parse_error_message(body)}"


@contextmanager
def _translate_engine_errors() -> Iterator[None]:
    """Convert the `DockerClient` errors raised in the block to executor errors."""
    try:
        yield
    except EngineUnavailable as error:
        raise TemporaryError(str(error)) from None
    except EngineError as error:
        raise ExecutorError(f"the Docker Engine refused: {error}") from None


@define(eq=False)
class HijackedEngineConnection:
    """An HTTP connection that has been hijacked for use as a raw stream."""

    stream: trio.abc.HalfCloseableStream
    _head: bytes = field(default=b"", repr=False)
    early: bytes = field(default=b"", repr=False)
    """The bytes that were received after the response headers and have not been consumed yet."""

    def fileno(self) -> int | None:
        """Return the connection's file descriptor, or None if the stream is not a plain socket."""
        return self.stream.socket.fileno() if isinstance(self.stream, trio.SocketStream) else None

    async def read_head(self) -> int:
        """Read the response headers and return the status code. Any bytes after the headers are kept for the next
        `receive`.
        """
        data = b""
        while b"\r\n\r\n" not in data:
            part = await self.receive()
            data += part
            if not part or len(data) > RESPONSE_HEADER_BYTES_MAX:
                raise TemporaryError(CONNECTION_CLOSED_MESSAGE)
        self._head, _, self.early = data.partition(b"\r\n\r\n")
        try:
            return int(self._head.split()[1])
        except (IndexError, ValueError):
            raise TemporaryError(f"the Docker Engine returned {self._head[:80]!r}, which is not HTTP") from None

    def get_header(self, name: str) -> str:
        lines = self._head.decode("latin-1").split("\r\n")
        fields = (line.partition(":") for line in lines[1:])
        return get_header(tuple((key, value.strip()) for key, _, value in fields), name)

    async def receive(self) -> bytes:
        """Return the next chunk of data, or empty bytes at the end of the stream."""
        early, self.early = self.early, b""
        if early:
            return early
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            return bytes(await self.stream.receive_some(RECEIVE_CHUNK_BYTES))
        return b""

    async def read_to_end(self) -> bytes:
        """Read and return the response's body. After a body of known length, the engine may keep the connection open."""
        data, length = b"", self.get_header("Content-Length")
        while not (length.isdecimal() and len(data) >= int(length)) and (part := await self.receive()):
            data += part
        return data
