"""Tests how a node runs its backup jobs, with a scripted leader, transfer process and restic."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from swarm.actors.backups.job_kinds import run_job
from swarm.actors.backups.job_tools import JobTools
from swarm.actors.backups.node_jobs import NodeBackupJobs
from swarm.actors.running_backups import RunningOperations
from swarm.model.backups.operations import OperationKind
from swarm.model.backups.targets import RepositoryAccess, TargetConnection
from swarm.ports.backups.restic import NOT_INSTALLED_MESSAGE, OnBytes, ResticError, ResticErrorKind, UploadSummary
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobs, ReportJobProgress, ReportJobResult

ACCESS = RepositoryAccess(TargetConnection("s3:https://s3.example.com/shop"), "volumes/pgdata-1", "password")
JOB = BackupJob("op1", OperationKind.BACK_UP_VOLUMES, ACCESS, ("pgdata",), (None,), target="offsite")
UPLOAD_S = 10


class Node:
    """A fake that acts as the leader, the transfer process and restic."""

    def __init__(self) -> None:
        self.reports: list[Any] = []
        self.requests: list[Any] = []
        self.uploads: list[str] = []
        """`start`, `end` and `stopped`, in the order in which they happened."""
        self.cleaned: list[BackupJobs] = []
        self.cleanup_s = 0.0
        self.cleanup_failures = 0
        self.has_leader = True
        self.snapshot: object = transfer.SnapshotHeld({"pgdata": "/s/pgdata"}, 2.0, 0.25, "parent")
        self.restic_error: ResticError | None = None
        clock, fake = SimpleNamespace(now=trio.current_time), cast("Any", self)
        self.tools = JobTools("w2", cast("Any", clock), cast("Any", None), fake, None, lambda: fake)

    async def follow_leader(self, to: str, request: object, on_item: Any, *, window: int) -> None:
        self.send = on_item
        await trio.sleep_forever()

    async def ask_leader(self, to: str, request: object, *, timeout_s: float) -> None:
        if not self.has_leader:
            raise SwarmError(ErrorCode.UNAVAILABLE, "no leader")
        self.reports.append(request)

    async def ask_transfer(self, request: object) -> Any:
        self.requests.append(request)
        return self.snapshot

    def check_installed(self) -> None:
        if self.restic_error is not None and self.restic_error.kind is ResticErrorKind.NOT_INSTALLED:
            raise self.restic_error

    async def remove_stale_locks(self, access: object) -> None:
        pass

    async def back_up(
        self,
        access: object,
        directories: object,
        at: float,
        tags: object,
        on_bytes: OnBytes,
        verified_parent: str,
        reread: bool,
    ) -> UploadSummary:
        if self.restic_error is not None:
            raise self.restic_error
        self.uploads.append("start")
        self.parent = verified_parent
        try:
            for done in range(100):
                on_bytes(done, 100)
                await trio.sleep(UPLOAD_S / 100)
        except trio.Cancelled:
            with trio.CancelScope(shield=True):
                await trio.sleep(2)
            self.uploads.append("stopped")
            raise
        self.uploads.append("end")
        return UploadSummary("0a1b2c3d", 100, 10)

    async def clean_up(self, jobs: BackupJobs, tools: JobTools) -> None:
        self.cleaned.append(jobs)
        await trio.sleep(self.cleanup_s)
        if self.cleanup_failures:
            self.cleanup_failures -= 1
            raise OSError("the disk is busy")

    async def assign(self, *jobs: BackupJob, then_s: float, kept: tuple[str, ...] = ()) -> None:
        self.send(BackupJobs(jobs, snapshot_volumes=kept))
        await trio.sleep(then_s)

    @property
    def results(self) -> list[ReportJobResult]:
        return [report for report in self.reports if isinstance(report, ReportJobResult)]


@asynccontextmanager
async def start_node(running: RunningOperations | None = None) -> AsyncIterator[Node]:
    node, running = Node(), running or RunningOperations()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(NodeBackupJobs(cast("Any", node), node.tools, [node.clean_up], running=running).follow)
        await trio.sleep(1)
        yield node
        nursery.cancel_scope.cancel()


async def test_job_runs_once_and_reports_throttled_progress(autojump_clock: MockClock) -> None:
    async with start_node() as node:
        await node.assign(JOB, then_s=5)
        await node.assign(evolve(JOB, access=evolve(ACCESS, password="rotated")), then_s=30)
        await node.assign(JOB, then_s=30)
    (report,) = node.results
    assert node.uploads == ["start", "end"]
    assert (report.result.snapshot, report.result.paused_s, round(report.result.age_s)) == ("0a1b2c3d", 0.25, 12)
    progress = [report.progress for report in node.reports if isinstance(report, ReportJobProgress)]
    assert (
        UPLOAD_S <= len(progress) <= UPLOAD_S + 2 and progress[-1].step == "uploading" and progress[-1].done_bytes > 80
    )


@pytest.mark.parametrize("is_withdrawn", [False, True])
async def test_job_counts_as_running_until_restic_has_stopped(autojump_clock: MockClock, is_withdrawn: bool) -> None:
    async with start_node(running := RunningOperations()) as node:
        await node.assign(JOB, then_s=3)
        if is_withdrawn:
            await node.assign(then_s=1)
        assert running.list_kinds() == ("back-up-volumes",)
        await trio.sleep(UPLOAD_S)
        assert running.list_kinds() == ()


async def test_result_is_repeated_until_a_leader_has_it_and_keeps_aging(autojump_clock: MockClock) -> None:
    async with start_node() as node:
        node.has_leader, taken_at = False, trio.current_time() - 2
        await node.assign(JOB, then_s=100)
        node.has_leader = True
        node.send(BackupJobs((JOB,)))
        while not node.results:
            await trio.sleep(0.1)
        assert node.results[0].result.age_s == pytest.approx(trio.current_time() - taken_at, abs=0.2)
        await trio.sleep(60)
    assert node.uploads == ["start", "end"] and len(node.results) == 1


async def test_withdrawn_job_stops_and_unlinks_before_the_next_starts(autojump_clock: MockClock) -> None:
    async with start_node() as node:
        await node.assign(evolve(JOB, replica="m1"), then_s=3)
        await node.assign(evolve(JOB, operation_id="op2", replica="m2"), then_s=30)
    assert node.uploads == ["start", "stopped", "start", "end"] and node.parent == "parent"
    assert [report.operation_id for report in node.results] == ["op2"]
    assert [getattr(request, "uploaded_as", "link") for request in node.requests] == ["link", "", "link", "0a1b2c3d"]


@pytest.mark.parametrize(
    ("volume", "expected"), [("pgdata", ["start", "end", "start", "end"]), ("other", ["start", "start", "end", "end"])]
)
async def test_only_backups_of_the_same_volume_wait_for_each_other(
    autojump_clock: MockClock, volume: str, expected: list[str]
) -> None:
    async with start_node() as node:
        await node.assign(JOB, evolve(JOB, operation_id="op2", volumes=(volume,)), then_s=30)
    assert node.uploads == expected


async def test_cleanup_runs_on_changes_and_never_races_with_a_new_job(autojump_clock: MockClock) -> None:
    async with start_node() as node:
        node.cleanup_s = 5
        await node.assign(then_s=1)
        await node.assign(JOB, then_s=3)
        assert not node.requests, "the running cleanup does not know the job"
        await trio.sleep(30)
        await node.assign(then_s=30)
        assert node.cleaned == [BackupJobs(), BackupJobs()], "once at the start, and once after the job"
        node.cleanup_failures = 1
        await node.assign(then_s=600, kept=("pgdata",))
        assert node.cleaned[2:] == [BackupJobs(snapshot_volumes=("pgdata",))] * 2


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (
            ResticError(ResticErrorKind.NOT_INSTALLED, NOT_INSTALLED_MESSAGE),
            "w2 cannot back up pgdata: restic is not installed: apt-get install restic",
        ),
        (ResticError(ResticErrorKind.OTHER, "Access Denied"), "offsite says: Access Denied"),
        (ResticError(ResticErrorKind.INCOMPLETE, "I/O error"), "w2 cannot back up pgdata: I/O error"),
        (ResticError(ResticErrorKind.KILLED, "signal 9"), "w2 cannot back up pgdata: signal 9"),
        (Failure(FailureKind.TEMPORARY, "no space"), "w2 cannot back up pgdata: no space"),
        (
            Failure(FailureKind.PAUSE_TOO_LONG, "too long"),
            "pgdata changes too fast for a pause of 10 s: use XFS or btrfs, or back up a dump",
        ),
    ],
)
async def test_errors_say_what_to_do(autojump_clock: MockClock, error: ResticError | Failure, message: str) -> None:
    node = Node()
    if isinstance(error, Failure):
        node.snapshot = error
    else:
        node.restic_error = error
    result = await run_job(JOB, node.tools)
    assert (result.error, result.snapshot) == (message, "")
    assert bool(node.requests) == ("apt-get" not in message), "without restic, nothing is paused"
