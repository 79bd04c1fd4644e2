"""Serves one HTTP connection: reads requests, calls the handler, and writes the responses.

h11 parses HTTP and tracks the connection state; this module adds timeouts. Requests are handled one at a time. A
request's body is read before an error response is written, because Go's client discards a response that arrives
earlier. A streaming response ends when its client disconnects.
"""

from __future__ import annotations

import logging
from email.utils import formatdate
from http import HTTPStatus
from urllib.parse import parse_qsl

import h11
import trio

from swarm.classes import frozen
from swarm.http.routes import split_version
from swarm.http.streaming import send_stream
from swarm.http.values import (
    BODY_BYTES_MAX,
    ConnectionTakeover,
    Handler,
    HandlerResult,
    HttpRejection,
    HttpRequest,
    Response,
    rejection_to_response,
)

log = logging.getLogger(__name__)

RECEIVE_BUFFER_BYTES = 64 * 1024
SEND_CHUNK_BYTES = 256 * 1024
"""The chunk size for sending non-streaming responses. A client has `HttpLimits.take_s` to read each chunk."""
UNREAD_BYTES_MAX = 1024 * 1024
"""The maximum number of unread request body bytes that the server discards after the handler returns. If more remain,
the connection is closed.
"""
CHUNK_COST_BYTES_MIN = 1024
"""The minimum number of bytes that each request body chunk counts for, since the overhead of reading a chunk equals
that of copying this many bytes. Without this minimum, a million one-byte chunks would keep the daemon busy for 12 s.
"""
QUERY_FIELDS_MAX = 1_000
LINGER_S = 2.0
"""Seconds to keep a connection open after the response if the client is still sending its request. Closing the
connection immediately could cause the client to lose the response.
"""
INTERNAL_ERROR_REJECTION = HttpRejection(500, "internal error; the daemon's log has the details")
DISCONNECT_ERRORS = (trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError)
"""The errors raised when the client has closed the connection or stopped reading."""
REASON_PHRASES = {status.value: status.phrase.encode() for status in HTTPStatus}
BODYLESS_STATUSES = (204, 304)


@frozen
class HttpLimits:
    """The limits that a server imposes on its clients. A client that exceeds a limit gets an error status, or has its
    idle connection closed.
    """

    connections: int = 1_000
    """The maximum number of concurrent connections. Additional ones get 503."""
    head_bytes: int = 256 * 1024
    """The maximum size in bytes of the request line and headers; a larger request gets 431. The limit is high because a
    Docker build request sends the credentials of all registries in one header.
    """
    head_s: float = 10.0
    """Seconds allowed from the first byte of the request head to its last; a slower request gets 408."""
    idle_s: float = 120.0
    """Seconds without a request after which the connection is closed."""
    body_s: float = 60.0
    """Seconds that a handler waits for more of the request body before the request gets 408."""
    take_s: float = 60.0
    """Seconds that a client has to read each chunk of a non-streaming response before the connection is closed.
    Streaming responses have no timeout.
    """


class PendingResponses:
    """The connections whose client is waiting for a response. A streaming response is no longer pending once it starts."""

    def __init__(self) -> None:
        self._connections: set[HttpServerConnection] = set()
        self._drained = trio.Event()

    def add(self, connection: HttpServerConnection) -> None:
        """Record that a request has arrived on a connection."""
        self._connections.add(connection)

    def discard(self, connection: HttpServerConnection) -> None:
        """Remove the connection from the pending set, because its response has been sent or no response will be sent."""
        self._connections.discard(connection)
        if not self._connections:
            self._drained.set()
            self._drained = trio.Event()

    async def wait(self) -> None:
        """Wait until no client is waiting for a response."""
        while self._connections:
            await self._drained.wait()


class HttpServerConnection:
    """The server side of one client connection. `handler` is called for each request."""

    def __init__(
        self,
        stream: trio.abc.HalfCloseableStream,
        handler: Handler,
        limits: HttpLimits,
        pending_responses: PendingResponses,
    ) -> None:
        self._pending = pending_responses
        self._stream = stream
        self._handler = handler
        self._limits = limits
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=limits.head_bytes)
        self._method = ""

    async def run(self) -> None:
        """Serve requests until either side closes the connection, then close the stream."""
        async with self._stream:
            try:
                while await self._serve_next_request():
                    self._http.start_next_cycle()
            except DISCONNECT_ERRORS:
                pass
            finally:
                self._pending.discard(self)

    async def _serve_next_request(self) -> bool:
        """Serve one request. Return False if no request arrived or if this was the connection's last request."""
        self._method = ""
        request = await self._read_request_head()
        if request is None:
            return False
        self._pending.add(self)
        answer = await self._call_handler(request) if isinstance(request, HttpRequest) else request
        if isinstance(answer, ConnectionTakeover):
            self._pending.discard(self)
            early, _ = self._http.trailing_data
            await answer.run(_HijackedStream(self._stream, early))
            return False
        is_body_consumed = isinstance(request, HttpRequest) and await self._skip_body()
        await self._respond(
            rejection_to_response(answer) if isinstance(answer, HttpRejection) else answer,
            close_connection=not is_body_consumed,
        )
        self._pending.discard(self)
        return self._http.our_state is h11.DONE and self._http.their_state is h11.DONE

    async def _call_handler(self, request: HttpRequest) -> HandlerResult:
        """Call the handler and return its result. If the handler raises, return a 500 response, so that a bug in a
        handler does not stop the server or close the connection.
        """
        try:
            return await self._handler(request)
        except DISCONNECT_ERRORS:
            raise
        except Exception:
            log.exception("%s %s failed", request.method, request.path)
            return INTERNAL_ERROR_REJECTION

    # --- reading ---------------------------------------------------------------------------------------------------
    async def _read_request_head(self) -> HttpRequest | HttpRejection | None:
        """Read the next request head. Return None if the client has closed the connection or left it idle."""
        begun = bool(self._http.trailing_data[0])
        with trio.move_on_after(self._limits.head_s if begun else self._limits.idle_s) as waiting:
            while True:
                try:
                    event = self._http.next_event()
                except h11.RemoteProtocolError as error:
                    return HttpRejection(error.error_status_hint, f"invalid HTTP/1.1 request: {error}")
                if event is not h11.NEED_DATA:
                    return self._parse_request_head(event) if isinstance(event, h11.Request) else None
                # The idle timeout applies until the first byte arrives, and the shorter head timeout from then on.
                if await self._receive() and not begun:
                    begun = True
                    waiting.deadline = trio.current_time() + self._limits.head_s
        return (
            HttpRejection(408, f"reading the request headers took more than {self._limits.head_s:g} s")
            if begun
            else None
        )

    def _parse_request_head(self, head: h11.Request) -> HttpRequest | HttpRejection:
        self._method = head.method.decode("ascii")
        target = head.target.decode("ascii")
        path, _, query = target.partition("?")
        if not path.startswith("/"):
            return HttpRejection(400, f"{path} is not a path: it must begin with /")
        try:
            fields = parse_qsl(query, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX)
        except ValueError:
            return HttpRejection(400, f"the query has more than {QUERY_FIELDS_MAX} parameters")
        values: dict[str, tuple[str, ...]] = {}
        for name, value in fields:
            values[name] = (*values.get(name, ()), value)
        version, path = split_version(path)
        headers = tuple((name.decode("latin-1"), value.decode("latin-1")) for name, value in head.headers.raw_items())
        return HttpRequest(self._method, target, path, values, headers, _RequestBody(self), version)

    async def read_body_chunk(self) -> bytes | HttpRejection:
        """Return the next chunk of the current request's body, or empty bytes at the end."""
        while self._http.their_state is h11.SEND_BODY:
            if self._http.they_are_waiting_for_100_continue:
                await self._send_events(h11.InformationalResponse(status_code=100, headers=[]))
            try:
                event = self._http.next_event()
            except h11.RemoteProtocolError as error:
                return HttpRejection(400, f"the request body is malformed: {error}")
            if isinstance(event, h11.Data):
                return bytes(event.data)
            if event is h11.NEED_DATA:
                with trio.move_on_after(self._limits.body_s) as waiting:
                    await self._receive()
                if waiting.cancelled_caught:
                    return HttpRejection(
                        408, f"timed out after {self._limits.body_s:g} s waiting for the rest of the request body"
                    )
        return b""

    async def _skip_body(self) -> bool:
        """Discard the rest of the request body. Return False if the connection cannot be reused."""
        if self._http.they_are_waiting_for_100_continue:
            return False  # the client may still send the body, so the start of its next request is unknown
        size = 0
        while size <= UNREAD_BYTES_MAX:
            part = await self.read_body_chunk()
            if not part:
                return True
            if isinstance(part, HttpRejection):
                return False
            size += max(len(part), CHUNK_COST_BYTES_MIN)
        return False

    # --- writing ---------------------------------------------------------------------------------------------------
    async def _respond(self, response: Response, *, close_connection: bool) -> None:
        """Write a response. If `close_connection` is set, the connection is closed afterward."""
        body = response.body
        headers = [*response.headers, ("Date", formatdate(usegmt=True))]
        if isinstance(body, bytes) and response.status not in BODYLESS_STATUSES:
            headers.append(("Content-Length", str(len(body))))
        if close_connection:
            headers.append(("Connection", "close"))
        reason = REASON_PHRASES.get(response.status, b"")
        head = h11.Response(status_code=response.status, headers=headers, reason=reason)
        if self._method == "HEAD" or response.status in BODYLESS_STATUSES:
            await self._send_events(head, h11.EndOfMessage())
        elif isinstance(body, bytes):
            await self._send_events(head, h11.Data(data=body), h11.EndOfMessage())
        else:
            await self._send_events(head)
            self._pending.discard(self)
            if not await send_stream(body, self._send_stream_chunk, self._wait_for_hangup):
                return
            await self._send_events(h11.EndOfMessage())
        if close_connection:
            await self._drain_before_close()

    async def _send_events(self, *events: h11.Event) -> None:
        """Write the h11 events of a non-streaming response. Raises `TooSlowError` if the client does not read a chunk
        within `HttpLimits.take_s`.
        """
        data = memoryview(b"".join(self._http.send(event) or b"" for event in events))
        for start in range(0, len(data), SEND_CHUNK_BYTES):
            with trio.fail_after(self._limits.take_s):
                await self._stream.send_all(data[start : start + SEND_CHUNK_BYTES])

    async def _send_stream_chunk(self, chunk: bytes) -> None:
        """Write a chunk of a streaming response, without a timeout."""
        await self._stream.send_all(self._http.send(h11.Data(data=chunk)) or b"")

    async def _wait_for_hangup(self) -> None:
        """Wait until the client closes its side. A pipelined request that arrives early is kept for later."""
        data = await self._receive()
        if data:
            await trio.sleep_forever()

    async def _receive(self) -> bytes:
        data = bytes(await self._stream.receive_some(RECEIVE_BUFFER_BYTES))
        self._http.receive_data(data)
        return data

    async def _drain_before_close(self) -> None:
        """Read and discard incoming data for a short time before closing, so that a client that is still sending can
        read the last response.
        """
        await self._stream.send_eof()
        with trio.move_on_after(LINGER_S):
            while await self._stream.receive_some(RECEIVE_BUFFER_BYTES):
                pass


class _RequestBody:
    """The `Body` of the current request."""

    def __init__(self, connection: HttpServerConnection) -> None:
        self._exchange = connection

    async def read(self, limit: int = BODY_BYTES_MAX) -> bytes | HttpRejection:
        body, size = bytearray(), 0
        while part := await self._exchange.read_body_chunk():
            if isinstance(part, HttpRejection):
                return part
            body += part
            size += max(len(part), CHUNK_COST_BYTES_MIN)
            if len(body) > limit:
                return HttpRejection(413, f"the request's body is longer than {limit} bytes")
            if size > max(limit, BODY_BYTES_MAX):
                return HttpRejection(413, "the request body has too many small chunks")
        return bytes(body)

    async def receive(self) -> bytes | HttpRejection:
        return await self._exchange.read_body_chunk()


class _HijackedStream:
    """The implementation of `HijackedConnection`. `buffered_data` holds the bytes that arrived together with the
    request head.
    """

    def __init__(self, stream: trio.abc.HalfCloseableStream, buffered_data: bytes) -> None:
        self._stream = stream
        self._buffered_data = buffered_data

    async def receive_some(self, size_max: int | None = None) -> bytes:
        if self._buffered_data:
            size = len(self._buffered_data) if size_max is None else size_max
            part, self._buffered_data = self._buffered_data[:size], self._buffered_data[size:]
            return part
        return bytes(await self._stream.receive_some(size_max))

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def send_eof(self) -> None:
        await self._stream.send_eof()
