"""Talks to the Docker Engine behind the socket: sends it single requests, and hands entire connections over to it.

After a connection is handed over, its bytes are copied in both directions without limit, as attached terminals, builds
and image archives require. The engine gets `Connection: close`, because the client's next request on the same
connection may be for the cluster.
"""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Any, TypeAlias

import trio
from attrs import evolve, field

from swarm.actors.engine_api.versions import ApiVersion, format_api_version, parse_api_version
from swarm.classes import frozen
from swarm.http.client import HttpClientError, fetch, read_body
from swarm.http.values import (
    Body,
    BufferedBody,
    ConnectionTakeover,
    Handler,
    HandlerResult,
    Headers,
    HijackedConnection,
    HttpRejection,
    HttpRequest,
    Response,
    get_header,
)

CHUNK_BYTES = 64 * 1024
ENGINE_REQUEST_TIMEOUT_S = 10.0
REMOTE_VERSIONS_LIFETIME_S = 10.0
"""Seconds for which the API versions of another node's engine are cached. The engine may be upgraded at any time."""
NO_ENGINE_REJECTION = HttpRejection(404, "not supported: no Docker Engine is responding on this node")
"""The response when this node has no engine.

`docker inspect` only tries other kinds of objects after a 404, or after a message that starts with "not supported".
"""
CONNECTION_LOST_REJECTION = HttpRejection(503, "the Docker Engine on this node closed the connection")

HOP_BY_HOP_HEADERS = ("connection", "content-length", "date", "transfer-encoding")
"""Hop-by-hop headers, which apply to a single connection. The server sets its own."""
_EXEC_STARTED_HTTP_STATUSES = (b"101", b"200")
"""The statuses with which the engine starts an exec process, with and without an upgrade."""

EngineDialer: TypeAlias = Callable[[], Awaitable[trio.abc.HalfCloseableStream | None]]
"""A function that connects to the engine. It returns None if there is no engine or it does not respond."""


@frozen
class EngineResponse:
    """A fully read response from the Docker Engine."""

    status: int
    headers: Headers
    body: bytes = field(repr=False)

    @property
    def value(self) -> Any:
        """The body parsed as JSON, or None if it is not JSON."""
        try:
            return json.loads(self.body)
        except ValueError:
            return None

    def get_header(self, name: str) -> str:
        """Return a header's value, or "" if it is missing."""
        return get_header(self.headers, name)

    @property
    def response(self) -> Response:
        """The response to send to the client, without hop-by-hop headers."""
        headers = tuple((name, value) for name, value in self.headers if name.lower() not in HOP_BY_HOP_HEADERS)
        return Response(self.status, headers, self.body)


class EngineBackend:
    """An HTTP client and proxy for the Docker Engine that `dial` connects to."""

    def __init__(self, dial: EngineDialer) -> None:
        self._dial = dial
        self.api_version: ApiVersion | None = None
        """The newest API version that the engine supports, according to its last response."""

    async def ask(
        self,
        method: str,
        target: str,
        headers: Headers = (),
        body: bytes | AsyncIterable[bytes] = b"",
        timeout_s: float | None = ENGINE_REQUEST_TIMEOUT_S,
    ) -> EngineResponse | HttpRejection:
        """Send one request and read the whole response. A `timeout_s` of None disables the timeout."""
        with trio.move_on_after(math.inf if timeout_s is None else timeout_s):
            response = await self.open(method, target, headers, body)
            if isinstance(response, HttpRejection):
                return response
            try:
                return EngineResponse(response.status, response.headers, await read_body(response))
            except HttpClientError as error:
                return HttpRejection(502, f"cannot read the response of the Docker Engine on this node: {error}")
        return HttpRejection(504, f"the Docker Engine on this node did not respond within {timeout_s:g} s")

    async def get_json(self, target: str) -> Any:
        """Send a GET request and return the parsed JSON, or None unless the status is 200."""
        got = await self.ask("GET", target)
        return got.value if isinstance(got, EngineResponse) and got.status == 200 else None

    async def open(
        self, method: str, target: str, headers: Headers = (), body: bytes | AsyncIterable[bytes] = b""
    ) -> Response | HttpRejection:
        """Send one request and return the response, whose body is streamed as it arrives."""
        stream = await self._dial()
        if stream is None:
            return NO_ENGINE_REJECTION
        try:
            response = await fetch(stream, method, target, headers, body)
        except (HttpClientError, trio.BrokenResourceError):
            return CONNECTION_LOST_REJECTION
        self.api_version = parse_api_version(get_header(response.headers, "Api-Version")) or self.api_version
        return response

    async def negotiate_target(self, request: HttpRequest) -> str:
        """Return the request target, adjusted to an API version that the engine supports."""
        if request.version is None:
            return request.target
        version = await self._negotiate_version(request.version)
        return request.target.replace(format_api_version(request.version), format_api_version(version), 1)

    async def _negotiate_version(self, version: ApiVersion) -> ApiVersion:
        """Return the API version in which to forward a request. If the engine's version is not known yet, ping it first.

        A version that is too old is kept. The client has been told this engine's minimum, so the engine refuses it.
        """
        if self.api_version is None:
            await self.ask("GET", "/_ping")
        return min(version, self.api_version or version)

    async def route_create_request(
        self, request: HttpRequest, cluster_handler: Handler, is_cluster_request: Callable[[dict[str, Any]], bool]
    ) -> HandlerResult:
        """Route a create request. Send it to `cluster_handler` if `is_cluster_request` returns True for its JSON body,
        and to the engine otherwise.
        """
        body = await request.body.read()
        if isinstance(body, HttpRejection):
            return body
        try:
            body_json = json.loads(body or b"{}")
        except (ValueError, RecursionError):
            body_json = None  # let the engine report the malformed body
        if isinstance(body_json, dict) and is_cluster_request(body_json):
            return await cluster_handler(evolve(request, body=BufferedBody(body)))
        return await self.hand_over(request, body)

    async def hand_over(self, request: HttpRequest, body: bytes | None = None) -> HandlerResult:
        """Hand the client's connection over to the engine. `body` is the request body if it has already been read."""
        target = await self.negotiate_target(request)
        stream = await self._dial()
        if stream is None:
            return NO_ENGINE_REJECTION

        async def proxy_connection(client: HijackedConnection) -> None:
            async with stream:
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await stream.send_all(build_request_head(request, target, body) + (body or b""))
                    await _splice(client, stream, is_upgraded=_is_upgrade(request))

        return ConnectionTakeover(proxy_connection)

    async def forward(self, request: HttpRequest, *, has_stdin: bool = False) -> HandlerResult:
        """Forward a rebuilt request to the engine. Unlike `hand_over`, discard any further bytes from the client.

        With `has_stdin`, the further bytes are the input of an exec process and are forwarded too. Forwarding starts
        only after the engine has accepted the request, so the engine can never parse them as another request.
        """
        body = await request.body.read()
        if isinstance(body, HttpRejection):
            return body
        target = await self.negotiate_target(request)
        stream = await self._dial()
        if stream is None:
            return NO_ENGINE_REJECTION

        async def proxy_connection(client: HijackedConnection) -> None:
            async with stream:
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await stream.send_all(build_request_head(request, target, body) + body)
                    is_attached = (
                        has_stdin and await _relay_response_status(stream, client) in _EXEC_STARTED_HTTP_STATUSES
                    )
                    source = client if is_attached else _InputDiscardingConnection(client)
                    await _splice(source, stream, is_upgraded=is_attached and _is_upgrade(request))

        return ConnectionTakeover(proxy_connection)

    async def upload(self, request: HttpRequest, archive: Body) -> HandlerResult:
        """Send a rebuilt request to the engine with a tar archive as its body. The archive is re-framed into new
        chunks, so the client's own framing is not forwarded.
        """

        async def read_chunks() -> AsyncGenerator[bytes, None]:
            while part := await archive.receive():
                if isinstance(part, HttpRejection):
                    raise HttpClientError(part.text)
                yield part

        headers = (("Content-Type", "application/x-tar"),)
        async with aclosing(read_chunks()) as chunks:
            got = await self.ask(request.method, await self.negotiate_target(request), headers, chunks, timeout_s=None)
        return got.response if isinstance(got, EngineResponse) else got


class RemoteEngineBackend(EngineBackend):
    """The backend for another node's engine, whose range of API versions the client does not know.

    A client negotiates its version with this node's engine. The other engine may not accept it: Engine 24 offers at
    most API 1.43, and Engines 29.0 to 29.2 require 1.44. The version is therefore raised as well as lowered.
    """

    def __init__(self, dial: EngineDialer) -> None:
        super().__init__(dial)
        self._api_version_min: ApiVersion | None = None
        self._versions_expire_at = -math.inf

    async def _negotiate_version(self, version: ApiVersion) -> ApiVersion:
        if trio.current_time() >= self._versions_expire_at:
            # Unlike `/_ping`, this also reports the minimum. The maximum is in the header of every response.
            about = await self.get_json("/version")
            if isinstance(about, dict):
                self._api_version_min = parse_api_version(str(about.get("MinAPIVersion")))
                self._versions_expire_at = trio.current_time() + REMOTE_VERSIONS_LIFETIME_S
        return max(min(version, self.api_version or version), self._api_version_min or (0, 0))


@frozen
class _InputDiscardingConnection:
    """A client connection that discards all input except EOF. The engine needs the EOF to end its streams."""

    client: HijackedConnection

    async def receive_some(self, size_max: int | None = None) -> bytes:
        while await self.client.receive_some(size_max):
            pass
        return b""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self.client.send_all(data)

    async def send_eof(self) -> None:
        await self.client.send_eof()


async def _relay_response_status(engine: trio.abc.HalfCloseableStream, client: HijackedConnection) -> bytes:
    """Copy the start of the engine's response to the client, and return its status code."""
    start = b""
    while len(start) < len(b"HTTP/1.1 200") and (data := await engine.receive_some(CHUNK_BYTES)):
        start += data
    await client.send_all(start)
    return start.partition(b" ")[2][:3]


def build_request_head(request: HttpRequest, target: str, body: bytes | None = None) -> bytes:
    """Build the request line and headers to send to the engine. If `body` is given, its length replaces the client's.

    The engine is told to close the connection after its response, even if it refuses an upgrade.
    """
    dropped = {"connection"}
    if body is not None:
        dropped |= {"content-length", "transfer-encoding", "expect"}
    lines = [f"{request.method} {target} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in request.headers if name.lower() not in dropped]
    lines.append("Connection: Upgrade, close" if _is_upgrade(request) else "Connection: close")
    if body is not None:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1")


def _is_upgrade(request: HttpRequest) -> bool:
    return bool(request.header("Upgrade"))


async def _splice(client: HijackedConnection, engine: trio.abc.HalfCloseableStream, *, is_upgraded: bool) -> None:
    """Copy bytes between the client and the engine in both directions. Each direction can be closed independently of
    the other.

    A plain response is complete when the engine closes its side. After an upgrade (`is_upgraded`), the client may keep
    sending.
    """
    async with trio.open_nursery() as nursery:

        async def copy_to_client() -> None:
            await _copy_until_eof(engine, client)
            if not is_upgraded:
                nursery.cancel_scope.cancel()

        nursery.start_soon(copy_to_client)
        nursery.start_soon(_copy_until_eof, client, engine)


async def _copy_until_eof(
    source: HijackedConnection | trio.abc.HalfCloseableStream, target: HijackedConnection | trio.abc.HalfCloseableStream
) -> None:
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        while data := await source.receive_some(CHUNK_BYTES):
            await target.send_all(data)
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        await target.send_eof()
