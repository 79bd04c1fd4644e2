"""Decides whether a node is short of memory. Pure. Workers run this, so it does not import the store.

As with disks, a node reports only the measurement with which it crossed the threshold, so samples cost no Raft entries.
"""

from __future__ import annotations

from swarm.model.specs import MemorySpace

AVAILABLE_RATIO_MIN = 0.1
AVAILABLE_BYTES_SUFFICIENT = 1 << 30
"""The available memory at which a node is never short of it, however large the node is."""
RECOVERY_FACTOR = 1.5
"""The factor by which a node must exceed the threshold to recover. Memory use varies more than a disk's."""


def select_low_memory(measured: MemorySpace | None, reported: MemorySpace | None) -> MemorySpace | None:
    """Return the shortage to report, given a new measurement and the previous report, or None if there is none."""
    if measured is None:
        return None
    threshold_bytes = min(AVAILABLE_RATIO_MIN * measured.size_bytes, AVAILABLE_BYTES_SUFFICIENT)
    if reported is None:
        return measured if measured.available_bytes < threshold_bytes else None
    return reported if measured.available_bytes < RECOVERY_FACTOR * threshold_bytes else None
