"""A thread of its own for work that waits on a disk: one piece at a time, in order.

Trio's general thread cache hands each piece to any thread, names it, copies contexts and asks a limiter, which costs
180 us of processor time. A thread with one owner needs only a queue and a wake-up: 45 us. Both were measured with an
empty piece on two busy cores. The thread makes no decisions, and a piece that has begun is always waited for.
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
Done: TypeAlias = Callable[[outcome.Outcome[Any]], None]
Piece: TypeAlias = tuple[Callable[[], Any], Done, trio.lowlevel.TrioToken, Callable[[], None]]


class Worker:
    """Runs pieces of work. The thread starts with the first piece and ends with `end`, or when its owner is
    garbage-collected."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._queue: SimpleQueue[Piece | None] = SimpleQueue()
        self._started = False
        self._under_way = 0
        self._parked: list[trio.lowlevel.Task] = []
        """Tasks that wait until nothing is under way."""
        weakref.finalize(self, self._queue.put, None)

    @property
    def is_idle(self) -> bool:
        """Whether nothing is queued or under way."""
        return not self._under_way

    async def run(self, work: Callable[[], T], *, then: Callable[[], None] = lambda: None) -> T:
        """Run `work` in the thread, and return or raise its result. Can be cancelled before the work is queued, never
        after."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self.begin(work, partial(trio.lowlevel.reschedule, trio.lowlevel.current_task()), then=then)
        result: T = await trio.lowlevel.wait_task_rescheduled(_never)
        return result

    def begin(self, work: Callable[[], Any], done: Done, *, then: Callable[[], None] = lambda: None) -> None:
        """Queue `work` and return. The event loop calls `done` with the outcome, outside any task; `done` must not
        raise.

        `done` is not called if the event loop has ended. `then` runs in the thread after the loop was notified and
        before the next piece. It is for work that no caller waits for, and must not raise.
        """
        if not self._started:
            self._started = True
            threads.start(threading.Thread(target=_work, args=(self._queue,), name=self._name, daemon=True))
        self._under_way += 1
        self._queue.put((work, partial(self._settle, done), trio.lowlevel.current_trio_token(), then))

    def _settle(self, done: Done, result: outcome.Outcome[Any]) -> None:
        self._under_way -= 1
        with step():
            done(result)
        if not self._under_way:
            parked, self._parked = self._parked, []
            for task in parked:
                trio.lowlevel.reschedule(task)

    async def landed(self) -> None:
        """Return once nothing is queued or under way. Cannot be cancelled, like `run` once its piece is queued."""
        while self._under_way:
            self._parked.append(trio.lowlevel.current_task())
            await trio.lowlevel.wait_task_rescheduled(_never)

    def end(self) -> None:
        """Let the thread end once the queue is empty. More work starts a new thread."""
        if self._started:
            self._started = False
            self._queue.put(None)


def _work(queue: SimpleQueue[Piece | None]) -> None:
    """The thread's function. It keeps no reference to a piece while it waits, so that everything the piece refers to
    can be freed."""
    while (piece := queue.get()) is not None:
        work, done, token, then = piece
        result = outcome.capture(work)
        try:
            token.run_sync_soon(done, result)
        except trio.RunFinishedError:
            pass
        then()
        del piece, work, done, token, then, result


def _never(_: object) -> trio.lowlevel.Abort:
    """Refuse a cancellation: nobody can take back what the thread does."""
    return trio.lowlevel.Abort.FAILED
