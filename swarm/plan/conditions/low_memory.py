"""Decides whether a node is short of memory. Pure. Workers run this, so it does not import the store.

As with disks, a node reports only the measurement with which it crossed the threshold, so samples cost no Raft entries.
"""

from __future__ import annotations

from swarm.model.specs import MemorySpace

AVAILABLE_RATIO_MIN = 0.1
AVAILABLE_BYTES_SUFFICIENT = 1 << 30
"""A node with at least this much available memory is never reported, however large its total memory is."""
RECOVERY_FACTOR = 1.5
"""The factor by which available memory must exceed the threshold for a node to recover. It is larger than the factor
for disks, because memory usage fluctuates more.
"""


def select_low_memory(measured: MemorySpace | None, reported: MemorySpace | None) -> MemorySpace | None:
    """Return the shortage to report, given a new measurement and the previous report, or None if there is none."""
    if measured is None:
        return None
    threshold_bytes = min(AVAILABLE_RATIO_MIN * measured.size_bytes, AVAILABLE_BYTES_SUFFICIENT)
    if reported is None:
        return measured if measured.available_bytes < threshold_bytes else None
    return reported if measured.available_bytes < RECOVERY_FACTOR * threshold_bytes else None
