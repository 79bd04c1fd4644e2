"""All nodes as the scheduler sees them, updated one by one as events affect them.

Nodes have indexes in order of creation, the same under every leader. A claim only ever makes a node a worse choice,
which each pool notices when it examines the node. All other changes (an ended task, a changed label) go into the `log`,
which each pool reads from where it last stopped. So the cost of a change depends on the nodes that it affects, not on
their total number.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from operator import attrgetter

from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.placement.constraints import NODE_LABEL_PREFIX, Constraint
from swarm.model.store.view import StoreView
from swarm.plan.quarantine import about
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.filters import is_ready
from swarm.plan.scheduler.requirements import Need

LOG_MAX_PER_NODE = 4
"""Log entries per node above which the older half is dropped. A pool that had not read them yet is rebuilt."""
LOG_MIN = 10_000
INDEXED_KEYS_MAX = 64
"""Most attributes with an index of their own. Clusters pin services by a handful of labels."""

_id_of = attrgetter("id")


class Fleet:
    """The nodes, a log of their changes, and indexes that find the few nodes that a pinned service can use."""

    def __init__(self, aside: frozenset[str] = frozenset()) -> None:
        self._aside = aside
        """Unreadable nodes; they count as gone."""
        self.rooms: list[Room | None] = []
        """By node index; None for a node that is gone."""
        self.log: list[int] = []
        self.log_start = 0
        """Number of entries dropped from the front of the log."""
        self.ready_count = 0
        self._by_id: dict[NodeId, Room] = {}
        self._touched: dict[NodeId, None] = {}
        self._indexes: dict[str, _ValueIndex] = {}

    def __len__(self) -> int:
        return len(self._by_id)

    @property
    def log_end(self) -> int:
        """The position after the newest entry of the log."""
        return self.log_start + len(self.log)

    @property
    def is_behind(self) -> bool:
        """Whether `refresh` still has to read changed nodes."""
        return bool(self._touched)

    def get(self, id: NodeId) -> Room | None:
        """The node's room; None if there is no such node."""
        return self._by_id.get(id)

    def present(self) -> Iterable[Room]:
        """The rooms of all nodes, in order of their index."""
        return (room for room in self.rooms if room is not None)

    def touch(self, id: NodeId) -> None:
        """Mark a changed node, to be read again before the next placement."""
        self._touched[id] = None

    def touch_all(self, nodes: Iterable[Node]) -> None:
        """Mark all these nodes, to be read in this order."""
        self._touched.update(dict.fromkeys(map(_id_of, nodes)))

    def refresh(self, view: StoreView, nodes_max: int) -> bool:
        """Read up to `nodes_max` of the marked nodes. False when some are left for the next call."""
        touched = self._touched
        if not touched:
            return True
        for id in list(islice(touched, nodes_max)):
            del touched[id]
            with about(id):
                self._read(id, view)
        if len(self.log) > LOG_MIN + LOG_MAX_PER_NODE * len(self.rooms):
            half = len(self.log) // 2
            del self.log[:half]
            self.log_start += half
        return not touched

    def _read(self, id: NodeId, view: StoreView) -> None:
        node, room = None if id in self._aside else view.node(id), self._by_id.get(id)
        if room is not None:
            self._leave(room)
        if node is None:
            if room is not None:
                del self._by_id[id]
                self.rooms[room.index] = None
                self.log.append(room.index)
            return
        if room is None:
            room = self._by_id[id] = Room(len(self.rooms), node, view.usage(id))
            self.rooms.append(room)
        else:
            room.load(node, view.usage(id))
        if is_ready(node):
            self.ready_count += 1
        if self._indexes:
            for index in self._indexes.values():
                index.add(room)
        self.log.append(room.index)

    def _leave(self, room: Room) -> None:
        """Subtract the node's old state from counts and indexes."""
        if is_ready(room.node):
            self.ready_count -= 1
        for index in self._indexes.values():
            index.remove(room)

    def domain(self, need: Need) -> list[int] | None:
        """Indexes of the only nodes that can meet the constraints, in order, found without examining the others.

        None when no constraint narrows the choice: then any node may fit.
        """
        if need.stay is not None:
            return sorted(room.index for id in need.stay.nodes if (room := self.get(id)) is not None)
        for constraint in need.matcher.constraints:
            if constraint.negated:
                continue
            key = _index_key(constraint)
            if key is None:
                continue
            index = self._indexes.get(key)
            if index is None:
                if len(self._indexes) >= INDEXED_KEYS_MAX:
                    continue
                index = self._indexes[key] = _ValueIndex(_reader(key))
                for room in self.present():
                    index.add(room)
            return sorted(index.holders(constraint.value))
        return None


class _ValueIndex:
    """Nodes by their value of one attribute, ignoring case."""

    def __init__(self, read: Callable[[Node], str]) -> None:
        self._read = read
        self._holders: dict[str, dict[int, None]] = {}

    def add(self, room: Room) -> None:
        self._holders.setdefault(self._read(room.node).casefold(), {})[room.index] = None

    def remove(self, room: Room) -> None:
        value = self._read(room.node).casefold()
        holders = self._holders[value]
        del holders[room.index]
        if not holders:
            del self._holders[value]

    def holders(self, value: str) -> Iterable[int]:
        return self._holders.get(value.casefold(), ())


def _index_key(constraint: Constraint) -> str | None:
    if (label := constraint.node_label) is not None:
        return NODE_LABEL_PREFIX + label
    return key if (key := constraint.key.lower()) in ("node.id", "node.hostname") else None


def _reader(key: str) -> Callable[[Node], str]:
    if key == "node.id":
        return lambda node: node.id
    if key == "node.hostname":
        return lambda node: node.description.hostname
    name = key.removeprefix(NODE_LABEL_PREFIX)
    return lambda node: node.spec.labels.get(name, "")
