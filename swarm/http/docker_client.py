"""A streaming client for the Docker Engine API, shared by the Docker executor and the transfer process.

The `docker` package blocks, so each of its calls occupies a thread and cannot be cancelled. This client runs on the event loop
and opens one connection per request. It knows the API's conventions for errors and JSON, but none of its endpoints.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any

import trio

from swarm.classes import frozen
from swarm.http.client import HttpClientError, fetch, read_body
from swarm.http.values import Headers, Response

_JSON_HEADERS: Headers = (("Content-Type", "application/json"),)


class EngineError(Exception):
    """The engine refused a request. The text is the engine's own message."""

    def __init__(self, text: str, status: int | None = None) -> None:
        super().__init__(text)
        self.status = status
        """The HTTP status code, if the engine reported the error in an HTTP response."""


class EngineUnavailable(EngineError):
    """The engine is unreachable, or did not send a valid response. The request may still have taken effect."""


@frozen
class DockerClient:
    """Sends requests to one engine. Every method raises `EngineError` or its subclass `EngineUnavailable`."""

    connect: Callable[[], Awaitable[trio.abc.Stream]]
    """Opens a new connection. An `OSError` becomes `EngineUnavailable`; other exceptions pass through."""

    async def open(
        self, method: str, target: str, headers: Headers = (), body: bytes | AsyncIterable[bytes] = b""
    ) -> Response:
        """Send a request and return the successful response without reading its body. A non-empty request `body` must
        be JSON, unless it is streamed.
        """
        with _translate_connection_errors():
            headers = (*_JSON_HEADERS, *headers) if body and isinstance(body, bytes) else headers
            response = await fetch(await self.connect(), method, target, headers, body)
            if response.status >= 300:
                raise EngineError(parse_error_message(await read_body(response)), response.status)
            return response

    async def call(self, method: str, target: str, headers: Headers = (), body: Any = None, *, timeout_s: float) -> Any:
        """Send `body` as JSON and return the decoded response, or None if the response is empty."""
        with trio.move_on_after(timeout_s), _translate_connection_errors():
            response = await self.open(method, target, headers, b"" if body is None else json.dumps(body).encode())
            data = await read_body(response)
            return _parse_json(data) if data else None
        raise EngineUnavailable(f"the Docker Engine did not answer within {timeout_s:g} s")

    async def stream_progress(
        self,
        method: str,
        target: str,
        headers: Headers = (),
        body: bytes | AsyncIterable[bytes] = b"",
        *,
        idle_timeout_s: float,
    ) -> AsyncGenerator[dict[str, Any], None]:
        """Yield the progress messages of a push, a pull or a load, which arrive as one JSON object per line."""
        with _translate_connection_errors():
            with _fail_if_idle(idle_timeout_s):
                response = await self.open(method, target, headers, body)
            assert not isinstance(response.body, bytes), "expected a streamed response body"
            partial_line = b""
            async with aclosing(response.body) as chunks:
                while True:
                    # The timeout covers only the read: a cancel scope must not span a `yield`.
                    with _fail_if_idle(idle_timeout_s):
                        chunk = await anext(chunks, None)
                    if chunk is None:
                        return
                    *lines, partial_line = (partial_line + chunk).split(b"\n")
                    for line in filter(bytes.strip, lines):
                        message: dict[str, Any] = _parse_json(line)
                        # The status 200 has already been sent, so the engine reports a failure in the stream.
                        if "error" in message:
                            raise EngineError(str(message["error"]))
                        yield message


def parse_error_message(body: bytes, default: str = "") -> str:
    """Return the `message` of a JSON error response. Fall back to `default`, or else to the whole body."""
    try:
        return str(json.loads(body)["message"])
    except (ValueError, KeyError, TypeError):
        return default or body.decode("utf-8", "replace").strip()


def _parse_json(data: bytes) -> Any:
    try:
        return json.loads(data)
    except (ValueError, RecursionError):
        raise EngineUnavailable(f"the Docker Engine returned {data[:80]!r}, which is not JSON") from None


@contextmanager
def _fail_if_idle(timeout_s: float) -> Iterator[None]:
    with trio.move_on_after(timeout_s) as scope:
        yield
    if scope.cancelled_caught:
        raise EngineError(f"the Docker Engine reported no progress for {timeout_s / 60:g} minutes")


@contextmanager
def _translate_connection_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise EngineUnavailable(f"cannot connect to the Docker Engine: {error}") from None
    except HttpClientError as error:
        raise EngineUnavailable(f"the request to the Docker Engine failed: {error}") from None
