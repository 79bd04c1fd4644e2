"""Pools: the nodes that pass the filters for one need, in heaps with the least loaded node on top.

Nodes are filtered once per need, and afterwards only when they change. A heap entry may be too low but is never too
high. A claim makes a node a worse choice, and each pool notices that when the node reaches the top of its heap. Changes
that make a node a better choice are in the fleet's log, which every pool reads. So a placement costs one heap step in
one pool, however many pools share the node.

A pool is either shared by all services with the same need, and ranks nodes by load, or belongs to one large group,
whose number of tasks on a node comes first in the rank. Pools only rank nodes; `place.py` chooses them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import heapify, heappush

from swarm.model.ids import NodeId, ServiceId
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.filters import Filter, fixed_failure, room_failure
from swarm.plan.scheduler.node_set import Fleet
from swarm.plan.scheduler.preferences import Path, path_of
from swarm.plan.scheduler.rank import key_for, standing
from swarm.plan.scheduler.requirements import Demand

ENTRIES_MAX = 1_500_000
"""Most nodes in all pools together, about 120 MB. The least recently used pools are dropped first."""
HEAP_SLACK = 16
"""Outdated entries beyond the number of valid ones before a heap is rebuilt."""


class Leaf:
    """The nodes of one branch of the placement preferences, or all nodes if there are none.

    An entry of `heap` is valid only if `stored` has the same one. All others are outdated, and are dropped when they
    reach the top. The entry that an ended task leaves behind may never get there, so `lower` clears them out.
    """

    __slots__ = ("heap", "stored")

    def __init__(self) -> None:
        self.heap: list[int] = []
        self.stored: dict[int, int] = {}
        """Node index to its valid entry, a lower bound of its present rank. The keys are the leaf's nodes."""

    def lower(self, index: int, rank: int) -> None:
        """Add a node, or give it a better rank."""
        self.stored[index] = rank
        heappush(self.heap, rank)
        if len(self.heap) > 2 * len(self.stored) + HEAP_SLACK:
            self.heap[:] = sorted(self.stored.values())


class Pool:
    """The candidates for one need; see the module."""

    def __init__(self, demand: Demand, fleet: Fleet, group: GroupStanding | None = None) -> None:
        self.demand = demand
        self.fleet = fleet
        self.group = group
        self.leaves: dict[Path, Leaf] = {}
        self.rejected: dict[int, Filter] = {}
        """Rejected nodes, with the first filter that each failed when it was last examined."""
        self.changes = 0
        """Increases whenever the pool reads changes, to show whether results computed from it are still valid."""
        self._leaf_of: dict[int, Leaf] = {}
        self._spreads = bool(demand.need.preferences)
        self._can_fill = demand.can_fill
        self._cursor = 0
        self._todo: Iterator[int] = iter(())
        self._building = False
        self._start()

    @property
    def candidates(self) -> int:
        """Number of nodes in the pool. Some may turn out to be full when they are examined."""
        return sum(len(leaf.stored) for leaf in self.leaves.values())

    @property
    def size(self) -> int:
        """Number of nodes that the pool stores anything about."""
        return self.candidates + len(self.rejected)

    @property
    def is_current(self) -> bool:
        """Whether the pool has read all changes."""
        return self._cursor == self.fleet.log_end and not self._building

    # --- keeping up ------------------------------------------------------------------------------------------------
    def _start(self) -> None:
        self.leaves.clear()
        if not self._spreads:
            self.leaves[()] = Leaf()
        self.rejected.clear()
        self._leaf_of.clear()
        self._cursor = self.fleet.log_end
        # A group's own pool also counts the group's tasks by branch, wherever they are.
        domain = None if self.group is not None and self._spreads else self.fleet.domain(self.demand.need)
        self._todo = iter(range(len(self.fleet.rooms)) if domain is None else domain)
        self._building = True
        self.changes += 1

    def catch_up(self, view: StoreView, nodes_max: int) -> int:
        """Examine up to `nodes_max` new or changed nodes. Returns how many were examined.

        A result of `nodes_max` means that there may be more to examine.
        """
        if self._cursor < self.fleet.log_start:
            self._start()
        examined = 0
        if self._building:
            for index in self._todo:
                self._judge(index, view, building=True)
                examined += 1
                if examined >= nodes_max:
                    return examined
            self._building = False
            for leaf in self.leaves.values():
                heapify(leaf.heap)
        behind = self.fleet.log_end - self._cursor
        if behind:
            first = self._cursor - self.fleet.log_start
            changed = dict.fromkeys(self.fleet.log[first : first + nodes_max - examined])
            self._cursor += min(behind, nodes_max - examined)
            self.changes += 1
            for index in changed:
                self._judge(index, view)
            examined += min(behind, nodes_max - examined)
        return examined

    def _judge(self, index: int, view: StoreView, building: bool = False) -> None:
        """Filter one node, and add it, remove it or lower its entry."""
        room, group = self.fleet.rooms[index], self.group
        if not building:
            self.rejected.pop(index, None)
        if room is None:
            self._take_out(index)
            return
        count = 0 if group is None else group.read(room, view)
        failed = fixed_failure(self.demand.need, room.node)
        if failed is None and self._can_fill:
            failed = room_failure(self.demand, room, count)
        if failed is not None:
            self.reject(index, failed)
            return
        leaf = self._leaf(index, room) if self._spreads else self.leaves[()]
        rank = room.key if group is None else key_for(group.standing(index), room.key)
        if building:
            leaf.stored[index] = rank
            leaf.heap.append(rank)
            return
        before = leaf.stored.get(index)
        if before is None or rank < before:
            leaf.lower(index, rank)

    def _leaf(self, index: int, room: Room) -> Leaf:
        path = path_of(self.demand.need.preferences, room.node)
        leaf = self.leaves.get(path)
        if leaf is None:
            leaf = self.leaves[path] = Leaf()
        before = self._leaf_of.get(index)
        if before is not leaf:
            if before is not None:
                before.stored.pop(index, None)
            self._leaf_of[index] = leaf
        return leaf

    def _take_out(self, index: int) -> None:
        leaf = self._leaf_of.get(index) if self._spreads else self.leaves[()]
        if leaf is not None:
            leaf.stored.pop(index, None)

    def reject(self, index: int, failed: Filter) -> None:
        """Remove a node that fails a filter. Its heap entry is outdated from now on."""
        self._take_out(index)
        self.rejected[index] = failed


class GroupStanding:
    """One group's view of the nodes: active tasks of its service, and nodes where its tasks keep failing."""

    __slots__ = ("counts", "faults", "service_id")

    def __init__(self, service_id: ServiceId) -> None:
        self.service_id = service_id
        self.counts: dict[int, int] = {}
        """Node index to active tasks of the service, including claims. Nodes without any are left out."""
        self.faults: dict[int, int] = {}
        """Node index to number of recent failures, for faulty nodes only."""

    def standing(self, index: int) -> int:
        """The first part of the node's rank."""
        return standing(self.faults.get(index, 0), self.counts.get(index, 0))

    def read(self, room: Room, view: StoreView) -> int:
        """Read the service's active tasks on the node from the store, and return their number."""
        count = view.usage(room.node.id).active_by_service.get(self.service_id, 0)
        if count:
            self.counts[room.index] = count
        elif room.index in self.counts:
            del self.counts[room.index]
        return count

    def set_faults(self, faults: dict[NodeId, int], fleet: Fleet) -> None:
        """Replace the group's faulty nodes."""
        rooms = ((fleet.get(node_id), number) for node_id, number in faults.items())
        self.faults = {room.index: number for room, number in rooms if room is not None}

    @property
    def marked(self) -> Collection[int]:
        """The nodes that have tasks of the service, or are faulty."""
        return {**self.counts, **self.faults} if self.faults else self.counts
