"""Starts, watches, signals and finds operating system processes, using /proc and pidfds. Linux only.

A PID alone is ambiguous because PIDs are reused, so a process is identified by its PID and its start time
(`ProcessId`). To wait for a process, its pidfd is opened first and its identity is checked afterward. This module makes
no decisions: executors know which processes are theirs, and what their exit means.
"""

from __future__ import annotations

import errno
import os
import re
import resource
import signal
from collections.abc import Iterable, Iterator, Mapping

import trio

from swarm.classes import frozen
from swarm.ports.oom import drop_protection
from swarm.ports.storage.disk import read_boot_id as read_boot_id
from swarm.ports.storage.disk import read_bytes
from swarm.ports.system.syscalls import FileAction, pidfd_open, pidfd_send_signal, spawn_session

_PROC_DIR = "/proc"
_STAT_START_FIELD = 19
"""The index of `starttime`, counted from the field after the command name (in proc(5) it is field 22, and the state is
field 3).
"""
_STAT_FLAGS_FIELD = 6
_STAT_THREADS_FIELD = 17
_KERNEL_THREAD_FLAG = 0x00200000
"""The `PF_KTHREAD` flag, which identifies kernel threads. Checking for a session ID of 0 is not enough, because
processes that entered this PID namespace from outside also have session ID 0.
"""
_RLIMIT_LOCKS = 10
"""The value of `RLIMIT_LOCKS`, which Python does not define."""
_LOCK_LIMIT_PATTERN = re.compile(rb"^Max file locks +(\d+) ", re.MULTILINE)
_SIZE_FIELD_PATTERN = re.compile(rb"^(\w+):[\t ]+(\d+) kB$", re.MULTILINE)
_STAT_ENVIRONMENT_FIELD = 48
"""The index of `env_end`, counted from the field after the command name. Its value is 0 when there is no readable
environment.
"""


@frozen
class ProcessId:
    """A process identity that is unique since boot: the PID, and the start time in clock ticks."""

    pid: int
    started: int


@frozen
class ProcessStat:
    """The contents of /proc/PID/stat."""

    id: ProcessId
    state: str
    """The one-letter state of the main thread: R, S, D, T, Z (exited but not yet reaped) or X."""
    parent: int
    group: int
    session: int
    is_kernel: bool
    """Whether this is a kernel thread, which has no program of its own."""
    thread_count: int = 1

    @property
    def is_alive(self) -> bool:
        """Whether any thread is still running, and so keeps the process's files open. The main thread may exit first."""
        return self.state not in ("Z", "X") or self.thread_count > 1


@frozen
class SpawnRequest:
    """A process to start as the leader of a new session.

    `fds` maps the child's descriptor numbers to this process's. Descriptor 0 is /dev/null, and all others are closed.
    """

    arguments: tuple[str, ...]
    env: Mapping[str, str]
    fds: Mapping[int, int]
    is_protected: bool = False
    """Whether the process shares the daemon's protection from the OOM killer."""


def parse_stat(text: str) -> ProcessStat:
    """Parse a line of /proc/PID/stat. Raises `ValueError` if it is malformed."""
    head, _, tail = text.rpartition(")")
    fields = tail.split()
    pid = head.partition("(")[0]
    if len(fields) <= _STAT_START_FIELD or not pid.strip().isdecimal():
        raise ValueError(f"not a process status line: {text[:80]!r}")
    identity = ProcessId(int(pid), int(fields[_STAT_START_FIELD]))
    is_kernel = bool(int(fields[_STAT_FLAGS_FIELD]) & _KERNEL_THREAD_FLAG)
    parent, group, session = map(int, fields[1:4])
    return ProcessStat(identity, fields[0], parent, group, session, is_kernel, int(fields[_STAT_THREADS_FIELD]))


def read_stat_line(pid: int) -> str:
    """Return the content of /proc/PID/stat without its newline, or an empty string if the process does not exist."""
    return _read_proc_file(pid, "stat").decode("utf-8", "replace").strip()


def stat(pid: int) -> ProcessStat | None:
    """Return the status of the process that currently has this PID, or None."""
    data = _read_proc_file(pid, "stat")
    try:
        return parse_stat(data.decode("utf-8", "replace")) if data else None
    except ValueError:
        return None


def is_alive(process: ProcessId) -> bool:
    """Return True if this exact process is still running, as opposed to another one that has reused its PID."""
    now = stat(process.pid)
    return now is not None and now.id == process and now.is_alive


def read_command_line(pid: int) -> bytes:
    """Return the process's NUL-separated arguments, or empty bytes if it does not exist."""
    return _read_proc_file(pid, "cmdline")


def read_environment(pid: int) -> bytes:
    """Return the process's NUL-separated initial environment, or empty bytes if it does not exist or is unreadable."""
    return _read_proc_file(pid, "environ")


def read_cgroup_paths(pid: int) -> str:
    """Return the paths of the process's cgroups, or an empty string if it does not exist."""
    return _read_proc_file(pid, "cgroup").decode("utf-8", "replace")


def is_open_file_deleted(pid: int, descriptor: int) -> bool:
    """Return True if the process's descriptor refers to a deleted file. Return False if the process cannot be inspected."""
    try:
        return os.readlink(f"/proc/{pid}/fd/{descriptor}").endswith(" (deleted)")
    except OSError:
        return False


def read_lock_limit(pid: int) -> int:
    """Return the process's soft limit on file locks, or 0 if it is unlimited or the process does not exist."""
    try:
        soft, _ = resource.prlimit(pid, _RLIMIT_LOCKS)
        return 0 if soft == resource.RLIM_INFINITY else soft
    except ProcessLookupError:
        return 0
    except PermissionError:  # another user's process: anyone may read its limits file, but that is much slower
        match = _LOCK_LIMIT_PATTERN.search(_read_proc_file(pid, "limits"))
        return int(match[1]) if match else 0


def measure_memory(members: Iterable[ProcessId], threshold_bytes: int) -> int:
    """Return the bytes of anonymous memory and swap that these processes use. Shared memory is counted once.

    The exact value is slow to compute. A cheap upper bound is computed first, and returned if it does not exceed
    `threshold_bytes`.
    """
    pids = [process.pid for process in members if is_alive(process)]
    rough = sum(_sum_size_fields(pid, "status", (b"RssAnon", b"VmSwap")) for pid in pids)
    if rough <= threshold_bytes:
        return rough
    return sum(_sum_size_fields(pid, "smaps_rollup", (b"Pss_Anon", b"SwapPss")) for pid in pids)


def _sum_size_fields(pid: int, file: str, names: tuple[bytes, ...]) -> int:
    return sum(
        int(size) * 1024 for name, size in _SIZE_FIELD_PATTERN.findall(_read_proc_file(pid, file)) if name in names
    )


def is_exec_in_progress(pid: int) -> bool:
    """Return True if the process is in the middle of an exec: it has the new program, but no environment yet."""
    fields = _read_proc_file(pid, "stat").rpartition(b")")[2].split()
    if len(fields) <= _STAT_ENVIRONMENT_FIELD or fields[_STAT_ENVIRONMENT_FIELD] != b"0":
        return False
    try:
        os.readlink(f"{_PROC_DIR}/{pid}/exe")
    except OSError:
        return False  # a kernel thread, or a process that we may not inspect
    return True


def iter_processes() -> Iterator[ProcessStat]:
    """Yield every running process in this PID namespace."""
    for name in os.listdir(_PROC_DIR):
        if name.isdecimal() and (process := stat(int(name))) is not None and process.is_alive:
            yield process


def spawn(request: SpawnRequest) -> int:
    """Start a process as the leader of a new session, with default signal handling, and return its PID.

    Raises `OSError` if the exec fails. The caller, or a process that inherits the child, must wait for it with `wait_for_exit`
    and `reap`.
    """
    actions: list[FileAction] = [(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)]
    actions += [(os.POSIX_SPAWN_CLOSE, number) for number in _list_inheritable_fds() if number not in request.fds]
    actions += [(os.POSIX_SPAWN_DUP2, parent_fd, child_fd) for child_fd, parent_fd in sorted(request.fds.items())]
    defaults = set(signal.valid_signals()) - {signal.SIGKILL, signal.SIGSTOP}
    arguments = request.arguments if request.is_protected else drop_protection(request.arguments, request.env)
    return spawn_session(arguments, request.env, actions, defaults)


async def wait_for_exit(process: ProcessId) -> None:
    """Wait until this exact process has exited, regardless of who started it. A child must still be reaped afterward."""
    descriptor = _open_pidfd(process)
    if descriptor is None:
        await trio.lowlevel.checkpoint()
        return
    try:
        # Check the identity only after opening the pidfd. Otherwise the PID could be reused in between.
        if is_alive(process):
            await trio.lowlevel.wait_readable(descriptor)
        else:
            await trio.lowlevel.checkpoint()
    finally:
        trio.lowlevel.notify_closing(descriptor)
        os.close(descriptor)


def reap(pid: int) -> None:
    """Reap a child that has exited. Does nothing if the process is still running or is not a child."""
    try:
        os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        pass


def reap_orphans() -> None:
    """Reap the zombies that tasks left behind, if this process is PID 1 (as in a container) and has inherited them.

    Task processes are recognized by their file lock limit. Other zombies may be children whose exit code is still
    needed.
    """
    if os.getpid() != 1:
        return
    init_limit = read_lock_limit(1)
    for name in os.listdir(_PROC_DIR):
        process = stat(int(name)) if name.isdecimal() else None
        if (
            process is not None
            and process.parent == 1
            and not process.is_alive
            and read_lock_limit(process.id.pid) not in (0, init_limit)
        ):
            reap(process.id.pid)


def signal_process(process: ProcessId, signal_number: int) -> bool:
    """Signal this exact process. Return False if it has exited. Raises `PermissionError` if it may not be signaled."""
    descriptor = _open_pidfd(process)
    if descriptor is None:
        return False
    try:
        if not is_alive(process):
            return False
        pidfd_send_signal(descriptor, signal_number)
    except ProcessLookupError:
        return False
    finally:
        os.close(descriptor)
    return True


def signal_group(leader: ProcessId, signal_number: int) -> bool:
    """Signal the process group of `leader`, provided that the leader is alive. Return False if it has exited.

    Raises `PermissionError` if the group may not be signaled.
    """
    if not is_alive(leader):
        return False
    try:
        os.killpg(leader.pid, signal_number)
    except ProcessLookupError:
        return False
    return True


def parse_signal(name: str) -> int:
    """Return the number of a signal such as `SIGTERM`, `TERM`, `term`, `15`, `RTMIN+3` or `RTMAX-1`. Raises
    `ValueError` if it is unknown.
    """
    text = name.strip().upper().removeprefix("SIG")
    if text.isdecimal():
        number = int(text)
    elif text.startswith("RTMIN+") and text[6:].isdecimal():
        number = signal.SIGRTMIN + int(text[6:])
    elif text.startswith("RTMAX-") and text[6:].isdecimal():
        number = signal.SIGRTMAX - int(text[6:])
    else:
        member = signal.Signals.__members__.get(f"SIG{text}")
        number = 0 if member is None else int(member)
    if number not in {int(valid) for valid in signal.valid_signals()}:
        raise ValueError(f"unknown signal {name!r}")
    return number


def list_catchable_signals() -> tuple[int, ...]:
    """Return the signals that a supervising shell must survive. These are all signals except the ones that cannot be
    caught and the ones that concern the shell's child processes.
    """
    never = {
        signal.SIGKILL,
        signal.SIGSTOP,
        signal.SIGCHLD,
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
        signal.SIGCONT,
    }
    return tuple(sorted(int(number) for number in signal.valid_signals() - never))


def _open_pidfd(process: ProcessId) -> int | None:
    """Return a pidfd for the process that currently has this PID, or None if there is none.

    Threads and processes share one ID space. If the ID now belongs to a thread, opening fails with EINVAL, or with
    ENOENT on newer kernels.
    """
    try:
        return pidfd_open(process.pid)
    except OSError as error:
        if error.errno in (errno.ESRCH, errno.EINVAL, errno.ENOENT):
            return None
        raise


def _list_inheritable_fds() -> list[int]:
    """Return the file descriptors that a child process would inherit. These can only be descriptors that this process
    itself inherited, because it opens all of its own descriptors as close-on-exec.
    """
    descriptors: list[int] = []
    for name in os.listdir(f"{_PROC_DIR}/self/fd"):
        try:
            if int(name) > 2 and os.get_inheritable(int(name)):
                descriptors.append(int(name))
        except OSError:
            continue  # the descriptor that was used to list the directory
    return descriptors


def _read_proc_file(pid: int, name: str) -> bytes:
    try:
        return read_bytes(f"{_PROC_DIR}/{pid}/{name}")
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return b""
    except OSError as error:
        if error.errno in (errno.ESRCH, errno.EINVAL, errno.EIO):
            return b""
        raise
