"""What this process uses of its machine."""

from __future__ import annotations

import os
import re
import resource
from collections.abc import Sequence
from pathlib import Path

from attrs import frozen

_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_BOOTED = re.compile(r"^btime (\d+)$", re.MULTILINE)
_STARTED, _PAGES = 19, 1
"""Places of the start in /proc/self/stat after the program's name, and of the resident pages in /proc/self/statm."""


@frozen
class Usage:
    """The process, and the disk with its state directory. 0 stands for what this system does not tell."""

    cpu_s: float = 0.0
    resident_bytes: int = 0
    open_files: int = 0
    open_files_max: int = 0
    started_at: float = 0.0
    """Seconds since 1970."""
    log_bytes: int = 0
    """Size of the Raft log with its snapshots."""
    free_bytes: int = 0
    """What is left on the disk for this user."""


def usage_of(root: Path) -> Usage:
    """The usage of this process, whose state directory is `root`. Blocks as long as the disk does."""
    spent = resource.getrusage(resource.RUSAGE_SELF)
    disk = os.statvfs(root)
    return Usage(
        cpu_s=spent.ru_utime + spent.ru_stime,
        resident_bytes=_number(_read("/proc/self/statm").split(), _PAGES) * _PAGE_BYTES,
        open_files=len(os.listdir("/proc/self/fd")) if os.path.isdir("/proc/self/fd") else 0,
        open_files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        started_at=_started_at(),
        log_bytes=_size_bytes(root / "raft"),
        free_bytes=disk.f_bavail * disk.f_frsize,
    )


def _started_at() -> float:
    ticks = _number(_read("/proc/self/stat").rpartition(")")[2].split(), _STARTED)
    booted = _BOOTED.search(_read("/proc/stat"))
    return int(booted[1]) + ticks / _TICKS if booted and ticks else 0.0


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def _number(words: Sequence[str], place: int) -> int:
    """The number at this place; 0 if there is none."""
    return int(words[place]) if len(words) > place and words[place].isdecimal() else 0


def _size_bytes(directory: Path) -> int:
    """The size of the files in a directory, which may vanish at any time."""
    total = 0
    try:
        for entry in os.scandir(directory):
            total += entry.stat().st_size
    except OSError:
        pass
    return total
