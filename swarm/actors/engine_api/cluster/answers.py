"""Builds JSON responses, including lists that are encoded while they are sent, and parses common request parameters."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

import trio
from attrs import evolve

from swarm.actors.render_fallback import render_or_fall_back
from swarm.docker_api.sizes import JSON_SEPARATORS_MAX, has_too_many_json_values
from swarm.http.values import (
    BODY_BYTES_MAX,
    JSON_CONTENT_TYPE,
    Handler,
    HandlerResult,
    HttpRejection,
    HttpRequest,
    Response,
)
from swarm.model.ids import Instant, Version
from swarm.model.text.quote import truncate_input
from swarm.runtime.errors import ErrorCode, SwarmError


class HasId(Protocol):
    """A store object that has an ID."""

    @property
    def id(self) -> str:
        """The object's ID in the store."""
        ...


T = TypeVar("T", bound=HasId)

ENCODE_BATCH_SIZE = 100
"""The number of list items to encode without yielding. A batch blocks the event loop for a few milliseconds."""
CHUNK_BYTES = 256 * 1024
"""The target size of a response chunk. Chunks are large because the fixed overhead per chunk is about the same as the
cost of sending 100 kB.
"""
CACHED_BYTES_MAX = 32 * 1024 * 1024
"""The size of the largest list response that is cached: about 20,000 services with long labels."""
VERSION_DIGITS_MAX = 20
_JSON_HEADERS = (("Content-Type", JSON_CONTENT_TYPE),)
_TRUE_VALUES = frozenset(("1", "t", "T", "TRUE", "true", "True"))
_FALSE_VALUES = frozenset(("", "0", "f", "F", "FALSE", "false", "False"))
_FLAG_OFF_VALUES = frozenset(("", "0", "no", "false", "none"))


def make_list_response(items: Sequence[T], encode: Callable[[T], bytes]) -> Response:
    """Return a JSON array response, which is streamed if the list is long.

    `encode` returns an item's JSON, or empty bytes if the item no longer exists. An item that cannot be encoded is
    omitted.
    """

    def encode_item(item: T) -> bytes:
        return render_or_fall_back(item.id, partial(encode, item), lambda reason: b"")

    if len(items) <= ENCODE_BATCH_SIZE:
        return Response(200, _JSON_HEADERS, b"[%b]\n" % b",".join(filter(None, map(encode_item, items))))
    return Response(200, _JSON_HEADERS, _stream_chunks(items, encode_item))


async def _stream_chunks(items: Sequence[T], encode: Callable[[T], bytes]) -> AsyncGenerator[bytes, None]:
    """Yield the JSON array in chunks of about `CHUNK_BYTES`, letting other tasks run after every `ENCODE_BATCH_SIZE` items."""
    separator, pending, size = b"[", list[bytes](), 0
    for start in range(0, len(items), ENCODE_BATCH_SIZE):
        encoded = [*filter(None, map(encode, items[start : start + ENCODE_BATCH_SIZE]))]
        pending += encoded
        size += sum(map(len, encoded))
        if pending and size >= CHUNK_BYTES:
            yield separator + b",".join(pending)
            separator, pending, size = b",", [], 0
        else:
            await trio.lowlevel.checkpoint()
    # If no chunk was sent yet, the opening bracket is still due, even for an empty list.
    if pending or separator == b"[":
        yield separator + b",".join(pending)
    yield b"]\n"


class ListResponseCache(Generic[T]):
    """A cache of the last list response, valid while the listed items are unchanged. The cache helps because many
    clients poll every few seconds.
    """

    def __init__(self) -> None:
        self._items: Sequence[T] = ()
        self._text = b""

    def make_response(self, items: Sequence[T], encode: Callable[[T], bytes]) -> Response:
        """Return a JSON array response, from the cache if the items are unchanged. `encode` must depend only on the item."""
        if self._text and items == self._items:
            self._items = items  # identical objects compare fast, but after a snapshot they are merely equal
            return Response(200, _JSON_HEADERS, self._text)
        response = make_list_response(items, encode)
        if isinstance(response.body, bytes):
            return response
        return evolve(response, body=self._stream_and_cache(items, response.body))

    async def _stream_and_cache(
        self, items: Sequence[T], chunks: AsyncGenerator[bytes, None]
    ) -> AsyncGenerator[bytes, None]:
        parts, size = list[bytes](), 0
        async with aclosing(chunks):
            async for part in chunks:
                size += len(part)
                if size <= CACHED_BYTES_MAX:
                    parts.append(part)
                yield part
        if size <= CACHED_BYTES_MAX:
            self._items, self._text = items, b"".join(parts)


def make_raw_json_response(text: bytes) -> Response:
    """Return a response whose body is already encoded as JSON."""
    return Response(200, _JSON_HEADERS, text + b"\n")


def wrap_json_handler(handler: Callable[[HttpRequest, Any], Awaitable[HandlerResult]]) -> Handler:
    """Wrap a handler so that it also receives the parsed JSON body. An empty body is treated as an empty object."""

    async def handle_json_request(request: HttpRequest) -> HandlerResult:
        body = await request.body.read(BODY_BYTES_MAX)
        if isinstance(body, HttpRejection):
            return body
        kind = request.header("Content-Type")
        if body and kind.partition(";")[0].strip() != JSON_CONTENT_TYPE:
            return HttpRejection(
                400, f"unsupported Content-Type header ({truncate_input(kind)}): must be '{JSON_CONTENT_TYPE}'"
            )
        if has_too_many_json_values(body):
            return HttpRejection(
                400,
                f"the request body contains too many JSON values (more than {JSON_SEPARATORS_MAX} commas and brackets)",
            )
        try:
            value = json.loads(body) if body else {}
        except (ValueError, RecursionError) as error:
            return HttpRejection(400, f"the request body is not valid JSON: {error}")
        return await handler(request, value)

    return handle_json_request


def parse_bool_parameter(request: HttpRequest, name: str) -> bool:
    """Parse a boolean query parameter. Raise INVALID if the value is not a valid boolean."""
    value = request.get_query_value(name)
    if value not in _TRUE_VALUES | _FALSE_VALUES:
        raise SwarmError(
            ErrorCode.INVALID, f"invalid value for {name}: {truncate_input(value)} is neither true nor false"
        )
    return value in _TRUE_VALUES


def is_flag_set(request: HttpRequest, name: str) -> bool:
    """Return True unless the query parameter is absent, empty, `0`, `no`, `false` or `none`."""
    return request.get_query_value(name).strip().lower() not in _FLAG_OFF_VALUES


def parse_version_parameter(request: HttpRequest, noun: str) -> Version:
    """Parse the `version` parameter: the object version that the client last read. Raises INVALID if it is malformed."""
    text = request.get_query_value("version")
    if not text.isdecimal() or len(text) > VERSION_DIGITS_MAX:
        raise SwarmError(
            ErrorCode.INVALID,
            f"invalid {noun} version '{truncate_input(text)}': must be the Version.Index from inspecting the {noun}",
        )
    return Version(int(text))


def parse_time_parameter(request: HttpRequest, name: str) -> Instant | None:
    """Parse a query parameter as a Unix timestamp. Return None if it is absent or 0. Raises INVALID if it is malformed."""
    text = request.get_query_value(name)
    try:
        timestamp = float(text or 0)
    except ValueError:
        timestamp = math.nan
    if not 0 <= timestamp < math.inf:
        raise SwarmError(ErrorCode.INVALID, f"{name}: {truncate_input(text)} is not a Unix timestamp")
    return Instant(timestamp) if timestamp else None
