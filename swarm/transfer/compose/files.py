"""Gives an import access to this node's files, in threads."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import trio

from swarm.model.compose_projects import HostPath, ImportStep
from swarm.model.text.quantities import format_size
from swarm.ports import threads
from swarm.ports.volumes import host_paths, staging
from swarm.ports.volumes.storage import (
    IMPORT_STAGING_PREFIX,
    PARTIAL_STAGING_PREFIX,
    VolumeAccess,
    VolumeError,
    VolumeStorage,
)
from swarm.transfer.service import OnProgress


class DiskProjectFiles:
    """Implements `ProjectFiles` on the real disk."""

    def __init__(self, volumes: VolumeAccess) -> None:
        self._volumes = volumes

    async def inspect(self, path: str, wants_files: bool) -> HostPath:
        read = host_paths.read_small_tree if wants_files else host_paths.survey_path
        return await threads.run_sync(read, path, abandon_on_cancel=True)

    async def stage_copy(self, step: ImportStep, on_progress: OnProgress) -> None:
        await self._volumes.run(partial(_stage_copy, step=step, on_progress=on_progress))


def _stage_copy(storage: VolumeStorage, step: ImportStep, on_progress: OnProgress) -> None:
    staging_id, volume = IMPORT_STAGING_PREFIX + step.copy_id, step.target
    if staging.is_staged(storage, staging_id, [volume]):
        return

    def report(copied_bytes: int) -> None:
        trio.from_thread.check_cancelled()
        trio.from_thread.run_sync(on_progress, f"copied {format_size(copied_bytes)}")

    directory = staging.prepare_staging(storage, staging_id, [volume])
    try:
        host_paths.copy_directory(step.source, directory / volume, report)
    except BaseException:
        # The project is about to need the space again. `NodeStagings` removes the rest later.
        with suppress(OSError, VolumeError):
            storage.delete(volume, f"{PARTIAL_STAGING_PREFIX}{staging_id}/{volume}")
        raise
    staging.commit_staging(storage, staging_id, {volume: volume})
