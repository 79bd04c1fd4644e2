"""Holds the scheduler's view of all nodes, updated one node at a time as events arrive.

Nodes are numbered in creation order, which is the same under every leader. Claiming resources can only make a node a
worse choice, and each pool detects that when it next examines the node. All other changes, such as a terminated task or
a changed label, are appended to `log`, which each pool reads from its last position. The cost of a change therefore
depends on the nodes it affects, not on the total number of nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from operator import attrgetter

from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.placement.constraints import NODE_LABEL_PREFIX, Constraint
from swarm.model.store.view import StoreView
from swarm.plan.quarantine import working_on
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import is_ready
from swarm.plan.scheduler.requirements import NodeRequirements

CHANGE_LOG_ENTRIES_PER_NODE_MAX = 4
"""The maximum length of the node change log, in entries per node. When the log grows beyond this, its older half is
dropped, and any pool that had not read the dropped entries is rebuilt.
"""
CHANGE_LOG_ENTRIES_MIN = 10_000
"""The number of change log entries that are allowed in addition to the per-node allowance before the log is trimmed."""
INDEXED_NODE_ATTRIBUTES_MAX = 64
"""The maximum number of node attributes that get an index. Clusters typically pin services using only a few labels."""

_get_id = attrgetter("id")


class NodeSet:
    """The scheduler's nodes, a log of their changes, and indexes for finding the few nodes that a pinned service can use."""

    def __init__(self, quarantined_ids: frozenset[str] = frozenset()) -> None:
        self._aside = quarantined_ids
        """The quarantined nodes, which are treated as removed."""
        self.rooms: list[NodeCapacity | None] = []
        """Each node's free capacity, by node index. None for a removed node."""
        self.log: list[int] = []
        self.log_start = 0
        """Number of entries dropped from the front of the log."""
        self.ready_count = 0
        self._by_id: dict[NodeId, NodeCapacity] = {}
        self._touched: dict[NodeId, None] = {}
        self._indexes: dict[str, _NodeAttributeIndex] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    @property
    def log_end(self) -> int:
        """The position just past the newest entry in the change log."""
        return self.log_start + len(self.log)

    @property
    def has_stale_nodes(self) -> bool:
        """Whether some changed nodes have not been reloaded by `refresh` yet."""
        return bool(self._touched)

    def get(self, id: NodeId) -> NodeCapacity | None:
        """Return the node's capacity record, or None if there is no such node."""
        return self._by_id.get(id)

    def iter_nodes(self) -> Iterable[NodeCapacity]:
        """Return an iterator over the capacity records of all existing nodes, in index order."""
        return (capacity for capacity in self.rooms if capacity is not None)

    def mark_stale(self, id: NodeId) -> None:
        """Mark a changed node to be reloaded before the next placement."""
        self._touched[id] = None

    def mark_all_stale(self, nodes: Iterable[Node]) -> None:
        """Mark all these nodes to be reloaded, in this order."""
        self._touched.update(dict.fromkeys(map(_get_id, nodes)))

    def refresh(self, view: StoreView, nodes_max: int) -> bool:
        """Reload up to `nodes_max` stale nodes. Return False if some remain for the next call."""
        touched = self._touched
        if not touched:
            return True
        for id in list(islice(touched, nodes_max)):
            del touched[id]
            with working_on(id):
                self._reload_node(id, view)
        if len(self.log) > CHANGE_LOG_ENTRIES_MIN + CHANGE_LOG_ENTRIES_PER_NODE_MAX * len(self.rooms):
            half = len(self.log) // 2
            del self.log[:half]
            self.log_start += half
        return not touched

    def _reload_node(self, id: NodeId, view: StoreView) -> None:
        node, capacity = None if id in self._aside else view.node(id), self._by_id.get(id)
        if capacity is not None:
            self._unindex_node(capacity)
        if node is None:
            if capacity is not None:
                del self._by_id[id]
                self.rooms[capacity.index] = None
                self.log.append(capacity.index)
            return
        if capacity is None:
            capacity = self._by_id[id] = NodeCapacity(len(self.rooms), node, view.get_node_usage(id))
            self.rooms.append(capacity)
        else:
            capacity.load(node, view.get_node_usage(id))
        if is_ready(node):
            self.ready_count += 1
        if self._indexes:
            for index in self._indexes.values():
                index.add(capacity)
        self.log.append(capacity.index)

    def _unindex_node(self, capacity: NodeCapacity) -> None:
        """Remove the node's old state from the counts and indexes."""
        if is_ready(capacity.node):
            self.ready_count -= 1
        for index in self._indexes.values():
            index.remove(capacity)

    def find_candidate_indexes(self, requirements: NodeRequirements) -> list[int] | None:
        """Return the sorted indexes of the nodes that can satisfy the constraints, using the attribute indexes instead
        of scanning all nodes.

        Return None if no constraint narrows the choice, in which case any node may fit.
        """
        if requirements.stay is not None:
            return sorted(capacity.index for id in requirements.stay.nodes if (capacity := self.get(id)) is not None)
        for constraint in requirements.matcher.constraints:
            if constraint.negated:
                continue
            key = _get_index_key(constraint)
            if key is None:
                continue
            index = self._indexes.get(key)
            if index is None:
                if len(self._indexes) >= INDEXED_NODE_ATTRIBUTES_MAX:
                    continue
                index = self._indexes[key] = _NodeAttributeIndex(_make_attribute_getter(key))
                for capacity in self.iter_nodes():
                    index.add(capacity)
            return sorted(index.find_nodes(constraint.value))
        return None


class _NodeAttributeIndex:
    """An index of nodes by the case-insensitive value of one attribute."""

    def __init__(self, get_value: Callable[[Node], str]) -> None:
        self._read = get_value
        self._holders: dict[str, dict[int, None]] = {}

    def add(self, capacity: NodeCapacity) -> None:
        self._holders.setdefault(self._read(capacity.node).casefold(), {})[capacity.index] = None

    def remove(self, capacity: NodeCapacity) -> None:
        value = self._read(capacity.node).casefold()
        holders = self._holders[value]
        del holders[capacity.index]
        if not holders:
            del self._holders[value]

    def find_nodes(self, value: str) -> Iterable[int]:
        return self._holders.get(value.casefold(), ())


def _get_index_key(constraint: Constraint) -> str | None:
    if (label := constraint.node_label) is not None:
        return NODE_LABEL_PREFIX + label
    return key if (key := constraint.key.lower()) in ("node.id", "node.hostname") else None


def _make_attribute_getter(key: str) -> Callable[[Node], str]:
    if key == "node.id":
        return lambda node: node.id
    if key == "node.hostname":
        return lambda node: node.description.hostname
    name = key.removeprefix(NODE_LABEL_PREFIX)
    return lambda node: node.spec.labels.get(name, "")
