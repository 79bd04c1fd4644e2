"""Gives an import access to this node's files, in threads."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from swarm.model.compose_projects import HostPath, ImportStep, RecordedCopy
from swarm.model.text.quantities import format_size
from swarm.model.volumes.markers import DirectoryRole
from swarm.ports import threads
from swarm.ports.volumes import copy_back, host_paths, procedures, staging
from swarm.ports.volumes.free_space import read_free_bytes
from swarm.ports.volumes.storage import (
    DATA,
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

    async def read_room(self, directory: Path) -> int | None:
        if not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
            raise PermissionError(directory)
        return await threads.run_sync(read_free_bytes, directory, abandon_on_cancel=True)

    async def stage_copy(self, step: ImportStep, on_progress: OnProgress) -> None:
        await self._volumes.run(partial(_stage_copy, step=step, on_progress=on_progress))

    async def compute_fingerprint(self, volume: str) -> str:
        return await self._volumes.run(lambda storage: copy_back.compute_fingerprint(_locate_data(storage, volume)))

    async def compute_source_fingerprint(self, source: str) -> str:
        return await threads.run_sync(copy_back.compute_source_fingerprint, source, abandon_on_cancel=True)

    async def check_copy_back(self, copies: Sequence[RecordedCopy]) -> None:
        await self._volumes.run(
            lambda storage: copy_back.check_copy_back([(it, _locate_data(storage, it.volume)) for it in copies])
        )

    async def copy_back(self, copy: RecordedCopy, fingerprint: str, on_progress: OnProgress) -> None:
        report = partial(_report_progress, on_progress)
        await self._volumes.run(
            lambda storage: copy_back.copy_back(copy, _locate_data(storage, copy.volume), fingerprint, report)
        )

    async def find_former_content(self, copy: RecordedCopy, fingerprint: str) -> str:
        return await threads.run_sync(copy_back.find_former_content, copy, fingerprint)

    async def is_copy_back_unfinished(self, copy: RecordedCopy) -> bool:
        return await threads.run_sync(copy_back.is_copy_back_unfinished, copy)

    async def finish_copy_back(self, copy: RecordedCopy) -> None:
        await threads.run_sync(copy_back.finish_copy_back, copy)


def _locate_data(storage: VolumeStorage, volume: str) -> Path:
    """Return the directory of a volume's data. Raises `VolumeError` unless the directory's marker shows it to be the primary."""
    directories = procedures.scan(storage, volumes=[volume])
    if not any(it.is_mounted_path and it.marker.role is DirectoryRole.PRIMARY for it in directories):
        raise VolumeError(f"the project's node does not have the newest data of volume {volume}")
    return storage.locate(volume, DATA)


def _report_progress(on_progress: OnProgress, copied_bytes: int) -> None:
    trio.from_thread.check_cancelled()
    trio.from_thread.run_sync(on_progress, f"copied {format_size(copied_bytes)}")


def _stage_copy(storage: VolumeStorage, step: ImportStep, on_progress: OnProgress) -> None:
    staging_id, volume = step.staging_id, step.target
    if staging.is_staged(storage, staging_id, [volume]):
        return
    directory = staging.prepare_staging(storage, staging_id, [volume])
    try:
        host_paths.copy_directory(step.source, directory / volume, partial(_report_progress, on_progress))
    except BaseException:
        # The project is about to need the space again. `NodeStagings` removes the rest later.
        with suppress(OSError, VolumeError):
            storage.delete(volume, f"{PARTIAL_STAGING_PREFIX}{staging_id}/{volume}")
        raise
    staging.commit_staging(storage, staging_id, {volume: volume})
