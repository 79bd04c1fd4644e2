"""The types that HTTP handlers receive and return.

A handler returns a `Response`, or a `HttpRejection` to reject the request. By returning a `ConnectionTakeover`, it hijacks the
connection: the bytes after the request head are no longer parsed as HTTP.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, Protocol, TypeAlias

from attrs import evolve, field

from swarm.classes import frozen

Headers: TypeAlias = tuple[tuple[str, str], ...]
"""Header names and values, in the order in which they are sent. Names are case-insensitive."""
JSON_CONTENT_TYPE = "application/json"
TEXT_CONTENT_TYPE = "text/plain; charset=utf-8"
BODY_BYTES_MAX = 4 * 1024 * 1024
"""The default limit for a body that a handler reads."""


def get_header(headers: Headers, name: str) -> str:
    """Return a header's value, joining repeated headers with commas. Return an empty string if it is missing."""
    return ", ".join(value for key, value in headers if key.lower() == name.lower())


@frozen
class HttpRejection:
    """An error response that rejects a request. The client shows `text` to its user."""

    status: int
    text: str


class Body(Protocol):
    """A request body. It is read from the connection on demand, and only once."""

    async def read(self, limit: int = BODY_BYTES_MAX) -> bytes | HttpRejection:
        """Return the whole body, or a `HttpRejection` if it is longer than `limit` bytes, arrives too slowly or is malformed."""
        ...

    async def receive(self) -> bytes | HttpRejection:
        """Return the next chunk of a body of any length, or empty bytes at the end."""
        ...


@frozen
class BufferedBody:
    """A `Body` that has already been read, for handlers that forward a request."""

    data: bytes = field(default=b"", repr=False)

    async def read(self, limit: int = BODY_BYTES_MAX) -> bytes | HttpRejection:
        return self.data

    async def receive(self) -> bytes | HttpRejection:
        raise NotImplementedError("the body has already been read in full")


@frozen
class HttpRequest:
    """An HTTP request whose head has been read."""

    method: str
    """The request method, in upper case."""
    target: str
    """The request target as the client sent it, including the query but not the host."""
    path: str
    """The target's path without the version prefix, still percent-encoded."""
    query: Mapping[str, tuple[str, ...]]
    """The decoded values of each query parameter."""
    headers: Headers
    body: Body
    version: tuple[int, int] | None = None
    """The API version from the path prefix, such as (1, 41) for /v1.41."""
    parameters: Mapping[str, str] = field(factory=dict)
    """The decoded path parameters of the matched route."""

    def header(self, name: str) -> str:
        return get_header(self.headers, name)

    def get_query_value(self, parameter: str, default: str = "") -> str:
        """Return the first value of a query parameter."""
        return self.query.get(parameter, (default,))[0]


@frozen
class Response:
    """An HTTP response. The server adds the content length, `Date` and `Connection` headers."""

    status: int = 200
    headers: Headers = ()
    body: bytes | AsyncGenerator[bytes, None] = field(default=b"", repr=False)
    """The response body. A generator's chunks are sent as they are produced, and each is requested only after the
    previous one was sent. If the client disconnects, the generator is closed early.
    """

    def copy_with_headers(self, *headers: tuple[str, str]) -> Response:
        """Return a copy of the response with additional headers. Existing headers are not replaced."""
        existing_names = {name.lower() for name, _ in self.headers}
        return evolve(
            self, headers=(*self.headers, *(header for header in headers if header[0].lower() not in existing_names))
        )


class HijackedConnection(Protocol):
    """A connection that a handler has hijacked. Each direction is closed separately."""

    async def receive_some(self, size_max: int | None = None) -> bytes:
        """Return the next bytes after the request head, or empty bytes at the end."""
        ...

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data, blocking while the client is not reading."""
        ...

    async def send_eof(self) -> None:
        """Close the sending direction. The client may still send."""
        ...


@frozen
class ConnectionTakeover:
    """A handler result that hijacks the connection. The connection is closed when `run` returns."""

    run: Callable[[HijackedConnection], Awaitable[None]]


HandlerResult: TypeAlias = Response | HttpRejection | ConnectionTakeover
Handler: TypeAlias = Callable[[HttpRequest], Awaitable[HandlerResult]]


def json_response(value: Any, status: int = 200) -> Response:
    """Return a response that contains `value` as a single line of JSON."""
    body = json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"
    return Response(status, (("Content-Type", JSON_CONTENT_TYPE),), body)


def parse_json_response(response: Response) -> Any:
    """Return the value in a response that was built by `json_response`."""
    assert isinstance(response.body, bytes), "expected a non-streaming response body"
    return json.loads(response.body)


def text_response(text: str, status: int = 200) -> Response:
    """Return a plain text response."""
    return Response(status, (("Content-Type", TEXT_CONTENT_TYPE),), text.encode())


def rejection_to_response(rejection: HttpRejection) -> Response:
    """Convert a rejection to a JSON response of the form `{"message": ...}`."""
    return json_response({"message": rejection.text}, rejection.status)
