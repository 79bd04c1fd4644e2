"""Implements `SnapshotFiles` on this machine's real files and containers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import trio

from swarm.ports import threads
from swarm.ports.volumes import replica_records, tree_files, upload_records
from swarm.ports.volumes.local_snapshot import LocalSnapshot, Steps, run_steps
from swarm.ports.volumes.upload_records import InodeGenerations
from swarm.runtime.scope import run_shielded
from swarm.transfer.volumes.capture import (
    COPY_PASSES_MAX,
    CapturedChanges,
    ChangeCapture,
    ContainersChanged,
    FailedAfterLongPause,
)
from swarm.transfer.volumes.passes import iter_catch_up_passes
from swarm.transfer.volumes.snapshots import SnapshotTiming

CAPTURE_ATTEMPTS_MAX = 3
"""The number of pauses that a snapshot tries while containers start or stop, as in a rolling update."""


class DiskSnapshotFiles:
    """Copies and links the files of the local engine's volumes."""

    def __init__(self, capture: ChangeCapture) -> None:
        self._capture = capture
        self._linked: dict[Path, InodeGenerations] = {}
        """The inode generations in each directory of hard links that is being uploaded."""

    async def copy_volumes(
        self, sources: Mapping[str, Path], directory: Path, base: Path | None, on_bytes: Callable[[int, int], None]
    ) -> SnapshotTiming:
        snapshot = LocalSnapshot(sources, directory)

        async def run(steps: Steps) -> None:
            with closing(steps):
                while not await threads.run_sync(run_steps, steps):
                    on_bytes(*snapshot.progress)

        async def catch_up_and_capture() -> CapturedChanges:
            for _ in iter_catch_up_passes(COPY_PASSES_MAX if snapshot.needs_catching_up else 0):
                await run(snapshot.copy_pass())
            return await self._capture.capture(snapshot.senders, directory)

        try:
            await self._capture.wait_for_health_probes(sources)
            await run(snapshot.open(base))
            for _ in range(CAPTURE_ATTEMPTS_MAX - 1):
                with suppress(ContainersChanged):
                    captured = await catch_up_and_capture()
                    break
            else:
                captured = await catch_up_and_capture()
            timing = SnapshotTiming(trio.current_time(), captured.paused_s)
            try:
                await run(snapshot.finish(captured.changes))
            finally:
                replica_records.discard_snapshots(captured.changes.values())
        except FailedAfterLongPause as failure:
            raise failure.error from None  # the caller does not retry, and must be able to recognize a full disk
        finally:
            await run_shielded(partial(threads.run_sync, snapshot.close))
        return timing

    def link_directory(self, source: Path, target: Path) -> None:
        target.parent.mkdir(0o700, exist_ok=True)
        tree_files.link_tree(source, target)

    async def find_verified_parent(self, directory: Path, record: Path) -> str:
        self._linked.pop(directory, None)
        generations = await threads.run_sync(upload_records.read_inode_generations, directory)
        if generations is None:
            return ""
        self._linked[directory] = generations
        return await threads.run_sync(upload_records.find_verified_parent, record, generations)

    async def end_upload(self, directory: Path, record: Path, snapshot: str) -> None:
        generations = self._linked.pop(directory, None)
        if snapshot and generations is not None:
            with suppress(OSError):  # the previous record stays valid for its own snapshot
                await threads.run_sync(upload_records.record_upload, record, snapshot, generations)
