"""Tracks the routing mesh on the leader: the entries for published ports, and the deltas that nodes have not yet received.

Pure. All state is derived from the stored services, tasks and nodes. As with DNS names, a task has an entry while it is
an endpoint (`plan/networks/endpoints.py`). A task therefore leaves the nftables maps before it is stopped. Every node
receives all entries. There are no entries unless a port is published on the mesh or a route has a hidden port.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.features import Feature
from swarm.model.ids import NO_NODE, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.published_ports import list_hidden_ports, list_ingress_ports, listens_on_node
from swarm.model.readiness import Readiness
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.networks.directory import get_node_address, holds_addresses
from swarm.plan.networks.endpoints import StrandedTasks, is_discoverable
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.networks.versioned_table import VersionedTable
from swarm.plan.published_ports.entries import (
    Backend,
    MeshChange,
    MeshEntry,
    PortMapping,
    PortPublisher,
    StoppingBackend,
    format_stopping_id,
)
from swarm.plan.published_ports.request_hold import compute_request_hold_s
from swarm.plan.published_ports.versions import is_stopping_gracefully, list_current_revisions

OBJECTS_PER_LOAD_BATCH = 400
"""The number of objects that a new leader loads in one turn, which takes about 5 ms."""


class MeshDirectory:
    """The leader's view of the routing mesh, kept in sync with the store.

    The caller passes in the IDs of changed objects. Whenever `poll_changed` returns True, the caller sends each node
    the message that `build_delta` returns.
    """

    def __init__(
        self, on_failure: Callable[[ServiceId, Exception | None], None] = lambda service_id, bug: None
    ) -> None:
        """Create an empty directory. `on_failure` is called with the exception if a service's spec cannot be processed."""
        self._report_failure = on_failure
        self._table: VersionedTable[MeshEntry, MeshChange] = VersionedTable(1, 1)
        self._consumers: set[str] = set()
        """The IDs of the tasks and services that have an entry."""
        self._peers: set[NodeId] = set()
        """The IDs of the nodes that have a routing mesh entry. The set is empty as long as no task or service has an entry.
        """
        self._kept_tasks: dict[TaskId, NodeId] = {}
        """The node of each task whose ports are listed in a DOWN node's `kept_ports`. A change to the task updates that
        list.
        """
        self._port = 0
        self._stranded = StrandedTasks()
        self._unread: list[ServiceId] = []
        self._unread_tasks: list[TaskId] = []
        self._unread_nodes: list[NodeId] = []
        self._sent = self._table.version
        """The table version at the last call to `poll_changed`."""

    # --- the store --------------------------------------------------------------------------------------------------
    def reset(self, view: StoreView) -> None:
        """Discard all state and start reloading it from the store. Sessions must be reset as well."""
        version = self._table.version + 1
        self._table = VersionedTable(version, version)
        self._consumers.clear()
        self._peers.clear()
        self._kept_tasks.clear()
        self._stranded = StrandedTasks()
        self._sent = version
        self._unread, self._unread_tasks, self._unread_nodes = list(view.published.get_ingress_services()), [], []

    def load_batch(self, view: StoreView) -> bool:
        """Load one batch from the store and return True if more remains. Send nothing to nodes until loading is complete."""
        for _ in range(OBJECTS_PER_LOAD_BATCH):
            if self._unread_tasks:
                self.update_task(view, self._unread_tasks.pop())
            elif self._unread_nodes:
                self._set_peer(view, view.node(self._unread_nodes.pop()))
            elif self._unread:
                service_id = self._unread.pop()
                self.update_service(view, service_id)
                self._unread_tasks = [task.id for task in view.tasks_of_service(service_id)]
            else:
                return False
        return True

    def set_vxlan_port(self, port: int) -> None:
        """Set the UDP port for traffic between nodes. 0 selects the default."""
        if port != self._port:
            self._port = port
            self._table.force_full_resync(self._table.version + 1)

    def update_service(self, view: StoreView, id: ServiceId) -> None:
        """Update the entry of a service that was created, changed or deleted."""
        service = view.service(id)
        self._set_entry(view, id, None if service is None else _build_publisher(view, service))

    def update_task(self, view: StoreView, id: TaskId) -> None:
        """Update the entry of a task that was created, changed or deleted. Costs a single lookup if no port is
        published on the mesh.
        """
        if not self._consumers and not view.published.get_ingress_services():
            return
        for changed_id in self._stranded.update(view, id):
            task = view.task(changed_id)
            backend = None if task is None else self._build_backend(view, task)
            stopping_id, is_live = format_stopping_id(changed_id), task is not None and task.is_live
            stopping = None if backend is None or is_live else StoppingBackend(stopping_id, backend)
            self._set_entry(view, stopping_id, stopping)
            self._set_entry(view, changed_id, backend if is_live else None)
        if (node_id := self._kept_tasks.pop(id, NO_NODE)) in self._peers:
            self._set_peer(view, view.node(node_id))
        if (task := view.task(id)) is not None:
            self._update_request_hold(view, task.service_id)

    def _update_request_hold(self, view: StoreView, id: ServiceId) -> None:
        service, line = view.service(id), self._table.lines.get(id)
        if service is not None and line is not None and isinstance(line.value, PortPublisher) and line.value.hidden:
            self._set_entry(view, id, evolve(line.value, request_hold_s=compute_request_hold_s(view, service)))

    def update_node(self, view: StoreView, before: Node | None, after: Node | None) -> None:
        """Update a node's entry and the entries of its tasks, which depend on the node's state."""
        node = after if after is not None else before
        assert node is not None, "either the old or the new node must be given"
        if not self._consumers or (
            before is not None and after is not None and _extract_mesh_state(before) == _extract_mesh_state(after)
        ):
            return
        if after is None:
            self._drop_peer(node.id)
        else:
            self._set_peer(view, after)
        for task in view.tasks_of_node(node.id):
            self.update_task(view, task.id)

    def _build_backend(self, view: StoreView, task: Task) -> Backend | None:
        node = None if task.node_id == NO_NODE else view.node(task.node_id)
        if node is None or not node.number or not _supports_mesh(node):
            return None
        if not (is_discoverable(task, node) or self._stranded.is_endpoint(task) or is_stopping_gracefully(view, task)):
            return None
        spec = view.spec_of(task)
        try:
            ports, hidden = ((), ()) if spec is None else _build_port_mappings(spec)
        except Exception as bug:  # one bad spec must not take down the other services' ports
            self._report_failure(task.service_id, bug)
            return None
        if not ports and not hidden:
            return None
        readiness = task.status.readiness or Readiness()
        unready = tuple([it.published for it in hidden if readiness.trial_since or it.target in readiness.closed_ports])
        address, revision = task.status.published_at, task.revision if hidden else 0
        return Backend(task.id, task.service_id, node.number, address, ports, hidden, unready, revision)

    def _set_entry(self, view: StoreView, id: str, entry: PortPublisher | Backend | StoppingBackend | None) -> None:
        """Replace the entry of a service or task, or remove it if `entry` is None."""
        existing = self._table.lines.get(id)
        if entry is None and id not in self._consumers:
            return
        if entry is not None and existing is not None and existing.value == entry:
            return
        if id in self._consumers:
            self._consumers.remove(id)
            self._table.drop(id, self._table.version + 1)
        if entry is not None:
            # Nodes have entries only while the mesh is in use: load them with the first consumer, and drop them with
            # the last.
            if not self._consumers and not self._peers:
                self._unread_nodes = [node.id for node in view.nodes()]
            self._consumers.add(id)
            self._table.add(id, entry, self._table.version + 1)
        elif not self._consumers:
            self._unread_nodes = []
            for node_id in sorted(self._peers):
                self._drop_peer(node_id)

    def _set_peer(self, view: StoreView, node: Node | None) -> None:
        if node is None:
            return
        existing, line = self._table.lines.get(node.id), _build_peer(node)
        if node.status.state is NodeState.DOWN:
            kept = _list_kept_ports(view, node)
            self._kept_tasks.update((task_id, node.id) for task_id, _ in kept)
            line = evolve(line, kept_ports=tuple(sorted({port for _, port in kept})))
        if existing is None or existing.value != line:
            self._drop_peer(node.id)
            self._peers.add(node.id)
            self._table.add(node.id, line, self._table.version + 1)

    def _drop_peer(self, id: NodeId) -> None:
        if id in self._peers:
            self._peers.remove(id)
            self._table.drop(id, self._table.version + 1)

    # --- the nodes --------------------------------------------------------------------------------------------------
    def poll_changed(self) -> bool:
        """Return True if anything has changed since the last call."""
        is_due = self._sent != self._table.version
        self._sent = self._table.version
        return is_due

    def build_delta(self, sent_version: int | None) -> tuple[MeshChange | None, int]:
        """Return the message for a node that has received version `sent_version`, and the node's version after that message.

        `sent_version` is None if the node has received nothing yet. The message is None if the node is up to date.
        """
        table = self._table
        if sent_version == table.version:
            return None, table.version
        # A node that is too far behind for a delta gets the full state.
        base_version = sent_version if sent_version is not None and sent_version >= table.complete_since else None
        return table.build_delta(
            base_version,
            lambda lines, removed_ids: _build_mesh_change(lines, removed_ids, self._port, is_full=base_version is None),
        ), table.version


def _build_mesh_change(
    entries: Sequence[MeshEntry], removed_ids: tuple[str, ...], port: int, *, is_full: bool
) -> MeshChange:
    return MeshChange(
        is_full,
        tuple([line for line in entries if isinstance(line, NetworkPeer)]),
        tuple([line for line in entries if isinstance(line, PortPublisher)]),
        tuple([line for line in entries if isinstance(line, Backend)]),
        removed_ids,
        port,
        tuple([line for line in entries if isinstance(line, StoppingBackend)]),
    )


def _build_publisher(view: StoreView, service: Service) -> PortPublisher | None:
    ports, hidden = _build_port_mappings(service.spec)
    if not ports and not hidden:
        return None
    publisher = PortPublisher(service.id, service.spec.name, ports, listens_on_node(service.spec), hidden)
    if not hidden:
        return publisher
    hold_s, revisions = compute_request_hold_s(view, service), list_current_revisions(view, service)
    return evolve(publisher, request_hold_s=hold_s, current_revisions=revisions)


def _build_port_mappings(spec: ServiceSpec) -> tuple[tuple[PortMapping, ...], tuple[PortMapping, ...]]:
    """Return the mappings of the service's published ports, and the mappings of its hidden ports."""
    published, hidden = (
        tuple([PortMapping(port.published, port.target, port.protocol) for port in ports])
        for ports in (list_ingress_ports(spec), list_hidden_ports(spec))
    )
    return published, hidden


def _list_kept_ports(view: StoreView, node: Node) -> list[tuple[TaskId, int]]:
    """Return a (task ID, published port) pair for each port of the node's tasks that still hold their addresses."""
    specs = {task.id: view.spec_of(task) for task in view.tasks_of_node(node.id) if holds_addresses(task, node)}
    return [(id, port.published) for id, spec in specs.items() if spec is not None for port in spec.ports]


def _supports_mesh(node: Node) -> bool:
    """Return True if other nodes can reach this node's tasks. A node can lose this capability, for example if it no
    longer runs as root.
    """
    return MESH_PLUGIN in node.description.plugins


def _extract_mesh_state(node: Node) -> tuple[NetworkPeer, bool, bool]:
    """Return the parts of a node's state that the mesh entries depend on."""
    return _build_peer(node), _supports_mesh(node), node.status.state is NodeState.DOWN


def _build_peer(node: Node) -> NetworkPeer:
    return NetworkPeer(
        node.id,
        get_node_address(node),
        node.number,
        node.status.state.is_unreachable,
        node.description.tunnel_keys,
        is_relay=node.description.version >= Feature.ROUTES and not _supports_mesh(node),
        mtu=node.description.network_mtu,
    )
