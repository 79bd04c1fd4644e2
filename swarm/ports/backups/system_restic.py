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
import shutil
import stat
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote, urlsplit

import trio
from attrs import define, evolve

from swarm.model.backups.connections import TargetKind, check_connection, get_target_kind
from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.model.ids import Instant
from swarm.ports import threads
from swarm.ports.backups.restic import (
    ENTRIES_TAG,
    NOT_INSTALLED_MESSAGE,
    SIZE_TAG,
    OnBytes,
    ResticError,
    ResticErrorKind,
    ResticSnapshot,
    UploadSummary,
    build_unmounted_target_error,
)
from swarm.ports.backups.restic_errors import ErrorOutput
from swarm.ports.backups.restic_process import (
    UNLOCK_GRACE_S,
    LineSplitter,
    ResticCommand,
    ResticProcess,
    StallLimits,
    create_private_file,
)
from swarm.runtime.scope import run_shielded

SNAPSHOT_HOST = "swarm"
"""The host name in every snapshot. restic looks for the previous snapshot by host and paths, and volumes change nodes."""
SNAPSHOT_ID_DIGITS = 8
_SNAPSHOT_TIME_MIN, _SNAPSHOT_TIME_MAX = 1.0, datetime(9999, 1, 1, tzinfo=UTC).timestamp()
_SPARSE_RESTORE_VERSION_MIN = (0, 15)
_INHERITED_VARIABLES = ("TMPDIR", "SSL_CERT_FILE", "SSL_CERT_DIR")
_SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
_TAG_SAFE_CHARACTERS = "/:@+="
"""The punctuation that is not percent-encoded in a tag's value. restic splits tags at commas and trims spaces."""
_SSH_OPTIONS = (
    "BatchMode=yes", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null", "UpdateHostKeys=no", "CheckHostIP=no",
    "IdentitiesOnly=yes", "IdentityAgent=none", "PreferredAuthentications=publickey", "LogLevel=ERROR",
    "ConnectTimeout=30", "ServerAliveInterval=30", "ServerAliveCountMax=10",
)  # fmt: skip
_MISSING_SNAPSHOT = re.compile(r"invalid id |no matching ID found")


@define
class _TreeCount:
    """The entries of directory trees, including their roots. Sockets are left out, because restic ignores them."""

    entries: int = 0
    files: int = 0
    size_bytes: int = 0


class SystemRestic:
    """Runs the host's restic. `cache_directory` is created when it is first needed, and holds only encrypted data."""

    def __init__(self, cache_directory: Path, program: str = "restic", limits: StallLimits | None = None) -> None:
        self._cache_directory = cache_directory.absolute()
        self._program = program
        self._limits = limits or StallLimits()
        self._possibly_locked: set[tuple[str, str]] = set()
        """The URL and path of each repository in which a failed command may have left its lock."""

    def check_installed(self) -> None:
        """Look for restic in the PATH."""
        _find_program(self._program, NOT_INSTALLED_MESSAGE)

    async def ensure_repository(self, access: RepositoryAccess) -> bool:
        """Open the repository, creating it if necessary. Only this method creates a directory target's first repository."""
        try:
            await self._read(access, "cat", "config")
        except ResticError as error:
            if error.kind is not ResticErrorKind.NO_REPOSITORY:
                raise
            await self._run(access, ResticCommand(["init"]))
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
    ) -> UploadSummary:
        """Save directories as one snapshot. restic runs in their parent, so each keeps its name and its owner."""
        (parent,) = {path.parent for path in directories.values()}
        assert all(path.name == name for name, path in directories.items()), "a directory must be named like its key"
        count = await _count_trees(directories.values())

        async def upload(*options: str) -> UploadSummary:
            arguments = [*options, "--", *sorted(directories)]
            return await self._upload(access, ResticCommand(arguments, directory=parent), count, at, tags, on_bytes)

        if verified_parent:
            try:
                return await upload("--ignore-ctime", f"--parent={verified_parent}")
            except ResticError as error:
                if not _MISSING_SNAPSHOT.search(str(error)):
                    raise
        return await upload()

    async def back_up_bytes(
        self, access: RepositoryAccess, name: str, data: bytes, at: Instant, tags: Mapping[str, str]
    ) -> UploadSummary:
        """Save `data` as a snapshot with one file, which restic reads from memory."""
        command = ResticCommand(["--stdin", f"--stdin-filename={name}"], input=data)
        return await self._upload(access, command, _TreeCount(1, 1, len(data)), at, tags, lambda done, total: None)

    async def restore(self, access: RepositoryAccess, snapshot: str, directory: Path, on_bytes: OnBytes) -> None:
        """Write a snapshot into `directory`, and compare the result with the snapshot's tags."""
        assert directory.is_absolute(), "restic runs in another working directory"
        found = await self._list_snapshots(access, snapshot)
        if not found:
            raise ResticError(ResticErrorKind.OTHER, f"backup {snapshot} is not in the repository")
        header, names = found[0]
        size_bytes = int(size) if (size := header.tags.get(SIZE_TAG, "")).isdecimal() else 0
        on_bytes(0, size_bytes)
        sparse = ["--sparse"] if await self._read_version(access) >= _SPARSE_RESTORE_VERSION_MIN else []
        command = ResticCommand(
            ["restore", "--no-lock", *sparse, f"--target={directory}", "--", snapshot],
            # restic 0.14 does not report the progress of a restore.
            on_written=lambda written_bytes: on_bytes(min(written_bytes, size_bytes), size_bytes),
        )
        await self._run(access, command)
        count = await _count_trees(directory / name for name in names)
        if (str(count.entries), count.size_bytes) != (header.tags.get(ENTRIES_TAG), size_bytes):
            raise ResticError(
                ResticErrorKind.INCOMPLETE,
                f"backup {snapshot} is incomplete: {count.entries} of {header.tags.get(ENTRIES_TAG, '?')} entries and "
                f"{count.size_bytes} of {size_bytes} bytes were restored",
            )
        on_bytes(size_bytes, size_bytes)

    async def read_file(self, access: RepositoryAccess, snapshot: str, name: str) -> bytes:
        """Return the content of a file in a snapshot."""
        return await self._read(access, "dump", "--", snapshot, f"/{name}")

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
            await self._run(access, command)
        except ResticError as error:
            if not _MISSING_SNAPSHOT.search(str(error)):  # restic 0.14 prints nothing and does not fail
                raise
        # The first line describes the snapshot, and each of the others describes one entry.
        if not lines:
            raise ResticError(ResticErrorKind.OTHER, f"backup {snapshot.id} is not in the repository")
        return str(lines - 1) == snapshot.tags[ENTRIES_TAG]

    async def remove_stale_locks(self, access: RepositoryAccess) -> None:
        """Run `restic unlock`."""
        await self._run(access, ResticCommand(["unlock"]))

    async def forget(self, access: RepositoryAccess, snapshots: Sequence[str]) -> None:
        """Remove snapshots."""
        if snapshots:
            await self._run_with_lock(access, ResticCommand(["forget", "--", *snapshots]))

    async def prune(self, access: RepositoryAccess) -> None:
        """Run `restic prune`."""
        await self._run_with_lock(access, ResticCommand(["prune"]))

    async def check(self, access: RepositoryAccess, sample_percent: int) -> None:
        """Run `restic check`, which does not use the cache."""
        sample = [f"--read-data-subset={sample_percent}%"] if sample_percent else []
        await self._run_with_lock(access, ResticCommand(["check", *sample]))

    async def _upload(
        self,
        access: RepositoryAccess,
        source: ResticCommand,
        count: _TreeCount,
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
        arguments = [
            *("backup", "--json", "--cleanup-cache", f"--host={SNAPSHOT_HOST}"),
            f"--time={datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S.%f}",
            *(f"--tag={key}={quote(value, _TAG_SAFE_CHARACTERS)}" for key, value in all_tags.items()),
            *source.arguments,
        ]
        command = evolve(source, arguments=arguments, on_output=LineSplitter(handle_line).feed)
        on_bytes(0, count.size_bytes)
        try:
            await self._run_with_lock(access, command)
        except ResticError as error:
            if error.kind is not ResticErrorKind.NO_REPOSITORY:
                raise
            await self._require_mounted_target(access)
            await self._run(access, ResticCommand(["init"]))
            await self._run_with_lock(access, command)
        if not summary.get("snapshot_id"):
            raise ResticError(ResticErrorKind.OTHER, "restic did not report a snapshot")
        # restic only warns about a directory that has disappeared.
        files = sum(summary.get(key, 0) for key in ("files_new", "files_changed", "files_unmodified"))
        if files != count.files:
            raise ResticError(ResticErrorKind.INCOMPLETE, f"restic saved {files} of {count.files} files")
        on_bytes(count.size_bytes, count.size_bytes)
        return UploadSummary(
            summary["snapshot_id"][:SNAPSHOT_ID_DIGITS], count.size_bytes, summary.get("data_added", 0)
        )

    async def _list_snapshots(self, access: RepositoryAccess, *ids: str) -> list[tuple[ResticSnapshot, list[str]]]:
        """Return the given snapshots, or all if none is given, each with the names of its top-level entries."""
        output = await self._read(access, "snapshots", "--json", "--", *ids)
        try:
            return [
                (_decode_snapshot(snapshot), [Path(path).name for path in snapshot["paths"]])
                for snapshot in json.loads(output) or ()
            ]
        except (ValueError, LookupError, TypeError):
            raise ResticError(ResticErrorKind.OTHER, "cannot parse the output of `restic snapshots`") from None

    async def _read_version(self, access: RepositoryAccess) -> tuple[int, ...]:
        match = re.match(rb"restic (\d+)\.(\d+)", await self._read(access, "version"))
        return tuple(map(int, match.groups())) if match else ()

    async def _read(self, access: RepositoryAccess, *arguments: str) -> bytes:
        """Run a command that does not write to the repository, and return its output."""
        pieces: list[bytes] = []
        await self._run(access, ResticCommand(["--no-lock", "--quiet", *arguments], on_output=pieces.append))
        return b"".join(pieces)

    async def _run_with_lock(self, access: RepositoryAccess, command: ResticCommand) -> None:
        """Run a command that locks the repository. If it is blocked, remove stale locks and try once more."""
        try:
            await self._run_and_unlock(access, command)
        except ResticError as error:
            if error.kind is not ResticErrorKind.LOCKED:
                raise
            await self.remove_stale_locks(access)
            await self._run_and_unlock(access, command)

    async def _run_and_unlock(self, access: RepositoryAccess, command: ResticCommand) -> None:
        """Run a command, and remove its lock if restic is killed or canceled.

        Only this host can tell that the process is dead; other nodes would have to wait for 30 minutes. Even SIGINT
        leaves the lock behind if restic 0.14 is just acquiring it. If the target fails during the command, the lock cannot
        be removed until the target works again, so it is removed after the next command that succeeds.
        """
        location = (access.connection.url, access.path)

        async def try_unlock() -> None:
            self._possibly_locked.add(location)
            with trio.move_on_after(UNLOCK_GRACE_S), suppress(ResticError):
                await self.remove_stale_locks(access)
                self._possibly_locked.discard(location)

        should_unlock = True
        try:
            await self._run(access, evolve(command, takes_lock=True))
            should_unlock = location in self._possibly_locked
        except ResticError as error:
            should_unlock = error.kind is ResticErrorKind.KILLED
            if error.kind is ResticErrorKind.OTHER:
                self._possibly_locked.add(location)
            raise
        finally:
            if should_unlock:
                await run_shielded(try_unlock)

    async def _run(self, access: RepositoryAccess, command: ResticCommand) -> None:
        """Run restic once, with the options and environment that open the repository."""
        connection, errors = access.connection, ErrorOutput(access)
        program = _find_program(self._program, NOT_INSTALLED_MESSAGE)
        # Among other things, this requires S3 keys. Without them, restic would ask the cloud's metadata service.
        try:
            check_connection(connection)
        except ValueError as error:
            raise ResticError(ResticErrorKind.OTHER, f"the target is invalid: {error}") from None
        if access.path != CLUSTER_REPOSITORY:
            await self._require_mounted_target(access)
        environment = {
            **{name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
            **connection.environment,
            "PATH": _get_search_path(),
            "TZ": "UTC",
            "RESTIC_REPOSITORY": f"{connection.url}/{access.path}",
            "RESTIC_PASSWORD": access.password,
            "RESTIC_PROGRESS_FPS": "1",
        }
        try:
            with ExitStack() as stack:
                options = [self._prepare_cache(), *_build_connection_options(connection, stack, errors)]
                command = evolve(command, arguments=[program, *options, *command.arguments])
                await ResticProcess(command, environment, errors, self._limits).run()
        except OSError as error:
            raise errors.build_error(ResticErrorKind.OTHER, f"cannot start restic: {error}") from None

    def _prepare_cache(self) -> str:
        """Create the cache directory, and return the option that selects it. A full disk does not prevent a backup."""
        try:
            self._cache_directory.mkdir(0o700, parents=True, exist_ok=True)
        except OSError:
            return "--no-cache"
        return f"--cache-dir={self._cache_directory}"

    async def _require_mounted_target(self, access: RepositoryAccess) -> None:
        """Refuse a directory target without its `cluster` repository. Otherwise, backups to a share that is not mounted
        would silently go to the local disk.
        """
        url = access.connection.url
        if get_target_kind(url) is not TargetKind.DIRECTORY:
            return
        with trio.move_on_after(self._limits.request_s):
            try:
                await threads.run_sync(os.stat, f"{url}/{CLUSTER_REPOSITORY}/config", abandon_on_cancel=True)
            except FileNotFoundError:
                raise build_unmounted_target_error(url) from None
            except OSError as error:
                raise ResticError(ResticErrorKind.OTHER, f"cannot read {url}: {error.strerror}") from None
            return
        raise ResticError(ResticErrorKind.OTHER, f"{url} has not responded for {self._limits.request_s:g} s")


def _get_search_path() -> str:
    return f"{os.environ.get('PATH') or _SYSTEM_PATH}:{_SYSTEM_PATH}"


def _find_program(name: str, missing_message: str) -> str:
    if (path := shutil.which(name, path=_get_search_path())) is None:
        raise ResticError(ResticErrorKind.NOT_INSTALLED, missing_message)
    return path


def _build_connection_options(connection: TargetConnection, stack: ExitStack, errors: ErrorOutput) -> list[str]:
    """Return restic's options for a target. The files that they name exist until `stack` is closed."""
    if connection.ca_certificate:
        return [f"--cacert={create_private_file(stack, connection.ca_certificate.encode())}"]
    if get_target_kind(connection.url) is not TargetKind.SFTP:
        return []
    _find_program("ssh", "ssh is not installed: apt-get install openssh-client")
    # restic often exits before it has passed on ssh's messages, so ssh writes them to a file.
    log = create_private_file(stack, b"")
    errors.read_ssh_log = partial(Path(log).read_text, errors="replace")
    # ssh rejects a key without a final newline.
    key, known_hosts = (
        create_private_file(stack, f"{text.strip()}\n".encode())
        for text in (connection.ssh_key, connection.known_hosts)
    )
    # `check_connection` has ensured that the user and the host need no quoting.
    authority = re.match(r"sftp://([^/]*)|sftp:((?:\[.*?\]|[^:])*)", connection.url)
    assert authority is not None
    server = urlsplit(f"//{authority[1] or authority[2]}")
    command = [
        *("ssh", "-F", "/dev/null", "-E", log, "-i", key, f"-oUserKnownHostsFile={known_hosts}"),
        *(f"-o{option}" for option in _SSH_OPTIONS),
        *(("-l", server.username) if server.username else ()),
        *("-p", server.netloc.rpartition("]")[2].partition(":")[2] or "22", "-s", server.hostname or "", "sftp"),
    ]
    return [f"--option=sftp.command={' '.join(command)}"]


def _decode_snapshot(snapshot: Mapping[str, Any]) -> ResticSnapshot:
    tags = {key: unquote(value) for key, _, value in (tag.partition("=") for tag in snapshot.get("tags") or ())}
    # Any node that has written to the repository can choose the time, and the leader's planner converts it to a date.
    claimed_at = datetime.fromisoformat(snapshot["time"]).timestamp()
    at = Instant(min(max(claimed_at, _SNAPSHOT_TIME_MIN), _SNAPSHOT_TIME_MAX))
    return ResticSnapshot(snapshot["id"][:SNAPSHOT_ID_DIGITS], at, tags)


async def _count_trees(roots: Iterable[Path]) -> _TreeCount:
    """Count the entries of directory trees in a thread. Raise INCOMPLETE if one cannot be read."""
    try:
        return await threads.run_sync(_walk_trees, [str(root) for root in roots])
    except OSError as error:
        text = f"some files are incomplete: {error.filename!r}: {error.strerror}"
        raise ResticError(ResticErrorKind.INCOMPLETE, text) from None


def _walk_trees(pending: list[str]) -> _TreeCount:
    count = _TreeCount()
    while pending:
        trio.from_thread.check_cancelled()
        path = pending.pop()
        status = os.lstat(path)
        count.entries += not stat.S_ISSOCK(status.st_mode)
        if stat.S_ISREG(status.st_mode):
            count.files += 1
            count.size_bytes += status.st_size
        elif stat.S_ISDIR(status.st_mode):
            pending += (f"{path}/{name}" for name in os.listdir(path))
    return count
