"""Starts restic with the options and environment that open a repository, and cleans up the locks that it leaves."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import trio
from attrs import evolve

from swarm.model.backups.connections import TargetKind, check_connection, get_target_kind
from swarm.model.backups.targets import BUCKET_LOOKUP_VARIABLE, CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.plan.conditions.disks import is_nearly_full
from swarm.plan.volumes.disk_room import compute_room
from swarm.ports import threads
from swarm.ports.backups.restic import (
    NOT_INSTALLED_MESSAGE,
    ResticError,
    ResticErrorKind,
    build_unmounted_target_error,
)
from swarm.ports.backups.restic_errors import ErrorOutput
from swarm.ports.backups.restic_process import (
    UNLOCK_GRACE_S,
    ResticCommand,
    ResticProcess,
    StallLimits,
    create_private_file,
)
from swarm.ports.system.restic_version import read_restic_version
from swarm.ports.volumes.disk_reserve import measure_disk
from swarm.runtime.scope import run_shielded

TEMPORARY_BYTES_MAX = 256 << 20
"""The space for the packs that restic assembles in temporary files: about 16 MiB for each upload and each of its packers."""
MEMORY_DIRECTORY = Path("/dev/shm")
_INHERITED_VARIABLES = ("TMPDIR", "SSL_CERT_FILE", "SSL_CERT_DIR")
_SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
_SSH_OPTIONS = (
    "BatchMode=yes", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null", "UpdateHostKeys=no", "CheckHostIP=no",
    "IdentitiesOnly=yes", "IdentityAgent=none", "PreferredAuthentications=publickey", "LogLevel=ERROR",
    "ConnectTimeout=30", "ServerAliveInterval=30", "ServerAliveCountMax=10",
)  # fmt: skip


class ResticRunner:
    """Runs the commands of `SystemRestic`."""

    def __init__(self, cache_directory: Path, program: str, limits: StallLimits) -> None:
        self._cache_directory = cache_directory.absolute()
        self._program = program
        self._limits = limits
        self._possibly_locked: set[tuple[str, str]] = set()
        """The URL and path of each repository in which a failed command may have left its lock."""

    def check_installed(self) -> None:
        """Look for restic in the PATH."""
        _find_program(self._program, NOT_INSTALLED_MESSAGE)

    async def remove_stale_locks(self, access: RepositoryAccess) -> None:
        """Run `restic unlock`. Raises LOCK_KEPT if the target does not delete a lock."""
        await self.run(access, ResticCommand(["unlock"], is_done=lambda: True))

    async def test_writing(self, access: RepositoryAccess) -> None:
        """Run a command that only takes a shared lock. Raises LOCK_KEPT if the lock remains."""
        await self.run_with_lock(access, ResticCommand(["cat", "config"], is_done=lambda: True))

    async def run_exclusively(self, access: RepositoryAccess, command: ResticCommand) -> None:
        """Run a command that takes an exclusive lock, which would block all backups if it could not be deleted.

        A shared lock is tried first. Even if the target only pretends to delete that one, the command is safe: restic
        finds it, and takes no exclusive lock.
        """
        await self.test_writing(access)
        await self.run_with_lock(access, command)

    @contextmanager
    def create_scratch_directory(self) -> Iterator[Path]:
        """Return an empty directory inside the cache directory, and delete it afterward."""
        try:
            self._cache_directory.mkdir(0o700, parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=self._cache_directory, prefix="scratch-") as path:
                yield Path(path)
        except OSError as error:
            raise ResticError(
                ResticErrorKind.OTHER, f"cannot write {self._cache_directory}: {error.strerror}"
            ) from None

    async def read_version(self) -> tuple[int, ...]:
        """Return restic's major and minor version, or () if they are unknown."""
        return await threads.run_sync(read_restic_version, _find_program(self._program, NOT_INSTALLED_MESSAGE))

    async def read(self, access: RepositoryAccess, *arguments: str) -> bytes:
        """Run a command that does not write to the repository, and return its output."""
        pieces: list[bytes] = []
        await self.run(access, ResticCommand(["--no-lock", "--quiet", *arguments], on_output=pieces.append))
        return b"".join(pieces)

    async def run_with_lock(self, access: RepositoryAccess, command: ResticCommand) -> None:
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
            await self.run(access, evolve(command, takes_lock=True))
            should_unlock = location in self._possibly_locked
        except ResticError as error:
            blocks_backups = error.kind is ResticErrorKind.LOCK_KEPT and command.is_done is None
            should_unlock = blocks_backups or error.kind in (ResticErrorKind.KILLED, ResticErrorKind.DAMAGED)
            if error.kind in (ResticErrorKind.OTHER, ResticErrorKind.LOCK_KEPT):
                self._possibly_locked.add(location)
            raise
        finally:
            if should_unlock:
                await run_shielded(try_unlock)

    async def run(self, access: RepositoryAccess, command: ResticCommand) -> None:
        """Run a command with the repository's password, or else with a former one."""
        for password in (access.password, *access.former_passwords):
            try:
                return await self._run_once(access, command, password)
            except ResticError as error:
                if error.kind is not ResticErrorKind.WRONG_PASSWORD:
                    raise
                refusal = error
        raise refusal

    async def _run_once(self, access: RepositoryAccess, command: ResticCommand, password: str) -> None:
        """Run restic once, with the options and environment that open the repository."""
        connection, errors = access.connection, ErrorOutput(access)
        program = _find_program(self._program, NOT_INSTALLED_MESSAGE)
        # Among other things, this requires S3 keys. Without them, restic would ask the cloud's metadata service.
        try:
            check_connection(connection)
        except ValueError as error:
            raise ResticError(ResticErrorKind.OTHER, f"the target is invalid: {error}") from None
        if access.path != CLUSTER_REPOSITORY:
            await self.require_mounted_target(access)
        environment = {
            **{name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
            **_choose_temporary_directory(),
            **connection.environment,
            "PATH": _get_search_path(),
            "TZ": "UTC",
            "RESTIC_REPOSITORY": f"{connection.url}/{access.path}",
            "RESTIC_PASSWORD": password,
            "RESTIC_PROGRESS_FPS": "1",
        }
        try:
            with ExitStack() as stack:
                options = [
                    command.cache_option or self._prepare_cache(),
                    *_build_connection_options(connection, stack, errors),
                ]
                command = evolve(command, arguments=[program, *options, *command.arguments])
                await ResticProcess(command, environment, errors, self._limits).run()
        except OSError as error:
            raise errors.build_error(ResticErrorKind.OTHER, f"cannot start restic: {error}") from None
        except ResticError as error:
            if error.kind is ResticErrorKind.DAMAGED:
                await self.require_mounted_target(access)  # the files of a share that was just unmounted look lost
            raise

    def _prepare_cache(self) -> str:
        """Create the cache directory, and return the option that selects it. A full disk does not prevent a backup."""
        try:
            self._cache_directory.mkdir(0o700, parents=True, exist_ok=True)
            disk = measure_disk(self._cache_directory)
        except OSError:
            return "--no-cache"
        return "--no-cache" if disk is not None and is_nearly_full(disk) else f"--cache-dir={self._cache_directory}"

    async def require_mounted_target(self, access: RepositoryAccess) -> None:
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


def _choose_temporary_directory() -> dict[str, str]:
    """Return the variable that keeps restic's temporary files in memory, if they could use up the disk's reserve."""
    with suppress(OSError):
        disk, memory = measure_disk(Path(os.environ.get("TMPDIR") or "/tmp")), measure_disk(MEMORY_DIRECTORY)
        if disk is not None and memory is not None and os.access(MEMORY_DIRECTORY, os.W_OK):
            needed_bytes = min(TEMPORARY_BYTES_MAX, memory.free.size_bytes)
            return {"TMPDIR": str(MEMORY_DIRECTORY)} if compute_room(disk).size_bytes < needed_bytes else {}
    return {}


def _get_search_path() -> str:
    return f"{os.environ.get('PATH') or _SYSTEM_PATH}:{_SYSTEM_PATH}"


def _find_program(name: str, missing_message: str) -> str:
    if (path := shutil.which(name, path=_get_search_path())) is None:
        raise ResticError(ResticErrorKind.NOT_INSTALLED, missing_message)
    return path


def _build_connection_options(connection: TargetConnection, stack: ExitStack, errors: ErrorOutput) -> list[str]:
    """Return restic's options for a target. The files that they name exist until `stack` is closed."""
    if get_target_kind(connection.url) is not TargetKind.SFTP:
        lookup, certificate = connection.environment.get(BUCKET_LOOKUP_VARIABLE), connection.ca_certificate.encode()
        return [
            *([f"--option=s3.bucket-lookup={lookup}"] if lookup else ()),
            *([f"--cacert={create_private_file(stack, certificate)}"] if certificate else ()),
        ]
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
