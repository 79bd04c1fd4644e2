"""The task files port: keeps the secrets and configs of a node's tasks in memory for the lifetime of each task.

    /run/swarm/NODE/TASK/...                one task's files, complete or absent (when running as root)
    $XDG_RUNTIME_DIR/swarm/NODE/TASK/...    for other users
    /dev/shm/swarm-UID/NODE/TASK/...        if neither is memory-backed, or can run the task's executables
    STATE_DIR/agent/files/NODE/TASK/...     if there is no memory file system; secrets are then written to disk

The file system is the only record. A task's files are written to a temporary directory, which is then renamed, so a
directory with the final name is complete no matter which daemon run wrote it. A directory that other users could have
created or can write to is ignored, since `/dev/shm` is world-writable.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol, TypeAlias, TypeVar

import trio

from swarm.model.ids import NodeId, TaskId
from swarm.model.shipped_files import PAGE_BYTES, ArchiveError, Entry, UnpackBudget, unpack_archives
from swarm.model.specs.services import TREES_DIRECTORY, get_tree_path
from swarm.ports import threads
from swarm.ports.storage.directory_stack import remove_entry
from swarm.ports.storage.disk import write_new_file
from swarm.ports.storage.shipped_trees import write_tree
from swarm.runtime.errors import ErrorCode, SwarmError

T = TypeVar("T")
Archives: TypeAlias = Mapping[str, Sequence[bytes]]
"""The archives of each source that was shipped to a task, by its target in the container."""

log = logging.getLogger("swarm.task_files")

DIRECTORY_MODE, FILE_MODE = 0o700, 0o600
PARENT_DIRECTORY_MODE = 0o711
"""The mode of the parent directories of a task's own directory. A task that runs as another user must be able to
traverse these directories.
"""
STAGING_SUFFIX = ".new"
"""The suffix of a task directory that is still being written."""
MOUNTINFO_PATH = Path("/proc/self/mountinfo")
MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")


class TaskFilesFailed(SwarmError):
    """A task's files could not be stored on this host. None of them were written."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text)


class TaskFiles(Protocol):
    """The storage for the files of one node's tasks. They survive a daemon restart, but not a power loss."""

    def directory(self, task_id: TaskId, *, has_executables: bool = False) -> str:
        """Return the directory for a task's files, whether or not they exist."""
        ...

    async def are_placed(self, directory: str) -> bool:
        """Return True if the task's files have been written. The files are written atomically, so either all of them
        exist or none do.
        """
        ...

    async def place(
        self,
        directory: str,
        files: Mapping[str, bytes],
        archives: Archives | None = None,
        declared_bytes: Mapping[bytes, int] | None = None,
    ) -> None:
        """Write a task's files, which `files` maps from relative path to content, and unpack its archives. Only this
        user can access them. `declared_bytes` has the size that an archive must not exceed.
        Either all files are written, or none are and `TaskFilesFailed` is raised.
        """
        ...

    async def remove(self, task_id: TaskId) -> None:
        """Delete a task's files. Succeeds if there are none."""
        ...

    async def known_tasks(self) -> frozenset[TaskId]:
        """Return the tasks that have files here, complete or not."""
        ...


class DiskTaskFiles:
    """Stores task files under the first usable directory in `roots`. The other roots are searched too, because they may
    have been used earlier.

    Every root except the last is used only if it is memory-backed.
    """

    def __init__(
        self, roots: Sequence[Path], node_id: NodeId, *, in_memory: Callable[[Path], bool] | None = None
    ) -> None:
        self._roots = roots
        self._node_id = node_id
        self._in_memory = in_memory or is_memory_backed
        self._root: Path | None = None
        """The root directory under which the files of new tasks are stored."""
        self._lock = trio.Lock()

    def directory(self, task_id: TaskId, *, has_executables: bool = False) -> str:
        """Return the directory that holds the task's files, or the one in which to create them."""
        for node_directory in self._iter_node_directories():
            if (node_directory / task_id).is_dir():
                return str(node_directory / task_id)
        if self._root is None or not is_trusted_directory(self._root):
            self._root = self._choose_root()
        root = self._find_executable_root() if has_executables else None
        return str((root or self._root) / self._node_id / task_id)

    def _find_executable_root(self) -> Path | None:
        """Return the first usable root in memory that is not mounted `noexec`, as `/run` is on Debian."""
        for root in self._roots[:-1]:
            with suppress(OSError):
                if self._in_memory(root.parent) and not os.statvfs(root.parent).f_flag & os.ST_NOEXEC:
                    ensure_trusted_directory(root)
                    return root
        return None

    async def are_placed(self, directory: str) -> bool:
        """Return True if the directory exists."""
        return await self._run_in_thread(lambda: Path(directory).is_dir())

    async def place(
        self,
        directory: str,
        files: Mapping[str, bytes],
        archives: Archives | None = None,
        declared_bytes: Mapping[bytes, int] | None = None,
    ) -> None:
        """Write the files to a temporary directory, then rename it."""
        await self._run_in_thread(
            lambda: _write_task_files(Path(directory), files, unpack_trees(archives or {}, declared_bytes))
        )

    async def remove(self, task_id: TaskId) -> None:
        """Delete the task's files from every root."""
        await self._run_in_thread(lambda: self._remove_task_files(task_id))

    async def known_tasks(self) -> frozenset[TaskId]:
        """Return the IDs of the tasks that have files under any root directory, including tasks whose files are only
        partly written.
        """
        return await self._run_in_thread(
            lambda: frozenset(
                TaskId(entry.name.removesuffix(STAGING_SUFFIX))
                for node_directory in self._iter_node_directories()
                for entry in node_directory.iterdir()
            )
        )

    async def _run_in_thread(self, function: Callable[[], T]) -> T:
        async with self._lock:
            try:
                return await threads.run_sync(function)
            except OSError as error:
                path = error.filename or self._root
                text = f"cannot use {path} for a task's secrets and configs: {error.strerror or error}"
                raise TaskFilesFailed(text) from None

    def _iter_node_directories(self) -> Iterator[Path]:
        """Yield this node's directory in every root that it may have used, since an earlier daemon may have had a
        different environment.
        """
        for root in self._roots:
            node_directory = root / self._node_id
            if is_trusted_directory(root) and is_trusted_directory(node_directory):
                yield node_directory

    def _choose_root(self) -> Path:
        *in_memory, root = self._roots
        problems = []
        for better in in_memory:
            if not self._in_memory(better.parent):
                continue
            try:
                ensure_trusted_directory(better)
                return better
            except OSError as error:
                problems.append(f"{better} cannot be used ({error.strerror})")
        reasons = "; ".join(problems) or "no memory file system is available"
        log.warning("writing the secrets and configs of tasks to disk at %s: %s", root, reasons)
        with suppress(OSError):  # a later write will report the error
            ensure_trusted_directory(root)
        return root

    def _remove_task_files(self, task_id: TaskId) -> None:
        for node_directory in tuple(self._iter_node_directories()):
            for directory in (node_directory / task_id, node_directory / (task_id + STAGING_SUFFIX)):
                if directory.is_dir():
                    remove_entry(directory)
            if not any(node_directory.iterdir()):
                node_directory.rmdir()


def list_task_file_roots(agent_dir: Path, runtime_dir: str) -> tuple[Path, ...]:
    """Return the directories where this user's nodes may store task files, best first.

    `agent_dir` is on the node's disk and comes last. `runtime_dir` is XDG_RUNTIME_DIR, or empty.
    """
    user = os.geteuid()
    runtime_roots = [Path("/run/swarm")]
    if user:
        # Also try the standard location, since the variable may be unset, as in a cron job.
        runtime_roots = [
            Path(directory) / "swarm"
            for directory in dict.fromkeys((runtime_dir, f"/run/user/{user}"))
            if os.path.isabs(directory)
        ]
    return (*runtime_roots, Path(f"/dev/shm/swarm-{user}"), agent_dir / "files")


def is_memory_backed(path: Path) -> bool:
    """Return True if the path is on a memory-backed file system."""
    try:
        device = path.stat().st_dev
        return device in parse_memory_devices(MOUNTINFO_PATH.read_text(errors="replace"))
    except OSError:
        return False


def parse_memory_devices(mounts: str) -> frozenset[int]:
    """Return the device numbers of memory-backed file systems, given the text of a `mountinfo` file (see
    proc_pid_mountinfo(5)).
    """
    devices = set()
    for line in mounts.splitlines():
        mount, _, file_system = line.partition(" - ")
        if file_system.partition(" ")[0] in MEMORY_FILE_SYSTEMS:
            major, _, minor = mount.split(" ")[2].partition(":")
            devices.add(os.makedev(int(major), int(minor)))
    return frozenset(devices)


def ensure_trusted_directory(directory: Path) -> None:
    """Create the directory if it is missing. Raises `PermissionError` if other users can write to it."""
    directory.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    if not is_trusted_directory(directory):
        raise PermissionError(
            errno.EPERM, "the directory is writable by other users or is a symbolic link", str(directory)
        )
    directory.chmod(PARENT_DIRECTORY_MODE)


def is_trusted_directory(directory: Path) -> bool:
    """Return True if the path is a real directory, not a link, that this user owns and no other user can write to."""
    try:
        info = directory.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(info.st_mode) and info.st_uid == os.geteuid() and not info.st_mode & 0o022


def unpack_trees(archives: Archives, declared_bytes: Mapping[bytes, int] | None = None) -> dict[str, list[Entry]]:
    """Return the entries of each shipped source, by its path among the task's files. Raises `TaskFilesFailed`."""
    trees, budget = {}, UnpackBudget()
    for target, source_archives in archives.items():
        try:
            trees[get_tree_path(target)] = unpack_archives(source_archives, budget, declared_bytes)
        except ArchiveError as error:
            raise TaskFilesFailed(f"cannot unpack the files for {target}: {error}; deploy the stack again") from None
    return trees


def _write_task_files(directory: Path, files: Mapping[str, bytes], trees: Mapping[str, Sequence[Entry]]) -> None:
    """Write all of a task's files or none. The files are also synced, because the last-resort root is on disk rather
    than in memory.
    """
    unfinished = directory.with_name(directory.name + STAGING_SUFFIX)
    node_directory = directory.parent
    ensure_trusted_directory(node_directory.parent)
    ensure_trusted_directory(node_directory)
    if unfinished.is_dir():
        remove_entry(unfinished)
    tree_bytes = sum(len(entry.data) + PAGE_BYTES for entries in trees.values() for entry in entries)
    _check_free_space(node_directory, sum(map(len, files.values())) + tree_bytes)
    try:
        unfinished.mkdir(mode=DIRECTORY_MODE)
        for relative_path, data in files.items():
            _write_file(unfinished, relative_path, data)
        # The trees come last and into a new directory, so that no file is ever written through one of their links.
        if trees:
            (unfinished / TREES_DIRECTORY).mkdir(mode=DIRECTORY_MODE)
        for relative_path, entries in trees.items():
            write_tree(str(unfinished / relative_path), entries, is_durable=not is_memory_backed(unfinished))
        unfinished.rename(directory)
    except OSError:
        with suppress(OSError):
            remove_entry(unfinished)
        raise


def _check_free_space(node_directory: Path, size_bytes: int) -> None:
    """Raise ENOSPC if the files would take more than half of the free space. `/run` is small, and the whole host breaks
    when it fills up.
    """
    usage = os.statvfs(node_directory)
    if usage.f_blocks and 2 * size_bytes > usage.f_bavail * usage.f_frsize:  # a ramfs has no size
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(node_directory))


def _write_file(root: Path, relative_path: str, data: bytes) -> None:
    path = root / relative_path
    for parent in reversed(path.relative_to(root).parents):
        (root / parent).mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    write_new_file(str(path), data, FILE_MODE)
