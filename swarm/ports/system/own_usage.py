"""Measures the resource usage of this process."""

from __future__ import annotations

import os
import re
import resource
from collections.abc import Sequence
from pathlib import Path

from swarm.classes import frozen

_CLOCK_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_BOOT_TIME_PATTERN = re.compile(r"^btime (\d+)$", re.MULTILINE)
_STARTED, _PAGES = 19, 1
"""Two field positions: the start time in /proc/self/stat (counted from the field after the program name), and the
number of resident pages in /proc/self/statm.
"""


@frozen
class DaemonUsage:
    """The resource usage of this process and of the disk that holds its state directory. Values that are unavailable are 0."""

    cpu_s: float = 0.0
    resident_bytes: int = 0
    open_files: int = 0
    open_files_max: int = 0
    started_at: float = 0.0
    """The start time of the process, in seconds since the Unix epoch."""
    log_bytes: int = 0
    """The size of the Raft log, including its snapshots."""
    free_bytes: int = 0
    """The free disk space available to this user."""
    size_bytes: int = 0
    """The size of the disk that holds the state directory."""


def measure_own_usage(root: Path) -> DaemonUsage:
    """Return the resource usage of this process, whose state directory is `root`. Blocks on disk I/O."""
    spent = resource.getrusage(resource.RUSAGE_SELF)
    disk = os.statvfs(root)
    return DaemonUsage(
        cpu_s=spent.ru_utime + spent.ru_stime,
        resident_bytes=_parse_int_field(_read_text_or_empty("/proc/self/statm").split(), _PAGES) * _PAGE_BYTES,
        open_files=len(os.listdir("/proc/self/fd")) if os.path.isdir("/proc/self/fd") else 0,
        open_files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        started_at=_read_start_time(),
        log_bytes=_sum_file_sizes(root / "raft"),
        free_bytes=disk.f_bavail * disk.f_frsize,
        size_bytes=disk.f_blocks * disk.f_frsize,
    )


def _read_start_time() -> float:
    ticks = _parse_int_field(_read_text_or_empty("/proc/self/stat").rpartition(")")[2].split(), _STARTED)
    booted = _BOOT_TIME_PATTERN.search(_read_text_or_empty("/proc/stat"))
    return int(booted[1]) + ticks / _CLOCK_TICKS_PER_S if booted and ticks else 0.0


def _read_text_or_empty(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def _parse_int_field(words: Sequence[str], index: int) -> int:
    """Return the number at this position, or 0 if there is none."""
    return int(words[index]) if len(words) > index and words[index].isdecimal() else 0


def _sum_file_sizes(directory: Path) -> int:
    """Return the total size of the files in a directory. Files may be deleted during the scan."""
    total = 0
    try:
        for entry in os.scandir(directory):
            total += entry.stat().st_size
    except OSError:
        pass
    return total
