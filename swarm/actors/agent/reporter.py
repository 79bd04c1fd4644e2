"""Reports the newest status of every task to the managers, and records it on disk first if possible.

Only the newest status of a task matters, so changes that gather while a report is under way go into the next one. Each
report costs the managers a commit, so steps on the way to RUNNING wait a moment for those that follow. A status that
was not accepted is sent again in the next session, and one that was recorded survives a restart.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from itertools import islice

import trio
from attrs import evolve, frozen

from swarm.backoff import growing_pause_s
from swarm.model.ids import TaskId
from swarm.model.objects import TaskStatus
from swarm.model.states import TaskState
from swarm.ports.entropy import Entropy
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import Actor, ErrorCode, Message, Ref, Request, SwarmError, Turn, on
from swarm.wire.messages.dispatcher import ReportStatus, TaskReport

log = logging.getLogger("swarm.reporter")

REPORTS_MAX = 1000
"""Statuses in one report: about 200 KiB, which fits into one proposal."""
REPORT_TIMEOUT_S = 10.0
STEP_S = 1.0
"""Seconds that a step on the way to RUNNING is held back. Most tasks, containers too, run by then. Nothing but the
progress that people see depends on such a step."""
RETRY_S = 0.5
"""First pause after a failure. It doubles up to `RETRY_S_MAX`; the actual pause is drawn between half and all of it."""
RETRY_S_MAX = 8.0
_HOPELESS = frozenset({ErrorCode.DENIED, ErrorCode.INVALID})
"""Errors that sending the same report again cannot change."""


@frozen
class StatusChanged(Message):
    """A task's newest status."""

    task_id: TaskId
    status: TaskStatus
    is_awaited: bool = False
    """The managers have something to decide once they know it."""


@frozen
class ForgetTask(Message):
    """The task no longer belongs to this node: stop reporting it."""

    task_id: TaskId


@frozen
class SessionBegan(Message):
    """Send reports to this dispatcher from now on, starting with everything that the managers do not know."""

    dispatcher: Ref
    session_id: str
    known: Mapping[TaskId, TaskStatus]
    """The statuses that the managers have committed for this node's tasks. Whatever they have lost since is reported
    again."""


@frozen
class SessionEnded(Message):
    """The session has ended; hold reports back."""

    session_id: str


@frozen
class GetStatuses(Request[dict[TaskId, TaskStatus]]):
    """Get the newest status of every task."""


@frozen
class _Session:
    dispatcher: Ref
    id: str


@frozen
class _Done:
    """What a job has achieved."""

    recorded: tuple[TaskReport, ...] = ()
    accepted: tuple[TaskReport, ...] = ()
    failed: str = ""
    refused: bool = False


class Reporter(Actor):
    """The reporter of one node. `known` holds the statuses that are already on disk. After a crash, all are recorded
    and sent again."""

    mailbox_capacity = 4096
    """Large enough for all tasks of a node to change at once; they need not wait in their own turns."""

    def __init__(
        self, store: TaskStore, entropy: Entropy, known: dict[TaskId, TaskStatus], crashed: Reporter | None = None
    ) -> None:
        self._store = store
        self._entropy = entropy
        self.newest: dict[TaskId, TaskStatus] = known if crashed is None else crashed.newest
        self._session: _Session | None = None if crashed is None else crashed._session
        self._unrecorded: dict[TaskId, None] = {} if crashed is None else dict.fromkeys(self.newest)
        self._unsent: dict[TaskId, None] = dict.fromkeys(self.newest)
        """Tasks whose newest status was not accepted in this session, recorded or not. Both are ordered sets, oldest
        change first."""
        self._working = False
        """One job at a time: either it records and then reports, or it pauses after a failure."""
        self._due = False
        """Something must be sent besides steps that are held back; those go along."""
        self._keeping: trio.CancelScope | None = None
        self._failures = 0
        self._one_by_one = 0
        """Number of reports to send with one status each, because the managers refused a report with many."""

    async def started(self) -> None:
        """Continue where the crashed reporter stopped."""
        self._bring()

    async def stopping(self) -> None:
        """Record what is not on disk yet. If the disk refuses, the next start asks the executors for the state of the
        tasks."""
        try:
            await self._store.record({id: self.newest[id] for id in self._unrecorded})
        except SwarmError as error:
            log.warning("%d statuses are not recorded: %s", len(self._unrecorded), error.text)

    # --- turns -----------------------------------------------------------------------------------------------------
    @on(StatusChanged)
    def changed(self, message: StatusChanged, turn: Turn[None]) -> None:
        """Take the status, unless it is older than the known one."""
        known = self.newest.get(message.task_id)
        if known is not None and (known == message.status or known.state > message.status.state):
            return
        self.newest[message.task_id] = message.status
        self._unrecorded[message.task_id] = None
        self._unsent[message.task_id] = None
        if message.status.state < TaskState.RUNNING and not message.status.error and not message.is_awaited:
            if self._keeping is None:
                self._keeping = self.after(STEP_S, self._send_kept)
        else:
            self._bring()

    def _send_kept(self) -> None:
        """Send the steps that were held back."""
        self._keeping = None
        self._bring()

    @on(ForgetTask)
    def forget(self, message: ForgetTask, turn: Turn[None]) -> None:
        """Drop everything known of the task."""
        for known in (self.newest, self._unrecorded, self._unsent):
            known.pop(message.task_id, None)

    @on(SessionBegan)
    def began(self, message: SessionBegan, turn: Turn[None]) -> None:
        """Report what the managers do not know: usually nothing when only the leader has changed."""
        self._session = _Session(message.dispatcher, message.session_id)
        known = message.known
        self._unsent = {id: None for id, status in self.newest.items() if not _is_same(status, known.get(id))}
        self._failures = 0
        self._bring()

    @on(SessionEnded)
    def ended(self, message: SessionEnded, turn: Turn[None]) -> None:
        """Keep unsent statuses for the next session."""
        if self._session is not None and self._session.id == message.session_id:
            self._session = None

    @on(GetStatuses)
    def statuses(self, request: GetStatuses, turn: Turn[dict[TaskId, TaskStatus]]) -> dict[TaskId, TaskStatus]:
        return dict(self.newest)

    def _go_on(self, done: _Done) -> None:
        """Note what the job achieved, and continue; after a failure, pause first."""
        self._working = False
        for report in done.recorded:
            self._done(self._unrecorded, report)
        for report in done.accepted:
            self._done(self._unsent, report)
        if done.recorded or done.accepted:
            self._failures = 0
        if done.refused:
            self._one_by_one = REPORTS_MAX
            self._due = True
        if done.failed:
            self._failures += 1
            self._due = True
            pause = growing_pause_s(RETRY_S, RETRY_S_MAX, self._failures)
            log.info("%s; retrying within %g s", done.failed, pause)
            self._working = True
            self.after(self._entropy.uniform(pause / 2, pause), self._go_on, _Done())
        elif self._due:
            self._bring()

    def _done(self, waiting: dict[TaskId, None], report: TaskReport) -> None:
        if self.newest.get(report.task_id) == report.status:
            waiting.pop(report.task_id, None)

    def _bring(self) -> None:
        """Record and send everything that is waiting, now or once the present job has ended."""
        self._due = True
        if self._working:
            return
        unsent: tuple[TaskReport, ...] = ()
        if self._session is not None:
            unsent = self._reports(self._unsent, 1 if self._one_by_one else REPORTS_MAX)
            self._one_by_one = max(0, self._one_by_one - 1)
        self._due = self._session is not None and len(unsent) < len(self._unsent)
        if not unsent and not self._unrecorded:
            return
        if self._keeping is not None:
            self._keeping.cancel()
            self._keeping = None
        self._working = True
        self.job(self._work, self._reports(self._unrecorded, len(self._unrecorded)), self._session, unsent)

    def _reports(self, ids: dict[TaskId, None], count: int) -> tuple[TaskReport, ...]:
        return tuple(TaskReport(id, self.newest[id]) for id in islice(ids, count))

    # --- jobs ------------------------------------------------------------------------------------------------------
    async def _work(
        self, unrecorded: tuple[TaskReport, ...], session: _Session | None, unsent: tuple[TaskReport, ...]
    ) -> None:
        """Record, then report. Statuses that the disk refuses are reported all the same: tasks also end while disks are
        full."""
        done = _Done(recorded=unrecorded)
        try:
            if unrecorded:
                await self._store.record({report.task_id: report.status for report in unrecorded})
        except SwarmError as error:
            done = _Done(failed=error.text)
        try:
            if unsent and session is not None:
                await session.dispatcher.ask(ReportStatus(session.id, unsent), timeout_s=REPORT_TIMEOUT_S)
                done = evolve(done, accepted=unsent)
        except SwarmError as error:
            done = self._refused(done, error, unsent)
        await self.in_turn(self._go_on, done)

    def _refused(self, done: _Done, error: SwarmError, reports: tuple[TaskReport, ...]) -> _Done:
        if error.code not in _HOPELESS:
            return evolve(done, failed=f"{len(reports)} statuses were not accepted: {error.text}")
        if len(reports) > 1:
            return evolve(done, refused=True)
        log.error("dropping the status of task %s: the managers refuse it: %s", reports[0].task_id, error.text)
        return evolve(done, accepted=reports)


def _is_same(status: TaskStatus, known: TaskStatus | None) -> bool:
    """Whether the managers already know this status. `applied_at` and `running_at` are set by the managers and do not
    count."""
    return known is not None and evolve(known, applied_at=status.applied_at, running_at=status.running_at) == status
