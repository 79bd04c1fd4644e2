"""Implements an actor's mailbox: a bounded queue with a single reader.

Blocked senders are served in FIFO order, so each sender's messages stay in order. No locks or channels are needed,
because trio runs one task at a time and the reader and blocked senders are parked tasks.
"""

from __future__ import annotations

from collections import deque
from typing import Any

import outcome
import trio
from attrs import define, field

from swarm.runtime.errors import ActorDied
from swarm.runtime.step import InlineRunner, schedule_in_step


@define(eq=False)
class ParkedItem:
    """An item that is waiting for space in a mailbox. `task` is the sender's blocked task, or None if the sender queued
    the item without blocking.
    """

    item: Any
    task: trio.lowlevel.Task | None = None
    withdrawn: bool = False


@define(eq=False)
class Mailbox:
    """A queue of at most `capacity` items. While it is full, further items wait in `waiting`, in FIFO order."""

    capacity: int
    items: deque[Any] = field(factory=deque)
    waiting: deque[ParkedItem] = field(factory=deque)
    closed: str = ""
    """The reason why the mailbox was closed, or an empty string while it is open."""
    reader: trio.lowlevel.Task | None = None
    """The reader task, while it is blocked waiting for an item. When an item arrives, `deputy` is scheduled to handle
    it in the current event loop step.
    """
    urgent: int = 0
    """The number of urgent items, which are at the front of `items`."""
    deputy: InlineRunner | None = None
    """The runner that handles items on behalf of the blocked reader task, in the same event loop step in which they
    arrive. If None, the reader task is always woken instead.
    """
    is_patient: bool = False
    """Whether to run `deputy`, the inline item handler, late in the event loop step, after connections have sent their
    pending data.
    """

    def has_space(self) -> bool:
        """Return True if the next item would be queued without waiting."""
        return len(self.items) < self.capacity and not self.waiting

    def offer(self, item: Any, *, is_urgent: bool = False) -> bool:
        """Queue an item without blocking. Urgent items go ahead of normal ones. Return False if the mailbox is closed
        or full.
        """
        if self.closed or self.waiting or len(self.items) >= self.capacity:
            return False
        if is_urgent:
            self.items.insert(self.urgent, item)
            self.urgent += 1
        else:
            self.items.append(item)
        # If the reader is idle, have the deputy run in the current step. Wake the reader only if that is impossible.
        if (
            self.reader is not None
            and len(self.items) == 1
            and not (self.deputy and schedule_in_step(self.deputy, last=self.is_patient))
        ):
            self.wake()
        return True

    def push(self, item: Any, *, is_urgent: bool = False) -> ParkedItem | None:
        """Queue an item without blocking the sender. If the mailbox is full, put the item on the wait list, where it is
        no longer treated as urgent.

        Return the wait list entry, or None if the item was queued immediately.
        """
        if self.closed:
            raise ActorDied(self.closed)
        if self.offer(item, is_urgent=is_urgent):
            return None
        parked = ParkedItem(item)
        self.waiting.append(parked)
        return parked

    async def put(self, item: Any) -> None:
        """Queue an item, blocking while the mailbox is full. Raises `ActorDied` if the mailbox is closed before or
        during the wait.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        parked = self.push(item)
        if parked is None:
            return
        parked.task = trio.lowlevel.current_task()

        def abort_put(_: object) -> trio.lowlevel.Abort:
            self.withdraw(parked)
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort_put)

    def withdraw(self, parked_item: ParkedItem) -> None:
        """Remove an item from the wait list. If the item has already moved into the mailbox, it stays there."""
        if not parked_item.withdrawn:
            parked_item.withdrawn = True
            self.waiting.remove(parked_item)

    def take(self) -> Any:
        """Remove and return the next item, and give the freed slot to the longest-waiting sender. The mailbox must not
        be empty.
        """
        item = self.items.popleft()
        if self.urgent:
            self.urgent -= 1
        if self.waiting:
            parked = self.waiting.popleft()
            parked.withdrawn = True
            self.items.append(parked.item)
            if parked.task is not None:
                trio.lowlevel.reschedule(parked.task)
        return item

    async def wait(self) -> None:
        """Park the reader until there is an item or the mailbox is closed."""
        if self.items or self.closed:
            return
        assert self.reader is None, "a mailbox must have only one reader"
        self.reader = trio.lowlevel.current_task()

        def abort_wait(_: object) -> trio.lowlevel.Abort:
            self.reader = None
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort_wait)

    def close(self, reason: str) -> list[Any]:
        """Stop accepting items. Return all queued and waiting items, so that the caller can reject them."""
        if self.closed:
            return []
        self.closed = reason
        undelivered = list(self.items)
        self.items.clear()
        self.urgent = 0
        for parked in self.waiting:
            parked.withdrawn = True
            undelivered.append(parked.item)
            if parked.task is not None:
                trio.lowlevel.reschedule(parked.task, outcome.Error(ActorDied(reason)))
        self.waiting.clear()
        self.wake()
        return undelivered

    def wake(self) -> None:
        """Resume the reader if it is parked."""
        reader, self.reader = self.reader, None
        if reader is not None:
            trio.lowlevel.reschedule(reader)
