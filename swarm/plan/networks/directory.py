"""Tracks overlay networks on the leader: the nodes and tasks on each, and the deltas that each node has not yet received.

Pure. All state is derived from the stored services and tasks. A service keeps its name on its networks even while none
of its tasks is running. A task keeps its node on the network from ASSIGNED until it has terminated. Its names resolve
to it while it is an endpoint (`endpoints.py`). A task therefore loses its names before it is stopped. While a task has
addresses but is not an endpoint, it has an `UnlistedEntry`, whose names only its own service can resolve.

Each network keeps its entries ordered by last change, and each session stores only the version that its node has
received. A change therefore costs one entry plus a flag for each node on the network, a slow node costs only one
number, and nodes at the same version share one message object.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.model.addresses.published_ports import TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN, compute_node_network, compute_node_number_max
from swarm.model.dns_names import get_container_name
from swarm.model.health import ProbeStage
from swarm.model.ids import NO_NODE, NodeId, ServiceId, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, Node, Service, Task, TaskAddress, make_revision_key
from swarm.model.specs import Global, NetworkAttachment, ServiceSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.model.versions import compute_network_version
from swarm.plan.networks.endpoints import StrandedTasks, is_discoverable
from swarm.plan.networks.names import NetworkChange, NetworkEndpoint, NetworkPeer, UnlistedEntry
from swarm.plan.networks.stacks import belongs_to_stacks, find_stack
from swarm.plan.networks.versioned_table import VersionedTable

OBJECTS_PER_LOAD_BATCH = 400
"""The number of services and tasks that a new leader loads in one turn, which takes about 5 ms."""
SHORT_ID_LENGTH = 12
"""The length of the container ID prefix that engines use as the host name."""
SentVersions: TypeAlias = dict[str, int]
"""The version of each network's table that was last sent on a session, keyed by the network's store key."""
EntryOwner: TypeAlias = "TaskId | ServiceId | tuple[NodeId, str]"
"""The key of an object that contributes entries to the network tables. The key is one of the following:

- the ID of a service that uses networks
- the ID of a task of such a service, if the task is meant to run or has not terminated yet
- a node ID paired with the store key of an attachable network
- a node ID paired with `STANDALONE_CONTAINERS`, for the node's standalone containers
"""
STANDALONE_CONTAINERS = ""
NetworkEntry: TypeAlias = NetworkEndpoint | UnlistedEntry | NetworkPeer
OwnedEntries: TypeAlias = tuple[tuple[str, NetworkEntry], ...]
"""The entries of a task or service, each paired with the store key of its network."""


@define(eq=False)
class _NetworkRecords(VersionedTable[NetworkEntry, NetworkChange]):
    """The versioned table of one network's entries."""

    key: str = ""
    nodes: dict[NodeId, None] = field(factory=dict)
    """The nodes that have tasks on the network."""


def _build_network_change(name: str, entries: Sequence[NetworkEntry], removed_ids: tuple[str, ...]) -> NetworkChange:
    """Build a `NetworkChange` from the entries, leaving the node's address allocation (`place`) unset."""
    return NetworkChange(
        name,
        peers=tuple([line for line in entries if isinstance(line, NetworkPeer)]),
        entries=tuple([line for line in entries if isinstance(line, NetworkEndpoint)]),
        gone=removed_ids,
        unlisted=tuple([line for line in entries if isinstance(line, UnlistedEntry)]),
        has_all_holders=True,
    )


class NetworkDirectory:
    """The leader's view of all networks, kept in sync with the store.

    The caller passes in the IDs of changed objects, and sends deltas to the nodes that `pop_pending_nodes` returns.
    """

    def __init__(
        self, on_failure: Callable[[ServiceId, Exception | None], None] = lambda service_id, bug: None
    ) -> None:
        """Create an empty directory.

        When a service's spec cannot be processed, `on_failure` is called with the exception. When the spec can be
        processed again, `on_failure` is called with None.
        """
        self._report_failure = on_failure
        self._failed: set[ServiceId] = set()
        """The services whose spec could not be processed, and which therefore have no DNS names."""
        self._tables: dict[str, _NetworkRecords] = {}
        self._entries_by_owner: dict[EntryOwner, OwnedEntries] = {}
        self._networks_of: dict[NodeId, dict[str, None]] = {}
        self._pending_nodes: dict[NodeId, None] = {}
        self._touched: dict[str, None] = {}
        """The networks that have changed since their nodes were last marked as pending."""
        self._unread: list[ServiceId] = []
        self._unread_tasks: list[TaskId] = []
        """The tasks that remain to be loaded for the service that is currently being loaded."""
        self._version = 0
        self._stranded = StrandedTasks()

    # --- the store --------------------------------------------------------------------------------------------------
    def reset(self, view: StoreView) -> None:
        """Discard all state and start reloading it from the store. Sessions must be reset as well."""
        for table in (self._tables, self._entries_by_owner, self._networks_of, self._pending_nodes, self._touched):
            table.clear()
        services = {
            use.service_id: None for network in view.networks.all() for use in view.networks.get_consumers(network.name)
        }
        self._unread, self._unread_tasks = list(services), []
        self._stranded = StrandedTasks()
        for network in view.networks.all():
            self._update_attached_nodes(view, network.id)
        self._reload_standalone_containers(view)

    @property
    def is_loaded(self) -> bool:
        """True once all networks have been loaded after `reset`."""
        return not self._unread and not self._unread_tasks

    def load_batch(self, view: StoreView) -> bool:
        """Load one batch from the store and return True if more remains. Send nothing to nodes until loading is complete."""
        for _ in range(OBJECTS_PER_LOAD_BATCH):
            if not self._unread_tasks:
                if not self._unread:
                    return False
                service_id = self._unread.pop()
                self.update_service(view, service_id)
                self._unread_tasks = [task.id for task in view.tasks_of_service(service_id)]
                self._unread_tasks += [task.id for task in view.one_off_tasks_of(service_id)]
            else:
                self.update_task(view, self._unread_tasks.pop())
        return True

    def update_task(self, view: StoreView, task_id: TaskId) -> None:
        """Update the entries of a task that was created, changed or deleted. Costs a single lookup if no service uses a
        network.
        """
        if not self._entries_by_owner and not view.networks.all():
            return
        for changed_id in self._stranded.update(view, task_id):
            self._rebuild_task_entries(view, changed_id)

    def _rebuild_task_entries(self, view: StoreView, task_id: TaskId) -> None:
        task = view.task(task_id)
        self._set_entries(
            task_id,
            ()
            if task is None
            else self._build_entries_safely(task.service_id, lambda: _build_task_entries(view, task, self._stranded)),
        )

    def update_service(self, view: StoreView, service_id: ServiceId) -> None:
        """Update the entries of a service that was created, changed or deleted."""
        service = view.service(service_id)
        lines = (
            ()
            if service is None
            else self._build_entries_safely(service_id, lambda: _build_service_entries(view, service))
        )
        self._set_entries(service_id, lines)

    def _build_entries_safely(self, service_id: ServiceId, build_entries: Callable[[], OwnedEntries]) -> OwnedEntries:
        """Call `build_entries` and return its entries, or an empty tuple if it raises. This keeps one bad spec from
        breaking the DNS names of other services.
        """
        try:
            entries = build_entries()
        except Exception as bug:
            if service_id not in self._failed:
                self._failed.add(service_id)
                self._report_failure(service_id, bug)
            return ()
        if service_id in self._failed:
            self._failed.remove(service_id)
            self._report_failure(service_id, None)
        return entries

    def _set_entries(self, id: EntryOwner, entries: OwnedEntries) -> None:
        before = self._entries_by_owner.get(id, ())
        if entries == before:
            return
        # add before dropping, so that unchanged entries stay
        entries = tuple([self._add_entry(key, value) for key, value in entries])
        if entries:
            self._entries_by_owner[id] = entries
        else:
            del self._entries_by_owner[id]
        for key, value in before:
            self._drop_entry(key, value.id)

    def update_node(self, view: StoreView, before: Node | None, after: Node | None) -> None:
        """Update a node's own address and the names of its tasks, which depend on the node's state."""
        node = after if after is not None else before
        assert node is not None, "either the old or the new node must be given"
        for network in view.networks.get_attachable_networks():
            self._set_entries((node.id, network.id), () if after is None else _build_node_entries(network, after))
        self._set_entries(
            (node.id, STANDALONE_CONTAINERS), () if after is None else _build_standalone_entries(view, after)
        )
        if node.id not in self._networks_of:
            return
        # A node's address allocation is derived from its number, so it may have been waiting for one.
        if after is not None and after.number != (0 if before is None else before.number):
            self._pending_nodes[node.id] = None
        if before is None or after is None or _extract_node_network_state(before) != _extract_node_network_state(after):
            for task in view.tasks_of_node(node.id):
                self.update_task(view, task.id)

    def update_network(self, view: StoreView, network_key: str) -> None:
        """Handle the creation or removal of a network by resending the full state, including each node's address
        allocation.
        """
        self._update_attached_nodes(view, network_key)
        self._reload_standalone_containers(view)
        table = self._tables.get(network_key)
        if table is not None:
            self._version += 1
            table.force_full_resync(self._version)
            self._touched[network_key] = None

    def _reload_standalone_containers(self, view: StoreView) -> None:
        """Rebuild the entries for the standalone containers of all nodes."""
        for node in view.nodes():
            if node.description.guests:
                self._set_entries((node.id, STANDALONE_CONTAINERS), _build_standalone_entries(view, node))

    def _update_attached_nodes(self, view: StoreView, network_key: str) -> None:
        """Add all nodes to a new network if it is attachable, or remove them from a deleted one."""
        network = view.networks.find(network_key)
        if network is None or network.is_attachable:
            for node in view.nodes():
                self._set_entries((node.id, network_key), () if network is None else _build_node_entries(network, node))

    def _add_entry(self, network_key: str, value: NetworkEntry) -> tuple[str, NetworkEntry]:
        """Add an entry to a network's table. Return the interned key and value, so that all tasks can share the same
        objects.
        """
        self._version += 1
        table = self._tables.get(network_key)
        if table is None:
            table = self._tables[network_key] = _NetworkRecords(self._version, self._version, key=network_key)
        value = table.add(value.id, value, self._version)
        # The table's version advances only if the entry is new or has changed.
        if table.version == self._version:
            self._touched[network_key] = None
        if isinstance(value, NetworkPeer) and value.id not in table.nodes:
            table.nodes[value.id] = None
            self._networks_of.setdefault(value.id, {})[network_key] = None
        return table.key, value

    def _drop_entry(self, network_key: str, id: str) -> None:
        table = self._tables[network_key]
        self._version += 1
        value = table.drop(id, self._version)
        if value is None:
            return
        if isinstance(value, NetworkPeer):
            self._remove_node(table, network_key, value.id)
        self._touched[network_key] = None
        if table.is_empty:
            del self._tables[network_key]

    def _remove_node(self, table: _NetworkRecords, network_key: str, node_id: NodeId) -> None:
        del table.nodes[node_id]
        networks = self._networks_of[node_id]
        del networks[network_key]
        if not networks:
            del self._networks_of[node_id]
        self._pending_nodes[node_id] = None

    # --- the nodes --------------------------------------------------------------------------------------------------
    def pop_pending_nodes(self) -> Collection[NodeId]:
        """Return the nodes whose networks have changed since the last call."""
        for key in self._touched:
            table = self._tables.get(key)
            if table is not None:
                self._pending_nodes.update(table.nodes)
        self._touched.clear()
        due, self._pending_nodes = self._pending_nodes, {}
        return due

    def list_member_nodes(self, networks: Collection[str]) -> Collection[NodeId]:
        """Return the nodes that are on any of these networks."""
        tables = [self._tables[key] for key in networks if key in self._tables]
        return tables[0].nodes if len(tables) == 1 else {node_id: None for table in tables for node_id in table.nodes}

    def get_versions(self, networks: Collection[str]) -> tuple[int, ...]:
        """Return the current versions of these networks. A version changes with every update and is unique across networks."""
        return tuple([self._tables[key].version for key in networks if key in self._tables])

    def is_up_to_date(self, node_id: NodeId, sent_versions: SentVersions) -> bool:
        """Return True if the node has received the current state of all its networks."""
        return all(sent_versions.get(key) == self._tables[key].version for key in self._networks_of.get(node_id, ()))

    def build_deltas(
        self, view: StoreView, node_id: NodeId, sent_versions: SentVersions
    ) -> tuple[tuple[NetworkChange, ...], tuple[str, ...]]:
        """Return the network updates to send to a node, and the networks that the node has left.

        `sent_versions` holds the table versions last sent on the node's session, and is updated in place.
        """
        networks = self._networks_of.get(node_id)
        if not networks and not sent_versions:
            return (), ()
        changes = [self._build_delta(view, node_id, key, sent_versions) for key in networks or ()]
        detached = tuple([key for key in sent_versions if networks is None or key not in networks])
        for key in detached:
            del sent_versions[key]
        return tuple([change for change in changes if change is not None]), detached

    def _build_delta(
        self, view: StoreView, node_id: NodeId, network_key: str, sent_versions: SentVersions
    ) -> NetworkChange | None:
        table, sent_version = self._tables[network_key], sent_versions.get(network_key)
        if sent_version == table.version:
            return None
        network, node = view.networks.get_by_name(network_key), view.node(node_id)
        if network is None or node is None:
            return None
        if sent_version is not None and sent_version >= table.complete_since:
            sent_versions[network_key] = table.version
            return table.build_delta(sent_version, partial(_build_network_change, network.name))
        # The node is new to the network or too far behind for a delta: send the full state.
        node_network = compute_node_network(network, node.number)
        if node_network is None:
            return None  # the node will get its number soon
        sent_versions[network_key] = table.version
        return evolve(table.build_delta(None, partial(_build_network_change, network.name)), place=node_network)


def get_node_address(node: Node) -> str:
    """Return the host address at which other nodes reach this node.

    A manager advertises its address. For a worker, it is the source address of its agent's connection.
    """
    if node.manager is not None and node.manager.address:
        return node.manager.address.rpartition(":")[0].strip("[]")
    return node.status.address


def is_node_attached(network: Network, node: Node) -> bool:
    """Return True if the node is a member of the network even when it has no task on it."""
    needed = {NETWORK_PLUGIN, TUNNEL_PLUGIN} if network.is_encrypted else {NETWORK_PLUGIN}
    is_able = needed.issubset(node.description.plugins) and compute_network_version(network) <= node.description.version
    return network.is_attachable and is_able and 0 < node.number <= compute_node_number_max(network)


def _build_node_entries(network: Network, node: Node) -> OwnedEntries:
    return ((network.id, build_network_peer(node)),) if is_node_attached(network, node) else ()


def _build_standalone_entries(view: StoreView, node: Node) -> OwnedEntries:
    """Return the entries for a node's standalone containers. A node may only register addresses in its own range of a
    network.
    """
    lines: list[tuple[str, NetworkEntry]] = []
    for container in node.description.guests:
        network = view.networks.get_by_name(container.network)
        node_network = None if network is None else compute_node_network(network, node.number)
        if network is not None and node_network is not None and _is_in_subnet(container.address, node_network.range):
            address_ipv6 = (
                container.address_ipv6 if _is_in_subnet(container.address_ipv6, node_network.range_ipv6) else ""
            )
            entry = NetworkEndpoint(
                f"{node.id}/{container.id}",
                "",
                address=container.address,
                address_ipv6=address_ipv6,
                hosts=container.names,
            )
            is_down = node.status.state is NodeState.DOWN
            lines.append((network.id, UnlistedEntry(evolve(entry, hosts=())) if is_down else entry))
    return tuple(lines)


def _is_in_subnet(address: str, subnet: str) -> bool:
    try:
        return bool(address and subnet) and ip_address(address) in ip_network(subnet)
    except ValueError:
        return False


def build_network_peer(node: Node) -> NetworkPeer:
    """Return the entry that describes this node to the other nodes on its networks."""
    return NetworkPeer(
        node.id,
        get_node_address(node),
        node.number,
        keys=node.description.tunnel_keys,
        mtu=node.description.network_mtu,
    )


def _extract_node_network_state(node: Node) -> tuple[NetworkPeer, bool]:
    return build_network_peer(node), node.status.state is NodeState.DOWN


def _build_service_entries(view: StoreView, service: Service) -> OwnedEntries:
    spec, revision = service.spec, make_revision_key(service.id, service.revision)
    lines: list[tuple[str, NetworkEntry]] = []
    for use in spec.task.networks:
        key, entry = use.name.casefold(), _build_service_endpoint(view, revision, spec, use)
        lines.append((key, entry))
        if number := service.numbers.get(key):
            lines.append((key, evolve(entry, id=service.id, number=number)))
        if name := get_container_name(spec):
            lines.append((key, _build_container_name_entry(service, entry, name)))
    return tuple(lines)


def _build_container_name_entry(service: Service, entry: NetworkEndpoint, name: str) -> NetworkEndpoint:
    """Return the entry that carries a service's container name. A confined service offers the name to other stacks only
    where it could offer an alias.
    """
    is_own_name = "_" not in name or belongs_to_stacks(name, entry.owners)
    is_offered = service.spec.confinement is None or (bool(entry.owners) and is_own_name)
    return evolve(entry, id=f"{service.id}/name", container_name=name, is_container_name_offered=is_offered)


def _build_service_endpoint(
    view: StoreView, id: str, spec: ServiceSpec, attachment: NetworkAttachment
) -> NetworkEndpoint:
    """Return the service's entry on one network."""
    if spec.confinement is None:
        return NetworkEndpoint(id, spec.name, aliases=attachment.aliases, stack=find_stack(spec))
    stacks = spec.confinement.stacks
    owners = tuple(sorted(stacks)) if _is_own_network(view, attachment.name, stacks) else ()
    # An older node would resolve `aliases` for every client, so set them only where the stack cannot work without them.
    aliases = attachment.aliases if owners else ()
    return NetworkEndpoint(
        id, spec.name, aliases=aliases, stack=find_stack(spec), restricted_aliases=attachment.aliases, owners=owners
    )


def _is_own_network(view: StoreView, name: str, stacks: Collection[str]) -> bool:
    """Return whether the network belongs to the stacks of a confinement, and not to a foreign stack with their prefix."""
    # Only the label counts. A claim by name can arise later, and these entries would not be rebuilt then.
    network = view.networks.get_by_name(name)
    label = "" if network is None else network.labels.get(STACK_LABEL, "")
    return belongs_to_stacks(name, stacks) and not view.stacks.is_foreign(label, stacks)


def holds_addresses(task: Task, node: Node | None) -> bool:
    """Return True if the task's addresses on `node` count as in use.

    They are released when the task ends, or when the node is DOWN and the task is no longer meant to run.
    """
    return node is not None and task.is_on_node and (task.is_live or node.status.state is not NodeState.DOWN)


def _is_lost_for_clients(view: StoreView, task: Task) -> bool:
    """Return True for a global service's task or a member on a DOWN node. Such a task is never shut down, so its clients
    would wait for the node although the service's other tasks serve.
    """
    service, node = view.service(task.service_id), view.node(task.node_id)
    if service is None or node is None or node.status.state is not NodeState.DOWN:
        return False
    return isinstance(service.spec.mode, Global) or service.spec.members is not None


def _build_task_entries(view: StoreView, task: Task, stranded: StrandedTasks) -> OwnedEntries:
    is_placed = task.node_id != NO_NODE and task.is_on_node
    spec = view.spec_of(task) if is_placed or task.is_live else None
    if spec is None or not spec.task.networks:
        return ()
    node = view.node(task.node_id) if is_placed else None
    is_endpoint = is_discoverable(task, node) or stranded.is_endpoint(task)
    addresses = (
        {address.network.casefold(): address for address in task.status.addresses}
        if is_endpoint and task.one_off is None  # a one-off task has no DNS name
        else {}
    )
    lines: list[tuple[str, NetworkEntry]] = []
    for use in spec.task.networks:
        key = use.name.casefold()
        if task.is_live and task.one_off is None:
            lines.append(
                (key, _build_service_endpoint(view, make_revision_key(task.service_id, task.revision), spec, use))
            )
        if node is not None:
            lines.append((key, build_network_peer(node)))
        task_address = addresses.get(key)
        if task_address is not None and task_address.address:
            lines.append((key, _build_task_endpoint(view, task, spec, use, task_address)))
        elif node is not None and holds_addresses(task, node):
            others = _build_starting_entry(view, task, node, spec, use), _build_unlisted_entry(view, task, spec, use)
            lines += [(key, entry) for entry in others if entry is not None]
    return tuple(lines)


def _build_unlisted_entry(
    view: StoreView, task: Task, spec: ServiceSpec, attachment: NetworkAttachment
) -> UnlistedEntry | None:
    """Return the entry of a task that is not an endpoint, or None if it has no address yet."""
    addresses, network = task.status.addresses or task.status.starting_addresses, attachment.name.casefold()
    address = next((it for it in addresses if it.network.casefold() == network and it.address), None)
    if address is None:
        return None
    if task.one_off is not None:
        return UnlistedEntry(NetworkEndpoint(task.id, "", address=address.address, address_ipv6=address.address_ipv6))
    endpoint = _build_task_endpoint(view, task, spec, attachment, address)
    return UnlistedEntry(endpoint, is_stopping=not task.is_live, is_lost=_is_lost_for_clients(view, task))


def _build_starting_entry(
    view: StoreView, task: Task, node: Node, spec: ServiceSpec, attachment: NetworkAttachment
) -> NetworkEndpoint | None:
    """Return the entry of a task that is failing its health check, or None for any other task."""
    status, network = task.status, attachment.name.casefold()
    # The members of a database cluster may become unhealthy together, and need each other to recover.
    addresses = status.addresses if status.is_unhealthy else status.starting_addresses
    address = next((it for it in addresses if it.network.casefold() == network), None)
    is_failing = status.state is TaskState.STARTING or status.is_unhealthy
    is_starting = task.is_live and is_failing and node.status.state is not NodeState.DOWN
    if address is None or status.failed_probe is None or not is_starting or task.one_off is not None:
        return None
    return evolve(
        _build_service_endpoint(view, task.id, spec, attachment),
        slot=task.slot,
        starting_addresses=address.addresses,
        is_overdue=status.failed_probe.stage is ProbeStage.OVERDUE,
    )


def _build_task_endpoint(
    view: StoreView, task: Task, spec: ServiceSpec, attachment: NetworkAttachment, task_address: TaskAddress
) -> NetworkEndpoint:
    status, entry = task.status, _build_service_endpoint(view, task.id, spec, attachment)
    is_confined = spec.confinement is not None
    hostname = status.hostname if entry.owners or not is_confined else ""
    return evolve(
        entry,
        slot=task.slot,
        address=task_address.address,
        address_ipv6=task_address.address_ipv6,
        hosts=tuple([name for name in (status.handle[:SHORT_ID_LENGTH], hostname) if name]),
        restricted_hosts=(status.hostname,) if is_confined and status.hostname else (),
        node_id=NO_NODE if task.slot else task.node_id,
    )
