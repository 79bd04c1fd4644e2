"""Runs the backup and restore jobs that the leader assigns to this node, and reports their results.

A job runs once, until it ends or the leader withdraws it. Losing the leader does not affect it: the next leader lists the
same job, and receives its result. `job_kinds.py` has the function for each kind of job.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial

import trio
from attrs import define, evolve, field

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.backups.image_jobs import remove_image_directories
from swarm.actors.backups.job_tools import CleanupFunction, JobTools, TransferFailed
from swarm.actors.running_backups import RunningOperations
from swarm.backoff import Backoff
from swarm.model.backups.operations import OperationKind
from swarm.ports.volumes.snapshot_procedures import list_unneeded_snapshots
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.transfer.messages import DeleteUnneededSnapshots
from swarm.wire.messages.backup_jobs import (
    BACKUP_JOBS_ACTOR_NAME,
    BackupJob,
    BackupJobResult,
    BackupJobs,
    FollowBackupJobs,
    JobProgress,
    ReportJobProgress,
    ReportJobResult,
)

log = logging.getLogger(__name__)

STREAM_WINDOW = 16
REPORT_TIMEOUT_S = 10.0
PROGRESS_INTERVAL_S = 1.0
"""The minimum number of seconds between two progress reports of one job."""
REPORT_RETRY_DELAY_S = 0.5
REPORT_RETRY_DELAY_MAX_S = 10.0
CLEANUP_RETRY_DELAY_S = 10.0
CLEANUP_RETRY_DELAY_MAX_S = 600.0


async def delete_unneeded_snapshots(jobs: BackupJobs, tools: JobTools) -> None:
    """Delete the snapshots that neither the leader nor a running job needs. This is a `CleanupFunction`."""
    if tools.directories is None:
        return
    kept = jobs.snapshot_volumes
    uploading = tuple([name for job in jobs.jobs if job.kind is OperationKind.BACK_UP_VOLUMES for name in job.volumes])
    # The daemon checks for unneeded snapshots itself, so that an idle node does not start the transfer process.
    if await tools.directories.run_storage_procedure(partial(list_unneeded_snapshots, kept=kept, uploading=uploading)):
        await tools.call_transfer(DeleteUnneededSnapshots(kept, uploading))


CLEANUP_FUNCTIONS: Sequence[CleanupFunction] = (
    delete_unneeded_snapshots,
    remove_image_directories,
)
"""The cleanup functions. They run when the first work list arrives, when the data to keep has changed, and after each
job. No job starts while they run, so they never mistake the data of a new job for a leftover.
"""


@define(eq=False)
class _JobRun:
    """The state of one job on this node."""

    job: BackupJob
    may_be_repeated: bool = False
    """Whether the job was in the first work list after startup, so that a restart may have interrupted an earlier run
    of it.
    """
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    ended: trio.Event = field(factory=trio.Event)
    """Set when the job's function has returned or has finished its cancellation."""
    progress: JobProgress = JobProgress()
    progressed: trio.Event = field(factory=trio.Event)

    def set_progress(self, progress: JobProgress) -> None:
        self.progress = progress
        self.progressed.set()

    def blocks(self, job: BackupJob) -> bool:
        """Return whether a later job must wait until this one has ended."""
        if self.job.access.path == job.access.path and self.scope.cancel_called:
            return True  # restic may still be stopping
        # Backups to several targets upload the same local snapshot, and each of them updates it first.
        are_backups = self.job.kind is job.kind is OperationKind.BACK_UP_VOLUMES
        return are_backups and not {*self.job.volumes}.isdisjoint(job.volumes)


class NodeBackupJobs:
    """The component that runs this node's backup jobs. The transfer agent hosts it."""

    def __init__(
        self,
        managers: ManagerPool,
        tools: JobTools,
        cleanups: Sequence[CleanupFunction] = CLEANUP_FUNCTIONS,
        *,
        running: RunningOperations,
    ) -> None:
        self._managers = managers
        self._tools = tools
        self._cleanups = cleanups
        self._running = running
        self._latest: BackupJobs | None = None
        """The latest work list from a leader."""
        self._listed: dict[str, _JobRun] = {}
        """The jobs in that list, by operation ID. A finished job stays here, so that it does not run again."""
        self._active: list[_JobRun] = []
        """The jobs that have not ended, including withdrawn ones, oldest first."""
        self._cleanup_wanted = trio.Event()
        self._cleaning = trio.Lock()

    async def follow(self) -> None:
        """Subscribe to the leader's jobs, and run them until canceled. A leader of an earlier release refuses the
        subscription, which is retried quietly.
        """
        self._latest, self._listed, self._active = None, {}, []  # a crash of the transfer agent has ended its jobs
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._clean_up_on_demand)
            await self._managers.follow_leader(
                BACKUP_JOBS_ACTOR_NAME,
                FollowBackupJobs(),
                lambda jobs: self._apply_list(jobs, nursery),
                window=STREAM_WINDOW,
            )

    def _apply_list(self, jobs: BackupJobs, nursery: trio.Nursery) -> None:
        if self._latest is None or evolve(jobs, jobs=()) != evolve(self._latest, jobs=()):
            self._cleanup_wanted.set()
        is_first, self._latest = self._latest is None, jobs
        if self._tools.directories is not None:
            self._tools.directories.stagings.retain(jobs.downloads)
        # Each list is complete, so a job that is missing from it has been withdrawn.
        listed = {job.operation_id for job in jobs.jobs}
        for withdrawn in [operation_id for operation_id in self._listed if operation_id not in listed]:
            self._listed.pop(withdrawn).scope.cancel()
        for job in jobs.jobs:
            if job.operation_id not in self._listed:
                run = self._listed[job.operation_id] = _JobRun(job, may_be_repeated=is_first)
                nursery.start_soon(self._run_and_report, run, [other for other in self._active if other.blocks(job)])
                self._active.append(run)

    async def _run_and_report(self, run: _JobRun, blockers: Sequence[_JobRun]) -> None:
        with run.scope:
            try:
                with self._running.track(run.job.kind):
                    result = await self._run(run, blockers)
            finally:
                self._active.remove(run)
                run.ended.set()
                self._cleanup_wanted.set()
            level = logging.WARNING if result.error else logging.INFO
            log.log(level, "%s in %s: %s", run.job.kind.value, run.job.access.path, result.error or "done")
            await self._report_result(run.job.operation_id, result)

    async def _run(self, run: _JobRun, blockers: Sequence[_JobRun]) -> BackupJobResult:
        from swarm.actors.backups.job_kinds import remove_abandoned_lock, run_job  # most nodes never run a job

        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_progress, run)
            for blocker in blockers:
                run.set_progress(JobProgress("waiting for another backup"))
                await blocker.ended.wait()
            async with self._cleaning:
                pass
            if run.may_be_repeated:
                await remove_abandoned_lock(run.job, self._tools)
            result = await run_job(run.job, evolve(self._tools, on_progress=run.set_progress))
            nursery.cancel_scope.cancel()
        return result

    async def _report_progress(self, run: _JobRun) -> None:
        while True:
            await run.progressed.wait()
            run.progressed = trio.Event()
            if not await self._send_report(ReportJobProgress(run.job.operation_id, run.progress)):
                run.progressed.set()
            await trio.sleep(PROGRESS_INTERVAL_S)

    async def _report_result(self, operation_id: str, result: BackupJobResult) -> None:
        """Report a job's result, retrying until a leader has received it."""
        ended_at, backoff = trio.current_time(), Backoff(REPORT_RETRY_DELAY_S, REPORT_RETRY_DELAY_MAX_S)
        report = ReportJobResult(operation_id, result)
        while not await self._send_report(report):
            await trio.sleep(backoff.next_delay_s())
            if result.snapshot:
                aged = evolve(result, age_s=result.age_s + trio.current_time() - ended_at)
                report = ReportJobResult(operation_id, aged)

    async def _send_report(self, report: Request[None]) -> bool:
        """Send a report to the leader, and return whether the leader has received it."""
        try:
            await self._managers.ask_leader(BACKUP_JOBS_ACTOR_NAME, report, timeout_s=REPORT_TIMEOUT_S)
        except SwarmError as error:
            log.debug("cannot report on a backup job: %s", error.text)
            return False
        return True

    async def _clean_up_on_demand(self) -> None:
        backoff = Backoff(CLEANUP_RETRY_DELAY_S, CLEANUP_RETRY_DELAY_MAX_S)
        while True:
            await self._cleanup_wanted.wait()
            async with self._cleaning:
                self._cleanup_wanted = trio.Event()
                has_succeeded = await self._run_cleanups()
            if has_succeeded:
                backoff.reset()
            else:
                with trio.move_on_after(backoff.next_delay_s()):
                    await self._cleanup_wanted.wait()
                self._cleanup_wanted.set()

    async def _run_cleanups(self) -> bool:
        """Run every cleanup, and return whether all have succeeded. The cleanups see the jobs that have not ended, even
        if the leader has withdrawn them.
        """
        if self._latest is None:
            return True
        jobs, has_succeeded = evolve(self._latest, jobs=tuple([run.job for run in self._active])), True
        for cleanup in self._cleanups:
            try:
                await cleanup(jobs, self._tools)
            except (TransferFailed, SwarmError, OSError) as error:
                log.info("cannot delete the leftovers of backups and restores: %s", error)
                has_succeeded = False
        return has_succeeded
