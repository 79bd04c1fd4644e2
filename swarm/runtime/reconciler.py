"""Keeps a part of the machine as an actor wants it: published ports, a network, tunnels, the lock of a disk.

Such a part has two sides. The actor knows what is wanted, and learns of changes at any time. The machine is slow, can
refuse, and may be changed by others. A `Reconciler` stands between them:

    want() ──> apply() ──────> operation ──────> ended(outcome)
               what to do,     in a job: calls   what follows from it,
               in a turn       the machine       in a turn
                  ^                                   │
                  └── a pause, if more is wanted, <───┘
                      or after a failure

- One operation runs at a time. What is wanted in the meantime is gathered, and the next `apply` looks at all of it. So
  `apply` compares the wanted state with the present one; it is not told what has changed.
- An operation that fails is repeated after a growing pause. So each one has to be repeatable, also halfway through.
- A problem is reported when it is new, not at every attempt.

For a new subsystem, write an actor that keeps what is wanted in its fields, have its handlers call `want`, and its
requests that must wait for the machine `applied`. `actors/manager/lock.py` is the smallest example, and
`actors/networks/balancer.py` has a `Reconciler` for each of many networks.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Generic, TypeAlias, TypeVar

import trio
from attrs import frozen

from swarm.backoff import growing_pause_s
from swarm.runtime.actor import Actor

T = TypeVar("T")
E = TypeVar("E", bound=Exception)
Operation: TypeAlias = Callable[[], Awaitable[T]]


@frozen
class Retry(Generic[E]):
    """Which failures are followed by another attempt, and when."""

    error: type[E]
    """Any other exception is a bug, and crashes the actor."""
    first_s: float
    """Longest pause after the first failure. It doubles with each further one."""
    most_s: float
    draw: Callable[[float, float], float]
    """Draws the pause between half of the longest and all of it: `Entropy.uniform`."""
    is_patient: bool = False
    """Changes wait for the end of the pause too. Otherwise they end it, since they may be what helps."""

    def pause_s(self, failures: int) -> float:
        """The pause after so many failures in a row."""
        longest_s = growing_pause_s(self.first_s, self.most_s, failures)
        return self.draw(longest_s / 2, longest_s)


class Reconciler(Generic[T, E]):
    """Call its methods in turns of `actor`, except for those that wait."""

    def __init__(
        self,
        actor: Actor,
        apply: Callable[[], Operation[T] | None],
        ended: Callable[[T | E], None],
        report: Callable[[str], None],
        retry: Retry[E],
        gather_s: float = 0.0,
    ) -> None:
        """`apply` returns the operation that leads to what is wanted now, or None if there is nothing to do. `ended` gets
        its result or its failure; `report` gets each new problem in words. An operation begins at least `gather_s` after
        the end of the last one. The first change after a quiet time does not wait."""
        self._actor = actor
        self._apply = apply
        self._ended = ended
        self._report = report
        self._retry = retry
        self._gather_s = gather_s
        self.problem = ""
        """Why the last operation failed; empty if it did not."""
        self.is_busy = False
        """Whether an operation is running."""
        self.failures = 0
        """How many operations have failed in a row."""
        self._free_at = -math.inf
        """When the next operation may begin."""
        self._again_at = math.inf
        """When it begins even if nothing else is wanted by then."""
        self._timer: trio.CancelScope | None = None
        # Changes are counted: all of them, and those that the last operation knew that began, ended, or succeeded.
        self._wanted = self._begun = self._tried = self._applied = 0
        self._news = trio.Event()
        """Set when an operation has ended."""

    def want(self) -> None:
        """Apply what is wanted now: at once, or when the operation under way and the pause after it are over."""
        self._wanted += 1
        self._plan()

    def again_in(self, pause_s: float) -> None:
        """Apply what is wanted then, even if nothing changes. Call it from `ended`, if others may change the machine."""
        self._again_at = trio.current_time() + pause_s

    async def applied(self) -> None:
        """Wait until the machine is as it is wanted now, whatever fails in the meantime."""
        wanted = self._wanted
        while self._applied < wanted:
            await self._news.wait()

    async def tried(self) -> None:
        """Wait until what is wanted now was applied, or has failed once."""
        wanted = self._wanted
        while self._tried < wanted:
            await self._news.wait()

    def _plan(self) -> None:
        """Begin the next operation, or set the timer for it."""
        if self.is_busy:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        begins_at, is_changed = self._free_at, self._wanted > self._begun
        if not is_changed or (self._retry.is_patient and self._again_at < math.inf):
            begins_at = max(begins_at, self._again_at)
        pause_s = begins_at - trio.current_time()
        if pause_s <= 0:
            self._begin()
        elif pause_s < math.inf:
            self._timer = self._actor.after(pause_s, self._begin)

    def _begin(self) -> None:
        self._timer, self._again_at, self._begun = None, math.inf, self._wanted
        operation = self._apply()
        if operation is None:
            self.problem, self.failures = "", 0
            self._note_end()
        else:
            self.is_busy = True
            self._actor.job(self._run, operation, name=getattr(operation, "__name__", "apply"))

    async def _run(self, operation: Operation[T]) -> None:
        try:
            result = await operation()
        except self._retry.error as error:
            await self._actor.in_turn(self._end, error, str(error) or type(error).__name__)
        else:
            await self._actor.in_turn(self._end, result, "")

    def _end(self, outcome: T | E, problem: str) -> None:
        now, before, self.problem = trio.current_time(), self.problem, problem
        self._free_at = now + self._gather_s
        self.failures = self.failures + 1 if problem else 0
        if problem:
            self._again_at = now + self._retry.pause_s(self.failures)
            if problem != before:
                self._report(problem)
        self._ended(outcome)
        self._note_end()
        self.is_busy = False
        self._plan()

    def _note_end(self) -> None:
        self._tried = self._begun
        if not self.problem:
            self._applied = self._begun
        self._news.set()
        self._news = trio.Event()
