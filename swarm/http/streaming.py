"""Sends a streaming response chunk by chunk, until it ends or the client disconnects."""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing

import trio

log = logging.getLogger(__name__)

HALF_CLOSED_IDLE_S = 1.0
"""Seconds without data after which a streaming response ends if the client has half-closed the connection. It does not
end immediately because such a client may still be reading.
"""


async def send_stream(
    chunks: AsyncGenerator[bytes, None],
    send: Callable[[bytes], Awaitable[None]],
    wait_for_hangup: Callable[[], Awaitable[None]],
) -> bool:
    """Send each chunk as it is produced, without a timeout. Return False if the stream was not sent completely.

    `wait_for_hangup` must return when the client has closed its sending side, and raise `BrokenResourceError` when the
    client has closed both sides. That call is canceled at the end of the stream. The generator is always closed.
    """
    async with trio.open_nursery() as nursery:
        sender = _StreamSender()
        nursery.start_soon(sender.watch, wait_for_hangup)
        is_complete = await sender.run(chunks, send)
        nursery.cancel_scope.cancel()
    return is_complete


class _StreamSender:
    """Sends the chunks of a streaming response. All chunks are sent within one cancel scope, because the body generator
    may keep its own cancel scopes open between chunks.
    """

    def __init__(self) -> None:
        self._scope = trio.CancelScope()
        self._is_waiting = False
        self._is_half_closed = False

    async def run(self, chunks: AsyncGenerator[bytes, None], send: Callable[[bytes], Awaitable[None]]) -> bool:
        with self._scope:
            try:
                async with aclosing(chunks):
                    while True:
                        self._update_deadline(is_waiting=True)
                        part = await anext(chunks, None)
                        self._update_deadline(is_waiting=False)
                        if part is None:
                            return True
                        if part:
                            await send(part)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                pass  # the client has disconnected
            except Exception:  # a bug in a generator is contained here, as `HttpServerConnection` does for handlers
                log.exception("unexpected error while streaming an HTTP response")
        return False

    async def watch(self, wait_for_hangup: Callable[[], Awaitable[None]]) -> None:
        try:
            await wait_for_hangup()
        except trio.BrokenResourceError:  # the client closed with unread data, as after Ctrl-C
            self._scope.cancel()
            return
        self._is_half_closed = True
        self._update_deadline(is_waiting=self._is_waiting)

    def _update_deadline(self, *, is_waiting: bool) -> None:
        self._is_waiting = is_waiting
        self._scope.deadline = (
            trio.current_time() + HALF_CLOSED_IDLE_S if is_waiting and self._is_half_closed else math.inf
        )
