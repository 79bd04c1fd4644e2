"""The values that handlers receive and return.

A handler returns a `Response`, or a `Refusal` to reject the request. With a `Takeover`, it takes over the connection:
the bytes after the request's head are no longer read as HTTP.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, Protocol, TypeAlias

from attrs import evolve, field, frozen

Headers: TypeAlias = tuple[tuple[str, str], ...]
"""Names and values in the order in which they are sent. Names are not case-sensitive."""
JSON_TYPE = "application/json"
TEXT_TYPE = "text/plain; charset=utf-8"
BODY_BYTES_MAX = 4 * 1024 * 1024
"""The default limit for a body that a handler reads."""


def header(headers: Headers, name: str) -> str:
    """A header's value; the values of a repeated one with commas between them. Empty when it is missing."""
    return ", ".join(value for key, value in headers if key.lower() == name.lower())


@frozen
class Refusal:
    """Rejects a request. `text` is shown to the client's user."""

    status: int
    text: str


class Body(Protocol):
    """A request's body. It is read from the connection when the handler asks for it, and only once."""

    async def read(self, limit: int = BODY_BYTES_MAX) -> bytes | Refusal:
        """The whole body. A `Refusal` if it is longer than `limit` bytes, arrives too slowly, or is malformed."""
        ...

    async def receive(self) -> bytes | Refusal:
        """The next part of a body of any length; empty at its end."""
        ...


@frozen
class ReadBody:
    """A `Body` that was read already, for handlers that forward a request."""

    data: bytes = field(default=b"", repr=False)

    async def read(self, limit: int = BODY_BYTES_MAX) -> bytes | Refusal:
        return self.data

    async def receive(self) -> bytes | Refusal:
        raise NotImplementedError("it was read as a whole")


@frozen
class HttpRequest:
    """One request, whose head has been read."""

    method: str
    """In capitals."""
    target: str
    """As the client sent it, with the query, and without a host."""
    path: str
    """The target's path, without a version. Still percent-encoded."""
    query: Mapping[str, tuple[str, ...]]
    """All values of each parameter, decoded."""
    headers: Headers
    body: Body
    version: tuple[int, int] | None = None
    """(1, 41) for a path that began with /v1.41."""
    parameters: Mapping[str, str] = field(factory=dict)
    """The parts of the path that its route names, decoded."""

    def header(self, name: str) -> str:
        return header(self.headers, name)

    def value(self, parameter: str, default: str = "") -> str:
        """The first value of a parameter of the query."""
        return self.query.get(parameter, (default,))[0]


@frozen
class Response:
    """An answer. Its length, `Date` and `Connection` are added by the server."""

    status: int = 200
    headers: Headers = ()
    body: bytes | AsyncGenerator[bytes, None] = field(default=b"", repr=False)
    """A generator's parts are sent as they are produced; the next one is requested after the last was sent. If the
    client leaves, the generator is closed early."""

    def with_headers(self, *headers: tuple[str, str]) -> Response:
        """The same response with more headers. Existing ones are not replaced."""
        present = {name.lower() for name, _ in self.headers}
        return evolve(self, headers=(*self.headers, *(each for each in headers if each[0].lower() not in present)))


class HijackedConnection(Protocol):
    """A connection that a handler has taken over. Both directions end separately."""

    async def receive_some(self, size_max: int | None = None) -> bytes:
        """The next bytes, beginning after the request's head; empty at the end."""
        ...

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send the data. Waits while the client does not read."""
        ...

    async def send_eof(self) -> None:
        """Close this direction. The client may still send."""
        ...


@frozen
class Takeover:
    """The handler takes over the connection, which is closed when `run` returns."""

    run: Callable[[HijackedConnection], Awaitable[None]]


Answer: TypeAlias = Response | Refusal | Takeover
Handler: TypeAlias = Callable[[HttpRequest], Awaitable[Answer]]


def json_response(value: Any, status: int = 200) -> Response:
    """A value as JSON, in one line."""
    body = json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"
    return Response(status, (("Content-Type", JSON_TYPE),), body)


def json_of(response: Response) -> Any:
    """The value in a response that `json_response` has made."""
    assert isinstance(response.body, bytes), "it is no stream"
    return json.loads(response.body)


def text_response(text: str, status: int = 200) -> Response:
    """A text, as it is."""
    return Response(status, (("Content-Type", TEXT_TYPE),), text.encode())


def refusal_response(refusal: Refusal) -> Response:
    """A refusal as `{"message": ...}`."""
    return json_response({"message": refusal.text}, refusal.status)
