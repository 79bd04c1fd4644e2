"""Has processes stand still for a while, as on a machine that is lost, and lets them go on."""

from __future__ import annotations

import subprocess
import threading
from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path

BEGINS_S = 0.3
"""So that the answer to whoever asked still leaves the machine."""
SPARE_S = 2.0
"""After this, a second process lets them go on, in case that something has ended the first."""
_SCRIPT = """
(sleep "$2"; kill -CONT $3) 2>/dev/null &
sleep "$0"; kill -STOP $3; sleep "$1"; kill -CONT $3
"""


def stand_still(processes: Collection[int], seconds: float) -> None:
    """Stop these processes after `BEGINS_S`, for `seconds`. They may include the calling one."""
    numbers = " ".join(map(str, processes))
    times = (str(BEGINS_S), str(seconds), str(BEGINS_S + seconds + SPARE_S))
    helper = subprocess.Popen(
        ["/bin/sh", "-c", _SCRIPT, *times, numbers],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    threading.Thread(target=helper.wait, name="standstill", daemon=True).start()


def family(processes: Collection[int], proc: Path = Path("/proc")) -> Iterator[int]:
    """These processes and all that they have started, as far as they are visible from here."""
    children: defaultdict[int, list[int]] = defaultdict(list)
    known = set()
    for entry in proc.iterdir():
        if entry.name.isdecimal():
            try:
                parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
            except (OSError, ValueError, IndexError):
                continue  # it has ended
            known.add(int(entry.name))
            children[parent].append(int(entry.name))
    left = [process for process in dict.fromkeys(processes) if process in known]
    while left:
        process = left.pop()
        yield process
        left += children.pop(process, ())
