"""The leader's `backup-jobs` actor: dispatches the running backup operations, and stores their results.

It streams jobs to their nodes, runs the operations that need no node, and streams each operation's status to waiting
commands. It never starts an operation; the `backups` planner does. Progress is kept only in memory.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING

import trio
from attrs import define, field

from swarm.actors.backups.job_lists import build_jobs_by_node, build_operation_status
from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import closing_sink
from swarm.actors.store.messages import Committed, WatchStore
from swarm.actors.volumes.followed import HEARTBEAT_INTERVAL_S, STORE_WATCH_WINDOW, WorkPublisherActor
from swarm.backoff import Backoff
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.changes import Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Volume
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.backups.catalog import apply_job_success, clamp_size, find_node_operation
from swarm.plan.backups.operations import LEADER_KINDS, fail_operation, mark_interrupted, sanitize_error
from swarm.plan.backups.verifications import record_copies
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import backup_jobs as api

if TYPE_CHECKING:
    from swarm.actors.backups.leader_operations import Outcome
    from swarm.ports.backups.restic import Restic

log = logging.getLogger("swarm.backups")

UNCLAIMED_JOB_TIMEOUT_S = 120.0
"""Seconds after which a job fails if its node is up but does not subscribe to its jobs."""
COMMIT_RETRY_DELAYS_S = (0.5, 30.0)
"""The first and the longest delay between attempts to store the result of an operation that the leader has run."""
STEP_LENGTH_MAX = 100
_WATCHED_KINDS = frozenset({Kind.BACKUP_OPERATION, Kind.BACKUP_TARGET, Kind.VOLUME})
_NO_JOBS = api.BackupJobs()


@define
class _LeaderRun:
    """An operation that the leader is running."""

    repository: str
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    ended: trio.Event = field(factory=trio.Event)


def _may_change_work(event: Event) -> bool:
    """Return False for the events of declaring a new volume's policy, of which a deploy can have thousands."""
    if event.kind is Kind.VOLUME:
        return any(isinstance(it, Volume) and it.homes for it in (event.before, event.after))
    return event.kind in _WATCHED_KINDS and not event.is_noop


class BackupCoordinator(WorkPublisherActor[api.BackupJobs]):
    """The leader's actor for backups. It serves the messages in `swarm/wire/messages/backup_jobs.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._jobs: dict[NodeId, api.BackupJobs] = {}
        self._progress: dict[str, api.JobProgress] = {}
        """The latest progress of each running operation, by ID."""
        self._runs: dict[str, _LeaderRun] = {}
        """The leader's runs by operation ID. A canceled run stays here until its restic has stopped."""
        self._unclaimed_since: dict[str, float] = {}
        """For each job whose node is not subscribed, the monotonic time at which that was first seen."""
        self._changed = trio.Event()
        """An event that is set and replaced whenever the status of an operation may have changed."""

    @cached_property
    def _restic(self) -> Restic:
        return self._manager.node.ports.make_restic(self._manager.node.state)

    async def on_start(self) -> None:
        self._jobs = build_jobs_by_node(self._local_view())
        self.keep_subscribed(self._store, WatchStore(_WATCHED_KINDS), window=STORE_WATCH_WINDOW)
        self.call_later(HEARTBEAT_INTERVAL_S, self._send_heartbeats)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        """Bring the nodes' jobs, the leader's runs and the waiting commands up to date."""
        if not message.is_initial and not any(map(_may_change_work, message.events)):
            return
        view = message.view
        running = {it.id: it for it in view.backups.list_operations() if it.phase is OperationPhase.RUNNING}
        self._progress = {id: progress for id, progress in self._progress.items() if id in running}
        self._send_jobs(view)
        for id, run in self._runs.items():
            if id not in running:
                run.scope.cancel()
        for operation in running.values():
            if operation.kind in LEADER_KINDS and operation.id not in self._runs:
                self._start_run(operation, is_resumed=message.is_initial)
        self._notify_commands()

    # --- the nodes' jobs ---
    @handles(api.FollowBackupJobs)
    def follow_jobs(self, request: api.FollowBackupJobs, turn: StreamTurn[api.BackupJobs]) -> None:
        """Subscribe the calling node to the stream of its jobs."""
        node = self._get_calling_node(turn)
        self._add_follower(node, turn.sink)
        self._send_work_list(node, self._jobs.get(node, _NO_JOBS))

    def _send_jobs(self, view: StoreView) -> None:
        before, self._jobs = self._jobs, build_jobs_by_node(view)
        for node in sorted({*before, *self._jobs}):
            self._send_work_list(node, self._jobs.get(node, _NO_JOBS))

    def _send_heartbeats(self) -> None:
        # Nodes and services are not watched, because they affect only which local snapshots the nodes keep. Rebuilding
        # the lists here picks up their changes.
        self._jobs = build_jobs_by_node(self._local_view())
        self._sent.clear()
        for node in list(self._followers):
            self._send_work_list(node, self._jobs.get(node, _NO_JOBS))
        self._fail_unclaimed_jobs()
        self._notify_commands()
        self.call_later(HEARTBEAT_INTERVAL_S, self._send_heartbeats)

    def _fail_unclaimed_jobs(self) -> None:
        now, before = self._clock.monotonic(), self._unclaimed_since
        absent = [work for node, work in self._jobs.items() if node not in self._followers]
        self._unclaimed_since = {it.operation_id: before.get(it.operation_id, now) for w in absent for it in w.jobs}
        for id, since in list(self._unclaimed_since.items()):
            if now - since >= UNCLAIMED_JOB_TIMEOUT_S:
                del self._unclaimed_since[id]
                self.job(self._commit_while_running, id, self._fail_unclaimed_job)

    def _fail_unclaimed_job(self, view: StoreView, operation: BackupOperation) -> Transaction:
        node = format_node_name(view, operation.node_id)
        error = f"node {node} does not accept backup jobs: check its Docker Engine and its daemon's log"
        return fail_operation(view, operation, error, self._clock.now(), is_interrupted=True)

    @handles(api.ReportJobProgress)
    def handle_progress(self, request: api.ReportJobProgress, turn: Turn[None]) -> None:
        """Pass a job's progress on to the commands that are waiting for it."""
        if find_node_operation(self._local_view(), request.operation_id, self._get_calling_node(turn)) is not None:
            reported = request.progress
            step = sanitize_error(reported.step)[:STEP_LENGTH_MAX] if reported.step else ""
            sizes = clamp_size(reported.done_bytes), clamp_size(reported.total_bytes)
            self._progress[request.operation_id] = api.JobProgress(step, *sizes)
            self._notify_commands()

    @handles(api.ReportJobResult)
    def handle_result(self, request: api.ReportJobResult, turn: Turn[None]) -> None:
        """Store the result of a job. The report is ignored unless the operation is running on the calling node."""
        node, result = self._get_calling_node(turn), request.result

        def decide(view: StoreView) -> Transaction:
            operation, now = find_node_operation(view, request.operation_id, node), self._clock.now()
            if operation is None:
                return ()
            if result.error:
                return fail_operation(view, operation, result.error, now, is_damaged=result.is_damaged)
            return apply_job_success(
                view,
                record_copies(operation, result.copies),
                now,
                snapshot=result.snapshot,
                age_s=result.age_s,
                size_bytes=result.size_bytes,
                added_bytes=result.added_bytes,
                paused_s=result.paused_s,
                restore_size=result.restore_size,
            )

        self._commit_report(turn, decide)

    # --- the leader's runs ---
    def _start_run(self, operation: BackupOperation, *, is_resumed: bool) -> None:
        canceled = [run for run in self._runs.values() if run.repository == operation.repository]
        run = self._runs[operation.id] = _LeaderRun(operation.repository)
        self.job(self._run, operation, run, canceled, is_resumed, name=operation.kind.value)

    async def _run(
        self, operation: BackupOperation, run: _LeaderRun, canceled: list[_LeaderRun], is_resumed: bool
    ) -> None:
        with run.scope:
            for other in canceled:
                await other.ended.wait()
            if is_resumed:
                await self._commit_while_running(operation.id, self._record_interruption)
            with self._manager.node.backup_operations.track(operation.kind):
                outcome = await self._execute(operation)
            await self._commit_while_running(operation.id, lambda view, it: outcome(view, it, self._clock.now()))
            # The run must stay listed until the store watch reports that the operation has ended, or `handle_committed`
            # could start it again.
            await trio.sleep_forever()
        run.ended.set()
        await self.call_in_turn(self._runs.pop, operation.id)

    async def _execute(self, operation: BackupOperation) -> Outcome:
        from swarm.actors.backups.leader_operations import run_leader_operation  # many clusters have no backups

        name, _, path = operation.repository.partition("/")
        target = self._local_view().backups.get_target(name)
        if target is None:
            return lambda view, it, now: fail_operation(view, it, f"backup target {name} was removed", now)
        commit = partial(self._commit_while_running, operation.id)
        return await run_leader_operation(self._manager, self._restic, target, path, operation, commit)

    def _record_interruption(self, view: StoreView, operation: BackupOperation) -> Transaction:
        """Return the change that requests syncs, which remove the former leader's lock and record any snapshot that it
        saved.
        """
        repository = view.backups.get_repository(operation.repository)
        return () if repository is None else (Update(mark_interrupted(repository, self._clock.now())),)

    async def _commit_while_running(
        self, operation_id: str, decide: Callable[[StoreView, BackupOperation], Transaction]
    ) -> None:
        """Commit a change that concerns a running operation. Retry until it is stored or the operation has ended."""

        async def decide_if_running(view: StoreView) -> tuple[Transaction, None]:
            operation = view.backups.get_operation(operation_id)
            if operation is None or operation.phase is not OperationPhase.RUNNING:
                return (), None
            return decide(view, operation), None

        backoff = Backoff(*COMMIT_RETRY_DELAYS_S)
        while True:
            try:
                return await self._commit_with_retry(decide_if_running, None)
            except SwarmError as error:
                log.info("cannot store the state of backup operation %s: %s", operation_id, error.text)
            await trio.sleep(backoff.next_delay_s())

    # --- waiting commands ---
    @handles(api.FollowBackupOperation)
    def follow_operation(self, request: api.FollowBackupOperation, turn: StreamTurn[api.OperationStatus]) -> None:
        """Stream an operation's status until it has finished."""
        turn.sink.on_close(self._stream_in_job(turn, self._stream_status, request.operation_id, turn.sink).cancel)

    async def _stream_status(self, operation_id: str, sink: Sink[api.OperationStatus]) -> None:
        with closing_sink(sink):
            await self._read_latest_view()  # the operation may have been committed a moment ago
            sent: api.OperationStatus | None = None
            while sent is None or not sent.operation.is_finished:
                # A slow reader skips intermediate states, but never the last one.
                changed, view = self._changed, self._local_view()
                operation = view.backups.get_operation(operation_id)
                if operation is None:
                    raise SwarmError(
                        ErrorCode.NOT_FOUND, "no such backup operation; finished ones are kept for an hour"
                    )
                status = build_operation_status(view, operation, self._progress.get(operation_id, api.JobProgress()))
                if status == sent:
                    await changed.wait()
                else:
                    await sink.send(sent := status)

    def _notify_commands(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
