"""Reconciles host state, such as published ports, a network, tunnels or a disk lock, with an actor's desired state.

The actor knows the desired state, which can change at any time. The host is slow, can fail, and may be modified by
others. A `Reconciler` sits between the two:

    trigger() ──> plan_operation ──> operation ──────> on_finished(outcome)
                  plans the work     changes the host  records the result
                  in a turn          in a job          in a turn
                     ^                                      │
                     └── delay, after another change <──────┘
                         or a failure

- Only one operation runs at a time. Changes made in the meantime are coalesced, and the next `plan_operation` sees
  them all. It must therefore compare the desired state with the actual state; it is not told what changed.
- A failed operation is retried with exponential backoff, so it must be idempotent even after a partial run.
- An error is reported only when it differs from the previous one, not on every attempt.

To add a subsystem, write an actor that stores the desired state in its fields. Its handlers call `trigger`, and
requests that must wait for the host await `wait_until_applied`. `actors/manager/lock.py` is the smallest example, and
`actors/networks/balancer.py` has one `Reconciler` per network.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Generic, TypeAlias, TypeVar

import trio

from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.runtime.actor import Actor

T = TypeVar("T")
E = TypeVar("E", bound=Exception)
Operation: TypeAlias = Callable[[], Awaitable[T]]


@frozen
class ReconcileRetryPolicy(Generic[E]):
    """A reconciler's retry policy: which errors are retried, and with what backoff."""

    error: type[E]
    """The exception type to retry on. Any other exception is a bug and crashes the actor."""
    first_s: float
    """The maximum retry delay, in seconds, after the first failure. The maximum doubles with each further failure."""
    most_s: float
    draw: Callable[[float, float], float]
    """The function that adds jitter to the retry delay, normally `Entropy.uniform`. It picks a delay between 50% and
    100% of the current maximum.
    """
    is_patient: bool = False
    """Whether a change to the desired state must also wait for the backoff delay. If False, a change triggers a retry
    right away, because the change may fix the error.
    """

    def compute_delay_s(self, failures: int) -> float:
        """Return the delay after this many consecutive failures."""
        longest_s = compute_backoff_delay_s(self.first_s, self.most_s, failures)
        return self.draw(longest_s / 2, longest_s)


class Reconciler(Generic[T, E]):
    """A level-triggered reconciliation loop owned by an actor. Call its synchronous methods only from that actor's turns."""

    def __init__(
        self,
        actor: Actor,
        plan_operation: Callable[[], Operation[T] | None],
        on_finished: Callable[[T | E], None],
        report_error: Callable[[str], None],
        retry: ReconcileRetryPolicy[E],
        min_interval_s: float = 0.0,
    ) -> None:
        """Create a reconciler for `actor`.

        `plan_operation` returns the operation that brings about the current desired state, or None if there is nothing
        to do. `on_finished` receives the operation's result or exception, and `report_error` receives the message of
        each new error. An operation starts at least `min_interval_s` seconds after the previous one ended, so the
        first change after an idle period is not delayed.
        """
        self._actor = actor
        self._apply = plan_operation
        self._on_ended = on_finished
        self._report = report_error
        self._retry = retry
        self._min_interval_s = min_interval_s
        self.problem = ""
        """The error message of the last operation, or an empty string if it succeeded."""
        self.is_busy = False
        """True while an operation is running."""
        self.failures = 0
        """The number of consecutive failed operations."""
        self._earliest_start_at = -math.inf
        """The earliest time at which the next operation may start."""
        self._rerun_at = math.inf
        """The time at which the next operation starts even if nothing has changed."""
        self._timer: trio.CancelScope | None = None
        # Generation counters: the latest change, and the latest one covered by an operation that has started, finished,
        # or succeeded.
        self._desired_generation = self._started_generation = self._attempted_generation = self._applied_generation = 0
        self._operation_finished = trio.Event()
        """An event that is set, and then replaced, each time an operation finishes."""

    def trigger(self) -> None:
        """Request a reconciliation with the current desired state. It starts immediately if possible, and otherwise
        after the running operation and the delay that follows it.
        """
        self._desired_generation += 1
        self._schedule_next_operation()

    def requeue_after(self, delay_s: float) -> None:
        """Reconcile again after `delay_s` seconds, even if nothing changes. Call this from the `on_finished` callback if
        other programs may modify the host.
        """
        self._rerun_at = trio.current_time() + delay_s

    async def wait_until_applied(self) -> None:
        """Wait until the current desired state has been applied, however many attempts fail."""
        generation = self._desired_generation
        while self._applied_generation < generation:
            await self._operation_finished.wait()

    async def wait_until_attempted(self) -> None:
        """Wait until the current desired state has been applied or one attempt has failed."""
        generation = self._desired_generation
        while self._attempted_generation < generation:
            await self._operation_finished.wait()

    def _schedule_next_operation(self) -> None:
        """Start the next operation, or set a timer for it."""
        if self.is_busy:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        begins_at, is_changed = self._earliest_start_at, self._desired_generation > self._started_generation
        # A new change skips the retry delay, unless the retry policy says that changes must wait too.
        if not is_changed or (self._retry.is_patient and self._rerun_at < math.inf):
            begins_at = max(begins_at, self._rerun_at)
        pause_s = begins_at - trio.current_time()
        if pause_s <= 0:
            self._start_operation()
        elif pause_s < math.inf:
            self._timer = self._actor.call_later(pause_s, self._start_operation)

    def _start_operation(self) -> None:
        self._timer, self._rerun_at, self._started_generation = None, math.inf, self._desired_generation
        operation = self._apply()
        if operation is None:
            self.problem, self.failures = "", 0
            self._notify_waiters()
        else:
            self.is_busy = True
            self._actor.job(self._run_operation, operation, name=getattr(operation, "__name__", "apply"))

    async def _run_operation(self, operation: Operation[T]) -> None:
        try:
            result = await operation()
        except self._retry.error as error:
            await self._actor.call_in_turn(self._finish_operation, error, str(error) or type(error).__name__)
        else:
            await self._actor.call_in_turn(self._finish_operation, result, "")

    def _finish_operation(self, outcome: T | E, error_message: str) -> None:
        now, before, self.problem = trio.current_time(), self.problem, error_message
        self._earliest_start_at = now + self._min_interval_s
        self.failures = self.failures + 1 if error_message else 0
        if error_message:
            self._rerun_at = now + self._retry.compute_delay_s(self.failures)
            if error_message != before:
                self._report(error_message)
        self._on_ended(outcome)
        self._notify_waiters()
        # Stay busy until here, so that a `trigger` from the callbacks above cannot start an operation early.
        self.is_busy = False
        self._schedule_next_operation()

    def _notify_waiters(self) -> None:
        self._attempted_generation = self._started_generation
        if not self.problem:
            self._applied_generation = self._started_generation
        self._operation_finished.set()
        self._operation_finished = trio.Event()
