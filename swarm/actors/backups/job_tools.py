"""Defines the dependencies of a node's backup jobs, and the signatures of job and cleanup functions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeAlias, TypeVar

from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.actors.volumes.node_volumes import TransferProcessClient
from swarm.classes import frozen
from swarm.ports.clock import Clock
from swarm.ports.storage.state_dir import StateDir
from swarm.transfer.messages import Failure, FailureKind, TransferRequest
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobResult, BackupJobs, JobProgress

if TYPE_CHECKING:
    from swarm.ports.backups.restic import OnBytes, Restic

R = TypeVar("R")


class TransferFailed(Exception):
    """The transfer process answered a job's request with a `Failure`."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.text)
        self.kind: FailureKind = failure.kind


@frozen
class JobTools:
    """The ports and services of a node that a job function or a cleanup may use."""

    hostname: str
    clock: Clock
    state: StateDir
    transfers: TransferProcessClient
    directories: NodeDirectories | None
    """The node's volume directories, or None if the daemon cannot access the engine's volumes."""
    get_restic: Callable[[], Restic]
    on_progress: Callable[[JobProgress], None] = lambda progress: None
    """Receives the job's progress. It may be called at any rate, but only from the event loop."""

    @property
    def restic(self) -> Restic:
        """The restic port, which is created on first use."""
        return self.get_restic()

    async def ask_transfer(self, request: TransferRequest[R]) -> R | Failure:
        """Send a request to the transfer process, and return its result or a `Failure`."""
        return await self.transfers.ask_transfer(request)

    async def call_transfer(self, request: TransferRequest[R]) -> R:
        """Send a request to the transfer process, and return its result. Raises `TransferFailed`."""
        result = await self.ask_transfer(request)
        if isinstance(result, Failure):
            raise TransferFailed(result)
        return result

    def start_step(self, step: str) -> OnBytes:
        """Report that the job has begun an activity, such as `uploading`. Return the callback for its byte counts."""
        self.on_progress(JobProgress(step))
        return lambda done_bytes, total_bytes: self.on_progress(JobProgress(step, done_bytes, total_bytes))


JobFunction: TypeAlias = Callable[[BackupJob, JobTools], Awaitable[BackupJobResult]]
"""Runs one job. It may raise `ResticError`, `TransferFailed`, `SwarmError` or `OSError`, which fail the job. It is
canceled if the leader withdraws the job.
"""
CleanupFunction: TypeAlias = Callable[[BackupJobs, JobTools], Awaitable[None]]
"""Deletes the local data that the given work list no longer needs. It may raise `TransferFailed`, `SwarmError` or
`OSError`, and is then retried. It runs on idle nodes too, so it must not start the transfer process unless there is
data to delete.
"""
