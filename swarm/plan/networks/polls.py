"""Recognises programs that read Docker's API at regular intervals, as proxies do. Pure.

Such a program connects to the addresses of tasks and learns of their end with its next read. Until then, a task that
stops would cost requests.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

READS_SEEN = 3
"""Reads that show a rhythm. People who type commands and scripts that wait for something have none."""
PERIOD_S_MIN = 0.5
PERIOD_S_MAX = 16.0
"""Traefik reads every 15 s unless `refreshSeconds` says otherwise."""
JITTER = 1.5
"""How much longer one interval may be than another."""


def next_read_by_s(reads: Sequence[float]) -> float:
    """When a program has read again for certain, if it goes on as before; 0 for one without a rhythm.

    `reads` are the times of its last `READS_SEEN` reads, in seconds.
    """
    if len(reads) < READS_SEEN:
        return 0.0
    pauses = [later - earlier for earlier, later in pairwise(reads)]
    is_regular = min(pauses) >= PERIOD_S_MIN and max(pauses) <= min(PERIOD_S_MAX, JITTER * min(pauses))
    return reads[-1] + JITTER * max(pauses) if is_regular else 0.0
