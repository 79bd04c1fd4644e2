"""Sends one request over a stream and reads the answer. For trusted servers, such as the node's engine."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable

import h11
import trio

from swarm.http.values import Headers, Response

RECEIVE_BYTES = 64 * 1024
ANSWER_BYTES_MAX = 64 * 1024 * 1024
"""The longest answer that `read` accepts."""


class BadAnswer(Exception):
    """The server's answer is not HTTP, too long, or ended early. Or there is none, since the request cannot be sent as HTTP."""


async def fetch(
    stream: trio.abc.Stream,
    method: str,
    target: str,
    headers: Headers = (),
    body: bytes | AsyncIterable[bytes] = b"",
    host: str = "localhost",
) -> Response:
    """The answer to one request. Its body is a generator, which closes the stream at its end. Raises `BadAnswer`.

    An iterable `body` is sent in chunks as it is produced.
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
        event = await _next(http, stream)
        while isinstance(event, h11.InformationalResponse):
            event = await _next(http, stream)
        if not isinstance(event, h11.Response):
            raise BadAnswer("the connection ended before the answer")
        is_answered = True
    except h11.LocalProtocolError as error:
        raise BadAnswer(f"not an HTTP request: {error}") from None
    except trio.BrokenResourceError as error:
        raise BadAnswer(f"the connection broke: {error.__cause__ or error}") from None
    finally:
        if not is_answered:
            await trio.aclose_forcefully(stream)
    received = tuple((name.decode("latin-1"), value.decode("latin-1")) for name, value in event.headers)
    return Response(event.status_code, received, _body(http, stream))


async def read(response: Response, limit: int = ANSWER_BYTES_MAX) -> bytes:
    """The whole body of an answer. Raises `BadAnswer`."""
    if isinstance(response.body, bytes):
        return response.body
    whole = bytearray()
    async for part in response.body:
        whole += part
        if len(whole) > limit:
            await response.body.aclose()
            raise BadAnswer(f"the answer is longer than {limit} bytes")
    return bytes(whole)


async def _body(http: h11.Connection, stream: trio.abc.Stream) -> AsyncGenerator[bytes, None]:
    async with stream:
        while isinstance(event := await _next(http, stream), h11.Data):
            yield bytes(event.data)
        if not isinstance(event, h11.EndOfMessage):
            raise BadAnswer("the connection ended within the answer")


async def _next(http: h11.Connection, stream: trio.abc.Stream) -> h11.Event:
    try:
        while (event := http.next_event()) is h11.NEED_DATA:
            http.receive_data(bytes(await stream.receive_some(RECEIVE_BYTES)))
    except (h11.RemoteProtocolError, trio.BrokenResourceError) as error:
        raise BadAnswer(f"not an HTTP answer: {error}") from None
    assert not isinstance(event, type), "an answer does not pause: nothing is sent behind the request"
    return event
