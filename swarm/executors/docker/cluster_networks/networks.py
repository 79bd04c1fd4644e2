"""Runs this node's part of the cluster's networks: bridge networks of its engine.

VXLAN connects them with those of other nodes. Administrators, boots and other nodes of this machine may remove networks
and devices. So everything is checked and completed before a container is created or started, and every few seconds for
running ones.

Several nodes on one machine share the engine's network, and each has its own gateway address on the bridge.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.cluster_networks.balancing import Balancer
from swarm.executors.docker.cluster_networks.config import (
    LABEL_NETWORK_NUMBER,
    OPTION_BRIDGE,
    OPTION_MTU,
    TUNNEL_HEADERS_BYTES,
    Fit,
    check_routes,
    guard_rules,
    guard_table,
    has_fitting_source,
    is_joined,
    is_ours,
    judge_fit,
    network_config,
    plain_hosts,
    resolver_text,
    trial_rules,
    tunnel_names,
    tunnel_source,
)
from swarm.executors.docker.cluster_networks.firewall_exceptions import AdmittedNetworks
from swarm.executors.docker.cluster_networks.standalone_containers import Guests
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.published_ports import TUNNEL_DEVICES
from swarm.model.addresses.subnets import RESOLVERS_MAX, NetworkPlace, bridge_name
from swarm.model.ids import NodeId
from swarm.plan.nodes.offers import ENGINE_ELSEWHERE, ENGINE_PODMAN, ENGINE_REMOTE
from swarm.ports.network.devices import Device
from swarm.ports.network.links import ANY_MAC, Devices
from swarm.ports.network.rule_tables import TableSize
from swarm.ports.network.tools import LinkError, path_of
from swarm.ports.published_ports.table_watcher import RuleNews
from swarm.ports.storage import disk

KEEP_PERIOD_S = 5.0
"""Seconds between checks. For that long, containers may be cut off after a device was removed, or unprotected after
rules were. A check takes a few short processes."""
SETTLE_S = 0.02
"""Pause after rules were removed, since usually more are removed right after."""
DEFAULT_MTU = 1500
OUTWARD = "192.0.2.1"
"""An address reserved for documentation. A route to it leads out of this machine."""
NEIGHBOURS = (8_192, 49_152, 65_536)
"""Limits of the machine's neighbour table, for all of its containers together: never cleaned up, soon cleaned up, most
entries. The default of 1,024 is exceeded by 40 containers with 30 peers each, and packets are then lost. Docker's
overlay networks set the same."""
RESOLVER_FILE_MODE = 0o644
TRIAL_S_MAX = 3.0
"""Less than the agent waits for a description of the engine."""

log = logging.getLogger("swarm.docker")


class Networks:
    """See `executors.abilities.Networking`. `directory` is for files that containers get."""

    def __init__(self, engine: Engine, node_id: NodeId, directory: str, links: Devices) -> None:
        self._engine = engine
        self._node_id = node_id
        self._directory = directory
        self._links = links
        self._balancer = Balancer(links)
        self._firewalls = AdmittedNetworks(links.inside)
        self.guests = Guests(engine)
        self._wanted: dict[int, tuple[NetworkPlace, frozenset[str]]] = {}
        """By number: the networks connected since this process started, with their peers."""
        self._hosts: dict[int, frozenset[str]] = {}
        """The other machines that each network leads to."""
        self._guards: dict[int, TableSize] = {}
        """The sizes of the tables that keep others out of networks."""
        self._open: set[int] = set()
        """Networks that cannot be protected from other containers. This was logged."""
        self._is_elsewhere = False
        """A network that the engine had just created was not on this machine. That cannot change while this process
        runs."""
        self._has_room = False
        """Whether the machine's neighbour table was enlarged, or should stay as it is."""
        self._is_tried = False
        """Whether the machine has taken a network's tunnel and rules."""
        self._lock = trio.Lock()

    async def why_not(self) -> str:
        """Why this node cannot take part in networks; empty when it can."""
        if why := self._links.why_not("ip", "bridge"):
            return why
        if not self._engine.address.startswith("unix:"):
            return ENGINE_REMOTE
        try:
            devices = await self._links.devices()
            await self._try_out()
        except LinkError as error:
            return str(error)
        found = await self._engine.poll("bridges", lambda api: api.networks(filters={"driver": "bridge"}))
        bridges = [(each.get("Options") or {}).get(OPTION_BRIDGE) or f"br-{each['Id'][:12]}" for each in found]
        is_elsewhere = self._is_elsewhere or (bridges and not any(bridge in devices for bridge in bridges))
        if is_elsewhere:
            version = await self._engine.poll("version", lambda api: api.version())
            return ENGINE_PODMAN if "Podman" in str(version.get("Components")) else ENGINE_ELSEWHERE
        return ENGINE_ELSEWHERE if await self._links.is_elsewhere(self._engine.address) else ""

    async def _try_out(self) -> None:
        """Try a network's tunnel and rules. Without `nft`, networks are not guarded and have no virtual addresses."""
        if not self._is_tried:
            await self._links.try_out(trial_rules() if path_of("nft") is not None else "", TRIAL_S_MAX)
            self._is_tried = True

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        """Create the engine's network and connect it. An existing one that no longer fits is replaced if it has no
        containers."""
        async with self._lock:
            await self._make_room()
            former, _ = self._wanted.get(place.number, (None, peers))
            is_new = former is None or place != evolve(former, plain=place.plain)
            await self._bring_up(place, peers, is_new=is_new)
            self._wanted[place.number] = (place, peers)
            await self._admit()  # `keep` tries again, and tells why

    async def disconnect(self, number: int) -> None:
        """Remove the engine's network and the tunnel, unless another node of this machine has containers on it."""
        async with self._lock:
            former, _ = self._wanted.pop(number, (None, None))
            found = await self._find(number)
            if found is not None and is_ours(found):
                if found["Containers"]:
                    if former is not None:
                        self._balancer.forget(number)
                        with _translated():
                            await self._links.remove_address(bridge_name(number), former.gateway)
                    return
                await self._remove(found)
            with _translated():
                await self._remove_tunnels(number, await self._links.devices())
            with suppress(LinkError):  # there are none if they could not be set
                await self._links.remove_rules(bridge_name(number))
                await self._balancer.remove(number)
            await self._admit(number)

    async def _admit(self, *gone: int) -> str:
        return await self._firewalls.admit([place for place, _ in self._wanted.values()], *gone)

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        """See `executors.abilities.Balancing`."""
        with _translated():
            await self._balancer.set(place, services)

    async def connected(self) -> frozenset[int]:
        """The numbers of all cluster networks that the engine has."""
        found = await self._engine.call(
            lambda api: api.networks(filters={"label": [LABEL_NETWORK_NUMBER]}), is_read=True
        )
        return frozenset(int(each["Labels"][LABEL_NETWORK_NUMBER]) for each in found)

    async def get_ready(self, places: Sequence[NetworkPlace], options: Sequence[str] = ()) -> None:
        """Complete the networks of a container that is about to be created or started, and write its resolv.conf."""
        for place in places:
            await self._complete(place)
        if not places:
            return
        path, text = self.resolver_file(places, options), resolver_text(places, options).encode()
        if not disk.is_file(path) or disk.read_bytes(path) != text:
            disk.make_directory(self._directory)
            disk.replace_bytes(path, text)
            disk.set_mode(path, RESOLVER_FILE_MODE)

    def resolver_file(self, places: Sequence[NetworkPlace], options: Sequence[str] = ()) -> str:
        """The path of the resolv.conf for containers with these networks and resolver options.

        Empty without networks: the engine then provides one.
        """
        words = [place.gateway for place in places[:RESOLVERS_MAX]] + [option.replace(":", ".") for option in options]
        return f"{self._directory}/resolv.conf-{'-'.join(words)}" if places else ""

    async def keep(self) -> None:
        """Complete the connected networks regularly, until cancelled."""
        logged: dict[str, str] = {}
        while True:
            with trio.move_on_after(KEEP_PERIOD_S):
                await self._rules_removed()
            troubles = await self._complete_all() if self._wanted or self.guests.known else {}
            for name, why in troubles.items():
                if logged.get(name) != why:
                    log.warning("network %s has lost its devices or rules: %s", name, why)
            logged = troubles

    async def _rules_removed(self) -> None:
        """Return when the rules of a network may have been removed, as by a reload of the machine's firewall."""
        with suppress(OSError), RuleNews({bridge_name(number) for number in self._wanted}) as news:
            await news.removed()
            await trio.sleep(SETTLE_S)
            return
        await trio.sleep_forever()

    async def _make_room(self) -> None:
        """Enlarge the machine's neighbour table if it is too small. Done only once per process, since an administrator
        may choose another size."""
        if self._has_room:
            return
        self._has_room = True
        try:
            if await self._links.neighbours_max() < NEIGHBOURS[-1]:
                await self._links.set_neighbours_max(*NEIGHBOURS)
        except LinkError as error:  # a machine that is a container shares its host's table
            log.info("could not change the machine's neighbour table: %s", error)

    async def _complete_all(self) -> dict[str, str]:
        """Complete all connected networks. Returns the errors by network name."""
        troubles: dict[str, str] = {}
        try:
            for name in await self._balancer.complete():
                log.info("network %s had lost the rules for services' addresses and has them again", name)
        except LinkError as error:
            troubles["of services' addresses"] = str(error)
        if problem := await self._admit():
            troubles["behind another firewall"] = problem
        places = [place for place, _ in self._wanted.values()]
        try:
            devices = await self._links.devices()  # once for all: there may be hundreds of networks and containers
        except LinkError as error:
            return troubles | dict.fromkeys([place.name for place in places], str(error))
        await self.guests.refresh(places, devices)
        for place in places:
            try:
                with _translated():
                    is_whole = await self._is_whole(place, devices)
                if not is_whole:
                    await self._complete(place)
                    log.info("network %s had lost devices or rules and has them again", place.name)
            except ExecutorError as error:
                troubles[place.name] = str(error)
        return troubles

    async def _is_whole(self, place: NetworkPlace, devices: Mapping[str, Device]) -> bool:
        """Whether nobody has removed devices, ways to other nodes, or rules, as a reload of the firewall does."""
        if not is_joined(devices, place):
            return False
        tunnel = next(name for name in tunnel_names(place.number) if name in devices)
        flooded = {each.host for each in await self._links.forwardings(tunnel) if each.mac == ANY_MAC}
        (size,) = await self._links.sizes([guard_table(place.number)])
        return flooded >= self._hosts[place.number] and not size.lacks(self._guards.get(place.number, TableSize()))

    async def _complete(self, place: NetworkPlace) -> None:
        async with self._lock:
            wanted, peers = self._wanted.get(place.number, (None, frozenset()))
            if wanted is None or wanted.name != place.name:  # another network may have its number by now
                raise TemporaryError(f"network {place.name} is not connected on this node")
            await self._bring_up(wanted, peers, is_new=False)

    async def _bring_up(self, place: NetworkPlace, peers: frozenset[str], *, is_new: bool) -> None:
        """Create or complete the network, its tunnel and its rules.

        `is_new` means that this node was not on it before. Only then is a different address range a reason to replace
        the engine's network. Otherwise two nodes that share an engine would keep replacing each other's.
        """
        with _translated():
            found = await self._find(place.number)  # before the devices: another node may be making both right now
            devices = await self._links.devices()
            own = frozenset(address for device in devices.values() for address in device.addresses)
            hosts = plain_hosts(place, peers, own)
            if found is not None:
                fit = judge_fit(found, place, self._node_id)
                has_lost_bridge = bridge_name(place.number) not in devices and not found["Containers"]
                if fit is Fit.WRONG or (fit is Fit.OTHER_RANGE and is_new) or has_lost_bridge:
                    await self._remove(found)
                    found = None
            if found is None:
                found = await self._make(place, hosts, devices)
                devices = await self._links.devices()
                self._is_elsewhere = bridge_name(place.number) not in devices
            source = tunnel_source(place, hosts, own)
            if source and place.spare and await self._links.source_towards(min(hosts, default=OUTWARD)) == source:
                source = ""  # the kernel's own choice, which is another one for packets in encrypted tunnels
            other_sources = frozenset() if is_new else own
            await self._join(place, hosts, devices, source, other_sources, int(found["Options"][OPTION_MTU]))

    async def _make(self, place: NetworkPlace, hosts: frozenset[str], devices: dict[str, Device]) -> dict[str, Any]:
        routes = await self._links.routes()
        check_routes(place, routes + (await self._links.routes(is_ipv6=True) if place.subnet_ipv6 else []))
        ways = {await self._links.device_towards(host) for host in hosts or {OUTWARD}}
        room = [devices[way].mtu - (0 if way in TUNNEL_DEVICES else place.spare) for way in ways if way in devices]
        mtu = min(room, default=DEFAULT_MTU - place.spare) - TUNNEL_HEADERS_BYTES
        if place.subnet_ipv6 and mtu < networks_ipv6.MTU_MIN:
            text = f"packets between nodes may have {mtu} bytes here, and IPv6 needs {networks_ipv6.MTU_MIN}"
            raise ExecutorError(f"network {place.name} cannot be made: {text}")
        config = network_config(place, self._node_id, mtu)
        try:
            await self._engine.call(lambda api: api.create_network(**config), failing_is_final=True)
        except EngineRefused as error:
            found = await self._find(place.number)
            if found is not None and judge_fit(found, place, self._node_id) is not Fit.WRONG:
                return found  # another node that shares the engine was faster
            text = f"network {place.name} ({place.subnet}) cannot be made: {error}"
            is_passing = error.is_conflict or found is not None or f"({bridge_name(place.number)})" in str(error)
            raise (TemporaryError if is_passing else ExecutorError)(text) from None
        found = await self._find(place.number)
        if found is None:
            raise TemporaryError(f"network {place.name} was removed from outside swarm")
        return found

    async def _join(
        self,
        place: NetworkPlace,
        hosts: frozenset[str],
        devices: dict[str, Device],
        source: str,
        other_sources: frozenset[str],
        mtu: int,
    ) -> None:
        """Set up the tunnel and connect it with the bridge. An existing tunnel also stays if its packets come from one
        of `other_sources`, since another node of this machine wanted that."""
        bridge = devices.get(bridge_name(place.number))
        if bridge is None:
            if self._is_elsewhere:
                raise ExecutorError(f"network {place.name} cannot be joined here: {ENGINE_ELSEWHERE}")
            raise TemporaryError(f"network {place.name}: its bridge {bridge_name(place.number)} is not on this machine")
        await self._guard(place, hosts)
        if place.gateway not in bridge.addresses:
            await self._links.add_address(bridge.name, place.gateway)
        version_4, version_6 = tunnel_names(place.number)
        name = version_6 if any(":" in host for host in hosts) else version_4
        tunnel = devices.get(name)
        if tunnel is not None and tunnel.port != place.port:
            tunnel = None
        if tunnel is not None and not has_fitting_source(tunnel, source, other_sources, devices, hosts):
            is_changed = await self._links.set_source(tunnel, place.number, source, is_six=name == version_6)
            tunnel = tunnel if is_changed else None
        if tunnel is None:
            await self._remove_tunnels(place.number, devices)
            await self._links.add_tunnel(name, place.number, place.port, mtu, min(hosts, default=""), source)
        if tunnel is None or not tunnel.is_up or tunnel.bridge != bridge.name:
            if place.gateway_ipv6:
                await self._links.trust_address(bridge.name, place.gateway_ipv6, place.subnet_ipv6)
            await self._links.plug(name, bridge.name)
        await self._links.set_hosts(name, hosts)
        self._hosts[place.number] = hosts

    async def _guard(self, place: NetworkPlace, hosts: frozenset[str]) -> None:
        """Set the rules that keep others out. If that fails, log the reason once."""
        try:
            nodes = hosts.union(place.plain)
            rules = guard_rules(place, nodes)
            await self._links.set_rules(bridge_name(place.number), rules)
            (self._guards[place.number],) = await self._links.sizes([guard_table(place.number)])
            self._open.discard(place.number)
        except LinkError as error:
            self._guards.pop(place.number, None)
            if place.is_encrypted:
                raise
            if place.number not in self._open:
                log.warning(
                    "containers of this machine can send into network %s without being on it: %s", place.name, error
                )
            self._open.add(place.number)

    async def _find(self, number: int) -> dict[str, Any] | None:
        return await self._engine.find("network", bridge_name(number))

    async def _remove(self, found: dict[str, Any]) -> None:
        try:
            await self._engine.call(lambda api: api.remove_network(found["Id"]))
        except EngineRefused as error:
            if not error.is_missing:  # a container has joined in the meantime
                raise TemporaryError(f"network {found['Name']} cannot be removed: {error}") from None

    async def _remove_tunnels(self, number: int, devices: dict[str, Device]) -> None:
        for name in tunnel_names(number):
            if name in devices:
                await self._links.remove(name)


@contextmanager
def _translated() -> Iterator[None]:
    """Turn errors of the machine's commands into temporary ones: a device may just have been removed, or be about to
    appear."""
    try:
        yield
    except LinkError as error:
        raise TemporaryError(f"the machine's network devices cannot be changed: {error}") from None
