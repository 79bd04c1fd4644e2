"""Implements the `Restic` port with the host's restic, version 0.14 or newer.

Every start of restic spends about 0.7 s on deriving the key. So a call first runs its command, and creates the
repository or removes stale locks only if the command has failed for that reason.

Exit code 0 does not prove that restic has processed every file. The files are counted before a backup and after a
restore, and the count is stored in the snapshot's `entries` tag.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from attrs import evolve

from swarm.model.backups.connections import TargetKind, get_target_kind
from swarm.model.backups.targets import RepositoryAccess
from swarm.model.disk_usage import DiskUsage
from swarm.model.ids import Instant
from swarm.ports import threads
from swarm.ports.backups import restic_keys, restic_repair
from swarm.ports.backups.restic import (
    ENTRIES_TAG,
    RESTORE_SIZE_TAG,
    SIZE_TAG,
    OnBytes,
    ResticError,
    ResticErrorKind,
    ResticSnapshot,
    UploadSummary,
    build_lost_config_error,
)
from swarm.ports.backups.restic_errors import DAMAGED_SNAPSHOT
from swarm.ports.backups.restic_process import (
    LineSplitter,
    ResticCommand,
    StallLimits,
)
from swarm.ports.backups.restic_runner import ResticRunner
from swarm.ports.backups.tree_counts import TreeCount, count_trees

SNAPSHOT_HOST = "swarm"
"""The host name in every snapshot. restic looks for the previous snapshot by host and paths, and volumes change nodes."""
SNAPSHOT_ID_DIGITS = 8
_SNAPSHOT_TIME_MIN, _SNAPSHOT_TIME_MAX = 1.0, datetime(9999, 1, 1, tzinfo=UTC).timestamp()
_SPARSE_RESTORE_VERSION_MIN = (0, 15)
_TAG_SAFE_CHARACTERS = "/:@+="
"""The punctuation that is not percent-encoded in a tag's value. restic splits tags at commas and trims spaces."""
_RESTORE_SIZE = re.compile(r"([0-9]{1,18})/([0-9]{1,18})/([0-9]{1,18})")
_MISSING_SNAPSHOT = re.compile(r"invalid id |no matching ID found")


class SystemRestic:
    """Runs the host's restic. `cache_directory` is created when it is first needed, and holds only encrypted data."""

    def __init__(self, cache_directory: Path, program: str = "restic", limits: StallLimits | None = None) -> None:
        self._runner = ResticRunner(cache_directory, program, limits or StallLimits())

    def check_installed(self) -> None:
        """Look for restic in the PATH."""
        self._runner.check_installed()

    async def read_version(self) -> tuple[int, ...]:
        """Run `restic version`."""
        return await self._runner.read_version()

    async def test_writing(self, access: RepositoryAccess) -> None:
        """Write a shared lock and delete it again."""
        await self._runner.test_writing(access)

    async def change_password(self, access: RepositoryAccess) -> None:
        """Add a key for the password, then remove the keys of the former passwords."""
        await restic_keys.change_password(self._runner, access)

    async def ensure_repository(self, access: RepositoryAccess) -> bool:
        """Open the repository, creating it if necessary. Only this method creates a directory target's first repository."""
        try:
            await self._runner.read(access, "cat", "config")
        except ResticError as error:
            if error.kind is not ResticErrorKind.NO_REPOSITORY:
                raise
            await self._runner.run(access, ResticCommand(["init"]))
            return True
        return False

    async def back_up(
        self,
        access: RepositoryAccess,
        directories: Mapping[str, Path],
        at: Instant,
        tags: Mapping[str, str],
        on_bytes: OnBytes,
        *,
        verified_parent: str = "",
        reread: bool = False,
    ) -> UploadSummary:
        """Save directories as one snapshot. restic runs in their parent, so each keeps its name and its owner."""
        (parent,) = {path.parent for path in directories.values()}
        assert all(path.name == name for name, path in directories.items()), "a directory must be named like its key"
        count = await count_trees(directories.values())

        async def upload(*options: str) -> UploadSummary:
            arguments = [*options, "--", *sorted(directories)]
            return await self._upload(access, ResticCommand(arguments, directory=parent), count, at, tags, on_bytes)

        if not reread:
            try:
                return await upload(*(("--ignore-ctime", f"--parent={verified_parent}") if verified_parent else ()))
            except ResticError as error:
                # restic cannot look for the previous snapshot while the file of any snapshot is damaged.
                if not _MISSING_SNAPSHOT.search(str(error)) and not DAMAGED_SNAPSHOT.search(str(error)):
                    raise
                if error.kind is not ResticErrorKind.DAMAGED:
                    return await upload()
        return await upload("--force")

    async def back_up_bytes(
        self, access: RepositoryAccess, name: str, data: bytes, at: Instant, tags: Mapping[str, str]
    ) -> UploadSummary:
        """Save `data` as a snapshot with one file, which restic reads from memory."""
        command = ResticCommand(["--stdin", f"--stdin-filename={name}"], input=data)
        return await self._upload(access, command, TreeCount(1, 1, len(data)), at, tags, lambda done, total: None)

    async def measure_restore(self, access: RepositoryAccess, snapshot: str) -> DiskUsage:
        """Read the size from the snapshot's tag, or else let restic add up its files."""
        header, _ = await self._require_snapshot(access, snapshot)
        keeps_holes = await self._keeps_holes()
        if match := _RESTORE_SIZE.fullmatch(header.tags.get(RESTORE_SIZE_TAG, "")):
            return DiskUsage(int(match[2 if keeps_holes else 1]), int(match[3]))
        # Both modes count hard links once. The first also counts the repeated chunks of a file, such as holes, once.
        mode = "blobs-per-file" if keeps_holes else "restore-size"
        output = await self._runner.read(access, "stats", "--json", f"--mode={mode}", "--", snapshot)
        try:
            return DiskUsage(int(json.loads(output)["total_size"]))
        except (ValueError, LookupError, TypeError):
            raise ResticError(ResticErrorKind.OTHER, "cannot parse the output of `restic stats`") from None

    async def restore(self, access: RepositoryAccess, snapshot: str, directory: Path, on_bytes: OnBytes) -> None:
        """Write a snapshot into `directory`, and compare the result with the snapshot's tags."""
        assert directory.is_absolute(), "restic runs in another working directory"
        header, names = await self._require_snapshot(access, snapshot)
        size_bytes = int(size) if (size := header.tags.get(SIZE_TAG, "")).isdecimal() else 0
        on_bytes(0, size_bytes)
        sparse = ["--sparse"] if await self._keeps_holes() else []
        command = ResticCommand(
            ["restore", "--no-lock", *sparse, f"--target={directory}", "--", snapshot],
            # restic 0.14 does not report the progress of a restore.
            on_written=lambda written_bytes: on_bytes(min(written_bytes, size_bytes), size_bytes),
        )
        await self._runner.run(access, command)
        count = await count_trees(directory / name for name in names)
        if (str(count.entries), count.size_bytes) != (header.tags.get(ENTRIES_TAG), size_bytes):
            raise ResticError(
                ResticErrorKind.INCOMPLETE,
                f"backup {snapshot} is incomplete: {count.entries} of {header.tags.get(ENTRIES_TAG, '?')} entries and "
                f"{count.size_bytes} of {size_bytes} bytes were restored",
            )
        on_bytes(size_bytes, size_bytes)

    async def read_file(self, access: RepositoryAccess, snapshot: str, name: str) -> bytes:
        """Return the content of a file in a snapshot."""
        return await self._runner.read(access, "dump", "--", snapshot, f"/{name}")

    async def list_snapshots(self, access: RepositoryAccess) -> list[ResticSnapshot]:
        """Return all snapshots, newest first."""
        return sorted((header for header, _ in await self._list_snapshots(access)), key=lambda header: -header.at)

    async def is_complete(self, access: RepositoryAccess, snapshot: ResticSnapshot) -> bool:
        """Count the entries of a snapshot, and compare the result with its tag."""
        if ENTRIES_TAG not in snapshot.tags:
            return False
        lines = 0

        def count_lines(data: bytes) -> None:
            nonlocal lines
            lines += data.count(b"\n")

        command = ResticCommand(["ls", "--no-lock", "--json", "--", snapshot.id], on_output=count_lines)
        try:
            await self._runner.run(access, command)
        except ResticError as error:
            if not _MISSING_SNAPSHOT.search(str(error)):  # restic 0.14 prints nothing and does not fail
                raise
        # The first line describes the snapshot, and each of the others describes one entry.
        if not lines:
            raise ResticError(ResticErrorKind.OTHER, f"backup {snapshot.id} is not in the repository")
        return str(lines - 1) == snapshot.tags[ENTRIES_TAG]

    async def remove_stale_locks(self, access: RepositoryAccess) -> None:
        """Run `restic unlock`."""
        try:
            await self._runner.remove_stale_locks(access)
        except ResticError as error:
            if error.kind is not ResticErrorKind.LOCK_KEPT:
                raise

    async def forget(self, access: RepositoryAccess, snapshots: Sequence[str]) -> None:
        """Remove snapshots."""
        if snapshots:
            await self._runner.run_exclusively(access, ResticCommand(["forget", "--", *snapshots]))

    async def prune(self, access: RepositoryAccess) -> None:
        """Run `restic prune`."""
        await self._runner.run_exclusively(access, ResticCommand(["prune"]))

    async def check(self, access: RepositoryAccess, sample_percent: int) -> None:
        """Run `restic check`, which does not use the cache."""
        sample = [f"--read-data-subset={sample_percent}%"] if sample_percent else []
        await self._runner.run_exclusively(access, ResticCommand(["check", *sample]))

    async def repair(self, access: RepositoryAccess) -> None:
        """Make the index list exactly the data that can be read."""
        await restic_repair.repair_repository(self._runner, access)

    async def list_damaged_snapshots(self, access: RepositoryAccess) -> list[str]:
        """Return the snapshots that need data which the index does not list."""
        snapshots = [snapshot.id for snapshot in await self.list_snapshots(access)]
        return await restic_repair.find_damaged_snapshots(self._runner, access, snapshots)

    async def _upload(
        self,
        access: RepositoryAccess,
        source: ResticCommand,
        count: TreeCount,
        at: Instant,
        tags: Mapping[str, str],
        on_bytes: OnBytes,
    ) -> UploadSummary:
        """Run `restic backup` with the arguments in `source`, and verify that it has saved all files in `count`."""
        summary: dict[str, Any] = {}

        def handle_line(line: bytes) -> None:
            with suppress(ValueError, LookupError, TypeError):  # not every line is JSON
                message = json.loads(line)
                if message["message_type"] == "summary":
                    summary.update(message)
                elif message["message_type"] == "status":
                    on_bytes(min(int(message["bytes_done"]), count.size_bytes), count.size_bytes)

        all_tags = {**tags, ENTRIES_TAG: str(count.entries), SIZE_TAG: str(count.size_bytes)}
        restored = count.restored
        if restored.inodes:
            all_tags[RESTORE_SIZE_TAG] = f"{restored.dense_bytes}/{restored.sparse_bytes}/{restored.inodes}"
        is_sparse = restored.sparse_bytes < restored.dense_bytes and await self._keeps_holes()
        restore_size = DiskUsage(restored.sparse_bytes if is_sparse else restored.dense_bytes, restored.inodes)
        arguments = [
            *("backup", "--json", "--cleanup-cache", f"--host={SNAPSHOT_HOST}"),
            f"--time={datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S.%f}",
            *(f"--tag={key}={quote(value, _TAG_SAFE_CHARACTERS)}" for key, value in all_tags.items()),
            *source.arguments,
        ]
        command = evolve(
            source, arguments=arguments, on_output=LineSplitter(handle_line).feed, is_done=lambda: bool(summary)
        )
        on_bytes(0, count.size_bytes)
        try:
            await self._run_creating_repository(access, command)
        except ResticError as error:
            # The snapshot is stored, and a shared lock does not block other backups.
            if error.kind is not ResticErrorKind.LOCK_KEPT or not summary:
                raise
        if not summary.get("snapshot_id"):
            raise ResticError(ResticErrorKind.OTHER, "restic did not report a snapshot")
        # restic only warns about a directory that has disappeared.
        files = sum(summary.get(key, 0) for key in ("files_new", "files_changed", "files_unmodified"))
        if files != count.files:
            raise ResticError(ResticErrorKind.INCOMPLETE, f"restic saved {files} of {count.files} files")
        on_bytes(count.size_bytes, count.size_bytes)
        return UploadSummary(
            summary["snapshot_id"][:SNAPSHOT_ID_DIGITS], count.size_bytes, summary.get("data_added", 0), restore_size
        )

    async def _keeps_holes(self) -> bool:
        return await self._runner.read_version() >= _SPARSE_RESTORE_VERSION_MIN

    async def _require_snapshot(self, access: RepositoryAccess, snapshot: str) -> tuple[ResticSnapshot, list[str]]:
        found = await self._list_snapshots(access, snapshot)
        if not found:
            raise ResticError(ResticErrorKind.OTHER, f"backup {snapshot} is not in the repository")
        return found[0]

    async def _run_creating_repository(self, access: RepositoryAccess, command: ResticCommand) -> None:
        try:
            await self._runner.run_with_lock(access, command)
        except ResticError as error:
            if error.kind is not ResticErrorKind.NO_REPOSITORY:
                raise
            await self._runner.require_mounted_target(access)
            await _refuse_remains(access)
            await self._runner.run(access, ResticCommand(["init"]))
            await self._runner.run_with_lock(access, command)

    async def _list_snapshots(self, access: RepositoryAccess, *ids: str) -> list[tuple[ResticSnapshot, list[str]]]:
        """Return the given snapshots, or all if none is given, each with the names of its top-level entries."""
        output = await self._runner.read(access, "snapshots", "--json", "--", *ids)
        try:
            return [
                (_decode_snapshot(snapshot), [Path(path).name for path in snapshot["paths"]])
                for snapshot in json.loads(output) or ()
            ]
        except (ValueError, LookupError, TypeError):
            raise ResticError(ResticErrorKind.OTHER, "cannot parse the output of `restic snapshots`") from None


async def _refuse_remains(access: RepositoryAccess) -> None:
    """Refuse to create a repository among the snapshots of one that has lost its `config`.

    restic 0.14 would do so, and could then read neither. Only a directory can be listed without restic.
    """
    if get_target_kind(access.connection.url) is TargetKind.DIRECTORY:
        with suppress(OSError):
            if await threads.run_sync(
                os.listdir, f"{access.connection.url}/{access.path}/snapshots", abandon_on_cancel=True
            ):
                raise build_lost_config_error(access.path)


def _decode_snapshot(snapshot: Mapping[str, Any]) -> ResticSnapshot:
    tags = {key: unquote(value) for key, _, value in (tag.partition("=") for tag in snapshot.get("tags") or ())}
    # Any node that has written to the repository can choose the time, and the leader's planner converts it to a date.
    claimed_at = datetime.fromisoformat(snapshot["time"]).timestamp()
    at = Instant(min(max(claimed_at, _SNAPSHOT_TIME_MIN), _SNAPSHOT_TIME_MAX))
    return ResticSnapshot(snapshot["id"][:SNAPSHOT_ID_DIGITS], at, tags)
