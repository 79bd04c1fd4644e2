"""Maps each kind of backup job to its function, and formats job errors. A node imports this module for its first job."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from swarm.actors.backups.image_jobs import back_up_image, restore_image
from swarm.actors.backups.job_tools import JobFunction, JobTools, TransferFailed
from swarm.actors.backups.repair import repair_before_backup
from swarm.actors.backups.volume_backup_job import back_up_volumes
from swarm.actors.backups.volume_restore_job import restore_volumes
from swarm.model.backups.operations import OperationKind
from swarm.plan.backups.operations import RESTORE_KINDS
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.volumes.storage import VolumeError
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobResult

JOB_FUNCTIONS: Mapping[OperationKind, JobFunction] = {
    OperationKind.BACK_UP_VOLUMES: back_up_volumes,
    OperationKind.RESTORE_VOLUMES: restore_volumes,
    OperationKind.BACK_UP_IMAGE: back_up_image,
    OperationKind.RESTORE_IMAGE: restore_image,
}


async def run_job(job: BackupJob, tools: JobTools) -> BackupJobResult:
    """Run a job, and return its result. An expected error becomes a result with a message for the operator."""
    function = JOB_FUNCTIONS.get(job.kind)
    if function is None:
        return _build_failure(job, tools, "upgrade swarm on that node")
    try:
        if job.needs_repair:
            tools.start_step("repairing the repository")
            await repair_before_backup(tools.restic, job.access)
        return await function(job, tools)
    except ResticError as error:
        if error.kind in (ResticErrorKind.NOT_INSTALLED, ResticErrorKind.INCOMPLETE, ResticErrorKind.KILLED):
            return _build_failure(job, tools, str(error))  # the node is at fault, not the target
        return BackupJobResult(
            f"{job.target or job.access.connection.url} says: {error}", is_damaged=error.kind is ResticErrorKind.DAMAGED
        )
    except SwarmError as error:
        return _build_failure(job, tools, error.text)
    except (TransferFailed, VolumeError, OSError) as error:
        return _build_failure(job, tools, str(error))


async def remove_abandoned_lock(job: BackupJob, tools: JobTools) -> None:
    """Remove the lock that an earlier run of a backup job has left behind, if any.

    The lock would not block the job, but it would block the leader's maintenance: only this host can tell that the
    process is dead, and other hosts must wait for 30 minutes.
    """
    if job.kind in (OperationKind.BACK_UP_VOLUMES, OperationKind.BACK_UP_IMAGE):
        with suppress(ResticError, OSError):  # the job reports any problem with the target
            await tools.restic.remove_stale_locks(job.access)


def _build_failure(job: BackupJob, tools: JobTools, reason: str) -> BackupJobResult:
    is_restore = job.kind in RESTORE_KINDS
    subject = f"image {job.image}" if job.image else ", ".join(filter(None, job.destinations or job.volumes))
    return BackupJobResult(f"{tools.hostname} cannot {'restore' if is_restore else 'back up'} {subject}: {reason}")
