"""Sends an answer without a known end, part by part, until it ends or its client leaves."""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing

import trio

log = logging.getLogger(__name__)

GONE_S = 1.0
"""A client that has closed its side may still read. Its stream ends after this many seconds without data."""


async def stream(
    parts: AsyncGenerator[bytes, None],
    send: Callable[[bytes], Awaitable[None]],
    hang_up: Callable[[], Awaitable[None]],
) -> bool:
    """Send each part when it is produced, without a timeout. False if the stream was not sent completely.

    `hang_up` returns when the client has closed its side, and raises `BrokenResourceError` when it has closed both; it is
    cancelled at the end of the stream. The generator is closed in any case.
    """
    async with trio.open_nursery() as nursery:
        sender = _Sender()
        nursery.start_soon(sender.watch, hang_up)
        whole = await sender.run(parts, send)
        nursery.cancel_scope.cancel()
    return whole


class _Sender:
    """Sends the parts in one cancel scope, since the generator may keep scopes of its own open between two parts."""

    def __init__(self) -> None:
        self._scope = trio.CancelScope()
        self._waits = False
        self._gone = False

    async def run(self, parts: AsyncGenerator[bytes, None], send: Callable[[bytes], Awaitable[None]]) -> bool:
        with self._scope:
            try:
                async with aclosing(parts):
                    while True:
                        self._limit(waits=True)
                        part = await anext(parts, None)
                        self._limit(waits=False)
                        if part is None:
                            return True
                        if part:
                            await send(part)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                pass  # the client has gone
            except Exception:  # this supervises generators, as `Exchange` does handlers
                log.exception("a stream failed")
        return False

    async def watch(self, hang_up: Callable[[], Awaitable[None]]) -> None:
        try:
            await hang_up()
        except trio.BrokenResourceError:  # it left with something unread, as after Ctrl-C
            self._scope.cancel()
            return
        self._gone = True
        self._limit(waits=self._waits)

    def _limit(self, *, waits: bool) -> None:
        self._waits = waits
        self._scope.deadline = trio.current_time() + GONE_S if waits and self._gone else math.inf
