"""The names under which tasks are found on a network, and a node's tables of them. Pure.

`tasks.db` stands for all running tasks of the service `db`, and `db.2` for its slot 2. `db` and its aliases stand for
the service's virtual address, where it has one that this node serves, else for all its running tasks too. Each task also
has its own name and those of its container. Any name may end with the network's, as in `db.backend`.

An alias may belong to several services. Those of the asker's own stack win (`addresses_for`). Nodes receive entries, not
names, so a task costs one entry however many names it has. The tables answer without asking any other node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import TypeAlias

from attrs import frozen

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NetworkPlace, virtual_address
from swarm.model.ids import NO_NODE, NodeId, NodeNumber, Slot
from swarm.model.specs import TunnelKey

TASKS_PREFIX = "tasks."
Found: TypeAlias = Mapping[str, tuple[str, ...]]
"""The addresses behind a name, IPv4 and IPv6, by the stack of their services; "" for services without one. A stack whose
services have no running task has no addresses. Empty when there is no such name."""


@frozen(weakref_slot=False)
class Endpoint:
    """A running task on a network, or another container there, which has no service.

    An entry without an address stands for a service, whose name exists even while none of its tasks runs. A service
    with a virtual address has another entry with its `number`.
    """

    id: str
    """A task's id, or the key of a service's revision, or a service's id for the entry with its number."""
    service: str
    slot: Slot = Slot(0)
    """0 for tasks without a slot."""
    address: str = ""
    aliases: tuple[str, ...] = ()
    number: int = 0
    """See `Service.numbers`."""
    address_ipv6: str = ""
    """Empty on a network without IPv6."""
    stack: str = ""
    """The service's stack."""
    hosts: tuple[str, ...] = ()
    """The container's own names: its short id, and its host name if that is another one."""
    node_id: NodeId = NO_NODE
    """Of a task without a slot, whose name has the node's id instead."""

    @property
    def task_name(self) -> str:
        """The task's name, which is also its container's."""
        if not self.service and self.hosts:
            return self.hosts[0]
        return f"{self.service}.{self.slot or self.node_id}.{self.id}"

    @property
    def addresses(self) -> tuple[str, ...]:
        """The task's address of each family. Empty for a service."""
        return tuple([address for address in (self.address, self.address_ipv6) if address])

    def is_of(self, service: str) -> bool:
        """Whether this is the service's own name, not an alias. `service` must be case-folded."""
        return self.service.casefold() == service

    def names(self) -> tuple[str, ...]:
        """The service's name and the aliases, case-folded. All other names derive from them."""
        if not self.service:
            return ()
        if not self.aliases:
            return (self.service.casefold(),)
        return tuple(dict.fromkeys((self.service.casefold(), *map(str.casefold, self.aliases))))


@frozen(weakref_slot=False)
class NetworkPeer:
    """A node that has tasks on a network."""

    id: NodeId
    address: str
    """The address at which other nodes reach it; empty while it is unknown."""
    number: NodeNumber = NodeNumber(0)
    """`Node.number`; 0 while it has none, and from older managers."""
    is_away: bool = False
    """Whether the managers have lost contact with it. Only set for the mesh, which then prefers tasks on other
    nodes."""
    keys: tuple[TunnelKey, ...] = ()
    """Its keys for encrypted packets, oldest first; empty if it cannot encrypt."""


@frozen
class NetworkChange:
    """What a node receives about one of its networks.

    With `place` set, it holds everything, otherwise the changes since the last message.
    """

    name: str
    place: NetworkPlace | None = None
    peers: tuple[NetworkPeer, ...] = ()
    """Nodes on the network, including the receiver."""
    entries: tuple[Endpoint, ...] = ()
    gone: tuple[str, ...] = ()
    """Ids of removed peers and entries."""


class KnownNetwork:
    """What a node knows about one network."""

    def __init__(self, place: NetworkPlace, served: frozenset[str] = frozenset()) -> None:
        self.place = place
        self._peers: dict[str, NetworkPeer] = {}
        self._others: frozenset[NetworkPeer] | None = None
        self._entries: dict[str, Endpoint] = {}
        self._named: dict[str, dict[str, Endpoint]] = {}
        """Maps each name of services to the entries that have it, by id."""
        self._hosts: dict[str, dict[str, Endpoint]] = {}
        """The same for the names of tasks' containers."""
        self._guests: dict[str, dict[str, Endpoint]] = {}
        """The same for containers that are no tasks. They are found by names that nothing else has."""
        self._at: dict[str, Endpoint] = {}
        """The task with each address."""
        self._found: dict[str, Found] = {}
        """A cache by name: containers look names up far more often than tasks change."""
        self._virtual: dict[str, tuple[str, ...]] = {}
        """The virtual address of each service that has one, by its case-folded name. On a network with IPv6, a second
        one follows."""
        self._tasks: dict[str, tuple[str, ...]] = {}
        """By virtual address: the addresses of the service's running tasks, sorted and of the same family."""
        self._served = served

    def take(self, change: NetworkChange) -> None:
        """Apply a change."""
        self._found.clear()
        touched: dict[str, None] = {}
        for id in change.gone:
            if self._peers.pop(id, None) is not None:
                self._others = None
            touched[self._forget(id)] = None
        for peer in change.peers:
            self._peers[peer.id] = peer
            self._others = None
        for entry in change.entries:
            self._forget(entry.id)
            self._entries[entry.id] = entry
            service = entry.service.casefold()
            touched[service] = None
            if entry.number:
                self._virtual[service] = self._addresses_of(entry.number)
            for index, name in self._names_of(entry):
                index.setdefault(name, {})[entry.id] = entry
            self._at.update(dict.fromkeys(entry.addresses, entry))
        for service in touched.keys() & self._virtual.keys():
            entries = self._named[service].values()
            tasks = [it.addresses for it in entries if it.address and it.is_of(service)]
            for family, virtual in enumerate(self._virtual[service]):
                own = {addresses[family] for addresses in tasks if family < len(addresses)}
                self._tasks[virtual] = tuple(sorted(own))

    def _addresses_of(self, number: int) -> tuple[str, ...]:
        """The virtual addresses of the service with this number."""
        place = self.place
        ipv6 = (networks_ipv6.virtual_address(place.subnet_ipv6, number),) if place.subnet_ipv6 else ()
        return (virtual_address(place.subnet, number), *ipv6)

    def _forget(self, id: str) -> str:
        """Remove an entry, and return its service's case-folded name. Empty when there is none."""
        entry = self._entries.pop(id, None)
        if entry is None:
            return ""
        service = entry.service.casefold()
        if entry.number:
            for virtual in self._virtual.pop(service):
                self._tasks.pop(virtual, None)
        for index, name in self._names_of(entry):
            del index[name][id]
            if not index[name]:
                del index[name]
        for address in entry.addresses:
            if self._at[address] is entry:  # else another task has it by now
                del self._at[address]
        return service

    def _names_of(self, entry: Endpoint) -> Iterator[tuple[dict[str, dict[str, Endpoint]], str]]:
        """The entry's names, each with its index."""
        yield from ((self._named, name) for name in entry.names())
        index = self._hosts if entry.service else self._guests
        yield from ((index, name) for name in dict.fromkeys(map(str.casefold, entry.hosts)))

    def peers_of(self, node_id: NodeId) -> frozenset[NetworkPeer]:
        """All nodes with an address but this one. The same object until one of them changes."""
        if self._others is None:
            self._others = frozenset([peer for peer in self._peers.values() if peer.id != node_id and peer.address])
        return self._others

    def peer(self, node_id: NodeId) -> NetworkPeer:
        """The node's line."""
        return self._peers.get(node_id, NetworkPeer(node_id, ""))

    def find(self, name: str) -> Found:
        """The addresses behind a name in any case."""
        wanted = name.casefold()
        found = self._found.get(wanted)
        known = self._named, self._hosts, self._guests
        if found is None and "." not in wanted and not any(wanted in index for index in known):
            return {}  # a node may have many networks, and each question looks at all
        if found is None:
            short = wanted.removesuffix(f".{self.place.name.casefold()}")
            found = self._find(wanted) or self._find(short) or self._find_guests(wanted) or self._find_guests(short)
            if any(found.values()):  # there is no end of names without any, such as those of slots
                self._found[wanted] = found
        return found

    def _find(self, name: str) -> Found:
        found: dict[str, dict[str, None]] = {}
        for entries, served in self._meanings(name):
            of_stack: dict[str, dict[str, None]] = {}
            for entry in entries:
                of_stack.setdefault(entry.stack, {}).update(dict.fromkeys(self._addresses(entry, served)))
            found = of_stack | found
        return {stack: tuple(addresses) for stack, addresses in found.items()}

    def _find_guests(self, name: str) -> Found:
        addresses = [address for entry in self._guests.get(name, {}).values() for address in entry.addresses]
        return {"": tuple(addresses)} if addresses else {}

    def _meanings(self, name: str) -> Iterator[tuple[Iterable[Endpoint], frozenset[str]]]:
        """What the name may stand for. In each stack the first counts. The virtual addresses that may stand for the tasks
        follow."""
        tasks_only = frozenset[str]()
        yield self._named.get(name, {}).values(), self._served
        if name.startswith(TASKS_PREFIX):
            yield self._named.get(name.removeprefix(TASKS_PREFIX), {}).values(), tasks_only
        yield self._hosts.get(name, {}).values(), tasks_only
        service, _, last = name.rpartition(".")
        if last.isdecimal() and service in self._named:
            yield [it for it in self._named[service].values() if not it.address or str(it.slot) == last], tasks_only
        task = self._entries.get(last)
        if task is not None and task.task_name.casefold() == name:
            yield (task,), tasks_only

    def _addresses(self, entry: Endpoint, served: frozenset[str]) -> tuple[str, ...]:
        """The task's addresses, or the virtual ones of its service if they are among `served`."""
        virtual = self._virtual.get(entry.service.casefold(), ())
        return virtual if virtual and served.issuperset(virtual) else entry.addresses

    def name_of(self, address: str) -> str:
        """The full name of the task with this address; empty when there is none."""
        task = self._at.get(address)
        return "" if task is None else f"{task.task_name}.{self.place.name}"

    def services(self) -> dict[str, tuple[str, ...]]:
        """All virtual addresses of services, each with the addresses of the running tasks, sorted.

        On a network with IPv6, a service has two.
        """
        return dict(self._tasks)

    def serve(self, addresses: frozenset[str]) -> None:
        """See `NameTable.serve`."""
        self._served = addresses
        self._found.clear()

    def whole(self) -> NetworkChange:
        """Everything that is known, as one change. It is stored, and taken again after a restart."""
        return NetworkChange(self.place.name, self.place, tuple(self._peers.values()), tuple(self._entries.values()))


def addresses_for(stack: str, found: Sequence[Found]) -> tuple[str, ...] | None:
    """What a name means to a container of this stack, "" for none, that is on networks where it leads to `found`.

    The services of its own stack win, on whichever of its networks, even while none of their tasks runs. Otherwise the
    first network that has the name counts, with all its services. None when no network has it.
    """
    own = [by_stack[stack] for by_stack in found if stack and stack in by_stack]
    if own:
        return own[0]
    first = next(filter(None, found), None)
    return None if first is None else tuple(dict.fromkeys(it for addresses in first.values() for it in addresses))


class NameTable:
    """Names on this node's networks, as the resolver looks them up."""

    def __init__(self) -> None:
        self._networks: dict[str, KnownNetwork] = {}
        self._served: frozenset[str] = frozenset()

    def find(self, network: str, name: str) -> Found:
        """The addresses behind a name on a network, both in any case."""
        known = self._networks.get(network.casefold())
        return {} if known is None else known.find(name)

    def name_of(self, network: str, address: str) -> str:
        """The full name of the task with this address; empty when there is none."""
        known = self._networks.get(network.casefold())
        return "" if known is None else known.name_of(address)

    def lookup(self, network: str, name: str, stack: str = "") -> tuple[str, ...] | None:
        """See `addresses_for`."""
        return addresses_for(stack, [self.find(network, name)])

    def all(self) -> Collection[KnownNetwork]:
        return self._networks.values()

    def get(self, network: str) -> KnownNetwork | None:
        """The network of this name, in any case."""
        return self._networks.get(network.casefold())

    def take(self, change: NetworkChange) -> KnownNetwork | None:
        """Apply a change, and return its network. None when the network is unknown."""
        key = change.name.casefold()
        if change.place is not None:
            self._networks[key] = KnownNetwork(change.place, self._served)
        known = self._networks.get(key)
        if known is not None:
            known.take(change)
        return known

    def serve(self, addresses: frozenset[str]) -> None:
        """From now on, exactly these virtual addresses, of all networks, lead to tasks on this node.

        Names resolve to them. Other services' names resolve to the addresses of their tasks.
        """
        if addresses == self._served:
            return
        self._served = addresses
        for known in self._networks.values():
            known.serve(addresses)

    def forget(self, network: str) -> None:
        """Remove a network that none of this node's tasks use any more."""
        self._networks.pop(network.casefold(), None)
