"""The cluster's answers: JSON values, and lists that are generated while they are sent."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

import trio
from attrs import evolve

from swarm.actors.render_fallback import shown
from swarm.docker_api.sizes import SEPARATORS_MAX, has_too_many_values
from swarm.http.values import BODY_BYTES_MAX, JSON_TYPE, Answer, Handler, HttpRequest, Refusal, Response
from swarm.model.ids import Instant, Version
from swarm.model.text.quote import brief
from swarm.runtime.errors import ErrorCode, SwarmError


class Identified(Protocol):
    """An object of the store."""

    @property
    def id(self) -> str:
        """Its id there."""
        ...


T = TypeVar("T", bound=Identified)

ITEMS_AT_ONCE = 100
"""Items of a list that are generated at once. That takes some milliseconds, in which the node does nothing else."""
PART_BYTES = 256 * 1024
"""Size of an answer's parts. Each part has a fixed cost, as high as that of sending 100 kB."""
KEPT_BYTES_MAX = 32 * 1024 * 1024
"""The longest list that is cached: some 20,000 services with long labels."""
VERSION_DIGITS_MAX = 20
_JSON = (("Content-Type", JSON_TYPE),)
_TRUE = frozenset(("1", "t", "T", "TRUE", "true", "True"))
_FALSE = frozenset(("", "0", "f", "F", "FALSE", "false", "False"))
_OFF = frozenset(("", "0", "no", "false", "none"))


def listed(items: Sequence[T], text: Callable[[T], bytes]) -> Response:
    """A list. `text` returns the JSON of an item, or an empty text if the item is gone by now.

    An item that cannot be shown is left out.
    """

    def one(item: T) -> bytes:
        return shown(item.id, partial(text, item), lambda why: b"")

    if len(items) <= ITEMS_AT_ONCE:
        return Response(200, _JSON, b"[%b]\n" % b",".join(filter(None, map(one, items))))
    return Response(200, _JSON, _parts(items, one))


async def _parts(items: Sequence[T], text: Callable[[T], bytes]) -> AsyncGenerator[bytes, None]:
    """The list in parts of about `PART_BYTES`. Other tasks run after every `ITEMS_AT_ONCE` items."""
    before, held, size = b"[", list[bytes](), 0
    for at in range(0, len(items), ITEMS_AT_ONCE):
        made = [*filter(None, map(text, items[at : at + ITEMS_AT_ONCE]))]
        held += made
        size += sum(map(len, made))
        if held and size >= PART_BYTES:
            yield before + b",".join(held)
            before, held, size = b",", [], 0
        else:
            await trio.lowlevel.checkpoint()
    if held or before == b"[":
        yield before + b",".join(held)
    yield b"]\n"


class KeptList(Generic[T]):
    """Caches the last list while its items are the same objects, since many programs ask every few seconds."""

    def __init__(self) -> None:
        self._items: Sequence[T] = ()
        self._text = b""

    def listed(self, items: Sequence[T], text: Callable[[T], bytes]) -> Response:
        """See the function `listed`. `text` must depend on the item alone."""
        if self._text and items == self._items:
            self._items = items  # the same objects compare fast, and a new snapshot has only equal ones
            return Response(200, _JSON, self._text)
        response = listed(items, text)
        if isinstance(response.body, bytes):
            return response
        return evolve(response, body=self._keeping(items, response.body))

    async def _keeping(self, items: Sequence[T], parts: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
        held, size = list[bytes](), 0
        async with aclosing(parts):
            async for part in parts:
                size += len(part)
                if size <= KEPT_BYTES_MAX:
                    held.append(part)
                yield part
        if size <= KEPT_BYTES_MAX:
            self._items, self._text = items, b"".join(held)


def text_of(text: bytes) -> Response:
    """A value that is JSON already."""
    return Response(200, _JSON, text + b"\n")


def with_body(handler: Callable[[HttpRequest, Any], Awaitable[Answer]]) -> Handler:
    """A handler that also receives the JSON value of the request's body. An empty body counts as an empty object."""

    async def answer(request: HttpRequest) -> Answer:
        body = await request.body.read(BODY_BYTES_MAX)
        if isinstance(body, Refusal):
            return body
        kind = request.header("Content-Type")
        if body and kind.partition(";")[0].strip() != JSON_TYPE:
            return Refusal(400, f"unsupported Content-Type header ({brief(kind)}): must be '{JSON_TYPE}'")
        if has_too_many_values(body):
            return Refusal(
                400, f"the request's body is too large: it has more than {SEPARATORS_MAX} commas and brackets"
            )
        try:
            value = json.loads(body) if body else {}
        except (ValueError, RecursionError) as error:
            return Refusal(400, f"the request's body is not JSON: {error}")
        return await handler(request, value)

    return answer


def switch(request: HttpRequest, name: str) -> bool:
    """A parameter that is true or false. Raises INVALID for other texts."""
    value = request.value(name)
    if value not in _TRUE | _FALSE:
        raise SwarmError(ErrorCode.INVALID, f"invalid value for {name}: {brief(value)} is neither true nor false")
    return value in _TRUE


def is_on(request: HttpRequest, name: str) -> bool:
    """A parameter that counts as given unless it says otherwise."""
    return request.value(name).strip().lower() not in _OFF


def read_version(request: HttpRequest, noun: str) -> Version:
    """The version of an object that the client has read. Raises INVALID."""
    text = request.value("version")
    if not text.isdecimal() or len(text) > VERSION_DIGITS_MAX:
        raise SwarmError(
            ErrorCode.INVALID, f"invalid {noun} version '{brief(text)}': write the Version.Index that you read"
        )
    return Version(int(text))


def read_time(request: HttpRequest, name: str) -> Instant | None:
    """A time in seconds since 1970; None if it was not given. Raises INVALID."""
    text = request.value(name)
    try:
        at = float(text or 0)
    except ValueError:
        at = math.nan
    if not 0 <= at < math.inf:
        raise SwarmError(ErrorCode.INVALID, f"{name}: {brief(text)} is not a number of seconds since 1970")
    return Instant(at) if at else None
