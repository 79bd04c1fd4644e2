"""Downloads a backup of volumes, and stages it beside the volumes that it will replace.

The job never touches a volume's data. The swap is a promotion, which the leader requests after the confirmation.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from swarm.actors.backups.job_tools import JobTools
from swarm.actors.backups.verification_job import restore_copies
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.actors.volumes.node_space import NoRoom
from swarm.plan.volumes.disk_room import advise_on_full_disk
from swarm.ports.volumes import procedures, staging
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobResult


async def restore_volumes(job: BackupJob, tools: JobTools) -> BackupJobResult:
    """Download the job's snapshot, for a swap or for a verification."""
    return await (restore_copies(job, tools, _stage) if job.is_verification else _stage(job, tools))


async def _stage(job: BackupJob, tools: JobTools) -> BackupJobResult:
    """Stage the job's snapshot. If the job fails or is canceled, `NodeStagings` deletes what it has downloaded."""
    if tools.directories is None:
        raise SwarmError(ErrorCode.PRECONDITION, "the daemon cannot access the Docker Engine's volumes")
    run, staging_id = tools.directories.run_storage_procedure, job.operation_id
    sources = {name: source for source, name in zip(job.volumes, job.destinations, strict=True) if name}
    with tools.directories.stagings.hold(staging_id):
        # The daemon may have restarted after the download, but before its report.
        if await run(lambda storage: staging.is_staged(storage, staging_id, sources)):
            return BackupJobResult(size_bytes=job.size_bytes)
        # A restore under a new name needs no confirmation, so it must not replace data. Only the node can check that,
        # because the leader does not know the volumes that a user has created with Docker.
        renamed = [name for name, source in sources.items() if name != source]
        if renamed and (taken := await run(lambda storage: staging.find_untracked_volume(storage, renamed))):
            text = f"the node already has a Docker volume named {taken}; choose another name"
            raise SwarmError(ErrorCode.PRECONDITION, text)
        directory = await run(lambda storage: staging.prepare_staging(storage, staging_id, [*sources]))
        try:
            await _download(job, tools, tools.directories, directory, is_renamed=bool(renamed))
        except NoRoom as error:
            # The leader may be unable to record the failure until this space is free again.
            await run(partial(staging.discard_staging, staging_id=staging_id))
            held = await run(partial(procedures.scan, volumes=job.volumes, volumes_to_measure=job.volumes))
            raise NoRoom(
                f"{error.text}; {advise_on_full_disk(held, tools.hostname, is_renamed=bool(renamed))}"
            ) from None
        tools.start_step("flushing the data to disk")
        await run(lambda storage: staging.commit_staging(storage, staging_id, sources))
    return BackupJobResult(size_bytes=job.size_bytes)


async def _download(
    job: BackupJob, tools: JobTools, directories: NodeDirectories, directory: Path, *, is_renamed: bool
) -> None:
    tools.start_step("checking the disk space")
    needed = await tools.restic.measure_restore(job.access, job.snapshot)
    found = await directories.run_storage_procedure(partial(procedures.scan, volumes=job.volumes))
    is_lost = not is_renamed and all(it.is_empty for it in found if it.is_mounted_path)
    on_wait = partial(tools.start_step, "waiting for another restore, because both do not fit on the disk")
    async with directories.space.claim_download(directory, needed, on_wait, replaces_lost_data=is_lost):
        await tools.restic.restore(job.access, job.snapshot, directory, tools.start_step("downloading"))
