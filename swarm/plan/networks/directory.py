"""The leader's directory of networks: the nodes and tasks on each, and the changes that each node has yet to receive.

Pure. Everything here follows from the stored services and tasks. A service has its name on its networks even while none
of its tasks runs. A task keeps its node on the network from ASSIGNED until it has ended. Its names lead to it while it
runs, should keep running, and its node is not DOWN. So a task loses its names before it is stopped.

Each network keeps its lines in the order of their last change, and each session keeps only the version that its node
has received. So a change costs one line and a mark for each node on the network, a slow node only costs one number, and
nodes with the same version share one message object.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.model.addresses.published_ports import TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN, number_max, place_of
from swarm.model.ids import NO_NODE, NodeId, ServiceId, TaskId
from swarm.model.objects import Network, Node, Service, Task, TaskAddress, revision_key
from swarm.model.specs import NetworkUse, ServiceSpec
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.versions import network_version
from swarm.plan.networks.names import Endpoint, NetworkChange, NetworkPeer
from swarm.plan.networks.stacks import belongs_to_stacks, find_stack
from swarm.plan.networks.versioned_table import Roll

TASKS_A_TURN = 400
"""Services and tasks that a new leader reads in one turn: about 5 ms."""
SHORT_ID_LENGTH = 12
"""Characters of a container's id that engines use as its host name."""
SentVersions: TypeAlias = dict[str, int]
"""What a session has received: the store key of each network, and the `Roll.version` of the last change sent."""
Share: TypeAlias = "TaskId | ServiceId | tuple[NodeId, str]"
"""What has lines: a service on networks, a task of it that is wanted or has not ended, a node on an attachable network, with
its store key, or a node's guests, with `GUESTS`."""
GUESTS = ""
Lines: TypeAlias = tuple[tuple[str, "Endpoint | NetworkPeer"], ...]
"""A task's or service's lines, each with the store key of its network."""


@define(eq=False)
class _Network(Roll["Endpoint | NetworkPeer", NetworkChange]):
    """One network's lines."""

    key: str = ""
    nodes: dict[NodeId, None] = field(factory=dict)
    """Nodes that have tasks on the network."""


def _message(name: str, lines: Sequence[Endpoint | NetworkPeer], gone: tuple[str, ...]) -> NetworkChange:
    """Without the node's place on the network."""
    return NetworkChange(
        name,
        peers=tuple([line for line in lines if isinstance(line, NetworkPeer)]),
        entries=tuple([line for line in lines if isinstance(line, Endpoint)]),
        gone=gone,
    )


class Directory:
    """Follows the store.

    Its owner reports the ids of changed objects, and sends news to the nodes that `due` returns.
    """

    def __init__(self, failed: Callable[[ServiceId, Exception | None], None] = lambda service_id, bug: None) -> None:
        """`failed` is called with the bug when a spec cannot be read, and with None once it can be read again."""
        self._tell_failed = failed
        self._failed: set[ServiceId] = set()
        """Services that could not be read, and so have no names."""
        self._rolls: dict[str, _Network] = {}
        self._shares: dict[Share, Lines] = {}
        self._networks_of: dict[NodeId, dict[str, None]] = {}
        self._due: dict[NodeId, None] = {}
        self._touched: dict[str, None] = {}
        """Networks that changed since their nodes were last marked as due."""
        self._unread: list[ServiceId] = []
        self._unread_tasks: list[TaskId] = []
        """Unread tasks of the service that is being read."""
        self._version = 0

    # --- the store --------------------------------------------------------------------------------------------------
    def start_over(self, view: StoreView) -> None:
        """Forget everything, and read the store again. Sessions must start over as well."""
        for table in (self._rolls, self._shares, self._networks_of, self._due, self._touched):
            table.clear()
        services = {use.service_id: None for it in view.networks.all() for use in view.networks.users(it.name)}
        self._unread, self._unread_tasks = list(services), []
        for network in view.networks.all():
            self._attach(view, network.id)
        self._name_guests(view)

    @property
    def is_read(self) -> bool:
        """Whether all networks are known after `start_over`."""
        return not self._unread and not self._unread_tasks

    def read_on(self, view: StoreView) -> bool:
        """Read one batch. Returns whether more is left; no node may receive anything before all is read."""
        for _ in range(TASKS_A_TURN):
            if not self._unread_tasks:
                if not self._unread:
                    return False
                service_id = self._unread.pop()
                self.service_changed(view, service_id)
                self._unread_tasks = [task.id for task in view.tasks_of_service(service_id)]
            else:
                self.task_changed(view, self._unread_tasks.pop())
        return True

    def task_changed(self, view: StoreView, task_id: TaskId) -> None:
        """Update a task that was created, changed or deleted. Costs one look-up while no service uses a network."""
        if not self._shares and not view.networks.all():
            return
        task = view.task(task_id)
        self._set_share(task_id, () if task is None else self._lines(task.service_id, lambda: _share(view, task)))

    def service_changed(self, view: StoreView, service_id: ServiceId) -> None:
        """Update a service that was created, changed or deleted."""
        service = view.service(service_id)
        lines = () if service is None else self._lines(service_id, lambda: _share_of_service(service))
        self._set_share(service_id, lines)

    def _lines(self, service_id: ServiceId, read: Callable[[], Lines]) -> Lines:
        """The lines of a service or task, or none if its spec cannot be read, so that all other services keep their
        names."""
        try:
            found = read()
        except Exception as bug:
            if service_id not in self._failed:
                self._failed.add(service_id)
                self._tell_failed(service_id, bug)
            return ()
        if service_id in self._failed:
            self._failed.remove(service_id)
            self._tell_failed(service_id, None)
        return found

    def _set_share(self, id: Share, after: Lines) -> None:
        before = self._shares.get(id, ())
        if after == before:
            return
        after = tuple([self._add(key, value) for key, value in after])  # add first: common lines stay
        if after:
            self._shares[id] = after
        else:
            del self._shares[id]
        for key, value in before:
            self._drop(key, value.id)

    def node_changed(self, view: StoreView, before: Node | None, after: Node | None) -> None:
        """Update the names of a node's tasks, which depend on its state, and its own address."""
        node = after if after is not None else before
        assert node is not None, "a change has at least one side"
        for network in view.networks.attachable():
            self._set_share((node.id, network.id), () if after is None else _share_of_node(network, after))
        self._set_share((node.id, GUESTS), () if after is None else _share_of_guests(view, after))
        if node.id not in self._networks_of:
            return
        if after is not None and after.number != (0 if before is None else before.number):
            self._due[node.id] = None
        if before is None or after is None or _counts(before) != _counts(after):
            for task in view.tasks_of_node(node.id):
                self.task_changed(view, task.id)

    def network_changed(self, view: StoreView, key: str) -> None:
        """A network of that name was created or removed: send its nodes their place on it again."""
        self._attach(view, key)
        self._name_guests(view)
        roll = self._rolls.get(key)
        if roll is not None:
            self._version += 1
            roll.tell_all_again(self._version)
            self._touched[key] = None

    def _name_guests(self, view: StoreView) -> None:
        """Read the guests of all nodes again."""
        for node in view.nodes():
            if node.description.guests:
                self._set_share((node.id, GUESTS), _share_of_guests(view, node))

    def _attach(self, view: StoreView, key: str) -> None:
        """Put all nodes on a new network if it is attachable, or take them off a removed one."""
        network = view.networks.find(key)
        if network is None or network.is_attachable:
            for node in view.nodes():
                self._set_share((node.id, key), () if network is None else _share_of_node(network, node))

    def _add(self, key: str, value: Endpoint | NetworkPeer) -> tuple[str, Endpoint | NetworkPeer]:
        """Add a line, and return the key and value objects that all tasks share."""
        self._version += 1
        roll = self._rolls.get(key)
        if roll is None:
            roll = self._rolls[key] = _Network(self._version, self._version, key=key)
        value = roll.add(value.id, value, self._version)
        if roll.version == self._version:
            self._touched[key] = None
        if isinstance(value, NetworkPeer) and value.id not in roll.nodes:
            roll.nodes[value.id] = None
            self._networks_of.setdefault(value.id, {})[key] = None
        return roll.key, value

    def _drop(self, key: str, id: str) -> None:
        roll = self._rolls[key]
        self._version += 1
        value = roll.drop(id, self._version)
        if value is None:
            return
        if isinstance(value, NetworkPeer):
            self._leave(roll, key, value.id)
        self._touched[key] = None
        if roll.is_empty:
            del self._rolls[key]

    def _leave(self, roll: _Network, key: str, node_id: NodeId) -> None:
        del roll.nodes[node_id]
        networks = self._networks_of[node_id]
        del networks[key]
        if not networks:
            del self._networks_of[node_id]
        self._due[node_id] = None

    # --- the nodes --------------------------------------------------------------------------------------------------
    def due(self) -> Collection[NodeId]:
        """The nodes with news since the last call."""
        for key in self._touched:
            roll = self._rolls.get(key)
            if roll is not None:
                self._due.update(roll.nodes)
        self._touched.clear()
        due, self._due = self._due, {}
        return due

    def nodes_on(self, networks: Collection[str]) -> Collection[NodeId]:
        """The nodes on any of these networks."""
        rolls = [self._rolls[key] for key in networks if key in self._rolls]
        return rolls[0].nodes if len(rolls) == 1 else {node_id: None for roll in rolls for node_id in roll.nodes}

    def versions(self, networks: Collection[str]) -> tuple[int, ...]:
        """Numbers that change with each change of these networks. No two networks have the same."""
        return tuple([self._rolls[key].version for key in networks if key in self._rolls])

    def has_all(self, node_id: NodeId, sent: SentVersions) -> bool:
        """Whether a node has received the present state of all its networks."""
        return all(sent.get(key) == self._rolls[key].version for key in self._networks_of.get(node_id, ()))

    def news(
        self, view: StoreView, node_id: NodeId, sent: SentVersions
    ) -> tuple[tuple[NetworkChange, ...], tuple[str, ...]]:
        """The changes to send to a node, and the networks that it has left. Updates `sent`, the session's versions."""
        networks = self._networks_of.get(node_id)
        if not networks and not sent:
            return (), ()
        changes = [self._changes(view, node_id, key, sent) for key in networks or ()]
        left = tuple([key for key in sent if networks is None or key not in networks])
        for key in left:
            del sent[key]
        return tuple([change for change in changes if change is not None]), left

    def _changes(self, view: StoreView, node_id: NodeId, key: str, sent: SentVersions) -> NetworkChange | None:
        roll, known = self._rolls[key], sent.get(key)
        if known == roll.version:
            return None
        network, node = view.networks.named(key), view.node(node_id)
        if network is None or node is None:
            return None
        if known is not None and known >= roll.complete_since:
            sent[key] = roll.version
            return roll.news(known, partial(_message, network.name))
        place = place_of(network, node.number)
        if place is None:
            return None  # the node will get its number soon
        sent[key] = roll.version
        return evolve(roll.news(None, partial(_message, network.name)), place=place)


def address_of(node: Node) -> str:
    """The host at which other nodes reach this one.

    A manager advertises it; for a worker it is the source address of its agent's connection.
    """
    if node.manager is not None and node.manager.address:
        return node.manager.address.rpartition(":")[0].strip("[]")
    return node.status.address


def is_found(task: Task, node: Node | None) -> bool:
    """Whether names lead to this task. `node` is the task's node."""
    return node is not None and node.status.state is not NodeState.DOWN and task.is_up


def is_attached(network: Network, node: Node) -> bool:
    """Whether the node is on the network without any task there."""
    needed = {NETWORK_PLUGIN, TUNNEL_PLUGIN} if network.is_encrypted else {NETWORK_PLUGIN}
    is_able = needed.issubset(node.description.plugins) and network_version(network) <= node.description.version
    return network.is_attachable and is_able and 0 < node.number <= number_max(network)


def _share_of_node(network: Network, node: Node) -> Lines:
    return ((network.id, peer_of(node)),) if is_attached(network, node) else ()


def _share_of_guests(view: StoreView, node: Node) -> Lines:
    """The names of containers that are no tasks. A node may name only what is in its own part of a network."""
    lines: list[tuple[str, Endpoint | NetworkPeer]] = []
    for guest in node.description.guests if node.status.state is not NodeState.DOWN else ():
        network = view.networks.named(guest.network)
        place = None if network is None else place_of(network, node.number)
        if network is not None and place is not None and _is_within(guest.address, place.range):
            address_ipv6 = guest.address_ipv6 if _is_within(guest.address_ipv6, place.range_ipv6) else ""
            entry = Endpoint(
                f"{node.id}/{guest.id}", "", address=guest.address, address_ipv6=address_ipv6, hosts=guest.names
            )
            lines.append((network.id, entry))
    return tuple(lines)


def _is_within(address: str, part: str) -> bool:
    try:
        return bool(address and part) and ip_address(address) in ip_network(part)
    except ValueError:
        return False


def peer_of(node: Node) -> NetworkPeer:
    """The node's line for the other nodes on its networks."""
    return NetworkPeer(node.id, address_of(node), node.number, keys=node.description.tunnel_keys)


def _counts(node: Node) -> tuple[NetworkPeer, bool]:
    return peer_of(node), node.status.state is NodeState.DOWN


def _share_of_service(service: Service) -> Lines:
    spec, revision = service.spec, revision_key(service.id, service.revision)
    lines: list[tuple[str, Endpoint | NetworkPeer]] = []
    for use in spec.task.networks:
        key, entry = use.name.casefold(), _entry(revision, spec, use)
        lines.append((key, entry))
        if number := service.numbers.get(key):
            lines.append((key, evolve(entry, id=service.id, number=number)))
    return tuple(lines)


def _entry(id: str, spec: ServiceSpec, use: NetworkUse) -> Endpoint:
    """The service's line on a network."""
    if spec.confinement is None:
        return Endpoint(id, spec.name, aliases=use.aliases, stack=find_stack(spec))
    stacks = spec.confinement.stacks
    owners = tuple(sorted(stacks)) if belongs_to_stacks(use.name, stacks) else ()
    # An older node would offer `aliases` to everybody. It gets them only where the stack cannot work without them.
    aliases = use.aliases if owners else ()
    return Endpoint(
        id, spec.name, aliases=aliases, stack=find_stack(spec), restricted_aliases=use.aliases, owners=owners
    )


def _share(view: StoreView, task: Task) -> Lines:
    is_standing = task.node_id != NO_NODE and task.is_on_node
    spec = view.spec_of(task) if is_standing or task.is_live else None
    if spec is None or not spec.task.networks:
        return ()
    node = view.node(task.node_id) if is_standing else None
    addresses = {one.network.casefold(): one for one in task.status.addresses} if is_found(task, node) else {}
    lines: list[tuple[str, Endpoint | NetworkPeer]] = []
    for use in spec.task.networks:
        key = use.name.casefold()
        if task.is_live:
            lines.append((key, _entry(revision_key(task.service_id, task.revision), spec, use)))
        if node is not None:
            lines.append((key, peer_of(node)))
        own = addresses.get(key)
        if own is not None and own.address:
            lines.append((key, _entry_of_task(task, spec, use, own)))
    return tuple(lines)


def _entry_of_task(task: Task, spec: ServiceSpec, use: NetworkUse, own: TaskAddress) -> Endpoint:
    status, entry = task.status, _entry(task.id, spec, use)
    is_confined = spec.confinement is not None
    hostname = status.hostname if entry.owners or not is_confined else ""
    return evolve(
        entry,
        slot=task.slot,
        address=own.address,
        address_ipv6=own.address_ipv6,
        hosts=tuple([name for name in (status.handle[:SHORT_ID_LENGTH], hostname) if name]),
        restricted_hosts=(status.hostname,) if is_confined and status.hostname else (),
        node_id=NO_NODE if task.slot else task.node_id,
    )
