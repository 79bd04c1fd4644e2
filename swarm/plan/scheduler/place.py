"""Chooses nodes for a group of tasks, one task at a time, always the best node first.

`SharedTaker` works on a pool that all services with the same need share. Nodes without tasks of the group's service
come from the pool's heap, the few others from a small heap of the group's own. `GroupTaker` works on a pool that
belongs to the group alone. Both choose the same nodes and differ only in cost. `rank.py` explains the order of nodes,
`pools.py` the heaps.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from heapq import heapify, heappop, heappush, heapreplace
from typing import TypeAlias

from swarm.model.specs import GenericResource
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.filters import Filter, has_ports, has_resources, room_failure
from swarm.plan.scheduler.pools import GroupStanding, Leaf, Pool
from swarm.plan.scheduler.preferences import Path, Taker, path_of, tree
from swarm.plan.scheduler.rank import INDEX_MASK, ONE_ACTIVE, key_for
from swarm.plan.scheduler.requirements import Demand

Choice: TypeAlias = tuple[Room, int, int, tuple[GenericResource, ...]]
"""A node for one task: its room, its previous tasks of the service and in all, and the claimed generic resources."""


def take_lone(pool: Pool, count: int) -> list[Choice]:
    """Nodes for up to `count` tasks, each the only one of its service, from a shared pool without preferences.

    Each task gets the pool's best node, as `Pour` would choose it. Returns fewer when no node takes another task. Most
    services of a large cluster are like this, and 10,000 of them get their nodes in 0.1 s instead of 0.5 s.
    """
    leaf = pool.leaves[()]
    heap, stored, rooms, need = leaf.heap, leaf.stored, pool.fleet.rooms, pool.demand.need
    reserves = need.reserves
    claimed: tuple[GenericResource, ...] = ()
    chosen: list[Choice] = []
    while heap and len(chosen) < count:
        entry = heap[0]
        index = entry & INDEX_MASK
        if stored.get(index) != entry:
            heappop(heap)
            continue
        room = rooms[index]
        assert room is not None, "a pool keeps up with the fleet before it is used"
        if room.key != entry:
            heapreplace(heap, room.key)
            stored[index] = room.key
            continue
        active = room.active
        if not reserves:  # `Room.claim` for a task without reservations
            room.active, room.key = active + 1, entry + ONE_ACTIVE
        elif has_resources(need, room):
            claimed = room.claim(need, ())
        else:
            heappop(heap)
            pool.reject(index, Filter.RESOURCES)
            continue
        heapreplace(heap, room.key)
        stored[index] = room.key
        chosen.append((room, 0, active, claimed))
    return chosen


class SharedTaker:
    """Takes nodes from one leaf of a shared pool for one group. `close` returns the nodes that were set aside."""

    def __init__(self, pool: Pool, leaf: Leaf, demand: Demand, group: GroupStanding) -> None:
        self._pool = pool
        self._leaf = leaf
        self._demand = demand
        self._group = group
        self._aside: dict[int, None] = {}
        self._marked = [
            key_for(group.standing(index), room.key)
            for index in group.marked
            if index in leaf.stored and (room := pool.fleet.rooms[index]) is not None
        ]
        heapify(self._marked)

    def best(self) -> tuple[int, Room] | None:
        return self._best_unmarked() or self._best_marked()

    def _best_unmarked(self) -> tuple[int, Room] | None:
        heap, stored, rooms = self._leaf.heap, self._leaf.stored, self._pool.fleet.rooms
        counts, faults = self._group.counts, self._group.faults
        need, ports = self._demand.need, self._demand.ports
        while heap:
            entry = heap[0]
            index = entry & INDEX_MASK
            if stored.get(index) != entry:
                heappop(heap)
                continue
            room = rooms[index]
            assert room is not None, "a pool keeps up with the fleet before it is used"
            if room.key != entry:
                heapreplace(heap, room.key)
                stored[index] = room.key
            elif need.reserves and not has_resources(need, room):
                heappop(heap)
                self._pool.reject(index, Filter.RESOURCES)
            elif index in counts or index in faults or (ports and not has_ports(ports, room)):
                heappop(heap)
                self._aside[index] = None
            else:
                return entry, room
        return None

    def _best_marked(self) -> tuple[int, Room] | None:
        heap, rooms = self._marked, self._pool.fleet.rooms
        while heap:
            entry = heap[0]
            index = entry & INDEX_MASK
            room = rooms[index]
            assert room is not None, "a pool keeps up with the fleet before it is used"
            present = key_for(self._group.standing(index), room.key)
            if entry != present:
                heapreplace(heap, present)
            elif room_failure(self._demand, room, self._group.counts.get(index, 0)) is not None:
                heappop(heap)
            else:
                return entry, room
        return None

    def placed(self, room: Room) -> None:
        index, heap = room.index, self._leaf.heap
        if heap and heap[0] & INDEX_MASK == index and self._leaf.stored.get(index) == heap[0]:
            heappop(heap)
            self._aside[index] = None
            heappush(self._marked, key_for(self._group.standing(index), room.key))

    def close(self) -> None:
        """Return the nodes to the pool, with their present ranks."""
        leaf, rooms = self._leaf, self._pool.fleet.rooms
        for index in self._aside:
            room = rooms[index]
            if room is not None and index in leaf.stored:
                leaf.stored[index] = room.key
                heappush(leaf.heap, room.key)
        self._aside.clear()


class GroupTaker:
    """Takes nodes from one leaf of a group's own pool: the fast way for large services.

    50,000 tasks get their places on 1,000 nodes in 0.2 s, and one more in 0.05 ms. `SharedTaker` needs all tasks of the
    service read in each plan, and would take 1.1 s, and 17 ms for each task that is replaced.
    """

    def __init__(self, pool: Pool, leaf: Leaf, group: GroupStanding) -> None:
        self._pool = pool
        self._leaf = leaf
        self._group = group

    def best(self) -> tuple[int, Room] | None:
        heap, stored, rooms, group = self._leaf.heap, self._leaf.stored, self._pool.fleet.rooms, self._group
        demand, checked = self._pool.demand, self._pool.demand.can_fill
        while heap:
            entry = heap[0]
            index = entry & INDEX_MASK
            if stored.get(index) != entry:
                heappop(heap)
                continue
            room = rooms[index]
            assert room is not None, "a pool keeps up with the fleet before it is used"
            present = key_for(group.standing(index), room.key)
            if present != entry:
                heapreplace(heap, present)
                stored[index] = present
                continue
            failed = room_failure(demand, room, group.counts.get(index, 0)) if checked else None
            if failed is None:
                return entry, room
            heappop(heap)
            self._pool.reject(index, failed)
        return None

    def placed(self, room: Room) -> None:
        present = key_for(self._group.standing(room.index), room.key)
        heapreplace(self._leaf.heap, present)
        self._leaf.stored[room.index] = present

    def close(self) -> None:
        """Nothing to return."""


class Pour:
    """Distributes one group over its candidates. Call `take` as often as needed, then `close`."""

    def __init__(self, pool: Pool, demand: Demand, group: GroupStanding) -> None:
        self.pool = pool
        self.demand = demand
        self.group = group
        takers: dict[Path, SharedTaker | GroupTaker] = {
            path: GroupTaker(pool, leaf, group) if pool.group is group else SharedTaker(pool, leaf, demand, group)
            for path, leaf in pool.leaves.items()
        }
        self._takers = tuple(takers.values())
        preferences = demand.need.preferences
        self._top: Taker = tree(takers, self._counts_by_path(), len(preferences)) if preferences else takers[()]

    def _counts_by_path(self) -> Mapping[Path, int]:
        counts: Counter[Path] = Counter()
        for index, count in self.group.counts.items():
            room = self.pool.fleet.rooms[index]
            if room is not None:
                counts[path_of(self.demand.need.preferences, room.node)] += count
        return counts

    def take(self, count: int) -> list[Choice]:
        """Choose and claim nodes for up to `count` tasks. Returns fewer when no node takes another one."""
        top, counts = self._top, self.group.counts
        need, ports = self.demand.need, self.demand.ports
        chosen: list[Choice] = []
        while len(chosen) < count:
            found = top.best()
            if found is None:
                break
            room = found[1]
            replicas, active = counts.get(room.index, 0), room.active
            claimed = room.claim(need, ports)
            counts[room.index] = replicas + 1
            top.placed(room)
            chosen.append((room, replicas, active, claimed))
        return chosen

    @property
    def is_full(self) -> bool:
        """Whether no node takes another task."""
        return self._top.best() is None

    def close(self) -> None:
        """Return the nodes that were set aside to the pool. Call it after the last `take`."""
        for taker in self._takers:
            taker.close()
