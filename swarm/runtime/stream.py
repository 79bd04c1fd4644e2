"""Implements a stream's buffer and its two ends: the actor's `Sink` and the reader's `Inlet`.

The size of the buffer is the window, which is the only flow control. When it is full, `offer` fails and `send` blocks.
The wire layer uses the same class for the receiving end of streams from other nodes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Generic, TypeVar

import trio

from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Sink

T = TypeVar("T")


class StreamBuffer(Generic[T]):
    """A buffer that implements both ends of a stream. Items stay in order, and at most `window` of them can be unread."""

    __slots__ = (
        "_callbacks", "_ended", "_error", "_items", "_left", "_reader", "_registry", "_senders", "deputy", "window",
    )  # fmt: skip

    def __init__(self, window: int, registry: dict[Sink[Any], None] | None = None) -> None:
        if window < 1:
            raise ValueError(f"a stream's window must hold at least one item, not {window}")
        self.window = window
        self.deputy: Callable[[T], bool] | None = None
        """A function that consumes an item on behalf of the blocked reader, inline in the sender's event loop step. If
        the function returns False, the item is buffered for the reader.
        """
        self._items: deque[T] = deque()
        self._reader: trio.lowlevel.Task | None = None
        self._senders: deque[trio.lowlevel.Task] = deque()
        self._ended = False  # Set when the actor closes the stream.
        self._left = False  # Set when the reader closes its end.
        self._error: SwarmError | None = None
        self._callbacks: list[Callable[[], None]] = []
        self._registry = registry  # The sending actor's open streams, which include this one while it is open.
        if registry is not None:
            registry[self] = None

    # --- sending end -----------------------------------------------------------------------------------------------
    @property
    def closed(self) -> bool:
        return self._ended or self._left

    def offer(self, item: T) -> bool:
        if self._ended or self._left or len(self._items) >= self.window:
            return False
        # The reader blocks only on an empty buffer, so passing the item to the deputy cannot reorder items.
        if self._reader is not None and self.deputy is not None and self.deputy(item):
            return True
        self._items.append(item)
        self._wake_reader()
        return True

    async def send(self, item: T) -> None:
        """Send an item, blocking while the window is full.

        Raises `trio.BrokenResourceError` if the stream is closed before or during the wait.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self.offer(item):
            if self.closed:
                raise trio.BrokenResourceError("the stream is closed")
            task = trio.lowlevel.current_task()
            self._senders.append(task)

            def abort_send(_: object, task: trio.lowlevel.Task = task) -> trio.lowlevel.Abort:
                self._senders.remove(task)
                return trio.lowlevel.Abort.SUCCEEDED

            await trio.lowlevel.wait_task_rescheduled(abort_send)

    def close(self) -> None:
        self._close_sender(None)

    def fail(self, error: SwarmError) -> None:
        self._close_sender(error)

    def on_close(self, callback: Callable[[], None]) -> None:
        if self._left:
            callback()
        elif not self._ended:
            self._callbacks.append(callback)

    def _close_sender(self, error: SwarmError | None) -> None:
        if self.closed:
            return
        self._ended = True
        self._error = error
        self._unregister()
        self._callbacks.clear()
        self._wake_reader()
        self._wake_senders()

    # --- receiving end ---------------------------------------------------------------------------------------------
    @property
    def unread(self) -> int:
        """The number of buffered items."""
        return len(self._items)

    async def receive(self) -> T:
        """Return the next item.

        Raises `trio.EndOfChannel` if the stream was closed, or the `SwarmError` with which it failed.
        """
        if self._items or self._ended or self._left:
            await trio.lowlevel.checkpoint()
        while not self._items:
            if self._left:
                raise trio.ClosedResourceError("this end of the stream was closed")
            if self._error is not None:
                raise self._error
            if self._ended:
                raise trio.EndOfChannel
            if self._reader is not None:
                raise trio.BusyResourceError("another task is already reading from this stream")
            self._reader = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort_reader)
        item = self._items.popleft()
        if self._senders:
            trio.lowlevel.reschedule(self._senders.popleft())
        return item

    def __aiter__(self) -> StreamBuffer[T]:
        return self

    async def __anext__(self) -> T:
        try:
            return await self.receive()
        except trio.EndOfChannel:
            raise StopAsyncIteration from None

    def close_reader(self) -> None:
        """Close the stream from the reader's side, dropping buffered items and running the `on_close` callbacks."""
        if self._left:
            return
        self._left = True
        self.deputy = None
        # Break the reference cycle: the traceback refers to the reader, which refers to this stream.
        self._error = None
        self._unregister()
        self._items.clear()
        callbacks, self._callbacks = self._callbacks, []
        self._wake_senders()
        self._wake_reader()
        for callback in callbacks:
            callback()

    def _unregister(self) -> None:
        if self._registry is not None:
            self._registry.pop(self, None)

    def _abort_reader(self, _: object) -> trio.lowlevel.Abort:
        self._reader = None
        return trio.lowlevel.Abort.SUCCEEDED

    def _wake_reader(self) -> None:
        reader, self._reader = self._reader, None
        if reader is not None:
            trio.lowlevel.reschedule(reader)

    def _wake_senders(self) -> None:
        senders, self._senders = self._senders, deque()
        for sender in senders:
            trio.lowlevel.reschedule(sender)
