"""Assigns numbers to nodes. A node's number determines its addresses on every network and on the routing mesh.

Nodes are numbered once the cluster has a network or a port published on the routing mesh. Each gets the lowest free
number, because a small network has addresses only for low numbers. A node keeps its number for as long as it belongs to
the cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from heapq import heappop, heappush

from attrs import evolve

from swarm.model.changes import Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, NodeNumber
from swarm.model.objects import Node, Service
from swarm.model.published_ports import list_mesh_ports
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on


class NodeNumberAllocator:
    """An allocator of node numbers. It tracks the numbers in use, including assignments that are not committed yet."""

    def __init__(self, nodes: Iterable[Node], quarantined_ids: Collection[str] = ()) -> None:
        self.aside = frozenset(quarantined_ids)
        """The IDs of the nodes that are quarantined because they caused the planner to crash."""
        self._given = {node.id: node.number for node in nodes if node.number}
        used = set(self._given.values())
        self._highest = max(used, default=0)
        self._free = [NodeNumber(number) for number in range(1, self._highest) if number not in used]
        """A heap of the free numbers below the highest one ever assigned."""
        self.waiting: dict[NodeId, None] = {}
        """The nodes that will be numbered as soon as the cluster needs node numbers."""

    def allocate_number(self, id: NodeId) -> NodeNumber:
        """Return the node's number, allocating one if it has none."""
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


class NodeNumbersPlanner:
    """The `numbers` planner, which assigns node numbers. Its keys are the IDs of nodes without a number."""

    name = "numbers"
    slice_keys = 500
    """The maximum number of nodes processed per `plan` call. Processing this many takes about 5 ms."""

    def start(
        self, view: StoreView, quarantined_ids: Collection[str] = ()
    ) -> tuple[NodeNumberAllocator, Iterable[str]]:
        """Return the initial allocator and the IDs of all nodes that have no number."""
        return NodeNumberAllocator(view.nodes(), quarantined_ids), [node.id for node in view.nodes() if not node.number]

    def dirty(self, event: Event, memory: NodeNumberAllocator) -> Iterable[str]:
        """Return the IDs of the nodes to plan after this event: a newly created node, or all unnumbered nodes once the
        cluster needs node numbers.
        """
        if event.kind is Kind.NODE:
            if event.after is None:
                memory.forget(NodeId(event.object.id))
            elif event.before is None:
                return (event.object.id,)
        elif memory.waiting and (
            (event.kind is Kind.NETWORK and event.after is not None)
            or (isinstance(event.after, Service) and list_mesh_ports(event.after.spec))
        ):
            return tuple(memory.waiting)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: NodeNumberAllocator, now: Instant, ids: IdGenerator
    ) -> Plan[NodeNumberAllocator]:
        """Assign a number to each of these nodes, each in its own transaction."""
        groups: list[Transaction] = []
        for key in keys:
            node = view.node(NodeId(key))
            if node is None or node.number or key in memory.aside:
                continue
            if not view.networks.all() and not view.published.get_ingress_services():
                memory.waiting[node.id] = None
                continue
            memory.waiting.pop(node.id, None)
            with working_on(node.id):
                groups.append((Update(evolve(node, number=memory.allocate_number(node.id))),))
        return Plan(memory=memory, groups=tuple(groups))
