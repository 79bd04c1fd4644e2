"""A dedicated thread that runs blocking disk operations one at a time, in order.

Trio's thread cache picks any thread for each call, names it, copies contexts and acquires a limiter, which costs 180 us
of CPU time. A thread with a single owner needs only a queue and a wakeup, which cost 45 us. Both were measured with an
empty work item on two busy cores. The thread makes no decisions, and a work item that has started is always awaited.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeAlias, TypeVar

import outcome
import trio

from swarm.ports import threads
from swarm.runtime.step import step

T = TypeVar("T")
DoneCallback: TypeAlias = Callable[[outcome.Outcome[Any]], None]
WorkItem: TypeAlias = tuple[Callable[[], Any], DoneCallback, trio.lowlevel.TrioToken, Callable[[], None]]


class WorkerThread:
    """A thread that runs work items in order. It starts with the first item, and exits on `stop` or when this object is
    garbage-collected.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._queue: SimpleQueue[WorkItem | None] = SimpleQueue()
        self._started = False
        self._pending_count = 0
        self._parked: list[trio.lowlevel.Task] = []
        """The tasks that are waiting for the thread to become idle."""
        weakref.finalize(self, self._queue.put, None)

    @property
    def is_idle(self) -> bool:
        """Whether no work is queued or running."""
        return not self._pending_count

    async def run(self, function: Callable[[], T], *, follow_up: Callable[[], None] = lambda: None) -> T:
        """Run `function` in the thread and return its result or raise its exception. The call cannot be canceled once
        the work is queued.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        self.submit(function, partial(trio.lowlevel.reschedule, trio.lowlevel.current_task()), follow_up=follow_up)
        result: T = await trio.lowlevel.wait_task_rescheduled(_refuse_abort)
        return result

    def submit(
        self, function: Callable[[], Any], on_done: DoneCallback, *, follow_up: Callable[[], None] = lambda: None
    ) -> None:
        """Queue `function` and return immediately.

        The event loop calls `on_done` with the outcome, outside any task, unless the loop has already finished.
        `follow_up` runs in the thread after the loop has been notified and before the next item; it is for work that no
        caller waits for. Neither callback may raise.
        """
        if not self._started:
            self._started = True
            threads.start(threading.Thread(target=_run_worker_loop, args=(self._queue,), name=self._name, daemon=True))
        self._pending_count += 1
        self._queue.put((function, partial(self._on_item_done, on_done), trio.lowlevel.current_trio_token(), follow_up))

    def _on_item_done(self, on_done: DoneCallback, result: outcome.Outcome[Any]) -> None:
        self._pending_count -= 1
        with step():
            on_done(result)
        if not self._pending_count:
            parked, self._parked = self._parked, []
            for task in parked:
                trio.lowlevel.reschedule(task)

    async def wait_idle(self) -> None:
        """Wait until no work is queued or running. The wait cannot be canceled."""
        while self._pending_count:
            self._parked.append(trio.lowlevel.current_task())
            await trio.lowlevel.wait_task_rescheduled(_refuse_abort)

    def stop(self) -> None:
        """Make the thread exit once the queue is empty. Submitting more work starts a new thread."""
        if self._started:
            self._started = False
            self._queue.put(None)


def _run_worker_loop(queue: SimpleQueue[WorkItem | None]) -> None:
    """Run queued work items until told to stop. While waiting for the next item, the loop keeps no reference to the
    previous item, so that the objects it refers to can be freed.
    """
    while (piece := queue.get()) is not None:
        work, done, token, then = piece
        result = outcome.capture(work)
        try:
            token.run_sync_soon(done, result)
        except trio.RunFinishedError:
            pass
        then()
        del piece, work, done, token, then, result


def _refuse_abort(_: object) -> trio.lowlevel.Abort:
    """Refuse a cancellation, because work in the thread cannot be undone."""
    return trio.lowlevel.Abort.FAILED
