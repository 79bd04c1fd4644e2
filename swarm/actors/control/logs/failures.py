"""The `failures` actor on the leader: stores the last output of failed tasks, before the tasks are deleted.

It reads the output through the log broker, so nodes need no support for it, and reporting a failure is never delayed.
A service's failures are stored in order. A new leader continues with the failed tasks that are newer than their
service's last record. `plan/failures/retention.py` decides what is kept.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress

import trio
from attrs import evolve

from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.model.changes import Kind, Transaction
from swarm.model.failures import TaskFailure
from swarm.model.features import Feature
from swarm.model.ids import Instant, ServiceId
from swarm.model.objects import Task
from swarm.model.store.view import StoreView
from swarm.plan.failures import retention
from swarm.plan.failures.events import describe_failure, has_failed, list_unrecorded_failures
from swarm.ports.clock import Clock
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.messages.control import FollowLogs

STORE_WATCH_WINDOW = 256
STORE_REQUEST_TIMEOUT_S = 20.0
READ_TIMEOUT_S = 5.0
READ_RETRY_DELAYS_S = (2.0, 8.0)
"""The pauses between attempts to read a task's output. After a leader change, its node needs some time to reconnect."""
CONCURRENT_READS_MAX = 8
PENDING_FAILURES_PER_SERVICE_MAX = 10
"""The length of a service's queue. Further failures are not recorded, so the first ones are kept."""
EXPIRY_INTERVAL_S = 3600.0
NOTE_CHARACTERS_MAX = 300


class FailureRecorder(Actor):
    """The actor that writes `TaskFailure` records, for as long as this manager is the leader in `term`."""

    def __init__(
        self,
        store: Ref,
        get_view: Callable[[], StoreView],
        find_broker: Callable[[], Ref | None],
        clock: Clock,
        term: int,
    ) -> None:
        self._store = store
        self._get_view = get_view
        self._find_broker = find_broker
        self._clock = clock
        self._term = term
        self._pending: dict[ServiceId, deque[TaskFailure]] = {}
        """The failures that are not stored yet. Each queue has one job, which removes the queue once it is empty."""
        self._reads = trio.CapacityLimiter(CONCURRENT_READS_MAX)

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.TASK})), window=STORE_WATCH_WINDOW)
        self.job(self._expire_records)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        """Queue the tasks that have just failed, or at first all that may have been missed."""
        view = message.view
        if message.is_initial:
            failures = list_unrecorded_failures(view, view.tasks(), Instant(self._clock.now() - retention.RETENTION_S))
        else:
            failures = [
                describe_failure(view, task)
                for event in message.events
                if isinstance(task := event.after, Task) and has_failed(task) and event.alters(Task, has_failed)
            ]
        if not failures or not view.versions.supports(Feature.TASK_FAILURES):
            return
        for failure in failures:
            queue = self._pending.get(failure.service_id, deque())
            if len(queue) < PENDING_FAILURES_PER_SERVICE_MAX and retention.should_record(view, failure, queue):
                queue.append(failure)
                if failure.service_id not in self._pending:
                    self._pending[failure.service_id] = queue
                    self.job(self._record_queued_failures, failure.service_id)

    async def _record_queued_failures(self, service_id: ServiceId) -> None:
        queue = self._pending[service_id]
        while queue:
            failure = await self._add_output(queue[0])
            await self._propose(retention.build_record_transaction(self._get_view(), failure))
            queue.popleft()
        del self._pending[service_id]

    async def _add_output(self, failure: TaskFailure) -> TaskFailure:
        """Return the record with the task's last output, or with the reason why it could not be read."""
        for delay_s in (0.0, *READ_RETRY_DELAYS_S):
            await trio.sleep(delay_s)
            async with self._reads:
                lines, note = await self._read_output(failure)
            if lines or not note or self._get_view().task(failure.id) is None:
                break
        return evolve(failure, output=retention.truncate_output(lines), output_note=note[:NOTE_CHARACTERS_MAX])

    async def _read_output(self, failure: TaskFailure) -> tuple[list[bytes], str]:
        """Return the task's last lines, and a note if they are missing or incomplete."""
        broker = self._find_broker()
        if broker is None:
            return [], "the leader changed before the output was read"
        lines: deque[bytes] = deque(maxlen=retention.OUTPUT_LINES_MAX)
        note = ""
        request = FollowLogs(failure.id, tail=retention.OUTPUT_LINES_MAX)
        try:
            with trio.fail_after(READ_TIMEOUT_S):
                async with broker.stream(request, window=retention.OUTPUT_LINES_MAX) as items:
                    async for item in items:
                        if item.line is None:
                            note = item.note
                        else:
                            # One byte more than fits, so that the line is marked as truncated.
                            lines.extend(line[: retention.LINE_BYTES_MAX + 1] for line in item.line.data.split(b"\n"))
        except trio.TooSlowError:
            note = f"node {failure.node_name} did not send the output within {READ_TIMEOUT_S:g} s"
        except SwarmError as error:
            note = (
                "the task was deleted before its output was read" if error.code is ErrorCode.NOT_FOUND else error.text
            )
        return list(lines), note

    async def _expire_records(self) -> None:
        while True:
            await self._propose(retention.build_expiry_transaction(self._get_view(), self._clock.now()))
            await trio.sleep(EXPIRY_INTERVAL_S)

    async def _propose(self, transaction: Transaction) -> None:
        if not transaction or not self._get_view().versions.supports(Feature.TASK_FAILURES):
            return
        # An error means that this leader is losing its quorum. The next leader looks for what is missing.
        with suppress(SwarmError):
            await self._store.ask(ProposeChanges((transaction,), self._term), timeout_s=STORE_REQUEST_TIMEOUT_S)
