"""Implements placement preferences, which spread a service's tasks over the values of node labels, level by level.

Each preference is one level in a tree of branches; nodes without the label form the branch "". At each level, a task
goes to the branch that has the fewest active tasks of its service and still has a suitable node. Ties go to the branch
with the best node. Applied to one task at a time, this fills the branches as evenly as the nodes allow. The result
matches SwarmKit's, which computes a share per branch and distributes the remainder in several passes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from heapq import heapify, heappop, heapreplace
from typing import Protocol, TypeAlias

from swarm.model.objects import Node
from swarm.model.placement.constraints import get_label_value
from swarm.plan.scheduler.capacity import NodeCapacity

PreferencePath: TypeAlias = tuple[str, ...]
"""A node's label value for each placement preference, highest priority first."""


def get_preference_path(preferences: Iterable[str], node: Node) -> PreferencePath:
    """Return the node's branch in the preference tree. A missing label has the empty string as its value."""
    return tuple(get_label_value(descriptor, node) or "" for descriptor in preferences)


class NodePicker(Protocol):
    """A source of nodes for tasks: one heap, or a tree of heaps."""

    def peek_best(self) -> tuple[int, NodeCapacity] | None:
        """Return the best node's rank and capacity without claiming the node, or None if no suitable node remains."""
        ...

    def record_placement(self, capacity: NodeCapacity) -> None:
        """Record that a task was placed on the node that `peek_best` returned."""
        ...


class PreferenceBranch:
    """An inner node of the preference tree. Its children are in a heap ordered by (service task count, best node's
    rank, name).
    """

    def __init__(self, children: Mapping[str, tuple[int, NodePicker]]) -> None:
        """Create a branch. `children` maps each label value to a pair: the number of the service's tasks under that
        child, and the child's node picker.
        """
        self._heap: list[tuple[int, int, str, NodePicker]] = []
        for value, (count, picker) in children.items():
            best = picker.peek_best()
            if best is not None:
                self._heap.append((count, best[0], value, picker))
        heapify(self._heap)

    def peek_best(self) -> tuple[int, NodeCapacity] | None:
        while self._heap:
            count, rank, value, picker = self._heap[0]
            best = picker.peek_best()
            if best is None:
                heappop(self._heap)
            elif best[0] != rank:
                heapreplace(self._heap, (count, best[0], value, picker))
            else:
                return best
        return None

    def record_placement(self, capacity: NodeCapacity) -> None:
        count, rank, value, picker = self._heap[0]
        picker.record_placement(capacity)
        best = picker.peek_best()  # with further levels below, the next node may be better than this one
        heapreplace(self._heap, (count + 1, rank if best is None else best[0], value, picker))


class _FullBranch:
    """A branch that has no suitable nodes, but whose tasks still count toward its parent."""

    def peek_best(self) -> tuple[int, NodeCapacity] | None:
        return None

    def record_placement(self, capacity: NodeCapacity) -> None:
        raise AssertionError("cannot record a placement on a preference branch that has no suitable nodes")


def build_preference_tree(
    leaves: Mapping[PreferencePath, NodePicker], counts: Mapping[PreferencePath, int], depth: int
) -> NodePicker:
    """Build the tree of placement preferences from its leaves. Each leaf's path consists of `depth` label values.

    `counts` holds the service's task count for each path, counted over all nodes.
    """
    full = _FullBranch()
    pickers: dict[PreferencePath, NodePicker] = {**dict.fromkeys(counts, full), **leaves}
    level = {path: (counts.get(path, 0), picker) for path, picker in pickers.items()}
    for length in reversed(range(depth)):
        branches: dict[PreferencePath, dict[str, tuple[int, NodePicker]]] = {}
        for path, below in level.items():
            branches.setdefault(path[:length], {})[path[length]] = below
        level = {
            path: (sum(count for count, _ in below.values()), PreferenceBranch(below))
            for path, below in branches.items()
        }
    return level[()][1] if level else full
