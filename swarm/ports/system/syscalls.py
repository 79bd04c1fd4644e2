"""What a Python cannot do when it was built on an older system, as those of conda-forge and uv are, though this machine can.

Each is Python's own function where there is one. Otherwise the C library makes the same call, or a program of the system does it.
Errors are `OSError` either way.
"""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

FileAction: TypeAlias = tuple[int, ...] | tuple[int, int, str, int, int]
"""As `os.posix_spawn` takes it."""
PIDFD_SEND_SIGNAL, PIDFD_OPEN = 424, 434
"""Numbers of system calls; since Linux 5.1 a new one has the same number on every architecture."""
CLOSE_ON_EXEC = 1
"""`MFD_CLOEXEC`."""
NETWORK = 0x40000000
"""`CLONE_NEWNET`."""
SETSID_PROGRAM = "/usr/bin/setsid"
"""Of util-linux or busybox."""


def pidfd_open(pid: int) -> int:
    """A descriptor of the process that has this pid; closed by an exec."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return checked(library().syscall(*map(ctypes.c_long, (PIDFD_OPEN, pid, 0))))


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Signal the process of a descriptor."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, number)
        return
    checked(library().syscall(*map(ctypes.c_long, (PIDFD_SEND_SIGNAL, descriptor, number, 0, 0))))


def memory_file(name: str) -> int:
    """A descriptor of a new file that is on no disk and ends with its last descriptor; closed by an exec."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, CLOSE_ON_EXEC)
    return checked(library().memfd_create(name.encode(), ctypes.c_uint(CLOSE_ON_EXEC)))


def enter_network(descriptor: int) -> None:
    """Make new sockets of this thread in the network of a namespace's descriptor."""
    if hasattr(os, "setns"):
        os.setns(descriptor, NETWORK)
        return
    checked(library().setns(descriptor, NETWORK))


def spawn_session(
    arguments: Sequence[str], env: Mapping[str, str], actions: Sequence[FileAction], default_signals: Iterable[int]
) -> int:
    """The pid of a new process that leads a session of its own, with no signal blocked."""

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
        # The program becomes the command without a fork, since a new child leads no group: the pid stays.
        return spawn(SETSID_PROGRAM, *arguments, setsid=False)


def library() -> ctypes.CDLL:
    """The C library."""
    return ctypes.CDLL(None, use_errno=True)


def checked(result: int) -> int:
    """The result of one of its calls. Raises the `OSError` that a negative one stands for."""
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
