"""Serves one connection: reads requests, calls the handler, and writes the answers.

h11 parses HTTP and keeps the connection's state; this module adds timeouts. Requests are answered one after the other.
A request's body is read before its refusal is written, since Go's client drops an answer that arrives earlier. A stream
ends when its client has gone.
"""

from __future__ import annotations

import logging
from email.utils import formatdate
from http import HTTPStatus
from urllib.parse import parse_qsl

import h11
import trio
from attrs import frozen

from swarm.http.routes import split_version
from swarm.http.streaming import stream
from swarm.http.values import (
    BODY_BYTES_MAX,
    Answer,
    Handler,
    HttpRequest,
    Refusal,
    Response,
    Takeover,
    refusal_response,
)

log = logging.getLogger(__name__)

RECEIVE_BYTES = 64 * 1024
SEND_BYTES = 256 * 1024
"""Complete answers are sent in parts of this size. A client has `Limits.take_s` for each."""
UNREAD_BYTES_MAX = 1024 * 1024
"""The longest body that is skipped if the handler did not read it. After a longer one, the connection is closed."""
PART_BYTES_MIN = 1024
"""What a part of a body counts at least: reading one takes as long as copying this much. A million chunks of one byte would keep
the daemon busy for 12 s."""
QUERY_FIELDS_MAX = 1_000
LINGER_S = 2.0
"""Seconds for a client to read the answer while it is still sending its request. If the connection were closed at once,
the client could lose the answer."""
FAILED = Refusal(500, "internal error; the daemon's log has the details")
ENDED = (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError)
"""Errors of a connection that the client has closed, or does not read from."""
REASONS = {status.value: status.phrase.encode() for status in HTTPStatus}
WITHOUT_BODY = (204, 304)


@frozen
class Limits:
    """The limits of one server for its clients. Past one, a client gets an error status, or its idle connection is closed."""

    connections: int = 1_000
    """Connections that are open at the same time. Further ones get 503."""
    head_bytes: int = 256 * 1024
    """Length of the request line and the headers; 431 if longer. A build sends the credentials of all registries in one
    header."""
    head_s: float = 10.0
    """Time from a head's first byte to its last; 408 if longer."""
    idle_s: float = 120.0
    """Time without a request before the connection is closed."""
    body_s: float = 60.0
    """Time without a byte of a body that the handler waits for; 408 if longer."""
    take_s: float = 60.0
    """Time for a client to read a part of a complete answer before the connection is closed. Streams wait for their
    clients."""


class Owed:
    """The connections whose client is waiting for an answer. A stream counts as answered when it begins."""

    def __init__(self) -> None:
        self._connections: set[Exchange] = set()
        self._none = trio.Event()

    def add(self, connection: Exchange) -> None:
        """A request has arrived."""
        self._connections.add(connection)

    def discard(self, connection: Exchange) -> None:
        """The answer was sent, or there will be none."""
        self._connections.discard(connection)
        if not self._connections:
            self._none.set()
            self._none = trio.Event()

    async def wait(self) -> None:
        """Return when no client is waiting."""
        while self._connections:
            await self._none.wait()


class Exchange:
    """A client's connection. `handler` answers each request."""

    def __init__(self, stream: trio.abc.HalfCloseableStream, handler: Handler, limits: Limits, owed: Owed) -> None:
        self._owed = owed
        self._stream = stream
        self._handler = handler
        self._limits = limits
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.head_bytes)
        self._method = ""

    async def run(self) -> None:
        """Answer requests until one side ends the connection. Closes the stream."""
        async with self._stream:
            try:
                while await self._answer_next():
                    self._http.start_next_cycle()
            except ENDED:
                pass
            finally:
                self._owed.discard(self)

    async def _answer_next(self) -> bool:
        """Answer one request. False when it was the last, or there was none."""
        self._method = ""
        request = await self._head()
        if request is None:
            return False
        self._owed.add(self)
        answer = await self._ask(request) if isinstance(request, HttpRequest) else request
        if isinstance(answer, Takeover):
            self._owed.discard(self)
            early, _ = self._http.trailing_data
            await answer.run(_Taken(self._stream, early))
            return False
        whole = isinstance(request, HttpRequest) and await self._skip_body()
        await self._respond(refusal_response(answer) if isinstance(answer, Refusal) else answer, last=not whole)
        self._owed.discard(self)
        return self._http.our_state is h11.DONE and self._http.their_state is h11.DONE

    async def _ask(self, request: HttpRequest) -> Answer:
        """The handler's answer; 500 if it fails. A bug in a handler ends neither the server nor the connection."""
        try:
            return await self._handler(request)
        except ENDED:
            raise
        except Exception:
            log.exception("%s %s failed", request.method, request.path)
            return FAILED

    # --- reading ---------------------------------------------------------------------------------------------------
    async def _head(self) -> HttpRequest | Refusal | None:
        """The next request; None when the client has closed the connection, or left it idle."""
        begun = bool(self._http.trailing_data[0])
        with trio.move_on_after(self._limits.head_s if begun else self._limits.idle_s) as waiting:
            while True:
                try:
                    event = self._http.next_event()
                except h11.RemoteProtocolError as error:
                    return Refusal(error.error_status_hint, f"this is not an HTTP/1.1 request: {error}")
                if event is not h11.NEED_DATA:
                    return self._read(event) if isinstance(event, h11.Request) else None
                if await self._receive() and not begun:
                    begun = True
                    waiting.deadline = trio.current_time() + self._limits.head_s
        return Refusal(408, f"the request's head took more than {self._limits.head_s:g} s") if begun else None

    def _read(self, head: h11.Request) -> HttpRequest | Refusal:
        self._method = head.method.decode("ascii")
        target = head.target.decode("ascii")
        path, _, query = target.partition("?")
        if not path.startswith("/"):
            return Refusal(400, f"{path} is not a path: it has to begin with /")
        try:
            fields = parse_qsl(query, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX)
        except ValueError:
            return Refusal(400, f"the query has more than {QUERY_FIELDS_MAX} parameters")
        values: dict[str, tuple[str, ...]] = {}
        for name, value in fields:
            values[name] = (*values.get(name, ()), value)
        version, path = split_version(path)
        headers = tuple((name.decode("latin-1"), value.decode("latin-1")) for name, value in head.headers.raw_items())
        return HttpRequest(self._method, target, path, values, headers, _Body(self), version)

    async def body_part(self) -> bytes | Refusal:
        """More of the present request's body; empty at its end."""
        while self._http.their_state is h11.SEND_BODY:
            if self._http.they_are_waiting_for_100_continue:
                await self._send(h11.InformationalResponse(status_code=100, headers=[]))
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                return Refusal(400, f"the request's body is broken: {error}")
            if isinstance(event, h11.Data):
                return bytes(event.data)
            if event is h11.NEED_DATA:
                with trio.move_on_after(self._limits.body_s) as waiting:
                    await self._receive()
                if waiting.cancelled_caught:
                    return Refusal(408, f"no more of the request's body came for {self._limits.body_s:g} s")
        return b""

    async def _skip_body(self) -> bool:
        """Read the rest of the body. False if the connection cannot be used again."""
        if self._http.they_are_waiting_for_100_continue:
            return False  # the client may still send the body, so it is unknown where its next request begins
        size = 0
        while size <= UNREAD_BYTES_MAX:
            part = await self.body_part()
            if not part:
                return True
            if isinstance(part, Refusal):
                return False
            size += max(len(part), PART_BYTES_MIN)
        return False

    # --- writing ---------------------------------------------------------------------------------------------------
    async def _respond(self, response: Response, *, last: bool) -> None:
        """Write an answer. After the `last` one, the connection is closed."""
        body = response.body
        headers = [*response.headers, ("Date", formatdate(usegmt=True))]
        if isinstance(body, bytes) and response.status not in WITHOUT_BODY:
            headers.append(("Content-Length", str(len(body))))
        if last:
            headers.append(("Connection", "close"))
        reason = REASONS.get(response.status, b"")
        head = h11.Response(status_code=response.status, headers=headers, reason=reason)
        if self._method == "HEAD" or response.status in WITHOUT_BODY:
            await self._send(head, h11.EndOfMessage())
        elif isinstance(body, bytes):
            await self._send(head, h11.Data(data=body), h11.EndOfMessage())
        else:
            await self._send(head)
            self._owed.discard(self)
            if not await stream(body, self._send_now, self._hang_up):
                return
            await self._send(h11.EndOfMessage())
        if last:
            await self._linger()

    async def _send(self, *events: h11.Event) -> None:
        """Write data of a complete answer. Raises `TooSlowError` if the client does not read a part within
        `Limits.take_s`."""
        data = memoryview(b"".join(self._http.send(event) or b"" for event in events))
        for start in range(0, len(data), SEND_BYTES):
            with trio.fail_after(self._limits.take_s):
                await self._stream.send_all(data[start : start + SEND_BYTES])

    async def _send_now(self, part: bytes) -> None:
        """Write a part of a stream, without a timeout."""
        await self._stream.send_all(self._http.send(h11.Data(data=part)) or b"")

    async def _hang_up(self) -> None:
        """Return when the client has closed its side. If its next request arrives early, that is kept."""
        data = await self._receive()
        if data:
            await trio.sleep_forever()

    async def _receive(self) -> bytes:
        data = bytes(await self._stream.receive_some(RECEIVE_BYTES))
        self._http.receive_data(data)
        return data

    async def _linger(self) -> None:
        """Let the client read the last answer while it is still sending."""
        await self._stream.send_eof()
        with trio.move_on_after(LINGER_S):
            while await self._stream.receive_some(RECEIVE_BYTES):
                pass


class _Body:
    """The present request's `Body`."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange

    async def read(self, limit: int = BODY_BYTES_MAX) -> bytes | Refusal:
        body, size = bytearray(), 0
        while part := await self._exchange.body_part():
            if isinstance(part, Refusal):
                return part
            body += part
            size += max(len(part), PART_BYTES_MIN)
            if len(body) > limit:
                return Refusal(413, f"the request's body is longer than {limit} bytes")
            if size > max(limit, BODY_BYTES_MAX):
                return Refusal(413, "the request's body comes in too many small parts")
        return bytes(body)

    async def receive(self) -> bytes | Refusal:
        return await self._exchange.body_part()


class _Taken:
    """A `HijackedConnection`. `early` are the bytes that came with the request's head."""

    def __init__(self, stream: trio.abc.HalfCloseableStream, early: bytes) -> None:
        self._stream = stream
        self._early = early

    async def receive_some(self, size_max: int | None = None) -> bytes:
        if self._early:
            size = len(self._early) if size_max is None else size_max
            part, self._early = self._early[:size], self._early[size:]
            return part
        return bytes(await self._stream.receive_some(size_max))

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def send_eof(self) -> None:
        await self._stream.send_eof()
