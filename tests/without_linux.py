"""Simulate a laptop that does not run Linux, by hiding what only Linux has from this process.

`python -m tests.without_linux ARGUMENTS` runs `swarm ARGUMENTS` that way. This finds uses of names that the standard library
or the C library lacks elsewhere, of /proc and /sys, and of abstract sockets. It does not find system calls that behave
differently elsewhere, or paths that a C extension other than `ssl` opens.
"""

from __future__ import annotations

import errno
import importlib
import os
import re
import selectors
import ssl
import sys
import tempfile
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

LINUX_ONLY = {
    "errno": "EBADFD EKEY.* EMEDIUMTYPE ENOKEY ENOMEDIUM ENONET EREMOTEIO ERESTART EUCLEAN",
    "fcntl": "F_.*_SEALS F_SEAL_.* F_[GS]ETPIPE_SZ F_[GS]ETLEASE F_NOTIFY FICLONE.*",
    "os": (
        "sched_[gs]et(affinity|param|scheduler) SCHED_(BATCH|IDLE) O_PATH O_TMPFILE O_NOATIME O_DIRECT O_LARGEFILE O_RSYNC "
        "pidfd_open P_PIDFD waitid .*xattr XATTR_.* memfd_create MFD_.* eventfd.* EFD_.* timerfd.* pipe2 splice SPLICE_.* "
        "copy_file_range fdatasync posix_fallocate posix_fadvise POSIX_FADV_.* getrandom GRND_.* [gs]etres[ug]id "
        "setns unshare CLONE_.*"
    ),
    "resource": "prlimit RLIMIT_(MSGQUEUE|NICE|RTPRIO|RTTIME|SIGPENDING) RUSAGE_THREAD",
    "select": "epoll EPOLL.* POLLRDHUP",
    "signal": "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTM(IN|AX) SIGPWR SIGPOLL SIGSTKFLT",
    "socket": (
        "AF_NETLINK NETLINK_.* AF_PACKET PACKET_.* AF_VSOCK SOCK_CLOEXEC SOCK_NONBLOCK SCM_CREDENTIALS "
        "SO_(PEERCRED|PASSCRED|PEERSEC|MARK|PRIORITY|DOMAIN|PROTOCOL|BINDTODEVICE) MSG_(CMSG_CLOEXEC|MORE|ERRQUEUE) "
        "TCP_(KEEPIDLE|CORK|QUICKACK|INFO|CONGESTION) IP_TRANSPARENT"
    ),
    "time": "CLOCK_BOOTTIME CLOCK_TAI",
}
"""For each module, regular expressions of the names that macOS lacks.

`TCP_USER_TIMEOUT` stays, because the code that uses it checks `sys.platform`, which is still "linux" here.
"""
LINUX_ONLY_C_FUNCTIONS = frozenset(
    {"fallocate", "memfd_create", "prctl", "renameat2", "setns", "statx", "syncfs", "syscall", "umount2", "unshare"}
)
LINUX_ONLY_PATH = re.compile(r"/(proc|sys|dev/shm)(/|$)|\0")
"""The start of a path that only Linux has. The name of an abstract socket starts with NUL."""


def remove_linux_names() -> None:
    """Delete the Linux-only names from this process's standard library."""
    # Trio chooses its I/O backend by `sys.platform`, so it needs epoll here. Load it first and let it keep a private copy.
    epoll_backend = importlib.import_module("trio._core._io_epoll")
    epoll_backend.select = SimpleNamespace(**vars(epoll_backend.select))  # type: ignore[attr-defined]
    # `trio.socket` has copied the constants of `socket`.
    for module_name, patterns in {**LINUX_ONLY, "trio.socket": LINUX_ONLY["socket"]}.items():
        module = importlib.import_module(module_name)
        for name in dir(module):
            if re.fullmatch(patterns.replace(" ", "|"), name):
                delattr(module, name)
    # These modules looked for the names when they were imported.
    selectors.DefaultSelector = selectors.SelectSelector  # type: ignore[misc, assignment]
    importlib.reload(tempfile)


def hide_linux_interfaces() -> None:
    """Make the Linux-only paths and C functions fail as if they did not exist."""
    sys.addaudithook(_check_audit_event)
    # These functions raise no audit event.
    for owner, name in ((os.path, "exists"), (os.path, "isdir"), (os.path, "isfile")):
        setattr(owner, name, _hide_from_predicate(getattr(owner, name)))
    for owner, name in ((os, "readlink"), (ssl.SSLContext, "load_cert_chain")):
        setattr(owner, name, _hide_from_function(getattr(owner, name)))


def _is_linux_path(value: object) -> bool:
    return isinstance(value, str | bytes | os.PathLike) and bool(LINUX_ONLY_PATH.match(os.fsdecode(value)))


def _refuse_linux_paths(*arguments: object) -> None:
    for path in filter(_is_linux_path, arguments):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)


def _check_audit_event(event: str, arguments: tuple[Any, ...]) -> None:
    if event in ("open", "os.listdir", "os.scandir", "socket.bind", "socket.connect"):
        _refuse_linux_paths(*arguments)
    elif event == "ctypes.dlsym" and arguments[1] in LINUX_ONLY_C_FUNCTIONS:
        raise AttributeError(f"symbol not found: {arguments[1]}")


def _hide_from_predicate(predicate: Callable[[object], bool]) -> Callable[[object], bool]:
    return lambda path: not _is_linux_path(path) and predicate(path)


def _hide_from_function(function: Callable[..., object]) -> Callable[..., object]:
    def call(*arguments: object, **options: object) -> object:
        _refuse_linux_paths(*arguments, *options.values())
        return function(*arguments, **options)

    return call


if __name__ == "__main__":
    remove_linux_names()
    hide_linux_interfaces()
    from swarm.__main__ import main

    main()
