"""Decides whether a node is short of memory, and declares that condition. Pure.

As with disks, a node reports only the measurement with which it crossed the threshold, so samples cost no Raft entries.
"""

from __future__ import annotations

from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant
from swarm.model.objects import Node
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import MemorySpace
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import NODE

AVAILABLE_RATIO_MIN = 0.1
AVAILABLE_BYTES_SUFFICIENT = 1 << 30
"""The available memory at which a node is never short of it, however large the node is."""
RECOVERY_FACTOR = 1.5
"""The factor by which a node must exceed the threshold to recover. Memory use varies more than a disk's."""
MEMORY_GRACE_S = 120.0
"""Seconds for which a node must be short of memory. An update that runs old and new tasks together takes less."""
MEMORY_HOLD_S = 300.0
"""Seconds for which a node must have enough memory again. Killing a task that leaks frees memory only for a while."""


def select_low_memory(measured: MemorySpace | None, reported: MemorySpace | None) -> MemorySpace | None:
    """Return the shortage to report, given a new measurement and the previous report, or None if there is none."""
    if measured is None:
        return None
    threshold_bytes = min(AVAILABLE_RATIO_MIN * measured.size_bytes, AVAILABLE_BYTES_SUFFICIENT)
    if reported is None:
        return measured if measured.available_bytes < threshold_bytes else None
    return reported if measured.available_bytes < RECOVERY_FACTOR * threshold_bytes else None


@condition("memory-low", NODE, Check.MEMORY, alert=Feature.EARLY_WARNINGS)
def assess_memory(view: StoreView, node: Node, now: Instant) -> Evaluation:
    """Report a node with under 10% and under 1 GiB of its memory available."""
    if (memory := node.description.low_memory) is None:
        return Healthy("the node has enough memory again", MEMORY_HOLD_S)
    if node.status.state.is_unreachable:
        return None
    text = (
        f"node {format_node_name(view, node.id)} is short of memory: only {format_size(memory.available_bytes)} of "
        f"{format_size(memory.size_bytes)} was available, so the kernel may kill tasks"
    )
    # The report has no timestamp, so a new leader assumes that the grace period is over.
    return Problem(Level.WARNING, "short of memory", text, "swarm stats", grace_s=MEMORY_GRACE_S, since=NEVER)
