"""Reports the latest status of every task to the managers, persisting it first if possible.

Only a task's latest status matters, so changes that accumulate while a report is in flight are batched into the next
one. Each report costs the managers a commit, so intermediate states before RUNNING are delayed briefly in case later
ones follow. A status that was not accepted is resent in the next session, and a persisted status survives a restart.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from itertools import islice

import trio
from attrs import evolve

from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.objects import TaskStatus
from swarm.model.states import TaskState
from swarm.ports.entropy import Entropy
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import Actor, ErrorCode, Later, Message, Ref, Request, SwarmError, Turn, handles
from swarm.wire.messages.dispatcher import ReportStatus, TaskReport

log = logging.getLogger("swarm.reporter")

STATUSES_PER_REPORT_MAX = 1000
"""The maximum number of statuses in one report. This amounts to about 200 KiB, which fits in one Raft proposal."""
REPORT_TIMEOUT_S = 10.0
INTERMEDIATE_STATE_DELAY_S = 1.0
"""Seconds to delay reporting an intermediate state before RUNNING.

Most tasks, including containers, are running by then. Only the progress shown to users depends on these states.
"""
BACKOFF_MIN_S = 0.5
"""The initial backoff after a failure. It doubles up to `BACKOFF_MAX_S`, and the actual delay is a random 50 to 100
percent of it.
"""
BACKOFF_MAX_S = 8.0
_NON_RETRYABLE_CODES = frozenset({ErrorCode.DENIED, ErrorCode.INVALID})
"""The error codes for which resending the same report cannot succeed."""


@frozen
class StatusChanged(Message):
    """A notification of a task's latest status."""

    task_id: TaskId
    status: TaskStatus
    is_awaited: bool = False
    """Whether the managers are waiting for this status to make a decision, so that it must not be delayed."""


@frozen
class ForgetTask(Message):
    """A notification that a task is no longer on this node and should no longer be reported."""

    task_id: TaskId


@frozen
class SessionBegan(Message):
    """A notification that a dispatcher session has started. The reporter sends its reports to this dispatcher from now
    on, starting with every task status that the managers do not have yet.
    """

    dispatcher: Ref
    session_id: str
    known: Mapping[TaskId, TaskStatus]
    """The statuses that the managers have committed for this node's tasks. Any status that they have lost is reported
    again.
    """


@frozen
class SessionEnded(Message):
    """A notification that the session has ended, so reports must wait for the next one."""

    session_id: str


@frozen
class GetStatuses(Request[dict[TaskId, TaskStatus]]):
    """A request for the latest status of every task."""


@frozen
class AwaitReports(Request[None]):
    """A request that is answered once the managers have accepted every status, or when there is no session."""


@frozen
class _Session:
    dispatcher: Ref
    id: str


@frozen
class _FlushResult:
    """The outcome of one job that persists and reports statuses."""

    recorded: tuple[TaskReport, ...] = ()
    accepted: tuple[TaskReport, ...] = ()
    failed: str = ""
    refused: bool = False


class Reporter(Actor):
    """The actor that reports a node's task statuses.

    `persisted_statuses` holds the statuses that are already on disk. After a reporter crash, all statuses are persisted
    and sent again.
    """

    mailbox_capacity = 4096
    """The mailbox capacity. It is large enough for all of a node's tasks to change status at once without blocking
    their supervisors.
    """

    def __init__(
        self,
        store: TaskStore,
        entropy: Entropy,
        persisted_statuses: dict[TaskId, TaskStatus],
        crashed_reporter: Reporter | None = None,
    ) -> None:
        self._store = store
        self._entropy = entropy
        self.newest: dict[TaskId, TaskStatus] = (
            persisted_statuses if crashed_reporter is None else crashed_reporter.newest
        )
        self._session: _Session | None = None if crashed_reporter is None else crashed_reporter._session
        self._unrecorded: dict[TaskId, None] = {} if crashed_reporter is None else dict.fromkeys(self.newest)
        self._unsent: dict[TaskId, None] = dict.fromkeys(self.newest)
        """The tasks whose latest status has not been accepted in this session, whether or not it is persisted.

        Like `_unrecorded`, this is an ordered set with the oldest change first.
        """
        self._working = False
        """Whether a flush or a backoff delay is in progress. Only one runs at a time."""
        self._due = False
        """Whether a task status must be sent without delay. Any delayed intermediate states are included in the same
        report.
        """
        self._delay_timer: trio.CancelScope | None = None
        self._waiters: list[Later[None]] = []
        self._failures = 0
        self._one_by_one = 0
        """The number of upcoming reports that must contain only one task status each, because the managers rejected a
        batch.
        """

    async def on_start(self) -> None:
        """Resume the work of a crashed reporter, if there was one."""
        self._flush()

    async def on_stop(self) -> None:
        """Persist any statuses that are not on disk yet. If the write fails, the next startup gets the task states from
        the executors.
        """
        try:
            await self._store.record({id: self.newest[id] for id in self._unrecorded})
        except SwarmError as error:
            log.warning("could not persist %d task statuses: %s", len(self._unrecorded), error.text)

    # --- turns -----------------------------------------------------------------------------------------------------
    @handles(StatusChanged)
    def handle_status_changed(self, message: StatusChanged, turn: Turn[None]) -> None:
        """Store the status, unless it is a duplicate or older than the known one."""
        previous = self.newest.get(message.task_id)
        if previous is not None and (previous == message.status or previous.state > message.status.state):
            return
        self.newest[message.task_id] = message.status
        self._unrecorded[message.task_id] = None
        self._unsent[message.task_id] = None
        # Delay a routine intermediate state, since a later state usually replaces it before it has to be sent.
        if message.status.state < TaskState.RUNNING and not message.status.error and not message.is_awaited:
            if self._delay_timer is None:
                self._delay_timer = self.call_later(INTERMEDIATE_STATE_DELAY_S, self._flush_delayed_statuses)
        else:
            self._flush()

    def _flush_delayed_statuses(self) -> None:
        """Send the intermediate states that were delayed."""
        self._delay_timer = None
        self._flush()

    @handles(ForgetTask)
    def forget(self, message: ForgetTask, turn: Turn[None]) -> None:
        """Discard everything that is known about the task."""
        for table in (self.newest, self._unrecorded, self._unsent):
            table.pop(message.task_id, None)

    @handles(SessionBegan)
    def handle_session_began(self, message: SessionBegan, turn: Turn[None]) -> None:
        """Report the task statuses that the managers do not have yet. If only the leader has changed, there is usually
        nothing to report.
        """
        self._session = _Session(message.dispatcher, message.session_id)
        committed_statuses = message.known
        self._unsent = {
            id: None for id, status in self.newest.items() if not _is_already_known(status, committed_statuses.get(id))
        }
        self._failures = 0
        self._flush()

    @handles(SessionEnded)
    def handle_session_ended(self, message: SessionEnded, turn: Turn[None]) -> None:
        """Keep unsent statuses for the next session."""
        if self._session is not None and self._session.id == message.session_id:
            self._session = None
        self._answer_waiters()

    @handles(AwaitReports)
    def await_reports(self, request: AwaitReports, turn: Turn[None]) -> None:
        """Send any delayed statuses, and reply once none is left."""
        self._waiters.append(turn.defer())
        self._flush()
        self._answer_waiters()

    def _answer_waiters(self) -> None:
        if self._session is None or not self._unsent:
            for later in self._waiters:
                later.answer(None)
            self._waiters.clear()

    @handles(GetStatuses)
    def get_statuses(self, request: GetStatuses, turn: Turn[dict[TaskId, TaskStatus]]) -> dict[TaskId, TaskStatus]:
        return dict(self.newest)

    def _finish_flush(self, result: _FlushResult) -> None:
        """Apply the result of a flush job and start the next flush. If the job failed, wait for a backoff delay first."""
        self._working = False
        for report in result.recorded:
            self._clear_pending_if_latest(self._unrecorded, report)
        for report in result.accepted:
            self._clear_pending_if_latest(self._unsent, report)
        self._answer_waiters()
        if result.recorded or result.accepted:
            self._failures = 0
        # The managers rejected a batch. Send its statuses individually to isolate the one that they reject.
        if result.refused:
            self._one_by_one = STATUSES_PER_REPORT_MAX
            self._due = True
        if result.failed:
            self._failures += 1
            self._due = True
            pause = compute_backoff_delay_s(BACKOFF_MIN_S, BACKOFF_MAX_S, self._failures)
            log.info("%s; retrying within %g s", result.failed, pause)
            self._working = True
            self.call_later(self._entropy.uniform(pause / 2, pause), self._finish_flush, _FlushResult())
        elif self._due:
            self._flush()

    def _clear_pending_if_latest(self, pending: dict[TaskId, None], report: TaskReport) -> None:
        # If the status changed while the job was running, the task stays queued.
        if self.newest.get(report.task_id) == report.status:
            pending.pop(report.task_id, None)

    def _flush(self) -> None:
        """Persist and send all pending statuses, either now or as soon as the current job finishes."""
        self._due = True
        if self._working:
            return
        unsent: tuple[TaskReport, ...] = ()
        if self._session is not None:
            unsent = self._build_reports(self._unsent, 1 if self._one_by_one else STATUSES_PER_REPORT_MAX)
            self._one_by_one = max(0, self._one_by_one - 1)
        self._due = self._session is not None and len(unsent) < len(self._unsent)
        if not unsent and not self._unrecorded:
            return
        if self._delay_timer is not None:
            self._delay_timer.cancel()
            self._delay_timer = None
        self._working = True
        self.job(
            self._persist_and_send, self._build_reports(self._unrecorded, len(self._unrecorded)), self._session, unsent
        )

    def _build_reports(self, ids: dict[TaskId, None], count: int) -> tuple[TaskReport, ...]:
        return tuple(TaskReport(id, self.newest[id]) for id in islice(ids, count))

    # --- jobs ------------------------------------------------------------------------------------------------------
    async def _persist_and_send(
        self, unrecorded: tuple[TaskReport, ...], session: _Session | None, unsent: tuple[TaskReport, ...]
    ) -> None:
        """Persist statuses, then report them. They are reported even if the write fails, because tasks also exit while
        the disk is full.
        """
        done = _FlushResult(recorded=unrecorded)
        try:
            if unrecorded:
                await self._store.record({report.task_id: report.status for report in unrecorded})
        except SwarmError as error:
            done = _FlushResult(failed=error.text)
        try:
            if unsent and session is not None:
                await session.dispatcher.ask(ReportStatus(session.id, unsent), timeout_s=REPORT_TIMEOUT_S)
                done = evolve(done, accepted=unsent)
        except SwarmError as error:
            done = self._handle_report_error(done, error, unsent)
        await self.call_in_turn(self._finish_flush, done)

    def _handle_report_error(
        self, result: _FlushResult, error: SwarmError, reports: tuple[TaskReport, ...]
    ) -> _FlushResult:
        if error.code not in _NON_RETRYABLE_CODES:
            return evolve(result, failed=f"the managers did not accept {len(reports)} task statuses: {error.text}")
        if len(reports) > 1:
            return evolve(result, refused=True)
        log.error("dropping the status of task %s because the managers rejected it: %s", reports[0].task_id, error.text)
        return evolve(result, accepted=reports)


def _is_already_known(status: TaskStatus, committed_status: TaskStatus | None) -> bool:
    """Return True if the managers already know this status. `applied_at` and `running_at` are ignored because the
    managers set them.
    """
    return (
        committed_status is not None
        and evolve(committed_status, applied_at=status.applied_at, running_at=status.running_at) == status
    )
