"""Numbers the nodes. A node's number determines its addresses on every network and on the mesh.

Nodes get numbers once the cluster has a network or a port on every node, each the lowest free one, since a small
network has addresses only for low numbers. A node keeps its number as long as it belongs to the cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from heapq import heappop, heappush

from attrs import evolve

from swarm.model.changes import Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId, NodeNumber
from swarm.model.objects import Node, Service
from swarm.model.published_ports import mesh_ports
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about


class Numbers:
    """The numbers in use, including those that are not committed yet."""

    def __init__(self, nodes: Iterable[Node], aside: Collection[str] = ()) -> None:
        self.aside = frozenset(aside)
        """Nodes that the planner has failed on."""
        self._given = {node.id: node.number for node in nodes if node.number}
        taken = set(self._given.values())
        self._highest = max(taken, default=0)
        self._free = [NodeNumber(number) for number in range(1, self._highest) if number not in taken]
        """A heap of the free numbers below the highest one ever given."""
        self.waiting: dict[NodeId, None] = {}
        """Nodes that get a number once something needs them."""

    def number_of(self, id: NodeId) -> NodeNumber:
        """The node's number. Assigns one if it has none."""
        if id not in self._given:
            if self._free:
                self._given[id] = heappop(self._free)
            else:
                self._highest += 1
                self._given[id] = NodeNumber(self._highest)
        return self._given[id]

    def forget(self, id: NodeId) -> None:
        """Free the number of a removed node."""
        self.waiting.pop(id, None)
        number = self._given.pop(id, None)
        if number is not None:
            heappush(self._free, number)


class NumbersPlanner:
    """The planner `numbers`. Its keys are ids of nodes without a number."""

    name = "numbers"
    slice_keys = 500
    """Nodes per plan: about 5 ms."""

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Numbers, Iterable[str]]:
        """Start with every node that has no number."""
        return Numbers(view.nodes(), aside), [node.id for node in view.nodes() if not node.number]

    def dirty(self, event: Event, memory: Numbers) -> Iterable[str]:
        """A new node, or all waiting ones once something needs numbers."""
        if event.kind is Kind.NODE:
            if event.after is None:
                memory.forget(NodeId(event.object.id))
            elif event.before is None:
                return (event.object.id,)
        elif memory.waiting and (
            (event.kind is Kind.NETWORK and event.after is not None)
            or (isinstance(event.after, Service) and mesh_ports(event.after.spec))
        ):
            return tuple(memory.waiting)
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Numbers, now: Instant, ids: Ids) -> Plan[Numbers]:
        """Number these nodes, each in its own group."""
        groups: list[Group] = []
        for key in keys:
            node = view.node(NodeId(key))
            if node is None or node.number or key in memory.aside:
                continue
            if not view.networks.all() and not view.published.services():
                memory.waiting[node.id] = None
                continue
            memory.waiting.pop(node.id, None)
            with about(node.id):
                groups.append((Update(evolve(node, number=memory.number_of(node.id))),))
        return Plan(memory=memory, groups=tuple(groups))
