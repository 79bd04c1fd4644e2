"""Simulate a laptop that does not run Linux, by removing the names that only Linux has from the standard library.

`python -m tests.without_linux ARGUMENTS` runs `swarm ARGUMENTS` that way. This finds uses of missing names. It does not find
reads of /proc, or system calls that behave differently elsewhere.
"""

from __future__ import annotations

import importlib
import re
from types import SimpleNamespace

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


if __name__ == "__main__":
    remove_linux_names()
    from swarm.__main__ import main

    main()
