"""Freezes processes for a while to simulate a lost host, then resumes them."""

from __future__ import annotations

import subprocess
import threading
from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path

FREEZE_DELAY_S = 0.3
"""Seconds to wait before freezing, so that the reply to the requester can still be sent."""
FALLBACK_RESUME_S = 2.0
"""Additional seconds after which a fallback process resumes the frozen processes, in case the process that froze them
was killed.
"""
_FREEZE_SCRIPT = """
(sleep "$2"; kill -CONT $3) 2>/dev/null &
sleep "$0"; kill -STOP $3; sleep "$1"; kill -CONT $3
"""


def freeze_processes(processes: Collection[int], seconds: float) -> None:
    """Freeze these processes for `seconds`, starting after `FREEZE_DELAY_S`. They may include the calling process."""
    numbers = " ".join(map(str, processes))
    times = (str(FREEZE_DELAY_S), str(seconds), str(FREEZE_DELAY_S + seconds + FALLBACK_RESUME_S))
    helper = subprocess.Popen(
        ["/bin/sh", "-c", _FREEZE_SCRIPT, *times, numbers],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    threading.Thread(target=helper.wait, name="standstill", daemon=True).start()


def walk_process_tree(processes: Collection[int], proc: Path = Path("/proc")) -> Iterator[int]:
    """Yield these processes and all their descendants that are visible from this PID namespace."""
    children: defaultdict[int, list[int]] = defaultdict(list)
    existing_pids = set()
    for entry in proc.iterdir():
        if entry.name.isdecimal():
            try:
                parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            except (OSError, ValueError, IndexError):
                continue  # the process has exited
            existing_pids.add(int(entry.name))
            children[parent].append(int(entry.name))
    pending = [process for process in dict.fromkeys(processes) if process in existing_pids]
    while pending:
        process = pending.pop()
        yield process
        pending += children.pop(process, ())
