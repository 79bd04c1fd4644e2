"""Makes a fork of the daemon the likeness of another process, to do that process's work with its rights and streams.

A fork cannot gain or drop every right that a process may have. So the two have to be alike to begin with: the same user,
capabilities, namespaces, root directory and security label. `why_unlike` compares what the kernel tells about them. The rest
is adopted: groups (root's only), limits, umask, directory, environment, standard streams.
"""

from __future__ import annotations

import gc
import logging
import os
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from io import TextIOWrapper

from swarm.ports.storage.disk import read_bytes

STANDARD = (0, 1, 2)
_RIGHTS = ("Uid", "Gid", "NoNewPrivs", "Seccomp", "CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb")
"""Lines of /proc/PID/status; see proc_pid_status(5)."""
_GROUPS = "Groups"
_ARGUMENTS = slice(45, 47)
"""`arg_start` and `arg_end` in /proc/PID/stat, counted from the field after the command's name."""
_LABEL = "attr/current"
"""Of SELinux, AppArmor and the like. It cannot be read where there is none."""


def why_unlike(process: int) -> str:
    """What this process and another one do not have in common, so that neither may work for the other; empty if nothing."""
    own, other = _status("self"), _status(str(process))
    names = _RIGHTS if os.geteuid() == 0 else (*_RIGHTS, _GROUPS)
    for name in names:
        if own.get(name) != other.get(name):
            return name
    for link in ("root", *(f"ns/{name}" for name in os.listdir("/proc/self/ns"))):
        if os.readlink(f"/proc/self/{link}") != os.readlink(f"/proc/{process}/{link}"):
            return link
    return "" if _label("self") == _label(str(process)) else _LABEL


def take_after(
    process: int, streams: Sequence[tuple[int, str, str]], environment: Mapping[bytes, bytes], keep: int
) -> None:
    """Make this process, a fork of the daemon, like `process`. `streams` are the descriptors of its standard streams, each with
    encoding and error handler. All other descriptors but `keep` are closed. Raises `OSError` if something cannot be adopted."""
    gc.freeze()  # of the daemon's objects, none may end earlier than this process: some would write to what is closed below
    os.setsid()  # Ctrl-C in the daemon's terminal is not meant for this process
    signal.set_wakeup_fd(-1)
    for caught in filter(lambda number: callable(signal.getsignal(number)), signal.valid_signals()):
        signal.signal(caught, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    _take_rights(process)
    for number, (descriptor, _, _) in zip(STANDARD, streams, strict=True):
        os.dup2(descriptor, number)
    for name in os.listdir("/proc/self/fd"):
        if int(name) not in (*STANDARD, keep):
            with suppress(OSError):  # the directory itself, which was open for the list
                os.close(int(name))
    os.environb.clear()
    os.environb.update(environment)
    time.tzset()
    tempfile.tempdir = None
    for logger in (logging.getLogger("swarm"), logging.getLogger("trio-websocket")):
        logger.handlers.clear()
        logger.setLevel(logging.NOTSET)
    sys.stdin, sys.stdout, sys.stderr = (
        _stream(number, encoding, errors) for number, (_, encoding, errors) in zip(STANDARD, streams, strict=True)
    )


def show_as(title: str) -> None:
    """Have the process list show this text instead of the daemon's command line, which may cut it."""
    with suppress(OSError):  # where the kernel does not allow it, a copy looks like a second daemon
        with open("/proc/self/stat", "rb") as stat:
            first, last = map(int, stat.read().rpartition(b")")[2].split()[_ARGUMENTS])
        with open("/proc/self/mem", "r+b", 0) as memory:
            memory.seek(first)
            memory.write(os.fsencode(title)[: last - first - 1].ljust(last - first, b"\0"))


def _take_rights(process: int) -> None:
    status = _status(str(process))
    if os.geteuid() == 0:
        os.setgroups([int(group) for group in status[_GROUPS].split()])
    with suppress(OSError), open("/proc/self/loginuid", "wb", 0) as login:  # so that histories name the same person
        login.write(read_bytes(f"/proc/{process}/loginuid"))
    os.umask(int(status["Umask"], 8))
    os.chdir(f"/proc/{process}/cwd")
    for name in dir(resource):
        if name.startswith("RLIMIT_") and name != "RLIMIT_OFILE":
            which = getattr(resource, name)
            with suppress(ValueError, PermissionError):  # a user's daemon cannot raise its own
                resource.setrlimit(which, resource.prlimit(process, which))


def _status(process: str) -> dict[str, str]:
    with open(f"/proc/{process}/status", encoding="utf-8", errors="replace") as file:
        return {name: value.strip() for name, _, value in (line.partition(":") for line in file)}


def _label(process: str) -> bytes:
    try:
        with open(f"/proc/{process}/{_LABEL}", "rb") as file:
            return file.read()
    except OSError:
        return b""


def _stream(number: int, encoding: str, errors: str) -> TextIOWrapper:
    """As the interpreter makes it at its start."""
    is_input, is_error = number == 0, number == 2
    is_unbuffered = not is_input and bool(os.environ.get("PYTHONUNBUFFERED"))
    binary = open(number, "rb" if is_input else "wb", 0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
    is_by_line = not is_unbuffered and (is_error or os.isatty(number))
    return TextIOWrapper(
        binary, encoding, errors, "\n" if not is_input else None, line_buffering=is_by_line, write_through=is_unbuffered
    )
