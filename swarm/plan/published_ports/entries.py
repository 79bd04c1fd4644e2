"""Defines the published-port entries that every node receives, and the node's table of them. Pure.

Nodes receive one entry for each reachable task, and one for each service, so that a service keeps its ports while none
of its tasks is running. A node's nftables maps are derived from these entries alone.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Collection, Iterable, Mapping
from typing import Any, TypeAlias

from swarm.classes import frozen
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import PortProtocol
from swarm.plan.networks.names import NetworkPeer

PortKey: TypeAlias = tuple[PortProtocol, int]
"""The protocol and number of a published port. On the routing mesh, each such port belongs to exactly one service."""
NO_BACKEND_GRACE_S = 10.0
"""Seconds for which connections to a port without tasks wait for a new task. After that, they are refused."""


@frozen(weakref_slot=False)
class PortMapping:
    """A published port and the target port on which the task listens."""

    published: int
    target: int
    protocol: PortProtocol = PortProtocol.TCP

    @property
    def key(self) -> PortKey:
        """The protocol and number of the published port."""
        return self.protocol, self.published


@frozen(weakref_slot=False)
class PortPublisher:
    """A service that has published or hidden ports on the routing mesh."""

    id: str
    """The service ID."""
    name: str
    ways: tuple[PortMapping, ...] = ()
    listens_on_node: bool = False
    """True if the service's tasks bind their target ports on their node's own addresses."""
    hidden: tuple[PortMapping, ...] = ()
    """The hidden ports of the service's routes, which only the ingress proxies may reach. They are kept separate from
    the published ports in `ways`, because a node with an older version would open them to all clients.
    """
    request_hold_s: float = NO_BACKEND_GRACE_S
    """Seconds for which the proxies keep holding new requests after the service has lost its last task
    (`request_hold.py`). An older leader does not send this field, and an older node ignores it.
    """
    current_revisions: tuple[int, ...] = ()
    """The revisions that have the current version of a service with hidden ports (`versions.py`)."""

    @property
    def mappings(self) -> tuple[PortMapping, ...]:
        """The published ports, followed by the hidden ports."""
        return self.ways + self.hidden


@frozen(weakref_slot=False)
class Backend:
    """A running, healthy task that serves published ports and is not about to stop."""

    id: str
    """The task ID."""
    service: ServiceId
    """The ID of the task's service."""
    node: NodeNumber
    address: str = ""
    """The address at which the task is reachable from its own node. Empty if the task listens on the node's addresses,
    as plain processes do.
    """
    ways: tuple[PortMapping, ...] = ()
    hidden: tuple[PortMapping, ...] = ()
    """The hidden ports that the task serves, which only the ingress proxies may reach. They are kept separate from the
    published ports in `ways`, because a node with an older version would open them to all clients.
    """
    unready: tuple[int, ...] = ()
    """The numbers of the hidden ports on which the task is not ready."""
    revision: int = 0
    """The revision of a task that has hidden ports, and otherwise 0."""

    @property
    def mappings(self) -> tuple[PortMapping, ...]:
        """The published ports, followed by the hidden ports."""
        return self.ways + self.hidden


@frozen(weakref_slot=False)
class StoppingBackend:
    """A routed task that has been told to stop, but still runs. It gets only the connections that ask for it
    (`versions.py`), and those to a port whose route is gone. Older nodes ignore this entry.
    """

    id: str
    """An ID derived from the task's. It cannot be the same, because the change that adds this entry removes the task's
    own.
    """
    backend: Backend


MeshEntry: TypeAlias = NetworkPeer | PortPublisher | Backend | StoppingBackend


def format_stopping_id(task_id: str) -> str:
    """Return the ID of the task's `StoppingBackend` entry."""
    return f"{task_id}-stopping"


@frozen
class MeshChange:
    """A routing mesh update for a node: either the full state (`is_full`) or the delta since the last message."""

    is_full: bool = False
    nodes: tuple[NetworkPeer, ...] = ()
    """All nodes of the cluster, including the receiver."""
    publishers: tuple[PortPublisher, ...] = ()
    backends: tuple[Backend, ...] = ()
    gone: tuple[str, ...] = ()
    """The IDs of the services, tasks and nodes whose entries were removed."""
    port: int = 0
    """The UDP port for traffic between nodes, or 0 for the default."""
    stopping: tuple[StoppingBackend, ...] = ()


class MeshTable:
    """A node's local copy of the routing mesh state."""

    def __init__(self) -> None:
        self.has_full_state = False
        """True once the managers have sent the full state."""
        self.port = VXLAN_PORT
        """The UDP port for traffic between nodes."""
        self.peers: dict[str, NetworkPeer] = {}
        """The cluster's nodes, by node ID."""
        self._away: frozenset[NodeNumber] = frozenset()
        """The numbers of the nodes that have lost contact with the managers."""
        self._entries: dict[str, PortPublisher | Backend] = {}
        self._by_port: dict[PortKey, dict[str, PortPublisher | Backend]] = {}
        """The entries that refer to each port, by ID."""
        self._stopping: dict[str, Backend] = {}
        """The tasks of the `StoppingBackend` entries, by the entry's ID."""
        self._stopping_by_port: dict[PortKey, dict[str, Backend]] = {}
        self._to_reserve: frozenset[PortKey] | None = None
        """The cached result of `get_ports_to_reserve`, or None if it must be recomputed."""

    def has_entry(self, id: str) -> bool:
        """Return True if the table has an entry for this service or task."""
        return id in self._entries

    def find_backend(self, task_id: str) -> Backend | None:
        """Return the task's entry, or None if it has none."""
        entry = self._entries.get(task_id)
        return entry if isinstance(entry, Backend) else None

    def list_ports(self) -> Collection[PortKey]:
        """Return the ports of all services and tasks, including the hidden ports of stopping tasks."""
        return ChainMap[PortKey, Any](self._by_port, self._stopping_by_port).keys()

    def _get_port_entries(self, port: PortKey) -> Mapping[str, PortPublisher | Backend]:
        """Return the entries that decide where a port leads, by ID.

        A hidden port that no service or running task has any more leads to its stopping tasks. Its route may have moved
        to another service, which the proxies learn separately, and a request never changes its port.
        """
        return self._by_port.get(port) or self._stopping_by_port.get(port, {})

    def is_hidden(self, port: PortKey) -> bool:
        """Return True if the port is the hidden port of a route, which only the ingress proxies may reach.

        The entries of services decide. The entries of tasks, which may belong to older revisions, count only if no
        service has the port. If one service publishes the port and another uses it as a hidden port, it counts as
        published.
        """
        lines = self._get_port_entries(port).values()
        deciding = [line for line in lines if isinstance(line, PortPublisher)] or lines
        return bool(deciding) and all(_hides_port(line, port) for line in deciding)

    def get_ports_to_reserve(self) -> frozenset[PortKey]:
        """Return the published ports to reserve on this node so that other programs cannot bind them. Ports that a
        service's own tasks bind on the node are excluded, and so are hidden ports.
        """
        if self._to_reserve is None:
            local_ports = {
                (mapping.protocol, mapping.target)
                for line in self._entries.values()
                if isinstance(line, PortPublisher) and line.listens_on_node
                for mapping in line.mappings
            }
            self._to_reserve = frozenset(
                port for port in self._by_port.keys() - local_ports if not self.is_hidden(port)
            )
        return self._to_reserve

    def list_backends(self, port: PortKey) -> list[Backend]:
        """Return the tasks behind a port, sorted by ID. Tasks that are not ready, and after them tasks on unreachable
        nodes, are left out unless there are no others. A probe that fails wrongly therefore never takes a site down.

        During an update, old tasks may still have a port that their service no longer publishes. Once another service
        publishes that port, only the new service's tasks are returned. If the port is published, tasks that use the
        same number as the hidden port of a route are excluded, and vice versa.
        """
        is_hidden = self.is_hidden(port)
        lines = {id: line for id, line in self._get_port_entries(port).items() if _hides_port(line, port) is is_hidden}
        holders = {id for id, line in lines.items() if isinstance(line, PortPublisher)}
        backends = [
            line
            for _, line in sorted(lines.items())
            if isinstance(line, Backend) and (not holders or line.service in holders)
        ]
        backends = [backend for backend in backends if port[1] not in backend.unready] or backends
        return [backend for backend in backends if backend.node not in self._away] or backends

    def list_ready_backends(self, port: PortKey) -> list[Backend]:
        """Return the tasks behind a port that are ready and on reachable nodes."""
        return [it for it in self.list_backends(port) if port[1] not in it.unready and it.node not in self._away]

    def list_reachable_backends(self, port: PortKey) -> list[Backend]:
        """Return the tasks behind a hidden port that are on reachable nodes, whether or not they are ready."""
        lines = self._by_port.get(port, {}).values()
        return self._filter_reachable(port, [line for line in lines if isinstance(line, Backend)])

    def list_stopping_backends(self, port: PortKey) -> list[Backend]:
        """Return the stopping tasks behind a hidden port that are on reachable nodes."""
        return self._filter_reachable(port, self._stopping_by_port.get(port, {}).values())

    def _filter_reachable(self, port: PortKey, backends: Iterable[Backend]) -> list[Backend]:
        lines = self._by_port.get(port, {})
        usable = [it for it in backends if it.service in lines and _hides_port(it, port) and it.node not in self._away]
        return sorted(usable, key=lambda backend: backend.id)

    def get_current_revisions(self, port: PortKey) -> tuple[int, ...]:
        """Return the revisions that have the current version of a hidden port's service."""
        lines = self._by_port.get(port, {}).values()
        return next((line.current_revisions for line in lines if isinstance(line, PortPublisher)), ())

    def is_stopping(self, task_id: str) -> bool:
        """Return True if the task has a `StoppingBackend` entry."""
        return format_stopping_id(task_id) in self._stopping

    def has_only_unreachable_backends(self, port: PortKey) -> bool:
        """Return True if the port leads to tasks, and all of their nodes have lost contact with the managers."""
        backends = self.list_backends(port) if self._away else []
        return bool(backends) and all(backend.node in self._away for backend in backends)

    def get_request_hold_s(self, port: PortKey) -> float:
        """Return the number of seconds for which a hidden port's new requests are held if no task serves them."""
        lines = self._by_port.get(port, {}).values()
        return next((line.request_hold_s for line in lines if isinstance(line, PortPublisher)), NO_BACKEND_GRACE_S)

    def is_withdrawn(self, port: PortKey, service_id: ServiceId) -> bool:
        """Return True if the service is known not to have the port. Its older tasks may still have it."""
        return self.has_full_state and service_id not in self._by_port.get(port, {})

    def is_unserved(self, port: PortKey) -> bool:
        """Return True if a service has the port, but no task to serve it."""
        lines = self._by_port.get(port, {}).values()
        return bool(lines) and all(isinstance(line, PortPublisher) for line in lines)

    def get_node_number(self, node_id: NodeId) -> NodeNumber:
        """Return the node's number, or 0 if it does not have one yet."""
        peer = self.peers.get(node_id)
        return NodeNumber(0) if peer is None else peer.number

    def get_node_hosts(self) -> Mapping[NodeNumber, str]:
        """Return the host address of each node that has a number and a known address."""
        return {peer.number: peer.address for peer in self.peers.values() if peer.number and peer.address}

    def list_relay_nodes(self) -> list[NodeNumber]:
        """Return the numbers of the nodes that cannot join the routing mesh and use a userspace relay instead."""
        return [peer.number for peer in self.peers.values() if peer.is_relay]

    def apply_change(self, change: MeshChange) -> set[PortKey]:
        """Apply an update from the managers, and return the ports whose backends may have changed."""
        touched: set[PortKey] = set()
        count = len(self._by_port)
        self.port = change.port or VXLAN_PORT
        if change.is_full:
            self.has_full_state = True
            touched.update(self.list_ports())
            self.peers.clear()
            self._entries.clear()
            self._by_port.clear()
            self._stopping.clear()
            self._stopping_by_port.clear()
        away = self._away
        for id in change.gone:
            self.peers.pop(id, None)
            touched.update(self._remove_entry(id))
        self.peers.update({peer.id: peer for peer in change.nodes})
        if change.is_full or change.nodes or change.gone:
            self._away = frozenset(peer.number for peer in self.peers.values() if peer.is_away)
        # A node that became reachable or unreachable changes the backends of every port that it serves.
        for node in away ^ self._away:
            touched.update(self._find_node_ports(node))
        lines: list[PortPublisher | Backend] = [*change.publishers, *change.backends]
        for line in lines:
            touched.update(self._remove_entry(line.id))
            self._entries[line.id] = line
            for mapping in line.mappings:
                touched.add(mapping.key)
                self._by_port.setdefault(mapping.key, {})[line.id] = line
        for entry in change.stopping:
            touched.update(self._remove_entry(entry.id))
            self._stopping[entry.id] = entry.backend
            for mapping in entry.backend.hidden:
                touched.add(mapping.key)
                self._stopping_by_port.setdefault(mapping.key, {})[entry.id] = entry.backend
        if change.is_full or change.publishers or len(self._by_port) != count:
            self._to_reserve = None
        return touched

    def _find_node_ports(self, node: NodeNumber) -> set[PortKey]:
        lines = [line for line in self._entries.values() if isinstance(line, Backend) and line.node == node]
        lines += [line for line in self._stopping.values() if line.node == node]
        return {mapping.key for line in lines for mapping in line.mappings}

    def _remove_entry(self, id: str) -> list[PortKey]:
        if id in self._stopping:
            return self._remove_stopping_entry(id)
        line = self._entries.pop(id, None)
        keys = [] if line is None else [mapping.key for mapping in line.mappings]
        for key in keys:
            lines = self._by_port.get(key, {})
            lines.pop(id, None)
            if not lines:
                self._by_port.pop(key, None)
            elif not any(isinstance(other, PortPublisher) for other in lines.values()):
                self._to_reserve = None  # the remaining tasks now decide whether the port is hidden
        return keys

    def _remove_stopping_entry(self, id: str) -> list[PortKey]:
        keys = [mapping.key for mapping in self._stopping.pop(id).hidden]
        for key in set(keys):
            del self._stopping_by_port[key][id]
            if not self._stopping_by_port[key]:
                del self._stopping_by_port[key]
        return keys


def _hides_port(line: PortPublisher | Backend, port: PortKey) -> bool:
    return any(mapping.key == port for mapping in line.hidden)
