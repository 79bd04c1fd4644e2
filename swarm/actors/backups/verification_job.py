"""Downloads a backup into the temporary volumes of a verification, and reports what they hold."""

from __future__ import annotations

import errno

from attrs import evolve

from swarm.actors.backups.job_tools import JobFunction, JobTools
from swarm.actors.volumes.node_space import NoRoom
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.directory_content import DirectoryContent
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.volumes import verification_copies
from swarm.ports.volumes.storage import DATA
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobResult


async def restore_copies(job: BackupJob, tools: JobTools, stage: JobFunction) -> BackupJobResult:
    """Download the snapshot with `stage`, and expose it. `NodeStagings` deletes the copies after the operation."""
    if tools.directories is None:
        raise SwarmError(ErrorCode.PRECONDITION, "the daemon cannot access the Docker Engine's volumes")
    run, staging_id = tools.directories.run_storage_procedure, job.operation_id
    with tools.directories.stagings.hold(staging_id):
        # The daemon may have restarted before its report. No task has used the copies then.
        await run(lambda storage: verification_copies.discard_copies(storage, staging_id))
        try:
            result = await stage(job, tools)
        except (NoRoom, ResticError, OSError) as error:
            if not (shortage := _describe_shortage(error)):
                raise
            skipped = [VolumeSurvey(name, DirectoryContent.UNKNOWN, shortage=shortage) for name in job.destinations]
            return BackupJobResult(copies=tuple(skipped))
        await run(lambda storage: verification_copies.expose_copies(storage, staging_id, job.destinations))
        tools.start_step("inspecting the files")
        copies = await run(lambda storage: tuple([storage.survey(name, DATA) for name in job.destinations]))
    return evolve(result, copies=copies)


def _describe_shortage(error: NoRoom | ResticError | OSError) -> str:
    """Return the error's text if the node lacks disk space, memory or restic, or else an empty string."""
    if isinstance(error, NoRoom):
        return error.text
    if isinstance(error, OSError):
        return str(error) if error.errno in (errno.ENOSPC, errno.EDQUOT) else ""
    is_full = str(error).lower().endswith(("no space left on device", "disk quota exceeded"))
    return str(error) if is_full or error.kind in (ResticErrorKind.KILLED, ResticErrorKind.NOT_INSTALLED) else ""
