"""The data plane of the real machine: see `data_plane.py` for its methods, and docs/design/published_ports.md for the reasons.

The tables belong to the machine, so one process serves the mesh for all nodes there. Another one takes over when it
ends.
"""

from __future__ import annotations

import json
import logging
import socket
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import ip_address

import trio
from attrs import evolve

from swarm.model.addresses.published_ports import NODES, TABLE
from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import Content, Map, transaction
from swarm.plan.published_ports.entries import PortKey
from swarm.plan.published_ports.rules import rules, without_rules
from swarm.plan.published_ports.stale_flows import HERE, Target, forgotten_targets
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.links import Devices
from swarm.ports.network.machine_net import has_ipv6, uses_range
from swarm.ports.network.rule_tables import RuleTable, TableSize
from swarm.ports.network.tools import LinkError, run_tool, understood
from swarm.ports.published_ports import machine_settings, mesh_links
from swarm.ports.published_ports.data_plane import MeshPlace, ServedByAnother
from swarm.ports.published_ports.elements import change_elements
from swarm.ports.published_ports.flow_guard import FlowGuard
from swarm.ports.published_ports.flows import forget
from swarm.ports.published_ports.mesh_firewalls import MeshFirewalls
from swarm.ports.published_ports.relay_process import RelayProcess
from swarm.ports.published_ports.reservations import Place, Reservations
from swarm.ports.published_ports.table_watcher import RuleNews

log = logging.getLogger("swarm.mesh")

_LOCK = "\0swarm-mesh"
"""An abstract socket. Only one process per network namespace can have it, and it disappears with that process."""
TRIAL_S_MAX = 10.0
"""For so long, a node that starts waits for the machine to examine the rules."""
ACCEPT_S = 1.0
"""Seconds after which a program that has not accepted a connection counts as not ready."""
THOROUGH_EVERY = 6
"""Every sixth check includes routes, since these need commands to run."""
_RESERVED = (Protocol.TCP, Protocol.UDP)
_RULES = RuleTable("ip", TABLE, (Map.PORTS, Map.HERE, Map.ADDRESSES, Map.TARGETS, Map.GATEWAYS, Map.CIRCLES))


class SystemDataPlane:
    """The device, routes and tables of this process's network namespace."""

    def __init__(self) -> None:
        self.why_not = self.problem = ""
        self._is_tried = False
        """Whether the machine has taken the rules."""
        self._lock: socket.socket | None = None
        self._firewalls = MeshFirewalls()
        self._ports: AbstractSet[str] = frozenset()
        """The published ports that lead to tasks, as in the map `ports`."""
        self._place: MeshPlace | None = None
        self._problem = ""
        """Why the rules of other firewalls could not be changed."""
        self._working = trio.Lock()
        """Held during changes, and during checks, which must not see half of a change."""
        self._guard = FlowGuard()
        self._reservations = Reservations()
        self._reserved: frozenset[Place] = frozenset()
        self._addresses: frozenset[str] = frozenset()
        self._refused: Mapping[PortKey, str] = {}
        self._relay = RelayProcess(is_ipv6_only=True)
        self._checks = 0
        self._size = TableSize()
        """What the tables should hold at least."""

    async def try_out(self) -> None:
        """Look for rights and commands, and have the kernel examine the rules. A machine that uses the mesh's addresses
        otherwise is left alone: the rules would cut off programs that do."""
        links = Devices()
        try:
            self.why_not = links.why_not("ip", "bridge", "nft")
            if not self.why_not and uses_range(NODES, "swarm-"):
                self.why_not = f"this machine uses addresses of {NODES}, which published ports need"
            if not self.why_not and not self._is_tried:
                await links.try_out(rules(), TRIAL_S_MAX)
                self._is_tried = True
        except LinkError as error:
            self.why_not = str(error)

    async def begin(self, place: MeshPlace, content: Content) -> None:
        async with self._working:
            self._take()
            with suppress(OSError):  # older kernels: a reload of the firewall ends established connections
                self._guard.open()
            former = await machine_settings.found_off()
            await mesh_links.make_device(place)
            await machine_settings.switch_on(former)
            await mesh_links.set_peers(place)
            earlier = await _present_tasks()
            await run_tool("nft", "-f", "-", stdin=rules() + transaction({}, content))
            (self._size,) = await Devices().sizes([_RULES])
            self._place = place
            if gone := forgotten_targets(place.me, earlier, content, frozenset()):
                await self.forget(gone)
            self._ports = _ports(content)
            await self._admit()
            await self._relay_ipv6()

    async def move(self, place: MeshPlace) -> None:
        async with self._working:
            await mesh_links.set_peers(place)
            self._place = place

    async def change(self, before: Content, after: Content) -> None:
        async with self._working:
            more = await change_elements(before, after)
            self._size = evolve(self._size, elements=self._size.elements + more)
            if _ports(before) != _ports(after):
                self._ports = self._ports - _ports(before) | _ports(after)
                await self._admit()
            await self._relay_ipv6()

    def reserve(self, ports: AbstractSet[PortKey]) -> Mapping[PortKey, str]:
        try:
            if ports:
                self._take()
        except ServedByAnother:
            return {}
        places = {(protocol.value, port): (protocol, port) for protocol, port in ports if protocol in _RESERVED}
        refused = self._reservations.keep(places.keys())
        self._reserved = frozenset(places.keys() - refused.keys())
        self._refused = {places[place]: why for place, why in refused.items()}
        return self._refused

    def refused(self) -> Mapping[PortKey, str]:
        return self._refused

    async def accepts(self, address: str, port: int) -> bool:
        with trio.move_on_after(ACCEPT_S), suppress(OSError):
            async with await trio.open_tcp_stream(address, port):
                return True
        return False

    async def forget(self, targets: AbstractSet[Target]) -> None:
        if any(target.address == HERE for target in targets):
            here = await _own_addresses()
            exact = {target for target in targets if target.address != HERE}
            targets = exact | {evolve(target, address=address) for target in targets - exact for address in here}
        try:
            with understood("the kernel's list of flows"):
                await threads.run_sync(forget, targets)
        except OSError as error:
            raise LinkError(f"flows cannot be forgotten: {error.strerror}") from None

    async def removed(self) -> None:
        with suppress(OSError), RuleNews(frozenset({TABLE})) as news:
            await news.removed()
            return
        await trio.sleep_forever()  # `is_whole` finds it

    async def is_whole(self) -> bool:
        async with self._working:
            (size,) = await Devices().sizes([_RULES])
            if not mesh_links.has_device() or not size.rules or size.lacks(self._size):
                return False
            with suppress(OSError):  # the networks' addresses may have held the flows until now
                self._guard.open()
            self._checks += 1
            if self._place is not None:
                await self._admit()
                if self._checks % THOROUGH_EVERY == 0:
                    await self._admit_senders()
                    if not await mesh_links.has_ways(self._place) or not await machine_settings.are_on():
                        return False
            await self._relay_ipv6()
            return True

    async def end(self) -> None:
        if self._lock is None and not mesh_links.has_device() and (self.why_not or not netlink.has_table(TABLE)):
            return
        async with self._working:
            try:
                self._take()
            except ServedByAnother:
                return
            former = await machine_settings.found_off()
            await run_tool("nft", "-f", "-", stdin=without_rules())
            await mesh_links.remove_device()
            await machine_settings.switch_off(former)
            with suppress(LinkError):  # then it has added nothing either
                await self._firewalls.leave()
            self._guard.close()
            await self._relay.close()
            self._place = None
            self._release()

    async def _admit_senders(self) -> None:
        """Serve those who have sent datagrams to an address before this machine had it."""
        before, self._addresses = self._addresses, await _own_addresses()
        ports = [port for protocol, port in self._reserved if protocol == Protocol.UDP.value]
        if before and (new := {Target(address, port) for address in self._addresses - before for port in ports}):
            await self.forget(new)

    async def _admit(self) -> None:
        """Let published ports pass other firewalls. A failure is only logged, since the machine may have no other
        firewall."""
        problem = ""
        try:
            await self._firewalls.admit(self._ports)
        except LinkError as error:
            problem = str(error)
        if problem and problem != self._problem:
            log.warning("other firewalls of this machine may keep clients from published ports: %s", problem)
        self._problem = problem

    async def _relay_ipv6(self) -> None:
        """Forward clients that use IPv6 to this node's own IPv4 ports, since tasks only have IPv4. A program that has
        the port for IPv6 keeps it."""
        places = self._reserved if has_ipv6() else frozenset[Place]()
        await self._relay.lead({(protocol, port): [f"127.0.0.1:{port}"] for protocol, port in places})

    def _take(self) -> None:
        if self._lock is None:
            lock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
            try:
                lock.bind(_LOCK)
            except OSError:
                lock.close()
                raise ServedByAnother("a node of another cluster has its ports on this machine") from None
            self._lock = lock

    def _release(self) -> None:
        if self._lock is not None:
            self._lock.close()
            self._lock = None


def _ports(content: Content) -> frozenset[str]:
    return frozenset(key for name, key in content if name is Map.PORTS)


async def _own_addresses() -> frozenset[str]:
    """This machine's IPv4 addresses at which it serves published ports."""
    found = [address for device in (await Devices().devices()).values() for address in device.addresses]
    return frozenset(address for address in found if ":" not in address and ip_address(address) not in NODES)


async def _present_tasks() -> Content:
    """Where the tables led to until now, perhaps since an earlier process. Empty if there are none, or if `nft` cannot
    tell: then old UDP flows end by themselves."""
    if not netlink.has_table(TABLE):
        return {}
    with suppress(LinkError), understood("the packet tables"):
        listed = json.loads(await run_tool("nft", "-j", "list", "table", "ip", TABLE))["nftables"]
        maps = {part["map"]["name"]: part["map"].get("elem", ()) for part in listed if "map" in part}
        ports = {_joined(key): port for key, port in maps.get(Map.TARGETS, ())}
        places = {_joined(key): f"{address} . {ports[_joined(key)]}" for key, address in maps.get(Map.ADDRESSES, ())}
        places |= {_joined(key): _joined(place) for key, place in maps.get(Map.TASKS, ())}  # of the first versions
        return {(Map.TASKS, key): place for key, place in places.items()}
    return {}


def _joined(value: dict[str, list[object]]) -> str:
    return " . ".join(map(str, value["concat"]))
