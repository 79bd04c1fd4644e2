"""What every node receives about published ports, and its table of them. Pure.

Nodes receive a line for each task that can be reached, and one for each service, which keeps its ports while none of
its tasks runs. The content of a node's packet tables follows from these lines alone.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TypeAlias

from attrs import frozen

from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.networks.names import NetworkPeer

PortKey: TypeAlias = tuple[Protocol, int]
"""A published port. On the mesh, it belongs to one service."""


@frozen(weakref_slot=False)
class PortMapping:
    """A published port, and the port that the task listens at."""

    published: int
    target: int
    protocol: Protocol = Protocol.TCP

    @property
    def key(self) -> PortKey:
        """The published port."""
        return self.protocol, self.published


@frozen(weakref_slot=False)
class Publisher:
    """A service with ports that are open on every node."""

    id: str
    """The service's id."""
    name: str
    ways: tuple[PortMapping, ...] = ()
    listens_on_node: bool = False
    """Its tasks open their target ports at their nodes' own addresses."""


@frozen(weakref_slot=False)
class Backend:
    """A running, healthy task that serves published ports and is not about to stop."""

    id: str
    """The task's id."""
    service: ServiceId
    """Its service's id."""
    node: NodeNumber
    address: str = ""
    """Where its own node reaches it. Empty for a task that listens at its node's addresses, as plain processes do."""
    ways: tuple[PortMapping, ...] = ()


Line: TypeAlias = NetworkPeer | Publisher | Backend


@frozen
class MeshChange:
    """What a node receives about the mesh: everything (`is_full`), or the changes since the last message."""

    is_full: bool = False
    nodes: tuple[NetworkPeer, ...] = ()
    """All nodes of the cluster, including the receiver."""
    publishers: tuple[Publisher, ...] = ()
    backends: tuple[Backend, ...] = ()
    gone: tuple[str, ...] = ()
    """Ids of removed lines of any kind."""
    port: int = 0
    """UDP port of the packets between nodes; 0 for the default."""


class MeshTable:
    """What a node knows about the mesh."""

    def __init__(self) -> None:
        self.has_full_state = False
        """Whether the managers have sent the complete state once."""
        self.port = VXLAN_PORT
        """UDP port of the packets between nodes."""
        self.peers: dict[str, NetworkPeer] = {}
        """By node id."""
        self._away: frozenset[NodeNumber] = frozenset()
        """Nodes that the managers do not hear from."""
        self._lines: dict[str, Publisher | Backend] = {}
        self._by_port: dict[PortKey, dict[str, Publisher | Backend]] = {}
        """The lines that name each port, by id."""
        self._to_reserve: frozenset[PortKey] | None = None
        """None when it has to be worked out again."""

    def knows(self, id: str) -> bool:
        """Whether there is a line for this service or task."""
        return id in self._lines

    def ports(self) -> Collection[PortKey]:
        return self._by_port.keys()

    def to_reserve(self) -> frozenset[PortKey]:
        """The ports that other programs of the node must not take. Without those that the service's own tasks open
        there."""
        if self._to_reserve is None:
            own = {
                (way.protocol, way.target)
                for line in self._lines.values()
                if isinstance(line, Publisher) and line.listens_on_node
                for way in line.ways
            }
            self._to_reserve = frozenset(self._by_port.keys() - own)
        return self._to_reserve

    def backends(self, port: PortKey) -> list[Backend]:
        """The tasks behind a port, sorted by id. Those on nodes that are away only if there are no others.

        During an update, old tasks may have a port that their service no longer publishes. Once another service has it,
        it leads to that one alone.
        """
        lines = self._by_port.get(port, {})
        holders = {id for id, line in lines.items() if isinstance(line, Publisher)}
        found = [
            line
            for _, line in sorted(lines.items())
            if isinstance(line, Backend) and (not holders or line.service in holders)
        ]
        return [backend for backend in found if backend.node not in self._away] or found

    def number_of(self, node_id: NodeId) -> NodeNumber:
        """The node's number. 0 while it has none."""
        peer = self.peers.get(node_id)
        return NodeNumber(0) if peer is None else peer.number

    def hosts(self) -> Mapping[NodeNumber, str]:
        """The host of each node that has a number and a known address."""
        return {peer.number: peer.address for peer in self.peers.values() if peer.number and peer.address}

    def take(self, change: MeshChange) -> set[PortKey]:
        """Apply a change. Returns the ports whose tasks may differ now."""
        touched: set[PortKey] = set()
        count = len(self._by_port)
        self.port = change.port or VXLAN_PORT
        if change.is_full:
            self.has_full_state = True
            touched.update(self._by_port)
            self.peers.clear()
            self._lines.clear()
            self._by_port.clear()
        away = self._away
        for id in change.gone:
            self.peers.pop(id, None)
            touched.update(self._forget(id))
        self.peers.update({peer.id: peer for peer in change.nodes})
        if change.is_full or change.nodes or change.gone:
            self._away = frozenset(peer.number for peer in self.peers.values() if peer.is_away)
        for node in away ^ self._away:
            touched.update(self._ports_of(node))
        lines: list[Publisher | Backend] = [*change.publishers, *change.backends]
        for line in lines:
            touched.update(self._forget(line.id))
            self._lines[line.id] = line
            for way in line.ways:
                touched.add(way.key)
                self._by_port.setdefault(way.key, {})[line.id] = line
        if change.is_full or change.publishers or len(self._by_port) != count:
            self._to_reserve = None
        return touched

    def _ports_of(self, node: NodeNumber) -> set[PortKey]:
        lines = [line for line in self._lines.values() if isinstance(line, Backend) and line.node == node]
        return {way.key for line in lines for way in line.ways}

    def _forget(self, id: str) -> list[PortKey]:
        line = self._lines.pop(id, None)
        keys = [] if line is None else [way.key for way in line.ways]
        for key in keys:
            lines = self._by_port.get(key, {})
            lines.pop(id, None)
            if not lines:
                self._by_port.pop(key, None)
        return keys
