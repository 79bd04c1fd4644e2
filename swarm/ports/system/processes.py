"""Starts, watches, signals and finds the operating system's processes, through /proc and pidfds. Linux only.

A process ID alone is ambiguous, because IDs are used again. So a process is identified by its ID and its start time
(`ProcessId`). To wait for one, its pidfd is opened first and its identity checked afterwards. This module makes no
decisions: executors know which processes are theirs, and what their end means.
"""

from __future__ import annotations

import errno
import os
import re
import resource
import signal
from collections.abc import Iterable, Iterator, Mapping

import trio
from attrs import frozen

from swarm.ports.storage.disk import boot_id as boot_id
from swarm.ports.storage.disk import read_bytes
from swarm.ports.system.syscalls import FileAction, pidfd_open, pidfd_send_signal, spawn_session

_PROC = "/proc"
_STAT_START_FIELD = 19
"""Index of `starttime`, counted from the field after the command's name (proc(5): field 22; the state is field 3)."""
_STAT_FLAGS_FIELD = 6
_KERNEL_THREAD = 0x00200000
"""`PF_KTHREAD` in the flags. The session does not show it: it is 0 too for processes that entered this PID namespace
from outside."""
_LOCK_LIMIT = 10
"""`RLIMIT_LOCKS`, for which Python has no name."""
_LOCK_LIMIT_LINE = re.compile(rb"^Max file locks +(\d+) ", re.MULTILINE)
_SIZE = re.compile(rb"^(\w+):[\t ]+(\d+) kB$", re.MULTILINE)
_STAT_ENVIRONMENT_FIELD = 48
"""Index of `env_end`, counted in the same way. It is 0 when there is no readable environment."""


@frozen
class ProcessId:
    """Identifies a process uniquely since boot: its ID, and its start time in clock ticks."""

    pid: int
    started: int


@frozen
class ProcessStat:
    """The contents of /proc/PID/stat."""

    id: ProcessId
    state: str
    """One letter: R, S, D, T, Z (ended, not reaped yet) or X."""
    parent: int
    group: int
    session: int
    is_kernel: bool
    """Whether this is a kernel thread, without a program of its own."""

    @property
    def is_alive(self) -> bool:
        """Whether the process still runs. A zombie does not."""
        return self.state not in ("Z", "X")


@frozen
class Spawn:
    """A process to start as the leader of a new session. `fds` maps its descriptor numbers to ours. 0 is /dev/null; all
    others are closed."""

    arguments: tuple[str, ...]
    env: Mapping[str, str]
    fds: Mapping[int, int]


def parse_stat(text: str) -> ProcessStat:
    """Parse a line of /proc/PID/stat. `ValueError` when it is not one."""
    head, _, tail = text.rpartition(")")
    fields = tail.split()
    pid = head.partition("(")[0]
    if len(fields) <= _STAT_START_FIELD or not pid.strip().isdecimal():
        raise ValueError(f"not a process status line: {text[:80]!r}")
    identity = ProcessId(int(pid), int(fields[_STAT_START_FIELD]))
    is_kernel = bool(int(fields[_STAT_FLAGS_FIELD]) & _KERNEL_THREAD)
    parent, group, session = map(int, fields[1:4])
    return ProcessStat(identity, state=fields[0], parent=parent, group=group, session=session, is_kernel=is_kernel)


def stat_line(pid: int) -> str:
    """The content of /proc/PID/stat without its newline; empty when the process is gone."""
    return _proc_file(pid, "stat").decode("utf-8", "replace").strip()


def stat(pid: int) -> ProcessStat | None:
    """The process that has this ID now, if any."""
    data = _proc_file(pid, "stat")
    try:
        return parse_stat(data.decode("utf-8", "replace")) if data else None
    except ValueError:
        return None


def is_alive(process: ProcessId) -> bool:
    """Whether exactly this process still runs. Another process that has got its ID does not count."""
    now = stat(process.pid)
    return now is not None and now.id == process and now.is_alive


def command_line(pid: int) -> bytes:
    """The process's arguments, separated by NUL; empty when it is gone."""
    return _proc_file(pid, "cmdline")


def environment(pid: int) -> bytes:
    """The process's initial environment, separated by NUL. Empty when it is gone or may not be read."""
    return _proc_file(pid, "environ")


def control_groups(pid: int) -> str:
    """The paths of the process's control groups; empty when it is gone."""
    return _proc_file(pid, "cgroup").decode("utf-8", "replace")


def is_open_file_deleted(pid: int, descriptor: int) -> bool:
    """Whether a process holds open a file that was deleted. False for processes that may not be inspected."""
    try:
        return os.readlink(f"/proc/{pid}/fd/{descriptor}").endswith(" (deleted)")
    except OSError:
        return False


def lock_limit(pid: int) -> int:
    """The process's soft limit of file locks. 0 when it has none, or is gone."""
    try:
        soft, _ = resource.prlimit(pid, _LOCK_LIMIT)
        return 0 if soft == resource.RLIM_INFINITY else soft
    except ProcessLookupError:
        return 0
    except PermissionError:  # of another user: everyone may read the file, but that takes far longer
        found = _LOCK_LIMIT_LINE.search(_proc_file(pid, "limits"))
        return int(found[1]) if found else 0


def memory_of(family: Iterable[ProcessId], enough: int) -> int:
    """Bytes of memory and swap that these processes use, without files. Shared memory is counted once.

    The exact figure is slow to get. A cheap one, which is never smaller, comes first, and is returned if it does not
    exceed `enough`.
    """
    pids = [process.pid for process in family if is_alive(process)]
    rough = sum(_sizes(pid, "status", (b"RssAnon", b"VmSwap")) for pid in pids)
    if rough <= enough:
        return rough
    return sum(_sizes(pid, "smaps_rollup", (b"Pss_Anon", b"SwapPss")) for pid in pids)


def _sizes(pid: int, file: str, names: tuple[bytes, ...]) -> int:
    return sum(int(size) * 1024 for name, size in _SIZE.findall(_proc_file(pid, file)) if name in names)


def is_being_executed(pid: int) -> bool:
    """Whether the process is in the middle of an exec: it has the new program, but not its environment yet."""
    fields = _proc_file(pid, "stat").rpartition(b")")[2].split()
    if len(fields) <= _STAT_ENVIRONMENT_FIELD or fields[_STAT_ENVIRONMENT_FIELD] != b"0":
        return False
    try:
        os.readlink(f"{_PROC}/{pid}/exe")
    except OSError:
        return False  # a kernel thread, or not readable for us
    return True


def all_processes() -> Iterator[ProcessStat]:
    """Every running process in this PID namespace."""
    for name in os.listdir(_PROC):
        if name.isdecimal() and (found := stat(int(name))) is not None and found.is_alive:
            yield found


def spawn(request: Spawn) -> int:
    """Start a process as the leader of its own session, with default signal handling. Returns its ID. Raises the
    `OSError` of the exec.

    The caller, or a process that inherits the child, has to wait for it with `ended` and `reap`.
    """
    actions: list[FileAction] = [(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)]
    actions += [(os.POSIX_SPAWN_CLOSE, number) for number in _inheritable() if number not in request.fds]
    actions += [(os.POSIX_SPAWN_DUP2, ours, theirs) for theirs, ours in sorted(request.fds.items())]
    defaults = set(signal.valid_signals()) - {signal.SIGKILL, signal.SIGSTOP}
    return spawn_session(request.arguments, request.env, actions, defaults)


async def ended(process: ProcessId) -> None:
    """Wait until exactly this process has ended, whoever started it. A child still has to be reaped."""
    descriptor = _open(process)
    if descriptor is None:
        await trio.lowlevel.checkpoint()
        return
    try:
        if is_alive(process):
            await trio.lowlevel.wait_readable(descriptor)
        else:
            await trio.lowlevel.checkpoint()
    finally:
        trio.lowlevel.notify_closing(descriptor)
        os.close(descriptor)


def reap(pid: int) -> None:
    """Release a child that has ended. Does nothing for other processes, or while it runs."""
    try:
        os.waitpid(pid, os.WNOHANG)
    except ChildProcessError:
        pass


def reap_orphans() -> None:
    """Release ended processes that tasks left behind, if this is process 1, as in a container, and has inherited them.

    Tasks' processes are recognised by their limit of file locks. Others may be children whose exit code is still
    needed.
    """
    if os.getpid() != 1:
        return
    own = lock_limit(1)
    for name in os.listdir(_PROC):
        found = stat(int(name)) if name.isdecimal() else None
        if found is not None and found.parent == 1 and not found.is_alive and lock_limit(found.id.pid) not in (0, own):
            reap(found.id.pid)


def signal_process(process: ProcessId, number: int) -> bool:
    """Signal exactly this process. False when it is gone. `PermissionError` when it may not be signalled."""
    descriptor = _open(process)
    if descriptor is None:
        return False
    try:
        if not is_alive(process):
            return False
        pidfd_send_signal(descriptor, number)
    except ProcessLookupError:
        return False
    finally:
        os.close(descriptor)
    return True


def signal_group(leader: ProcessId, number: int) -> bool:
    """Signal the process group of `leader` while the leader lives. False when it is gone. `PermissionError` when it may not
    be signalled."""
    if not is_alive(leader):
        return False
    try:
        os.killpg(leader.pid, number)
    except ProcessLookupError:
        return False
    return True


def signal_number(name: str) -> int:
    """The number of a signal such as `SIGTERM`, `TERM`, `term`, `15`, `RTMIN+3` or `RTMAX-1`. `ValueError` for an
    unknown one."""
    text = name.strip().upper().removeprefix("SIG")
    if text.isdecimal():
        number = int(text)
    elif text.startswith("RTMIN+") and text[6:].isdecimal():
        number = signal.SIGRTMIN + int(text[6:])
    elif text.startswith("RTMAX-") and text[6:].isdecimal():
        number = signal.SIGRTMAX - int(text[6:])
    else:
        found = signal.Signals.__members__.get(f"SIG{text}")
        number = 0 if found is None else int(found)
    if number not in {int(valid) for valid in signal.valid_signals()}:
        raise ValueError(f"unknown signal {name!r}")
    return number


def catchable_signals() -> tuple[int, ...]:
    """The signals that a supervising shell must survive: all except those that cannot be caught or that concern its
    children."""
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


def _open(process: ProcessId) -> int | None:
    """A pidfd of the process that has this ID now; None when there is none.

    Threads and processes share their IDs. If a thread has this one now, opening fails with EINVAL, or ENOENT on newer
    kernels.
    """
    try:
        return pidfd_open(process.pid)
    except OSError as error:
        if error.errno in (errno.ESRCH, errno.EINVAL, errno.ENOENT):
            return None
        raise


def _inheritable() -> list[int]:
    """Inherited descriptors that children would inherit in turn. Our own are all closed by an exec."""
    found: list[int] = []
    for name in os.listdir(f"{_PROC}/self/fd"):
        try:
            if int(name) > 2 and os.get_inheritable(int(name)):
                found.append(int(name))
        except OSError:
            continue  # the one that listed the directory
    return found


def _proc_file(pid: int, name: str) -> bytes:
    try:
        return read_bytes(f"{_PROC}/{pid}/{name}")
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return b""
    except OSError as error:
        if error.errno in (errno.ESRCH, errno.EINVAL, errno.EIO):
            return b""
        raise
