"""Sends one HTTP request over a stream and reads the response. Intended for trusted servers, such as the node's engine."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable

import h11
import trio

from swarm.http.values import Headers, Response

RECEIVE_BUFFER_BYTES = 64 * 1024
RESPONSE_BYTES_MAX = 64 * 1024 * 1024
"""The default limit on the response size for `read_body`."""


class HttpClientError(Exception):
    """The response is malformed, too long or truncated, or the request could not be encoded as HTTP."""


async def fetch(
    stream: trio.abc.Stream,
    method: str,
    target: str,
    headers: Headers = (),
    body: bytes | AsyncIterable[bytes] = b"",
    host: str = "localhost",
) -> Response:
    """Send one request and return the response. Raises `HttpClientError`.

    The response body is a generator that closes the stream when it finishes. An iterable `body` is sent with chunked
    encoding as it is produced.
    """
    http = h11.Connection(h11.CLIENT)
    fields = [("Host", host), ("Connection", "close"), *headers]
    if not isinstance(body, bytes):
        fields.append(("Transfer-Encoding", "chunked"))
    elif body:
        fields.append(("Content-Length", str(len(body))))
    is_answered = False
    try:
        sent = [http.send(h11.Request(method=method, target=target, headers=fields))]
        if not isinstance(body, bytes):
            await stream.send_all(sent.pop() or b"")
            async for chunk in body:
                await stream.send_all(http.send(h11.Data(data=chunk)) or b"")
        elif body:
            sent.append(http.send(h11.Data(data=body)))
        sent.append(http.send(h11.EndOfMessage()))
        await stream.send_all(b"".join(part for part in sent if part))
        event = await _next_event(http, stream)
        while isinstance(event, h11.InformationalResponse):
            event = await _next_event(http, stream)
        if not isinstance(event, h11.Response):
            raise HttpClientError("the connection closed before the response")
        is_answered = True
    except h11.LocalProtocolError as error:
        raise HttpClientError(f"invalid HTTP request: {error}") from None
    except trio.BrokenResourceError as error:
        raise HttpClientError(f"the connection broke: {error.__cause__ or error}") from None
    finally:
        # On success, the body generator owns the stream and closes it.
        if not is_answered:
            await trio.aclose_forcefully(stream)
    received = tuple((name.decode("latin-1"), value.decode("latin-1")) for name, value in event.headers)
    return Response(event.status_code, received, _iter_body(http, stream))


async def read_body(response: Response, limit: int = RESPONSE_BYTES_MAX) -> bytes:
    """Read and return the whole body of a response. Raises `HttpClientError`."""
    if isinstance(response.body, bytes):
        return response.body
    body = bytearray()
    async for part in response.body:
        body += part
        if len(body) > limit:
            await response.body.aclose()
            raise HttpClientError(f"the response is longer than {limit} bytes")
    return bytes(body)


async def _iter_body(http: h11.Connection, stream: trio.abc.Stream) -> AsyncGenerator[bytes, None]:
    async with stream:
        while isinstance(event := await _next_event(http, stream), h11.Data):
            yield bytes(event.data)
        if not isinstance(event, h11.EndOfMessage):
            raise HttpClientError("the connection closed in the middle of the response")


async def _next_event(http: h11.Connection, stream: trio.abc.Stream) -> h11.Event:
    try:
        while (event := http.next_event()) is h11.NEED_DATA:
            http.receive_data(bytes(await stream.receive_some(RECEIVE_BUFFER_BYTES)))
    except (h11.RemoteProtocolError, trio.BrokenResourceError) as error:
        raise HttpClientError(f"invalid HTTP response: {error}") from None
    assert not isinstance(event, type), "h11 must not pause, since no second request is pipelined"
    return event
