"""Declares the condition of a node that is short of memory. Pure."""

from __future__ import annotations

from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant
from swarm.model.objects import Node
from swarm.model.reports.conditions import Check, Level
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import NODE

MEMORY_GRACE_S = 120.0
"""Seconds for which a node must be short of memory before the alert fires. An update that runs old and new tasks
together takes less time.
"""
MEMORY_HOLD_S = 300.0
"""Seconds for which a node must have enough memory before the alert is resolved. Killing a task that leaks memory helps
only temporarily.
"""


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
