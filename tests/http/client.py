"""Provides a test client that sends bytes to a server over an in-memory stream and parses the responses with h11."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import h11
import trio
import trio.testing
from attrs import frozen

from swarm.http.exchange import HttpLimits
from swarm.http.server import HttpServer
from swarm.http.values import Handler


@frozen
class ReceivedResponse:
    status: int
    headers: dict[str, str]
    body: bytes


class Client:
    def __init__(self, stream: trio.abc.HalfCloseableStream) -> None:
        self.stream = stream
        self.http = h11.Connection(h11.CLIENT)

    async def ask(self, method: str, target: str, body: bytes = b"", *headers: tuple[str, str]) -> ReceivedResponse:
        """Send a request and return its response."""
        self.http.send(h11.Request(method=method, target=target, headers=[("Host", "x"), *self.length(body), *headers]))
        lines = [f"{method} {target} HTTP/1.1", "Host: x"]
        lines += [f"{name}: {value}" for name, value in (*self.length(body), *headers)]
        await self.stream.send_all("\r\n".join([*lines, "", ""]).encode() + body)
        if body:
            self.http.send(h11.Data(data=body))
        self.http.send(h11.EndOfMessage())
        got = await self.answer()
        if self.http.our_state is h11.DONE and self.http.their_state is h11.DONE:
            self.http.start_next_cycle()
        return got

    @staticmethod
    def length(body: bytes) -> list[tuple[str, str]]:
        return [("Content-Length", str(len(body)))] if body else []

    async def event(self) -> h11.Event:
        while True:
            event = self.http.next_event()
            if event is not h11.NEED_DATA:
                assert not isinstance(event, type), event
                return event
            self.http.receive_data(await self.stream.receive_some())

    async def answer(self) -> ReceivedResponse:
        """Read and return the next complete response."""
        head = await self.event()
        while isinstance(head, h11.InformationalResponse):
            head = await self.event()
        assert isinstance(head, h11.Response), head
        body = b""
        while isinstance(event := await self.event(), h11.Data):
            body += event.data
        assert isinstance(event, h11.EndOfMessage), event
        return ReceivedResponse(head.status_code, {name.decode(): value.decode() for name, value in head.headers}, body)


@asynccontextmanager
async def connect_to_handler(handler: Handler, limits: HttpLimits | None = None) -> AsyncGenerator[Client, None]:
    """Start a server with this handler, and yield a client that is connected to it."""
    ours, theirs = trio.testing.memory_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(HttpServer(handler, limits).serve_connection, theirs)
        yield Client(ours)
        await ours.aclose()
