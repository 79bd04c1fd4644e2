"""Defines the DNS names of tasks on a network, and a node's lookup tables for them. Pure.

`tasks.db` resolves to all running tasks of the service `db`, and `db.2` to its slot 2. `db` and its aliases resolve to
the service's virtual IP if it has one that this node serves, and otherwise to all of its running tasks. Each task also
has its own name and the names of its container. Any name may be qualified with the network name, as in `db.backend`.
A service's container name is one more alias.

Some clients get other answers:

- A task may get its own addresses (`own_names.py`).
- Replicas may need each other to become healthy or to stop cleanly. The tasks of one service can therefore resolve each
  other's slot names and host names for as long as the containers run.
- Two services may each need the other in order to become healthy. For a task whose health check is overdue, the name of
  a service without running tasks therefore resolves to that service's starting tasks.

Several services may claim the same name; `precedence.py` decides between them. Nodes receive entries rather than names,
so a task costs one entry however many names it has. Lookups never contact another node.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from ipaddress import IPv4Address, IPv4Network

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NodeNetwork, get_virtual_address
from swarm.model.features import ungated
from swarm.model.ids import NO_NODE, NodeId, NodeNumber, Slot
from swarm.model.specs import TunnelKey
from swarm.plan.networks.own_names import ClientTask, leads_to_itself
from swarm.plan.networks.precedence import NameClaim, NameClaims, resolve_dns_name
from swarm.plan.networks.stacks import belongs_to_stacks, infer_stack

TASKS_DNS_PREFIX = "tasks."


@frozen(weakref_slot=False)
class NetworkEndpoint:
    """A DNS entry for a running task on a network, or for a standalone container, which has no service.

    An entry without an address represents a service, whose name exists even while none of its tasks is running. A
    service with a virtual IP has an additional entry that carries its `number`.
    """

    id: str
    """The entry's ID: a task ID or the key of a service revision. The entry that carries a service's `number` uses the
    service ID.
    """
    service: str
    slot: Slot = Slot(0)
    """The task's slot, or 0 if it has none."""
    address: str = ""
    aliases: tuple[str, ...] = ()
    number: int = 0
    """The number that determines the service's virtual IP; see `Service.numbers`."""
    address_ipv6: str = ""
    """The IPv6 address, or empty on a network without IPv6."""
    stack: str = ""
    """The name of the service's stack."""
    hosts: tuple[str, ...] = ()
    """The container's own names: its short ID, and its host name if that differs."""
    node_id: NodeId = NO_NODE
    """The ID of the task's node, set only if the task has no slot. The node ID then replaces the slot number in the
    task's name.
    """
    restricted_aliases: tuple[str, ...] = ()
    """The aliases of a confined service (one deployed by a user who is limited to certain stacks).

    Nodes running an older version ignore this field. The aliases are therefore also listed in `aliases`, but only on a
    network that belongs to the service's author.
    """
    restricted_hosts: tuple[str, ...] = ()
    """The host name of a task of a confined service. The name is also listed in `hosts`, but only on a network that
    belongs to the service's author.
    """
    owners: tuple[str, ...] = ()
    """The sorted names of the stacks that the author of a confined service may deploy. Set only if the network belongs
    to one of those stacks.
    """
    container_name: str = field(default="", metadata=ungated("the name then does not resolve"))
    """The service's case-folded container name. Only one of the service's entries carries it."""
    is_container_name_offered: bool = field(default=False, metadata=ungated("the name then does not resolve"))
    """Whether containers of other stacks may resolve the container name."""
    starting_addresses: tuple[str, ...] = field(default=(), metadata=ungated("the entry then stands for its service"))
    """The addresses of a task that is failing its first health check. Such an entry has no `address`."""
    is_overdue: bool = field(default=False, metadata=ungated("the task then resolves only running tasks"))
    """Whether a starting task has reached `ProbeStage.OVERDUE`."""

    @property
    def task_name(self) -> str:
        """The task's name, which is also the name of its container."""
        if not self.service and self.hosts:
            return self.hosts[0]
        return f"{self.service}.{self.slot or self.node_id}.{self.id}"

    @property
    def addresses(self) -> tuple[str, ...]:
        """The task's IPv4 and IPv6 addresses. Empty for a service entry."""
        return tuple([address for address in (self.address, self.address_ipv6) if address])

    def has_service_name(self, service: str) -> bool:
        """Return True if `service`, which must be case-folded, is the name of this entry's service rather than an alias."""
        return self.service.casefold() == service

    def list_base_names(self) -> tuple[str, ...]:
        """Return the case-folded service name and aliases, from which all other names are derived."""
        if not self.service:
            return ()
        if not self.aliases and not self.restricted_aliases:
            return (self.service.casefold(),)
        return tuple(dict.fromkeys(map(str.casefold, (self.service, *self.aliases, *self.restricted_aliases))))

    def make_container_name_claim(self, order: int, *, is_qualified: bool) -> NameClaim:
        """Return this entry's claim to its container name."""
        is_fallback = self.is_container_name_offered and "." not in self.container_name and not is_qualified
        return NameClaim(self.stack.casefold(), order, is_stack_local=True, is_restricted=True, is_fallback=is_fallback)

    def make_claim(self, name: str, order: int, *, is_host: bool = False, is_qualified: bool = False) -> NameClaim:
        """Return this entry's claim to a DNS name that is derived from `name`.

        `name` is the entry's service name, one of its aliases or one of its host names, and must be case-folded.
        `is_qualified` is true if the queried name ends with a network name that could also be a DNS domain.
        """
        stack = self.stack.casefold()
        inferred = infer_stack(self.service, stack)
        if not is_host and self.has_service_name(name):
            # A service `web` without a stack also counts as part of the stack `web`, so that the service `web_canary`
            # may use `web` as an alias.
            return NameClaim(stack, order, is_service=True, name_stacks=(inferred,) if inferred else ("", name))
        is_restricted = name in map(str.casefold, self.restricted_hosts if is_host else self.restricted_aliases)
        # Stack services have an underscore in their names, and external host names have dots.
        is_plain = "_" not in name
        could_be_foreign = "." in name or is_qualified or not (is_plain or belongs_to_stacks(name, self.owners))
        # A confined service always has a stack, so it must not be mistaken for a service without one.
        may_share = bool(self.service) and not is_host and (inferred == stack or not is_restricted)
        return NameClaim(
            stack,
            order,
            is_stack_local=is_plain or self.has_service_name(f"{stack}_{name}"),
            is_restricted=is_restricted,
            owners=self.owners if is_restricted else (),
            is_fallback=is_restricted and bool(self.owners) and not could_be_foreign,
            is_standalone=not self.service,
            name_stacks=(inferred,) if may_share else (),
        )


@frozen(weakref_slot=False)
class UnlistedEntry:
    """A container that holds an address on a network, but is not an endpoint. It may be starting, unhealthy, stopping,
    a one-off task, or waiting for its node.
    """

    endpoint: NetworkEndpoint
    """The entry that the container would have as an endpoint. Only tasks of the entry's service resolve its names."""
    is_stopping: bool = False
    is_lost: bool = field(default=False, metadata=ungated("the task then keeps its connections"))
    """Whether the task's node is DOWN and its clients should not wait for it. It then does not count as a holder."""

    @property
    def id(self) -> str:
        return f"{self.endpoint.id}/unlisted"


@frozen(weakref_slot=False)
class NetworkPeer:
    """A node that has tasks on a network."""

    id: NodeId
    address: str
    """The address at which other nodes reach this node, or an empty string while the address is unknown."""
    number: NodeNumber = NodeNumber(0)
    """The node's `Node.number`, or 0 if it has none yet or the manager is too old to send it."""
    is_away: bool = False
    """True if the managers have lost contact with the node. Set only for the routing mesh, which then prefers tasks on
    other nodes.
    """
    keys: tuple[TunnelKey, ...] = ()
    """The node's tunnel keys, oldest first. Empty if it does not support encryption."""
    is_relay: bool = False
    """True if the node cannot join the routing mesh and forwards connections with a userspace relay instead. The relay
    reaches the hidden ports of routes at the other nodes' host addresses. Set only for the routing mesh.
    """
    mtu: int = field(default=0, metadata=ungated("without it, networks keep their MTU"))
    """The node's `NodeDescription.network_mtu`."""
    kept_ports: tuple[int, ...] | None = field(default=None, metadata=ungated("the node then resets no connection"))
    """The published ports of a DOWN node's tasks that are still meant to run. Other nodes may reset the connections
    that they forward to its other ports. None unless the node is DOWN and this entry is for the routing mesh.
    """


@frozen
class NetworkChange:
    """An update that a node receives about one of its networks.

    If `place` is set, the update holds the full state. Otherwise it holds the delta since the last message.
    """

    name: str
    place: NodeNetwork | None = None
    peers: tuple[NetworkPeer, ...] = ()
    """The nodes on the network, including the receiver."""
    entries: tuple[NetworkEndpoint, ...] = ()
    gone: tuple[str, ...] = ()
    """The IDs of removed peers and entries."""
    unlisted: tuple[UnlistedEntry, ...] = field(default=(), metadata=ungated("only endpoints then have names"))
    has_all_holders: bool = field(default=False, metadata=ungated("the node then aborts no connection"))
    """Whether the leader is new enough to send `unlisted`. Only then does a missing entry prove that an address is
    unused.
    """


@frozen
class NameTableUpdate:
    """One modification of a `NameTable`. Exactly one field is set."""

    change: NetworkChange | None = None
    removed: str = ""
    """The name of a network that the node has left."""
    served_vips: tuple[str, ...] | None = None


@frozen
class _NameInterpretation:
    """One interpretation of a queried name, and the entries that it selects."""

    name: str
    """The service name, alias or host name that the query derives from."""
    entries: Collection[NetworkEndpoint]
    served: frozenset[str] = frozenset()
    """The virtual IPs that may be returned in place of the tasks' addresses."""
    is_host: bool = False
    container_name_entry: NetworkEndpoint | None = None
    """The entry that carries the name, if it is a container name."""


def _list_peer_names(entry: NetworkEndpoint) -> Collection[str]:
    """Return a task's case-folded slot names and host names."""
    slots = [f"{name}.{entry.slot}" for name in entry.list_base_names() if entry.slot]
    return dict.fromkeys([*slots, *map(str.casefold, (*entry.hosts, *entry.restricted_hosts))])


def _list_starting_services(entries: Collection[NetworkEndpoint]) -> Collection[str]:
    """Return the case-folded names of the services that have a starting task among the entries, but no running one."""
    starting = {entry.service.casefold() for entry in entries if entry.starting_addresses}
    return starting - {entry.service.casefold() for entry in entries if entry.address}


class NetworkState:
    """A node's local copy of one network's peers and DNS entries."""

    def __init__(self, node_network: NodeNetwork, served_vips: frozenset[str] = frozenset()) -> None:
        self.place = node_network
        self._peers: dict[str, NetworkPeer] = {}
        self._others: frozenset[NetworkPeer] | None = None
        self._entries: dict[str, NetworkEndpoint] = {}
        self._unlisted: dict[str, UnlistedEntry] = {}
        self._by_peer_name: dict[str, dict[str, UnlistedEntry]] = {}
        """The unlisted entries for each slot name and host name, by entry ID."""
        self._has_all_holders = False
        self._by_service_name: dict[str, dict[str, NetworkEndpoint]] = {}
        """The entries for each service name or alias, by entry ID."""
        self._hosts: dict[str, dict[str, NetworkEndpoint]] = {}
        """The entries for each container name, including standalone containers."""
        self._by_container_name: dict[str, dict[str, NetworkEndpoint]] = {}
        self._withdrawn: dict[str, str] = {}
        """The ID of the last task to be withdrawn from each of this node's addresses. It is stopping, not starting."""
        self._by_address: dict[str, NetworkEndpoint] = {}
        """The task entry for each IP address."""
        self._claims_cache: dict[str, NameClaims] = {}
        """Cached lookup results by name. Containers resolve names far more often than tasks change."""
        self._virtual: dict[str, tuple[str, ...]] = {}
        """The virtual IPs of each service that has any, by case-folded name: IPv4, then IPv6 if the network has it."""
        self._tasks: dict[str, tuple[str, ...]] = {}
        """The sorted addresses of the running tasks behind each virtual IP, in the same address family."""
        self._served = served_vips

    def apply_change(self, change: NetworkChange) -> None:
        """Apply an update from the managers."""
        self._claims_cache.clear()
        self._apply_unlisted(change)
        touched: dict[str, None] = {}
        for id in change.gone:
            if self._peers.pop(id, None) is not None:
                self._others = None
            touched[self._remove_entry(id)] = None
        for peer in change.peers:
            self._peers[peer.id] = peer
            self._others = None
        for entry in change.entries:
            self._remove_entry(entry.id)
            self._entries[entry.id] = entry
            service = entry.service.casefold()
            touched[service] = None
            if entry.number:
                self._virtual[service] = self._compute_virtual_ips(entry.number)
            for index, name in self._iter_index_keys(entry):
                index.setdefault(name, {})[entry.id] = entry
            self._by_address.update(dict.fromkeys(entry.addresses, entry))
        # Recompute the backends of each virtual IP whose service was affected.
        for service in touched.keys() & self._virtual.keys():
            entries = self._by_service_name[service].values()
            tasks = [
                endpoint.addresses for endpoint in entries if endpoint.address and endpoint.has_service_name(service)
            ]
            for family, virtual in enumerate(self._virtual[service]):
                backends = {addresses[family] for addresses in tasks if family < len(addresses)}
                self._tasks[virtual] = tuple(sorted(backends))

    def _apply_unlisted(self, change: NetworkChange) -> None:
        self._has_all_holders = change.has_all_holders
        for id in (*change.gone, *(entry.id for entry in change.unlisted)):
            for name in _list_peer_names(self._unlisted.pop(id).endpoint) if id in self._unlisted else ():
                del self._by_peer_name[name][id]
                if not self._by_peer_name[name]:
                    del self._by_peer_name[name]
        for entry in change.unlisted:
            self._unlisted[entry.id] = entry
            for name in _list_peer_names(entry.endpoint):
                self._by_peer_name.setdefault(name, {})[entry.id] = entry

    def map_address_holders(self) -> dict[str, str] | None:
        """Return the ID of the task or container that holds each address, or None if the leader has not sent them all."""
        if not self._has_all_holders:
            return None
        entries = (*(entry.endpoint for entry in self._unlisted.values() if not entry.is_lost), *self._entries.values())
        return {address: entry.id for entry in entries for address in entry.addresses}

    def _compute_virtual_ips(self, vip_number: int) -> tuple[str, ...]:
        """Return the virtual IPs of the service with this number."""
        node_network = self.place
        ipv6 = (
            (networks_ipv6.get_virtual_address(node_network.subnet_ipv6, vip_number),)
            if node_network.subnet_ipv6
            else ()
        )
        return (get_virtual_address(node_network.subnet, vip_number), *ipv6)

    def _remove_entry(self, id: str) -> str:
        """Remove an entry and return the case-folded name of its service, or "" if there is no such entry."""
        entry = self._entries.pop(id, None)
        if entry is None:
            return ""
        service = entry.service.casefold()
        if entry.number:
            for virtual in self._virtual.pop(service):
                self._tasks.pop(virtual, None)
        for index, name in self._iter_index_keys(entry):
            del index[name][id]
            if not index[name]:
                del index[name]
        for address in entry.addresses:
            if self._by_address.get(address) is entry:  # otherwise the address has been reused by another task
                del self._by_address[address]
        if entry.address and self._is_local(entry.address):
            self._withdrawn[entry.address] = id
        return service

    def _is_local(self, address: str) -> bool:
        try:
            return IPv4Address(address) in IPv4Network(self.place.range)
        except ValueError:
            return False

    def _iter_index_keys(self, entry: NetworkEndpoint) -> Iterator[tuple[dict[str, dict[str, NetworkEndpoint]], str]]:
        """Yield an `(index, name)` pair for each name under which the entry is indexed."""
        yield from ((self._by_service_name, name) for name in entry.list_base_names())
        hosts = dict.fromkeys(map(str.casefold, (*entry.hosts, *entry.restricted_hosts)))
        yield from ((self._hosts, name) for name in hosts)
        if entry.container_name:
            yield self._by_container_name, entry.container_name

    def get_other_peers(self, node_id: NodeId) -> frozenset[NetworkPeer]:
        """Return all nodes that have an address, except `node_id`. The same set object is returned until one of those
        nodes changes.
        """
        if self._others is None:
            self._others = frozenset([peer for peer in self._peers.values() if peer.id != node_id and peer.address])
        return self._others

    def get_peer(self, node_id: NodeId) -> NetworkPeer:
        """Return the node's entry, or a placeholder without an address if the node is unknown."""
        return self._peers.get(node_id, NetworkPeer(node_id, ""))

    def find(self, name: str, client: ClientTask | None = None) -> NameClaims:
        """Return all claims to a name, ignoring case. The result is empty if there is no such name."""
        key = name.casefold()
        if client is not None:
            is_overdue = (own := self._entries.get(client.id)) is not None and own.is_overdue
            if is_overdue or self._is_peer_name(key):
                return self._collect_claims(key, client.service, includes_starting=is_overdue)
        claims = self._claims_cache.get(key)
        indexes = (self._by_service_name, self._hosts, self._by_container_name)
        if claims is None and "." not in key and not any(key in index for index in indexes):
            return {}  # fast path: each query checks all of the node's networks
        if claims is None:
            claims = self._collect_claims(key)
            if any(claims.values()):  # do not cache misses: names such as `db.<slot>` are unbounded
                self._claims_cache[key] = claims
        return claims

    def _is_peer_name(self, name: str) -> bool:
        return name in self._by_peer_name or name.removesuffix(f".{self.place.name.casefold()}") in self._by_peer_name

    def _add_peers(self, name: str, service: str, entries: Collection[NetworkEndpoint]) -> Collection[NetworkEndpoint]:
        """Return the entries for a slot name or host name, as a task of `service` sees them.

        Two tasks share these names during an update. An endpoint is then preferred, and a stopping task is returned
        only if there is no other.
        """
        peers = [it for it in self._by_peer_name.get(name, {}).values() if it.endpoint.has_service_name(service)]
        if not peers or any(entry.address and entry.has_service_name(service) for entry in entries):
            return entries
        return [*entries, *(it.endpoint for it in [it for it in peers if not it.is_stopping] or peers)]

    def find_own_addresses(self, name: str, client: ClientTask) -> tuple[str, ...]:
        """Return the client's own addresses on this network if the name leads it to itself, and otherwise none."""
        addresses, name = client.addresses.get(self.place.number, ()), name.casefold()
        entries = self._by_service_name.get(client.service, {}).values()
        own = [entry for entry in entries if entry.has_service_name(client.service)]
        short = name.removesuffix(f".{self.place.name.casefold()}")
        if not addresses or not own:
            return ()
        names = {name for entry in own for name in (*entry.list_base_names(), entry.container_name)}
        is_task_name = short == client.hostname or short in {f"{name}.{client.slot}" for name in names}
        if not is_task_name and short not in names:
            return ()
        sharing = [it for it in self._by_service_name.get(short, {}).values() if it.stack == own[0].stack]
        is_shared = any(not entry.has_service_name(client.service) for entry in sharing)
        entry = self._entries.get(client.id)
        is_own = leads_to_itself(
            client,
            name,
            is_starting=not (entry and entry.address) and self._withdrawn.get(addresses[0]) != client.id,
            has_peers=any(entry.address for entry in (*own, *sharing)),
            lists_peers=not is_task_name and (is_shared or client.service not in self._virtual),
        )
        return addresses if is_own else ()

    def may_depend_on_task(self, address: str, name: str) -> bool:
        """Return False if the client at this address is a running task or container, and the name is not one of its own."""
        entry, name = self._by_address.get(address), name.casefold()
        if entry is None or self._is_peer_name(name):
            return True
        short = name.removesuffix(f".{self.place.name.casefold()}")
        names = (*entry.list_base_names(), *entry.hosts, *entry.restricted_hosts)
        return short in names or short.rpartition(".")[0] in names

    def _collect_claims(self, name: str, client_service: str = "", *, includes_starting: bool = False) -> NameClaims:
        network = self.place.name.casefold()
        short = name.removesuffix(f".{network}")
        meanings = [(meaning, False) for meaning in self._list_interpretations(name, client_service)]
        if short != name:  # a network name may look like a TLD, but no TLD contains an underscore
            meanings += [(meaning, "_" not in network) for meaning in self._list_interpretations(short, client_service)]
        claims: dict[NameClaim, dict[str, None]] = {}
        for order, (meaning, is_qualified) in enumerate(meanings):
            only_starting = _list_starting_services(meaning.entries) if includes_starting else ()
            for entry in meaning.entries:
                if meaning.container_name_entry is not None:
                    claim = meaning.container_name_entry.make_container_name_claim(order, is_qualified=is_qualified)
                else:
                    claim = entry.make_claim(meaning.name, order, is_host=meaning.is_host, is_qualified=is_qualified)
                is_direct = entry.service.casefold() in only_starting
                addresses = entry.starting_addresses if is_direct else self._select_addresses(entry, meaning.served)
                claims.setdefault(claim, {}).update(dict.fromkeys(addresses))
        return {claim: tuple(addresses) for claim, addresses in claims.items()}

    def _list_interpretations(self, name: str, client_service: str) -> Iterator[_NameInterpretation]:
        """Yield the possible interpretations of a name, in order of precedence."""
        yield _NameInterpretation(name, self._by_service_name.get(name, {}).values(), served=self._served)
        if name.startswith(TASKS_DNS_PREFIX):
            service = name.removeprefix(TASKS_DNS_PREFIX)
            yield _NameInterpretation(service, self._by_service_name.get(service, {}).values())
        service, _, last = name.rpartition(".")
        hosts = self._hosts.get(name, {}).values()
        # A name that ends in a number, such as `db.2`, is a slot name. Its unlisted tasks are added below, not here.
        yield _NameInterpretation(
            name, hosts if service and last.isdecimal() else self._add_peers(name, client_service, hosts), is_host=True
        )
        if last.isdecimal() and service in self._by_service_name:
            in_slot = [
                entry
                for entry in self._by_service_name[service].values()
                if not (entry.address or entry.starting_addresses) or str(entry.slot) == last
            ]
            yield _NameInterpretation(service, self._add_peers(name, client_service, in_slot))
        task = self._entries.get(last)
        if task is not None and task.task_name.casefold() == name:
            yield _NameInterpretation(task.service.casefold(), (task,))
        for named in self._by_container_name.get(name, {}).values():
            service = named.service.casefold()
            entries = [it for it in self._by_service_name[service].values() if it.has_service_name(service)]
            yield _NameInterpretation(name, entries, self._served, container_name_entry=named)

    def guess_stack(self, address: str) -> str:
        """Return the likely stack of the container with this address, or "" if it is unknown.

        This is a fallback for when the engine does not report the container's stack. A task that is still starting has
        no entry, so its stack can be guessed only if all services on the network belong to the same stack.
        """
        if address in self._by_address:
            return self._by_address[address].stack
        stacks = {entry.stack for entry in self._entries.values() if entry.service}
        return stacks.pop() if len(stacks) == 1 else ""

    def _select_addresses(self, entry: NetworkEndpoint, served_vips: frozenset[str]) -> tuple[str, ...]:
        """Return the virtual IPs of the entry's service if they are in `served_vips`, and otherwise the task's own
        addresses.
        """
        virtual = self._virtual.get(entry.service.casefold(), ())
        return virtual if virtual and served_vips.issuperset(virtual) else entry.addresses

    def reverse_lookup(self, address: str) -> str:
        """Return the fully qualified name of the task with this address, or "" if there is none."""
        task = self._by_address.get(address)
        return "" if task is None else f"{task.task_name}.{self.place.name}"

    def get_vip_backends(self) -> dict[str, tuple[str, ...]]:
        """Map each virtual IP to the sorted addresses of its service's running tasks.

        On a network with IPv6, each service has two virtual IPs.
        """
        return dict(self._tasks)

    def set_served_vips(self, addresses: frozenset[str]) -> None:
        """Set the virtual IPs that this node routes to tasks. Names may resolve only to virtual IPs in this set."""
        self._served = addresses
        self._claims_cache.clear()

    def to_full_change(self) -> NetworkChange:
        """Return the full state as a single update, which is persisted and reapplied after a restart."""
        peers, entries = tuple(self._peers.values()), tuple(self._entries.values())
        return NetworkChange(self.place.name, self.place, peers, entries, unlisted=tuple(self._unlisted.values()))


class NameTable:
    """The DNS names on this node's networks, indexed for the resolver."""

    def __init__(self) -> None:
        self._networks: dict[str, NetworkState] = {}
        self._served: frozenset[str] = frozenset()
        self.on_update: Callable[[NameTableUpdate], None] | None = None
        """The function to call after each modification."""

    def find(self, network: str, name: str, client: ClientTask | None = None) -> NameClaims:
        """Return all claims to a name on a network. Both names are case-insensitive."""
        state = self._networks.get(network.casefold())
        return {} if state is None else state.find(name, client)

    def find_own_addresses(self, network: str, name: str, client: ClientTask) -> tuple[str, ...]:
        """Return the client's own addresses on the network if the name leads it to itself, and otherwise none."""
        state = self._networks.get(network.casefold())
        return () if state is None else state.find_own_addresses(name, client)

    def may_depend_on_task(self, network: str, address: str, name: str) -> bool:
        """Return whether the answer for a name may depend on which task has this address on the network."""
        state = self._networks.get(network.casefold())
        return state is not None and state.may_depend_on_task(address, name)

    def reverse_lookup(self, network: str, address: str) -> str:
        """Return the fully qualified name of the task with this address, or "" if there is none."""
        state = self._networks.get(network.casefold())
        return "" if state is None else state.reverse_lookup(address)

    def lookup(self, network: str, name: str, stack: str = "") -> tuple[str, ...] | None:
        """Resolve a name for a container of `stack` that is attached to this network only. Return None if there is no
        such name.
        """
        resolution = resolve_dns_name(stack, [self.find(network, name)])
        return None if resolution is None else resolution.addresses

    def guess_stack(self, network: str, address: str) -> str:
        """Return the likely stack of the container with this address on the network, or "" if unknown."""
        state = self._networks.get(network.casefold())
        return "" if state is None else state.guess_stack(address)

    def all(self) -> Collection[NetworkState]:
        return self._networks.values()

    def get(self, network: str) -> NetworkState | None:
        """Return the network with this case-insensitive name, or None."""
        return self._networks.get(network.casefold())

    def apply_change(self, change: NetworkChange) -> NetworkState | None:
        """Apply an update and return the affected network, or None if the network is unknown."""
        key = change.name.casefold()
        if change.place is not None:
            self._networks[key] = NetworkState(change.place, self._served)
        state = self._networks.get(key)
        if state is not None:
            state.apply_change(change)
            self._report_update(NameTableUpdate(change))
        return state

    def set_served_vips(self, addresses: frozenset[str]) -> None:
        """Set the virtual IPs, across all networks, that this node routes to tasks.

        The names of those services resolve to their virtual IPs. The names of other services resolve to the addresses
        of their tasks.
        """
        if addresses == self._served:
            return
        self._served = addresses
        for state in self._networks.values():
            state.set_served_vips(addresses)
        self._report_update(NameTableUpdate(served_vips=tuple(sorted(addresses))))

    def remove_network(self, network: str) -> None:
        """Remove a network that is no longer used by any of this node's tasks."""
        self._networks.pop(network.casefold(), None)
        self._report_update(NameTableUpdate(removed=network))

    def apply_update(self, update: NameTableUpdate) -> None:
        """Repeat a modification of another table."""
        if update.change is not None:
            self.apply_change(update.change)
        elif update.served_vips is not None:
            self.set_served_vips(frozenset(update.served_vips))
        else:
            self.remove_network(update.removed)

    def to_updates(self) -> list[NameTableUpdate]:
        """Return the updates that turn an empty table into a copy of this one."""
        networks = [NameTableUpdate(state.to_full_change()) for state in self._networks.values()]
        return [*networks, NameTableUpdate(served_vips=tuple(sorted(self._served)))]

    def _report_update(self, update: NameTableUpdate) -> None:
        if self.on_update is not None:
            self.on_update(update)
