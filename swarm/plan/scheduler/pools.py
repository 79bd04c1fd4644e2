"""Maintains node pools. A pool holds the nodes that pass the filters for one set of requirements, in heaps with the
least loaded node on top.

Nodes are filtered once per set of requirements, and after that only when they change. A heap entry may be lower than
the node's true rank but is never higher. Claiming resources makes a node a worse choice, which each pool detects when
the node reaches the top of its heap. Changes that make a node a better choice are in the node set's change log, which
every pool reads. A placement therefore costs one heap operation in one pool, however many pools contain the node.

A pool is either shared by all services with the same requirements and ranks nodes by load, or dedicated to one large
group and ranks nodes first by that group's task count. Pools only rank nodes; `place.py` chooses them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from heapq import heapify, heappush

from swarm.model.ids import NodeId, ServiceId
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import Filter, find_capacity_failure, find_node_failure
from swarm.plan.scheduler.node_set import NodeSet
from swarm.plan.scheduler.preferences import PreferencePath, get_preference_path
from swarm.plan.scheduler.rank import pack_group_rank, pack_rank
from swarm.plan.scheduler.requirements import PlacementDemand

POOL_ENTRIES_MAX = 1_500_000
"""The maximum number of node entries across all pools, about 120 MB. The least recently used pools are dropped first."""
HEAP_EXCESS_STALE_ENTRIES_MAX = 16
"""The maximum amount by which a heap's stale entries may outnumber its valid entries before the heap is rebuilt."""


class PoolLeaf:
    """A heap of the nodes in one branch of the placement preferences, or of all nodes if there are no preferences.

    An entry in `heap` is valid only if it equals the node's entry in `stored`. All others are stale and are dropped
    when they reach the top. The stale entry left by a terminated task may never reach the top, so `lower_rank` rebuilds
    the heap from time to time.
    """

    __slots__ = ("heap", "stored")

    def __init__(self) -> None:
        self.heap: list[int] = []
        self.stored: dict[int, int] = {}
        """The valid heap entry of each node in the leaf, by node index. The entry is a lower bound on the node's
        current rank.
        """

    def lower_rank(self, index: int, rank: int) -> None:
        """Add a node, or give it a better (lower) rank."""
        self.stored[index] = rank
        heappush(self.heap, rank)
        if len(self.heap) > 2 * len(self.stored) + HEAP_EXCESS_STALE_ENTRIES_MAX:
            self.heap[:] = sorted(self.stored.values())


class NodePool:
    """The candidate nodes for one set of requirements, ranked in heaps. See the module docstring."""

    def __init__(self, demand: PlacementDemand, node_set: NodeSet, group: GroupNodeCounts | None = None) -> None:
        self.demand = demand
        self.fleet = node_set
        self.group = group
        self.leaves: dict[PreferencePath, PoolLeaf] = {}
        self.rejected: dict[int, Filter] = {}
        """The rejected nodes, each with the first filter it failed when it was last examined."""
        self.changes = 0
        """A counter that is incremented whenever the pool applies node changes. Callers use it to detect that results
        derived from the pool are stale.
        """
        self._leaf_of: dict[int, PoolLeaf] = {}
        self._spreads = bool(demand.need.preferences)
        self._can_fill = demand.can_exhaust_node
        self._cursor = 0
        self._todo: Iterator[int] = iter(())
        self._building = False
        self._start_rebuild()

    @property
    def candidate_count(self) -> int:
        """The number of nodes in the pool. Some may turn out to be full when they are examined."""
        return sum(len(leaf.stored) for leaf in self.leaves.values())

    @property
    def size(self) -> int:
        """The number of nodes that the pool holds any data for, including rejected ones."""
        return self.candidate_count + len(self.rejected)

    @property
    def is_current(self) -> bool:
        """Whether the pool is fully built and has read the whole change log."""
        return self._cursor == self.fleet.log_end and not self._building

    # --- catching up with node changes -----------------------------------------------------------------------------
    def _start_rebuild(self) -> None:
        self.leaves.clear()
        if not self._spreads:
            self.leaves[()] = PoolLeaf()
        self.rejected.clear()
        self._leaf_of.clear()
        self._cursor = self.fleet.log_end
        # A dedicated pool also counts the group's tasks per branch, so it must read every node, not just the candidates.
        domain = (
            None if self.group is not None and self._spreads else self.fleet.find_candidate_indexes(self.demand.need)
        )
        self._todo = iter(range(len(self.fleet.rooms)) if domain is None else domain)
        self._building = True
        self.changes += 1

    def catch_up(self, view: StoreView, nodes_max: int) -> int:
        """Examine up to `nodes_max` new or changed nodes, and return how many were examined.

        A result of `nodes_max` means that more may remain.
        """
        # Log entries that this pool has not read were dropped, so it must be rebuilt.
        if self._cursor < self.fleet.log_start:
            self._start_rebuild()
        examined = 0
        if self._building:
            for index in self._todo:
                self._evaluate_node(index, view, building=True)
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
                self._evaluate_node(index, view)
            examined += min(behind, nodes_max - examined)
        return examined

    def _evaluate_node(self, index: int, view: StoreView, building: bool = False) -> None:
        """Run the filters on one node. Depending on the result, add the node to the pool, remove it, or improve its rank."""
        capacity, group = self.fleet.rooms[index], self.group
        if not building:
            self.rejected.pop(index, None)
        if capacity is None:
            self._remove_node(index)
            return
        count = 0 if group is None else group.load_count(capacity, view)
        failed = find_node_failure(self.demand.need, capacity.node)
        if failed is None and self._can_fill:
            failed = find_capacity_failure(self.demand, capacity, count)
        if failed is not None:
            self.reject(index, failed)
            return
        leaf = self._assign_leaf(index, capacity) if self._spreads else self.leaves[()]
        rank = capacity.key if group is None else pack_rank(group.get_group_rank(index), capacity.key)
        if building:
            leaf.stored[index] = rank
            leaf.heap.append(rank)
            return
        # A worse rank needs no update, because it is detected when the node reaches the top of the heap.
        before = leaf.stored.get(index)
        if before is None or rank < before:
            leaf.lower_rank(index, rank)

    def _assign_leaf(self, index: int, capacity: NodeCapacity) -> PoolLeaf:
        path = get_preference_path(self.demand.need.preferences, capacity.node)
        leaf = self.leaves.get(path)
        if leaf is None:
            leaf = self.leaves[path] = PoolLeaf()
        before = self._leaf_of.get(index)
        if before is not leaf:
            if before is not None:
                before.stored.pop(index, None)
            self._leaf_of[index] = leaf
        return leaf

    def _remove_node(self, index: int) -> None:
        leaf = self._leaf_of.get(index) if self._spreads else self.leaves[()]
        if leaf is not None:
            leaf.stored.pop(index, None)

    def reject(self, index: int, failed_filter: Filter) -> None:
        """Remove a node that fails a filter. Its heap entry becomes stale."""
        self._remove_node(index)
        self.rejected[index] = failed_filter


class GroupNodeCounts:
    """The per-node statistics of one task group: the number of active tasks of its service, and the number of its
    recent failures.
    """

    __slots__ = ("counts", "faults", "service_id")

    def __init__(self, service_id: ServiceId) -> None:
        self.service_id = service_id
        self.counts: dict[int, int] = {}
        """The service's active task count by node index, including uncommitted claims. Nodes with none are omitted."""
        self.faults: dict[int, int] = {}
        """The number of recent failures by node index, for faulty nodes only."""

    def get_group_rank(self, index: int) -> int:
        """Return the part of the node's rank that is specific to this task group. It forms the most significant bits of
        the rank.
        """
        return pack_group_rank(self.faults.get(index, 0), self.counts.get(index, 0))

    def load_count(self, capacity: NodeCapacity, view: StoreView) -> int:
        """Load the number of the service's active tasks on the node from the store, and return it."""
        count = view.get_node_usage(capacity.node.id).active_by_service.get(self.service_id, 0)
        if count:
            self.counts[capacity.index] = count
        elif capacity.index in self.counts:
            del self.counts[capacity.index]
        return count

    def set_faults(self, faults: dict[NodeId, int], node_set: NodeSet) -> None:
        """Replace the group's faulty nodes."""
        rooms = ((node_set.get(node_id), number) for node_id, number in faults.items())
        self.faults = {capacity.index: number for capacity, number in rooms if capacity is not None}

    @property
    def marked(self) -> Collection[int]:
        """The indexes of the nodes that run tasks of the service or are faulty for the group."""
        return {**self.counts, **self.faults} if self.faults else self.counts
