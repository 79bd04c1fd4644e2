"""The leader's directory of the mesh: the lines of published ports, and the changes that nodes have yet to receive.

Pure. Everything follows from the stored services, tasks and nodes. A task has a line while it runs, should keep
running, and its node is not DOWN, as with names. So a task leaves the packet tables before it is stopped. Every node
receives all lines. There are none while no port is published on every node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.ids import NO_NODE, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.published_ports import listens_on_node, mesh_ports
from swarm.model.specs import Port
from swarm.model.store.view import StoreView
from swarm.plan.networks.directory import address_of, is_found
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.networks.versioned_table import Roll
from swarm.plan.published_ports.entries import Backend, Line, MeshChange, PortMapping, Publisher

READ_A_TURN = 400
"""Objects that a new leader reads in one turn: about 5 ms."""


class MeshDirectory:
    """Follows the store. Its owner reports the ids of changed objects, and sends `news` to all nodes when it is
    `due`."""

    def __init__(self, failed: Callable[[ServiceId, Exception | None], None] = lambda service_id, bug: None) -> None:
        """`failed` is called with the exception if a spec cannot be read."""
        self._tell_failed = failed
        self._roll: Roll[Line, MeshChange] = Roll(1, 1)
        self._users: set[str] = set()
        """Tasks and services with a line."""
        self._peers: set[NodeId] = set()
        """Nodes with a line. Empty while there are no users."""
        self._port = 0
        self._unread: list[ServiceId] = []
        self._unread_tasks: list[TaskId] = []
        self._unread_nodes: list[NodeId] = []
        self._sent = self._roll.version
        """The version of the last `due`."""

    # --- the store --------------------------------------------------------------------------------------------------
    def start_over(self, view: StoreView) -> None:
        """Forget everything, and read the store again. Sessions must start over as well."""
        version = self._roll.version + 1
        self._roll = Roll(version, version)
        self._users.clear()
        self._peers.clear()
        self._sent = version
        self._unread, self._unread_tasks, self._unread_nodes = list(view.published.services()), [], []

    def read_on(self, view: StoreView) -> bool:
        """Read one batch. Returns whether more is left; no node may receive anything before all is read."""
        for _ in range(READ_A_TURN):
            if self._unread_tasks:
                self.task_changed(view, self._unread_tasks.pop())
            elif self._unread_nodes:
                self._set_peer(view.node(self._unread_nodes.pop()))
            elif self._unread:
                service_id = self._unread.pop()
                self.service_changed(view, service_id)
                self._unread_tasks = [task.id for task in view.tasks_of_service(service_id)]
            else:
                return False
        return True

    def port_is(self, port: int) -> None:
        """Set the UDP port of the packets between nodes. 0 for the default."""
        if port != self._port:
            self._port = port
            self._roll.tell_all_again(self._roll.version + 1)

    def service_changed(self, view: StoreView, id: ServiceId) -> None:
        """Update a service that was created, changed or deleted."""
        service = view.service(id)
        self._set(view, id, None if service is None else _publisher(service))

    def task_changed(self, view: StoreView, id: TaskId) -> None:
        """Update a task that was created, changed or deleted. Costs one look-up while no port is published on every
        node."""
        if not self._users and not view.published.services():
            return
        task = view.task(id)
        self._set(view, id, None if task is None else self._backend(view, task))

    def node_changed(self, view: StoreView, before: Node | None, after: Node | None) -> None:
        """Update a node's own line, and those of its tasks, which depend on its state."""
        node = after if after is not None else before
        assert node is not None, "a change has at least one side"
        if not self._users or (before is not None and after is not None and _shown_of(before) == _shown_of(after)):
            return
        if after is None:
            self._drop_peer(node.id)
        else:
            self._set_peer(after)
        for task in view.tasks_of_node(node.id):
            self.task_changed(view, task.id)

    def _backend(self, view: StoreView, task: Task) -> Backend | None:
        node = None if task.node_id == NO_NODE else view.node(task.node_id)
        if node is None or not node.number or not _is_reached(node) or not is_found(task, node):
            return None
        spec = view.spec_of(task)
        try:
            ports = () if spec is None else mesh_ports(spec)
        except Exception as bug:  # so that all other services keep their ports
            self._tell_failed(task.service_id, bug)
            return None
        if not ports:
            return None
        return Backend(task.id, task.service_id, node.number, task.status.published_at, _ways(ports))

    def _set(self, view: StoreView, id: str, line: Publisher | Backend | None) -> None:
        """Replace the line of a service or task."""
        known = self._roll.lines.get(id)
        if line is None and id not in self._users:
            return
        if line is not None and known is not None and known.value == line:
            return
        if id in self._users:
            self._users.remove(id)
            self._roll.drop(id, self._roll.version + 1)
        if line is not None:
            if not self._users and not self._peers:
                self._unread_nodes = [node.id for node in view.nodes()]
            self._users.add(id)
            self._roll.add(id, line, self._roll.version + 1)
        elif not self._users:
            self._unread_nodes = []
            for node_id in tuple(self._peers):
                self._drop_peer(node_id)

    def _set_peer(self, node: Node | None) -> None:
        if node is None:
            return
        known, line = self._roll.lines.get(node.id), _peer(node)
        if known is None or known.value != line:
            self._drop_peer(node.id)
            self._peers.add(node.id)
            self._roll.add(node.id, line, self._roll.version + 1)

    def _drop_peer(self, id: NodeId) -> None:
        if id in self._peers:
            self._peers.remove(id)
            self._roll.drop(id, self._roll.version + 1)

    # --- the nodes --------------------------------------------------------------------------------------------------
    def due(self) -> bool:
        """Whether anything has changed since the last call."""
        is_due = self._sent != self._roll.version
        self._sent = self._roll.version
        return is_due

    def news(self, sent: int | None) -> tuple[MeshChange | None, int]:
        """What to send to a node that has received version `sent` (None: nothing yet), and its version afterwards."""
        roll = self._roll
        if sent == roll.version:
            return None, roll.version
        known = sent if sent is not None and sent >= roll.complete_since else None
        return roll.news(
            known, lambda lines, gone: _message(lines, gone, self._port, is_full=known is None)
        ), roll.version


def _message(lines: Sequence[Line], gone: tuple[str, ...], port: int, *, is_full: bool) -> MeshChange:
    return MeshChange(
        is_full,
        tuple([line for line in lines if isinstance(line, NetworkPeer)]),
        tuple([line for line in lines if isinstance(line, Publisher)]),
        tuple([line for line in lines if isinstance(line, Backend)]),
        gone,
        port,
    )


def _publisher(service: Service) -> Publisher | None:
    ports = mesh_ports(service.spec)
    if not ports:
        return None
    return Publisher(service.id, service.spec.name, _ways(ports), listens_on_node(service.spec))


def _ways(ports: Sequence[Port]) -> tuple[PortMapping, ...]:
    return tuple([PortMapping(port.published, port.target, port.protocol) for port in ports])


def _is_reached(node: Node) -> bool:
    """Whether other nodes reach tasks there. A node may lose that, as when it no longer runs as root."""
    return MESH_PLUGIN in node.description.plugins


def _shown_of(node: Node) -> tuple[NetworkPeer, bool]:
    """Everything of the node that the lines depend on."""
    return _peer(node), _is_reached(node)


def _peer(node: Node) -> NetworkPeer:
    return NetworkPeer(node.id, address_of(node), node.number, node.status.state.is_away, node.description.tunnel_keys)
