"""Chooses nodes for a group of tasks, one task at a time, always taking the best node.

`SharedPoolPicker` works on a pool shared by all services with the same requirements. It takes nodes that have no task
of the group's service from the pool's heap, and keeps the few nodes that do in a small private heap. `GroupPoolPicker`
works on a pool dedicated to the group. Both pickers choose the same nodes and differ only in cost. See `rank.py` for
the node ordering and `pools.py` for the heaps.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from heapq import heapify, heappop, heappush, heapreplace
from typing import TypeAlias

from swarm.model.specs import GenericResource
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import Filter, find_capacity_failure, has_free_ports, has_resources
from swarm.plan.scheduler.pools import GroupNodeCounts, NodePool, PoolLeaf
from swarm.plan.scheduler.preferences import NodePicker, PreferencePath, build_preference_tree, get_preference_path
from swarm.plan.scheduler.rank import NODE_INDEX_MASK, ONE_ACTIVE_TASK, pack_rank
from swarm.plan.scheduler.requirements import PlacementDemand

NodeChoice: TypeAlias = tuple[NodeCapacity, int, int, tuple[GenericResource, ...]]
"""The node chosen for one task.

The elements are the node's capacity record, its previous task count for the service, its previous total task count, and
the generic resources claimed.
"""


def pick_nodes_for_singletons(pool: NodePool, count: int) -> list[NodeChoice]:
    """Choose nodes for up to `count` tasks, where each task is the only task of its service.

    `pool` must be a shared pool without placement preferences. Each task gets the pool's best node, exactly as
    `GroupPlacer` would choose it. Return fewer choices if no node can run another task.

    Most services in a large cluster have a single task, and this function places 10,000 of them in 0.1 s instead of 0.5
    s.
    """
    leaf = pool.leaves[()]
    heap, stored, rooms, need = leaf.heap, leaf.stored, pool.fleet.rooms, pool.demand.need
    reserves = need.reserves
    claimed: tuple[GenericResource, ...] = ()
    chosen: list[NodeChoice] = []
    while heap and len(chosen) < count:
        entry = heap[0]
        index = entry & NODE_INDEX_MASK
        # Heap entries are deleted lazily: an entry that differs from `stored` is obsolete.
        if stored.get(index) != entry:
            heappop(heap)
            continue
        capacity = rooms[index]
        assert capacity is not None, "a pool must catch up with the node set before it is used"
        # A claim made through another pool has worsened this node's rank, so reinsert it.
        if capacity.key != entry:
            heapreplace(heap, capacity.key)
            stored[index] = capacity.key
            continue
        active = capacity.active
        if not reserves:  # inlined `NodeCapacity.claim` for a task without reservations
            capacity.active, capacity.key = active + 1, entry + ONE_ACTIVE_TASK
        elif has_resources(need, capacity):
            claimed = capacity.claim(need, ())
        else:
            heappop(heap)
            pool.reject(index, Filter.RESOURCES)
            continue
        heapreplace(heap, capacity.key)
        stored[index] = capacity.key
        chosen.append((capacity, 0, active, claimed))
    return chosen


class SharedPoolPicker:
    """Picks nodes for one task group from one `PoolLeaf` of a shared node pool.

    The picker temporarily removes nodes from the pool. Call `close` to put them back.
    """

    def __init__(self, pool: NodePool, leaf: PoolLeaf, demand: PlacementDemand, group: GroupNodeCounts) -> None:
        self._pool = pool
        self._leaf = leaf
        self._demand = demand
        self._group = group
        self._aside: dict[int, None] = {}
        self._marked = [
            pack_rank(group.get_group_rank(index), capacity.key)
            for index in group.marked
            if index in leaf.stored and (capacity := pool.fleet.rooms[index]) is not None
        ]
        heapify(self._marked)

    def peek_best(self) -> tuple[int, NodeCapacity] | None:
        # A node with no tasks or failures of this group always ranks ahead of one that has some.
        return self._find_best_node_without_group_tasks() or self._find_best_node_with_group_tasks()

    def _find_best_node_without_group_tasks(self) -> tuple[int, NodeCapacity] | None:
        """Return the rank and capacity of the best node that has no tasks or failures of this group, or None."""
        heap, stored, rooms = self._leaf.heap, self._leaf.stored, self._pool.fleet.rooms
        counts, faults = self._group.counts, self._group.faults
        need, ports = self._demand.need, self._demand.ports
        while heap:
            entry = heap[0]
            index = entry & NODE_INDEX_MASK
            if stored.get(index) != entry:
                heappop(heap)
                continue
            capacity = rooms[index]
            assert capacity is not None, "a pool must catch up with the node set before it is used"
            if capacity.key != entry:
                heapreplace(heap, capacity.key)
                stored[index] = capacity.key
            elif need.reserves and not has_resources(need, capacity):
                heappop(heap)
                self._pool.reject(index, Filter.RESOURCES)
            elif index in counts or index in faults or (ports and not has_free_ports(ports, capacity)):
                # The node is a poor fit for this group only, so it is removed temporarily and put back by `close`.
                heappop(heap)
                self._aside[index] = None
            else:
                return entry, capacity
        return None

    def _find_best_node_with_group_tasks(self) -> tuple[int, NodeCapacity] | None:
        """Return the rank and capacity of the best node that already has tasks or failures of this group, or None."""
        heap, rooms = self._marked, self._pool.fleet.rooms
        while heap:
            entry = heap[0]
            index = entry & NODE_INDEX_MASK
            capacity = rooms[index]
            assert capacity is not None, "a pool must catch up with the node set before it is used"
            rank = pack_rank(self._group.get_group_rank(index), capacity.key)
            if entry != rank:
                heapreplace(heap, rank)
            elif find_capacity_failure(self._demand, capacity, self._group.counts.get(index, 0)) is not None:
                heappop(heap)
            else:
                return entry, capacity
        return None

    def record_placement(self, capacity: NodeCapacity) -> None:
        index, heap = capacity.index, self._leaf.heap
        if heap and heap[0] & NODE_INDEX_MASK == index and self._leaf.stored.get(index) == heap[0]:
            heappop(heap)
            self._aside[index] = None
            heappush(self._marked, pack_rank(self._group.get_group_rank(index), capacity.key))

    def close(self) -> None:
        """Put the temporarily removed nodes back in the pool, with their current ranks."""
        leaf, rooms = self._leaf, self._pool.fleet.rooms
        for index in self._aside:
            capacity = rooms[index]
            if capacity is not None and index in leaf.stored:
                leaf.stored[index] = capacity.key
                heappush(leaf.heap, capacity.key)
        self._aside.clear()


class GroupPoolPicker:
    """Picks nodes from one `PoolLeaf` of a task group's dedicated node pool. This is the fast path for large services.

    It places 50,000 tasks on 1,000 nodes in 0.2 s, and one additional task in 0.05 ms. `SharedPoolPicker` must read all
    of the service's tasks in each plan, and would take 1.1 s, plus 17 ms for each replaced task.
    """

    def __init__(self, pool: NodePool, leaf: PoolLeaf, group: GroupNodeCounts) -> None:
        self._pool = pool
        self._leaf = leaf
        self._group = group

    def peek_best(self) -> tuple[int, NodeCapacity] | None:
        heap, stored, rooms, group = self._leaf.heap, self._leaf.stored, self._pool.fleet.rooms, self._group
        demand, checked = self._pool.demand, self._pool.demand.can_exhaust_node
        while heap:
            entry = heap[0]
            index = entry & NODE_INDEX_MASK
            if stored.get(index) != entry:
                heappop(heap)
                continue
            capacity = rooms[index]
            assert capacity is not None, "a pool must catch up with the node set before it is used"
            rank = pack_rank(group.get_group_rank(index), capacity.key)
            if rank != entry:
                heapreplace(heap, rank)
                stored[index] = rank
                continue
            failed = find_capacity_failure(demand, capacity, group.counts.get(index, 0)) if checked else None
            if failed is None:
                return entry, capacity
            heappop(heap)
            self._pool.reject(index, failed)
        return None

    def record_placement(self, capacity: NodeCapacity) -> None:
        rank = pack_rank(self._group.get_group_rank(capacity.index), capacity.key)
        heapreplace(self._leaf.heap, rank)
        self._leaf.stored[capacity.index] = rank

    def close(self) -> None:
        """Do nothing, since this picker never removes nodes temporarily."""


class GroupPlacer:
    """A placer that spreads one group's tasks over its candidate nodes. Call `claim_nodes` as often as needed, then
    `close`.
    """

    def __init__(self, pool: NodePool, demand: PlacementDemand, group: GroupNodeCounts) -> None:
        self.pool = pool
        self.demand = demand
        self.group = group
        takers: dict[PreferencePath, SharedPoolPicker | GroupPoolPicker] = {
            path: GroupPoolPicker(pool, leaf, group)
            if pool.group is group
            else SharedPoolPicker(pool, leaf, demand, group)
            for path, leaf in pool.leaves.items()
        }
        self._takers = tuple(takers.values())
        preferences = demand.need.preferences
        self._top: NodePicker = (
            build_preference_tree(takers, self._count_tasks_by_path(), len(preferences)) if preferences else takers[()]
        )

    def _count_tasks_by_path(self) -> Mapping[PreferencePath, int]:
        counts: Counter[PreferencePath] = Counter()
        for index, count in self.group.counts.items():
            capacity = self.pool.fleet.rooms[index]
            if capacity is not None:
                counts[get_preference_path(self.demand.need.preferences, capacity.node)] += count
        return counts

    def claim_nodes(self, count: int) -> list[NodeChoice]:
        """Choose and claim nodes for up to `count` tasks. Return fewer if no node can run another task."""
        top, counts = self._top, self.group.counts
        need, ports = self.demand.need, self.demand.ports
        chosen: list[NodeChoice] = []
        while len(chosen) < count:
            best = top.peek_best()
            if best is None:
                break
            capacity = best[1]
            replicas, active = counts.get(capacity.index, 0), capacity.active
            claimed = capacity.claim(need, ports)
            counts[capacity.index] = replicas + 1
            top.record_placement(capacity)
            chosen.append((capacity, replicas, active, claimed))
        return chosen

    @property
    def is_full(self) -> bool:
        """Whether no node can run another task of the group."""
        return self._top.peek_best() is None

    def close(self) -> None:
        """Put temporarily removed nodes back in the pool. Call this after the last `claim_nodes`."""
        for picker in self._takers:
            picker.close()
