"""The task files port: keeps the secrets and configs of a node's tasks, in memory, for as long as each task lasts.

    /run/swarm/NODE/TASK/...                the files of one task, complete or absent (root)
    $XDG_RUNTIME_DIR/swarm/NODE/TASK/...    other users
    /dev/shm/swarm-UID/NODE/TASK/...        if neither is kept in memory
    STATE_DIR/agent/files/NODE/TASK/...     without any memory file system: then secrets are written to the disk

The file system is the only record. A task's files are written to a temporary directory, which is then renamed. So a
directory with the final name is complete, whichever run of the daemon wrote it. A directory that other users could have
created or may write to is ignored, since `/dev/shm` is open to everyone.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol, TypeVar

import trio

from swarm.model.ids import NodeId, TaskId
from swarm.ports import threads
from swarm.ports.storage.directory_stack import remove_entry
from swarm.ports.storage.disk import write_new
from swarm.runtime.errors import ErrorCode, SwarmError

T = TypeVar("T")

log = logging.getLogger("swarm.task_files")

DIRECTORY_MODE, FILE_MODE = 0o700, 0o600
WAY_MODE = 0o711
"""The mode of the directories above a task's own. A task that runs as another user has to pass through them."""
UNFINISHED = ".new"
"""The suffix of a task's directory that is being written."""
MOUNTS = Path("/proc/self/mountinfo")
MEMORY_FILE_SYSTEMS = ("tmpfs", "ramfs")


class TaskFilesFailed(SwarmError):
    """A task's files cannot be kept on this machine. None of them is there."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text)


class TaskFiles(Protocol):
    """The files of one node's tasks. They outlive its daemon, but not a loss of power."""

    def directory(self, task_id: TaskId) -> str:
        """The directory for the files of a task, whether or not they are there."""
        ...

    async def are_placed(self, directory: str) -> bool:
        """Whether a task's files are there. If so, all of them are."""
        ...

    async def place(self, directory: str, files: Mapping[str, bytes]) -> None:
        """Write a task's files, by relative path, for this user alone. Writes all or none (`TaskFilesFailed`)."""
        ...

    async def remove(self, task_id: TaskId) -> None:
        """Delete a task's files. Succeeds when there are none."""
        ...

    async def known_tasks(self) -> frozenset[TaskId]:
        """The tasks that have files here, complete or not."""
        ...


class DiskTaskFiles:
    """Keeps files below the first of `roots` that is usable. Roots that were used before are searched too.

    Each root except the last one is used only if it is kept in memory.
    """

    def __init__(
        self, roots: Sequence[Path], node_id: NodeId, *, in_memory: Callable[[Path], bool] | None = None
    ) -> None:
        self._roots = roots
        self._node_id = node_id
        self._in_memory = in_memory or is_in_memory
        self._root: Path | None = None
        """The root for new tasks' files."""
        self._turn = trio.Lock()

    def directory(self, task_id: TaskId) -> str:
        """The directory that has the task's files, or the place for new ones."""
        for home in self._homes():
            if (home / task_id).is_dir():
                return str(home / task_id)
        if self._root is None or not _is_own(self._root):
            self._root = self._choose()
        return str(self._root / self._node_id / task_id)

    async def are_placed(self, directory: str) -> bool:
        """Whether the directory exists."""
        return await self._run(lambda: Path(directory).is_dir())

    async def place(self, directory: str, files: Mapping[str, bytes]) -> None:
        """Write the files to a temporary directory, then rename it."""
        await self._run(lambda: _write(Path(directory), files))

    async def remove(self, task_id: TaskId) -> None:
        """Delete the task's files from every root."""
        await self._run(lambda: self._remove(task_id))

    async def known_tasks(self) -> frozenset[TaskId]:
        """The tasks that have files in any root, including incomplete ones."""
        return await self._run(
            lambda: frozenset(
                TaskId(it.name.removesuffix(UNFINISHED)) for home in self._homes() for it in home.iterdir()
            )
        )

    async def _run(self, function: Callable[[], T]) -> T:
        async with self._turn:
            try:
                return await threads.run_sync(function)
            except OSError as error:
                where = error.filename or self._root
                text = f"{where}, for a task's secrets and configs, cannot be used: {error.strerror or error}"
                raise TaskFilesFailed(text) from None

    def _homes(self) -> Iterator[Path]:
        """This node's directories in every root that it may have used, since its daemon may have had another
        environment."""
        for root in self._roots:
            home = root / self._node_id
            if _is_own(root) and _is_own(home):
                yield home

    def _choose(self) -> Path:
        *in_memory, root = self._roots
        why = []
        for better in in_memory:
            if not self._in_memory(better.parent):
                continue
            try:
                _make_own(better)
                return better
            except OSError as error:
                why.append(f"{better} cannot be used ({error.strerror})")
        reasons = "; ".join(why) or "there is no memory file system for them"
        log.warning("secrets and configs of tasks are written to the disk, %s: %s", root, reasons)
        with suppress(OSError):  # writing there will report the error
            _make_own(root)
        return root

    def _remove(self, task_id: TaskId) -> None:
        for home in tuple(self._homes()):
            for directory in (home / task_id, home / (task_id + UNFINISHED)):
                if directory.is_dir():
                    remove_entry(directory)
            if not any(home.iterdir()):
                home.rmdir()


def task_file_roots(agent_dir: Path, runtime_dir: str) -> tuple[Path, ...]:
    """The places where this user's nodes may keep tasks' files, best first.

    `agent_dir` is on the node's disk and comes last. `runtime_dir` is XDG_RUNTIME_DIR, or empty.
    """
    user = os.geteuid()
    own = [Path("/run/swarm")]
    if user:
        # Also without the variable, as in a cron job: the login service creates the directory there.
        own = [
            Path(each) / "swarm" for each in dict.fromkeys((runtime_dir, f"/run/user/{user}")) if os.path.isabs(each)
        ]
    return (*own, Path(f"/dev/shm/swarm-{user}"), agent_dir / "files")


def is_in_memory(path: Path) -> bool:
    """Whether the path is on a file system that is kept in memory."""
    try:
        device = path.stat().st_dev
        return device in memory_devices(MOUNTS.read_text(errors="replace"))
    except OSError:
        return False


def memory_devices(mounts: str) -> frozenset[int]:
    """The devices of memory file systems, from the text of a `mountinfo` (see proc_pid_mountinfo(5))."""
    devices = set()
    for line in mounts.splitlines():
        mount, _, file_system = line.partition(" - ")
        if file_system.partition(" ")[0] in MEMORY_FILE_SYSTEMS:
            major, _, minor = mount.split(" ")[2].partition(":")
            devices.add(os.makedev(int(major), int(minor)))
    return frozenset(devices)


def _make_own(directory: Path) -> None:
    """Create the directory if it is missing. PermissionError when other users can write to it."""
    directory.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    if not _is_own(directory):
        raise PermissionError(errno.EPERM, "others may write to it, or it is a link", str(directory))
    directory.chmod(WAY_MODE)


def _is_own(directory: Path) -> bool:
    """Whether the path is a directory, not a link, that only this user can have created or may write to."""
    try:
        found = directory.lstat()
    except OSError:
        return False
    return stat.S_ISDIR(found.st_mode) and found.st_uid == os.geteuid() and not found.st_mode & 0o022


def _write(directory: Path, files: Mapping[str, bytes]) -> None:
    """Write all files, or none. They are synced too, for the one place that survives a loss of power."""
    unfinished = directory.with_name(directory.name + UNFINISHED)
    home = directory.parent
    _make_own(home.parent)
    _make_own(home)
    if unfinished.is_dir():
        remove_entry(unfinished)
    _leave_room(home, sum(map(len, files.values())))
    try:
        unfinished.mkdir(mode=DIRECTORY_MODE)
        for place, data in files.items():
            _write_file(unfinished, place, data)
        unfinished.rename(directory)
    except OSError:
        with suppress(OSError):
            remove_entry(unfinished)
        raise


def _leave_room(home: Path, size_bytes: int) -> None:
    """Refuse files that take more than half of the free space. `/run` is small, and the whole machine stops working
    when it is full."""
    found = os.statvfs(home)
    if found.f_blocks and 2 * size_bytes > found.f_bavail * found.f_frsize:  # a ramfs has no size
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(home))


def _write_file(root: Path, place: str, data: bytes) -> None:
    path = root / place
    for parent in reversed(path.relative_to(root).parents):
        (root / parent).mkdir(mode=DIRECTORY_MODE, exist_ok=True)
    write_new(str(path), data, FILE_MODE)
