"""The container engine behind the socket: requests single answers from it, and hands whole connections over to it.

After a connection was handed over, its bytes are copied in both directions without a limit, as attached terminals,
builds and image archives require. The engine gets `Connection: close`, because the client's next request on the same
connection may be one for the cluster.
"""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Any, TypeAlias

import trio
from attrs import evolve, field, frozen

from swarm.actors.engine_api.versions import Version, read_version, version_text
from swarm.http.client import BadAnswer, fetch, read
from swarm.http.values import (
    Answer,
    Body,
    Handler,
    Headers,
    HijackedConnection,
    HttpRequest,
    ReadBody,
    Refusal,
    Response,
    Takeover,
    header,
)

CHUNK_BYTES = 64 * 1024
ASK_TIMEOUT_S = 10.0
NO_ENGINE = Refusal(404, "not supported: no Docker Engine answers on this node")
"""`docker inspect` tries other kinds of objects only after a 404, or a message with these first two words."""
LOST = Refusal(503, "the Docker Engine of this node ended the connection")

HOP_HEADERS = ("connection", "content-length", "date", "transfer-encoding")
"""Headers that belong to one connection. The server sets its own."""
_ATTACHED = (b"101", b"200")
"""The statuses with which the engine starts an exec process, with and without an upgrade."""

Dial: TypeAlias = Callable[[], Awaitable[trio.abc.HalfCloseableStream | None]]
"""Connects to the engine; None when there is none, or it does not answer."""


@frozen
class Got:
    """A complete answer of the engine."""

    status: int
    headers: Headers
    body: bytes = field(repr=False)

    @property
    def value(self) -> Any:
        """The JSON value. None if the answer is not JSON."""
        try:
            return json.loads(self.body)
        except ValueError:
            return None

    def header(self, name: str) -> str:
        """A header's value; empty when it is missing."""
        return header(self.headers, name)

    @property
    def response(self) -> Response:
        """The same for the client."""
        kept = tuple((name, value) for name, value in self.headers if name.lower() not in HOP_HEADERS)
        return Response(self.status, kept, self.body)


class EngineBackend:
    """The engine that `dial` reaches."""

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self.speaks: Version | None = None
        """The newest version of the API that the engine supports, from its last answer."""

    async def ask(
        self,
        method: str,
        target: str,
        headers: Headers = (),
        body: bytes | AsyncIterable[bytes] = b"",
        timeout_s: float | None = ASK_TIMEOUT_S,
    ) -> Got | Refusal:
        """The complete answer to one request. `timeout_s` is None for no limit."""
        with trio.move_on_after(math.inf if timeout_s is None else timeout_s):
            response = await self.open(method, target, headers, body)
            if isinstance(response, Refusal):
                return response
            try:
                return Got(response.status, response.headers, await read(response))
            except BadAnswer as error:
                return Refusal(502, f"the Docker Engine of this node: {error}")
        return Refusal(504, f"the Docker Engine of this node did not answer within {timeout_s:g} s")

    async def get(self, target: str) -> Any:
        """The JSON value at this target; None unless the engine has it."""
        got = await self.ask("GET", target)
        return got.value if isinstance(got, Got) and got.status == 200 else None

    async def open(
        self, method: str, target: str, headers: Headers = (), body: bytes | AsyncIterable[bytes] = b""
    ) -> Response | Refusal:
        """The answer to one request, with a body that is read as it arrives."""
        stream = await self._dial()
        if stream is None:
            return NO_ENGINE
        try:
            response = await fetch(stream, method, target, headers, body)
        except (BadAnswer, trio.BrokenResourceError):
            return LOST
        self.speaks = read_version(header(response.headers, "Api-Version")) or self.speaks
        return response

    async def target(self, request: HttpRequest) -> str:
        """The request's target, in a version that the engine supports. Asks the engine for its newest one if that is
        unknown."""
        if self.speaks is None and request.version is not None:
            await self.ask("GET", "/_ping")
        return target_for_engine(request, self.speaks)

    async def create(
        self, request: HttpRequest, cluster: Handler, is_clusters: Callable[[dict[str, Any]], bool]
    ) -> Answer:
        """Have `cluster` create what is the cluster's, by the request's body, and the engine all else."""
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        try:
            asked = json.loads(body or b"{}")
        except (ValueError, RecursionError):
            asked = None  # the engine says what is wrong with it
        if isinstance(asked, dict) and is_clusters(asked):
            return await cluster(evolve(request, body=ReadBody(body)))
        return await self.hand_over(request, body)

    async def hand_over(self, request: HttpRequest, body: bytes | None = None) -> Answer:
        """Let the engine answer this request. `body` is the request's body if it was read already."""
        await self.target(request)
        stream = await self._dial()
        if stream is None:
            return NO_ENGINE

        async def run(client: HijackedConnection) -> None:
            async with stream:
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await stream.send_all(head_for_engine(request, self.speaks, body) + (body or b""))
                    await _join(client, stream, both=_is_upgrade(request))

        return Takeover(run)

    async def forward(self, request: HttpRequest, *, has_stdin: bool = False) -> Answer:
        """Let the engine answer a request that was rebuilt here. Unlike `hand_over`, withhold what the client sends next.

        With `has_stdin`, those bytes are the input of an exec process. They are copied only after the engine has accepted
        the request, so that it can never parse them as another one.
        """
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        await self.target(request)
        stream = await self._dial()
        if stream is None:
            return NO_ENGINE

        async def run(client: HijackedConnection) -> None:
            async with stream:
                with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await stream.send_all(head_for_engine(request, self.speaks, body) + body)
                    is_attached = has_stdin and await _relay_status(stream, client) in _ATTACHED
                    source = client if is_attached else _Muted(client)
                    await _join(source, stream, both=is_attached and _is_upgrade(request))

        return Takeover(run)

    async def upload(self, request: HttpRequest, archive: Body) -> Answer:
        """Send a rebuilt request with a tar archive as its body, in chunks that are framed here."""

        async def read_chunks() -> AsyncGenerator[bytes, None]:
            while part := await archive.receive():
                if isinstance(part, Refusal):
                    raise BadAnswer(part.text)
                yield part

        headers = (("Content-Type", "application/x-tar"),)
        async with aclosing(read_chunks()) as chunks:
            got = await self.ask(request.method, await self.target(request), headers, chunks, timeout_s=None)
        return got.response if isinstance(got, Got) else got


@frozen
class _Muted:
    """A client's connection from which only the end of the input is passed on, since that ends the engine's streams."""

    client: HijackedConnection

    async def receive_some(self, size_max: int | None = None) -> bytes:
        while await self.client.receive_some(size_max):
            pass
        return b""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self.client.send_all(data)

    async def send_eof(self) -> None:
        await self.client.send_eof()


async def _relay_status(engine: trio.abc.HalfCloseableStream, client: HijackedConnection) -> bytes:
    """Copy the beginning of the engine's answer to the client, and return its status code."""
    start = b""
    while len(start) < len(b"HTTP/1.1 200") and (data := await engine.receive_some(CHUNK_BYTES)):
        start += data
    await client.send_all(start)
    return start.partition(b" ")[2][:3]


def target_for_engine(request: HttpRequest, speaks: Version | None) -> str:
    """The request's target. A version that is newer than the engine's becomes the engine's."""
    if request.version is None or speaks is None or request.version <= speaks:
        return request.target
    return request.target.replace(version_text(request.version), version_text(speaks), 1)


def head_for_engine(request: HttpRequest, speaks: Version | None, body: bytes | None = None) -> bytes:
    """The request's head as the engine gets it. With `body`, its length is stated in place of the client's.

    The engine has to close the connection after its answer, also if it refuses an upgrade.
    """
    dropped = {"connection"}
    if body is not None:
        dropped |= {"content-length", "transfer-encoding", "expect"}
    lines = [f"{request.method} {target_for_engine(request, speaks)} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in request.headers if name.lower() not in dropped]
    lines.append("Connection: Upgrade, close" if _is_upgrade(request) else "Connection: close")
    if body is not None:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1")


def _is_upgrade(request: HttpRequest) -> bool:
    return bool(request.header("Upgrade"))


async def _join(client: HijackedConnection, engine: trio.abc.HalfCloseableStream, *, both: bool) -> None:
    """Copy bytes in both directions, which end separately. When the engine ends its side, a plain answer is complete;
    after an upgrade, the client may still send."""
    async with trio.open_nursery() as nursery:

        async def down() -> None:
            await _pump(engine, client)
            if not both:
                nursery.cancel_scope.cancel()

        nursery.start_soon(down)
        nursery.start_soon(_pump, client, engine)


async def _pump(
    source: HijackedConnection | trio.abc.HalfCloseableStream, target: HijackedConnection | trio.abc.HalfCloseableStream
) -> None:
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        while data := await source.receive_some(CHUNK_BYTES):
            await target.send_all(data)
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        await target.send_eof()
