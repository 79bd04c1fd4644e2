"""The names under which tasks are found on a network, and a node's tables of them. Pure.

`tasks.db` stands for all running tasks of the service `db`, and `db.2` for its slot 2. `db` and its aliases stand for
the service's virtual address, where it has one that this node serves, else for all its running tasks too. Each task also
has its own name and those of its container. Any name may end with the network's, as in `db.backend`.

Several services may claim a name; `precedence.py` decides between them. Nodes receive entries, not names, so a task costs
one entry however many names it has. The tables answer without asking any other node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from attrs import frozen

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NetworkPlace, virtual_address
from swarm.model.ids import NO_NODE, NodeId, NodeNumber, Slot
from swarm.model.specs import TunnelKey
from swarm.plan.networks.precedence import Claim, Claims, resolve
from swarm.plan.networks.stacks import belongs_to_stacks, infer_stack

TASKS_PREFIX = "tasks."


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
    restricted_aliases: tuple[str, ...] = ()
    """The aliases of a confined service. Older nodes ignore this field, so `aliases` repeats them only on a network of the
    service's author."""
    restricted_hosts: tuple[str, ...] = ()
    """The host name of a confined task. `hosts` repeats it under the same condition."""
    owners: tuple[str, ...] = ()
    """The stacks of a confined service's author, sorted, if the network belongs to one of them."""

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
        if not self.aliases and not self.restricted_aliases:
            return (self.service.casefold(),)
        return tuple(dict.fromkeys(map(str.casefold, (self.service, *self.aliases, *self.restricted_aliases))))

    def make_claim(self, name: str, order: int, *, is_host: bool = False, is_qualified: bool = False) -> Claim:
        """Return the entry's claim to a name that derives from `name`: its service's name, an alias or a host name.

        `name` must be case-folded. `is_qualified` means that the query ends with a network name that could be a domain.
        """
        stack = self.stack.casefold()
        inferred = infer_stack(self.service, stack)
        if not is_host and self.is_of(name):
            # A service `web` without a stack also counts as part of the stack `web`, so that the service `web_canary`
            # may use `web` as an alias.
            return Claim(stack, order, is_service=True, name_stacks=(inferred,) if inferred else ("", name))
        is_restricted = name in map(str.casefold, self.restricted_hosts if is_host else self.restricted_aliases)
        # The services of stacks have an underscore in their names, and outside hosts have dots.
        is_plain = "_" not in name
        could_be_foreign = "." in name or is_qualified or not (is_plain or belongs_to_stacks(name, self.owners))
        # A confined service always has a stack, so it must not pass for a service without one.
        may_share = bool(self.service) and not is_host and (inferred == stack or not is_restricted)
        return Claim(
            stack,
            order,
            is_stack_local=is_plain or self.is_of(f"{stack}_{name}"),
            is_restricted=is_restricted,
            owners=self.owners if is_restricted else (),
            is_fallback=is_restricted and bool(self.owners) and not could_be_foreign,
            is_standalone=not self.service,
            name_stacks=(inferred,) if may_share else (),
        )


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


@frozen
class _Meaning:
    """One way to read a queried name, and the entries that it selects."""

    name: str
    """The service name, alias or host name that the query derives from."""
    entries: Iterable[Endpoint]
    served: frozenset[str] = frozenset()
    """The virtual addresses that may replace the tasks' addresses."""
    is_host: bool = False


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
        """The entries by container name, including containers that are not tasks."""
        self._at: dict[str, Endpoint] = {}
        """The task with each address."""
        self._found: dict[str, Claims] = {}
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
        hosts = dict.fromkeys(map(str.casefold, (*entry.hosts, *entry.restricted_hosts)))
        yield from ((self._hosts, name) for name in hosts)

    def peers_of(self, node_id: NodeId) -> frozenset[NetworkPeer]:
        """All nodes with an address but this one. The same object until one of them changes."""
        if self._others is None:
            self._others = frozenset([peer for peer in self._peers.values() if peer.id != node_id and peer.address])
        return self._others

    def peer(self, node_id: NodeId) -> NetworkPeer:
        """The node's line."""
        return self._peers.get(node_id, NetworkPeer(node_id, ""))

    def find(self, name: str) -> Claims:
        """Return all claims to a name, which may be in any case. The result is empty if there is no such name."""
        wanted = name.casefold()
        found = self._found.get(wanted)
        if found is None and "." not in wanted and wanted not in self._named and wanted not in self._hosts:
            return {}  # a node may have many networks, and each question looks at all
        if found is None:
            found = self._collect_claims(wanted)
            if any(found.values()):  # there is no end of names without any, such as those of slots
                self._found[wanted] = found
        return found

    def _collect_claims(self, name: str) -> Claims:
        network = self.place.name.casefold()
        short = name.removesuffix(f".{network}")
        meanings = [(meaning, False) for meaning in self._list_meanings(name)]
        if short != name:  # a network may be called like a top-level domain, but none of those has an underscore
            meanings += [(meaning, "_" not in network) for meaning in self._list_meanings(short)]
        found: dict[Claim, dict[str, None]] = {}
        for order, (meaning, is_qualified) in enumerate(meanings):
            for entry in meaning.entries:
                claim = entry.make_claim(meaning.name, order, is_host=meaning.is_host, is_qualified=is_qualified)
                found.setdefault(claim, {}).update(dict.fromkeys(self._addresses(entry, meaning.served)))
        return {claim: tuple(addresses) for claim, addresses in found.items()}

    def _list_meanings(self, name: str) -> Iterator[_Meaning]:
        """Yield the ways to read a name, best first."""
        yield _Meaning(name, self._named.get(name, {}).values(), served=self._served)
        if name.startswith(TASKS_PREFIX):
            service = name.removeprefix(TASKS_PREFIX)
            yield _Meaning(service, self._named.get(service, {}).values())
        yield _Meaning(name, self._hosts.get(name, {}).values(), is_host=True)
        service, _, last = name.rpartition(".")
        if last.isdecimal() and service in self._named:
            yield _Meaning(
                service, [it for it in self._named[service].values() if not it.address or str(it.slot) == last]
            )
        task = self._entries.get(last)
        if task is not None and task.task_name.casefold() == name:
            yield _Meaning(task.service.casefold(), (task,))

    def guess_stack(self, address: str) -> str:
        """Return the likely stack of the container with this address, for when the engine does not say; empty if unknown.

        A task that is still starting has no entry. Its stack is known only if the network has no other stack's services.
        """
        if address in self._at:
            return self._at[address].stack
        stacks = {entry.stack for entry in self._entries.values() if entry.service}
        return stacks.pop() if len(stacks) == 1 else ""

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


class NameTable:
    """Names on this node's networks, as the resolver looks them up."""

    def __init__(self) -> None:
        self._networks: dict[str, KnownNetwork] = {}
        self._served: frozenset[str] = frozenset()

    def find(self, network: str, name: str) -> Claims:
        """Return all claims to a name on a network, both in any case."""
        known = self._networks.get(network.casefold())
        return {} if known is None else known.find(name)

    def name_of(self, network: str, address: str) -> str:
        """The full name of the task with this address; empty when there is none."""
        known = self._networks.get(network.casefold())
        return "" if known is None else known.name_of(address)

    def lookup(self, network: str, name: str, stack: str = "") -> tuple[str, ...] | None:
        """Return what a name means to a container of `stack` that is on this network only; None for no such name."""
        resolution = resolve(stack, [self.find(network, name)])
        return None if resolution is None else resolution.addresses

    def guess_stack(self, network: str, address: str) -> str:
        """See `KnownNetwork.guess_stack`."""
        known = self._networks.get(network.casefold())
        return "" if known is None else known.guess_stack(address)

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
