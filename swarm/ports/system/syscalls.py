"""Fallbacks for system calls that are missing from Python builds made on older systems, such as those of conda-forge
and uv.

Each function uses Python's own implementation if there is one, and otherwise the C library or a system program. Errors
are raised as `OSError` either way.
"""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

FileAction: TypeAlias = tuple[int, ...] | tuple[int, int, str, int, int]
"""A file action in the form that `os.posix_spawn` takes."""
PIDFD_SEND_SIGNAL, PIDFD_OPEN = 424, 434
"""The system call numbers. Since Linux 5.1, new system calls have the same number on every architecture."""
MFD_CLOEXEC = 1
"""The close-on-exec flag of `memfd_create`."""
CLONE_NEWNET = 0x40000000
"""The `setns` type of a network namespace."""
MS_BIND = 0x1000
"""The `mount` flag for a bind mount."""
MNT_DETACH, UMOUNT_NOFOLLOW = 2, 8
"""The `umount2` flags for a lazy unmount and for not following a symbolic link."""
SETSID_PROGRAM = "/usr/bin/setsid"
"""The path of the `setsid` program from util-linux or busybox."""


def pidfd_open(pid: int) -> int:
    """Return a close-on-exec pidfd for the process with this PID."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return check_libc_result(load_libc().syscall(*map(ctypes.c_long, (PIDFD_OPEN, pid, 0))))


def pidfd_send_signal(descriptor: int, signal_number: int) -> None:
    """Send a signal to the process that a pidfd refers to."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, signal_number)
        return
    check_libc_result(load_libc().syscall(*map(ctypes.c_long, (PIDFD_SEND_SIGNAL, descriptor, signal_number, 0, 0))))


def has_memfd() -> bool:
    """Return whether `create_memfd` exists on this system."""
    return hasattr(os, "memfd_create") or hasattr(load_libc(), "memfd_create")


def create_memfd(name: str) -> int:
    """Return a close-on-exec descriptor of a new in-memory file, which is freed when its last descriptor is closed."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, MFD_CLOEXEC)
    return check_libc_result(load_libc().memfd_create(name.encode(), ctypes.c_uint(MFD_CLOEXEC)))


def enter_netns(descriptor: int) -> None:
    """Move this thread into the network namespace that `descriptor` refers to, so that new sockets are created there."""
    if hasattr(os, "setns"):
        os.setns(descriptor, CLONE_NEWNET)
        return
    check_libc_result(load_libc().setns(descriptor, CLONE_NEWNET))


def bind_mount(source: str, target: str) -> None:
    """Bind-mount `source` at `target`. Python has no function for this."""
    check_libc_result(load_libc().mount(os.fsencode(source), os.fsencode(target), None, ctypes.c_ulong(MS_BIND), None))


def detach_mount(target: str) -> None:
    """Unmount `target`, even if it is busy. Python has no function for this."""
    check_libc_result(load_libc().umount2(os.fsencode(target), MNT_DETACH | UMOUNT_NOFOLLOW))


def spawn_session(
    arguments: Sequence[str], env: Mapping[str, str], actions: Sequence[FileAction], default_signals: Iterable[int]
) -> int:
    """Start a process as the leader of a new session, with no signals blocked, and return its PID."""

    def spawn(*command: str, setsid: bool) -> int:
        return os.posix_spawn(
            command[0],
            command,
            env,
            file_actions=actions,
            setsid=setsid,
            setsigmask=(),
            setsigdef=default_signals,
        )

    try:
        return spawn(*arguments, setsid=True)
    except NotImplementedError:
        # A new child is not a group leader, so `setsid` execs the command without forking and the PID stays the same.
        return spawn(SETSID_PROGRAM, *arguments, setsid=False)


def load_libc() -> ctypes.CDLL:
    """Return the C library."""
    return ctypes.CDLL(None, use_errno=True)


def check_libc_result(result: int) -> int:
    """Return the result of a C library call, or raise `OSError` from errno if it is negative."""
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
