"""Backs up one of this node's images, and restores an image into its engine.

Both jobs use a temporary directory below the state directory. The transfer process writes or reads the image there (see
`transfer/images/layouts.py`), and `remove_image_directories` deletes the directory once the job has ended.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from swarm.actors.backups.job_tools import JobTools
from swarm.plan.backups.images import format_images_tag
from swarm.plan.images.needs import extract_digest
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.transfer.messages import ExportImage, ImportImage
from swarm.wire.messages.backup_jobs import BackupJob, BackupJobResult, BackupJobs

IMAGE_DIRECTORY_NAME = "image"
"""The name of the image layout in a snapshot."""
NAME_TAG = "name"
"""The snapshot tag with the image's name, for people who read the repository with restic."""


async def back_up_image(job: BackupJob, tools: JobTools) -> BackupJobResult:
    """Upload an image that this node holds."""
    digest, directory = extract_digest(job.image), _get_job_directory(job, tools) / IMAGE_DIRECTORY_NAME
    tools.start_step("reading the image")
    await tools.call_transfer(ExportImage(digest, str(directory), job.image_names))
    tags = {NAME_TAG: job.image.partition("@")[0], **format_images_tag([digest]), **job.tags}
    summary = await tools.restic.back_up(
        job.access, {IMAGE_DIRECTORY_NAME: directory}, tools.clock.now(), tags, tools.start_step("uploading")
    )
    return BackupJobResult(snapshot=summary.snapshot, size_bytes=summary.size_bytes, added_bytes=summary.added_bytes)


async def restore_image(job: BackupJob, tools: JobTools) -> BackupJobResult:
    """Download an image, so that this node serves it under its original digest and names."""
    directory = _get_job_directory(job, tools)
    if disk.is_directory(str(directory)):  # the daemon was restarted during an earlier attempt
        await threads.run_sync(disk.remove_tree, str(directory))
    async with AsyncExitStack() as stack:
        if tools.directories is not None:
            needed = await tools.restic.measure_restore(job.access, job.snapshot)
            on_wait = partial(tools.start_step, "waiting for disk space")
            await stack.enter_async_context(tools.directories.space.claim_download(directory, needed, on_wait))
        await tools.restic.restore(job.access, job.snapshot, directory, tools.start_step("downloading"))
    tools.start_step("loading the image")
    image = await tools.call_transfer(ImportImage(extract_digest(job.image), str(directory / IMAGE_DIRECTORY_NAME)))
    return BackupJobResult(size_bytes=image.size_bytes)


async def remove_image_directories(jobs: BackupJobs, tools: JobTools) -> None:
    """Delete the directories of the image jobs that have ended."""
    root, running = _get_root(tools), {job.operation_id for job in jobs.jobs}
    for name in disk.list_directory(str(root)):
        if name not in running:
            await threads.run_sync(disk.remove_tree, str(root / name))


def _get_job_directory(job: BackupJob, tools: JobTools) -> Path:
    return _get_root(tools) / job.operation_id


def _get_root(tools: JobTools) -> Path:
    """Return the parent of the job directories. It is beside the layer cache, so that layers can be hard-linked."""
    return tools.state.path("images") / "backups"
