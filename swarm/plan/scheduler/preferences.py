"""Placement preferences: spread a service over the values of labels, level by level.

Each preference is a level in a tree of branches; nodes without the label form the branch "". At each level, a task goes
to the branch with the fewest active tasks of its service that still has a suitable node. Among equal branches, it goes
to the one with the best node. Applied to one task after the other, this fills the branches as evenly as the nodes
allow. The result matches SwarmKit's, which computes a share per branch and distributes the remainder in several passes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from heapq import heapify, heappop, heapreplace
from typing import Protocol, TypeAlias

from swarm.model.objects import Node
from swarm.model.placement.constraints import label_of
from swarm.plan.scheduler.capacity import Room

Path: TypeAlias = tuple[str, ...]
"""A node's value for each preference, outermost first."""


def path_of(preferences: Iterable[str], node: Node) -> Path:
    """The node's branch. A missing label has the value ""."""
    return tuple(label_of(descriptor, node) or "" for descriptor in preferences)


class Taker(Protocol):
    """A source of nodes for tasks: one heap, or a tree of heaps."""

    def best(self) -> tuple[int, Room] | None:
        """The best node and its rank, without taking it. None when no node is left that fits."""
        ...

    def placed(self, room: Room) -> None:
        """Record that a task was placed on the node that `best` returned."""
        ...


class Branch:
    """An inner branch. Its children are in a heap by (tasks of the service, rank of the best node, name)."""

    def __init__(self, children: Mapping[str, tuple[int, Taker]]) -> None:
        """`children` maps each value of the label to that branch's tasks of the service, and its nodes."""
        self._heap: list[tuple[int, int, str, Taker]] = []
        for value, (count, taker) in children.items():
            found = taker.best()
            if found is not None:
                self._heap.append((count, found[0], value, taker))
        heapify(self._heap)

    def best(self) -> tuple[int, Room] | None:
        while self._heap:
            count, rank, value, taker = self._heap[0]
            found = taker.best()
            if found is None:
                heappop(self._heap)
            elif found[0] != rank:
                heapreplace(self._heap, (count, found[0], value, taker))
            else:
                return found
        return None

    def placed(self, room: Room) -> None:
        count, rank, value, taker = self._heap[0]
        taker.placed(room)
        found = taker.best()  # with further levels below, the next node may be better than this one
        heapreplace(self._heap, (count + 1, rank if found is None else found[0], value, taker))


class _Full:
    """A branch without suitable nodes, whose tasks still count."""

    def best(self) -> tuple[int, Room] | None:
        return None

    def placed(self, room: Room) -> None:
        raise AssertionError("a full branch gave no node")


def tree(leaves: Mapping[Path, Taker], counts: Mapping[Path, int], depth: int) -> Taker:
    """The tree over leaves whose paths have `depth` values. `counts` has the service's tasks on all nodes, by path."""
    full = _Full()
    everywhere: dict[Path, Taker] = {**dict.fromkeys(counts, full), **leaves}
    level = {path: (counts.get(path, 0), taker) for path, taker in everywhere.items()}
    for length in reversed(range(depth)):
        branches: dict[Path, dict[str, tuple[int, Taker]]] = {}
        for path, below in level.items():
            branches.setdefault(path[:length], {})[path[length]] = below
        level = {path: (sum(count for count, _ in below.values()), Branch(below)) for path, below in branches.items()}
    return level[()][1] if level else full
