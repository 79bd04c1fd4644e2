"""Implements `DataPlane` with the host's real devices and nftables. See docs/design/published_ports.md for the design.

The tables belong to the host, so one process serves the mesh for all nodes on it. Another process takes over when that
one exits.
"""

from __future__ import annotations

import json
import logging
import socket
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from ipaddress import ip_address

import trio
from attrs import evolve

from swarm.model.addresses.published_ports import MESH_SUBNET, MESH_TABLE_NAME, MESH_VXLAN_ID
from swarm.model.readiness import Listener
from swarm.model.states import PortProtocol
from swarm.plan.networks.lost_peers import TcpConnection
from swarm.plan.published_ports.elements import NftMap, NftMapContent, build_nft_transaction
from swarm.plan.published_ports.entries import PortKey, PortMapping
from swarm.plan.published_ports.marks import DOCKER_FORWARD_CHAIN, DOCKER_TABLE, build_ipv6_mark_rules
from swarm.plan.published_ports.rules import build_mesh_rules, build_mesh_teardown
from swarm.plan.published_ports.stale_flows import LOCAL_ADDRESSES, FlowTarget, find_stale_flow_targets
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.machine_net import has_ipv6, host_uses_subnet
from swarm.ports.network.overlay_filters import OverlayFilters
from swarm.ports.network.rule_tables import RuleTable, TableSize
from swarm.ports.network.tools import LinkError, run_tool, translate_parse_errors
from swarm.ports.published_ports import machine_settings, mesh_links
from swarm.ports.published_ports.data_plane import MeshOwnedByOtherNode, MeshTopology
from swarm.ports.published_ports.elements import change_elements
from swarm.ports.published_ports.flow_guard import FlowGuard
from swarm.ports.published_ports.flows import (
    delete_connection_flows,
    delete_conntrack_flows,
    has_established_flow,
    list_forwarded_connections,
)
from swarm.ports.published_ports.listeners import read_listeners
from swarm.ports.published_ports.mesh_firewalls import MeshFirewalls
from swarm.ports.published_ports.relay_process import RelayProcess
from swarm.ports.published_ports.reservations import HostPortReservations, ProtocolPort
from swarm.ports.published_ports.settings_keeper import keep_settings
from swarm.ports.published_ports.table_watcher import NftTableWatcher
from swarm.ports.system.tcp_connections import prompt_connections

log = logging.getLogger("swarm.mesh")

_LOCK_ADDRESS = "\0swarm-mesh"
"""The abstract socket address that serves as a lock. Only one process per network namespace can bind it, and it is
released when that process exits.
"""
SUPPORT_CHECK_TIMEOUT_S = 10.0
"""Seconds that a starting node waits for the host to validate the rules. After that, support is assumed."""
CONNECT_TIMEOUT_S = 1.0
"""Seconds after which a task that has not accepted a connection is considered not ready."""
RESPONSE_TIMEOUT_S = 10.0
"""Seconds for which one probe waits for a starting task's first response."""
CHECKS_PER_FULL_CHECK = 6
"""The number of integrity checks between full checks. Routes are verified only in a full check, because verifying them
requires running external commands.
"""
_RESERVED_PROTOCOLS = (PortProtocol.TCP, PortProtocol.UDP)
_MESH_RULE_TABLE = RuleTable(
    "ip",
    MESH_TABLE_NAME,
    (
        NftMap.PORTS,
        NftMap.HIDDEN,
        NftMap.ROUTED,
        NftMap.HERE,
        NftMap.ADDRESSES,
        NftMap.TARGETS,
        NftMap.GATEWAYS,
        NftMap.CIRCLES,
        NftMap.RELAYS,
        NftMap.SOURCES,
    ),
)


class SystemDataPlane:
    """The mesh device, routes and nftables tables in this process's network namespace."""

    def __init__(self) -> None:
        self.why_not = self.problem = ""
        self._is_supported = False
        """True once the host has accepted the rules in a dry run."""
        self._lock: socket.socket | None = None
        self._firewalls = MeshFirewalls()
        self._ports: AbstractSet[str] = frozenset()
        """The published ports that are routed to tasks, as keys of the `ports` map."""
        self._topology: MeshTopology | None = None
        self._firewall_error = ""
        """The last error from updating the rules of other firewalls."""
        self._update_lock = trio.Lock()
        """The lock that serializes changes and integrity checks, so that a check never sees a half-applied change."""
        self._guard = FlowGuard()
        self._filters = OverlayFilters(NetworkDevices())
        self._reservations = HostPortReservations()
        self._reserved: frozenset[ProtocolPort] = frozenset()
        self._addresses: frozenset[str] = frozenset()
        self._refused: Mapping[PortKey, str] = {}
        self._relay = RelayProcess(is_ipv6_only=True)
        self._checks = 0
        self._size = TableSize()
        """The minimum numbers of rules and elements that the table should have."""

    async def check_support(self) -> None:
        """Check for privileges and tools, and have the kernel validate the rules.

        A host that already uses the mesh's address range is left alone, because the rules would cut off the programs
        that use it.
        """
        links = NetworkDevices()
        try:
            self.why_not = links.describe_unavailability("ip", "bridge", "nft")
            if not self.why_not and host_uses_subnet(MESH_SUBNET, "swarm-"):
                self.why_not = f"this host already uses addresses in {MESH_SUBNET}, the routing mesh's subnet"
            if not self.why_not and not self._is_supported:
                rules = build_mesh_rules(shortens_time_wait=False)
                self._is_supported = await links.check_support(rules, SUPPORT_CHECK_TIMEOUT_S)
        except LinkError as error:
            self.why_not = str(error)

    async def set_up(self, topology: MeshTopology, content: NftMapContent) -> None:
        async with self._update_lock:
            self._acquire_host_lock()
            with suppress(OSError):  # on older kernels, a firewall reload breaks established connections
                self._guard.open()
            former = await machine_settings.read_originally_disabled_settings()
            await mesh_links.ensure_device(topology)
            await machine_settings.enable_settings(former)
            await mesh_links.set_peers(topology)
            # Read the old destinations before replacing the table, so that flows to removed tasks can be deleted.
            earlier = await _read_current_destinations()
            await self._load_table(topology, content)
            (self._size,) = await NetworkDevices().get_table_sizes([_MESH_RULE_TABLE])
            self._topology = topology
            if stale_targets := find_stale_flow_targets(topology.me, earlier, content, frozenset()):
                await self.delete_flows(stale_targets)
            self._ports = _list_port_keys(content)
            await self._open_firewalls()
            await self._update_ipv6_relay()

    async def update_topology(self, topology: MeshTopology) -> None:
        async with self._update_lock:
            # Admit a new node before sending to it.
            await self._filters.update(MESH_VXLAN_ID, topology.hosts.values(), mesh_links.list_probe_targets(topology))
            await mesh_links.set_peers(topology)
            self._topology = topology

    async def update_elements(self, old_content: NftMapContent, new_content: NftMapContent) -> None:
        async with self._update_lock:
            # Close unpublished ports in the IPv6 relay first. This update may reuse such a port number as a route's
            # hidden port, which external clients must not reach.
            if _list_port_keys(old_content) - _list_port_keys(new_content):
                await self._update_ipv6_relay()
            more = await change_elements(old_content, new_content)
            self._size = evolve(self._size, elements=self._size.elements + more)
            if _list_port_keys(old_content) != _list_port_keys(new_content):
                self._ports = self._ports - _list_port_keys(old_content) | _list_port_keys(new_content)
                await self._open_firewalls()
            await self._update_ipv6_relay()

    def reserve(self, ports: AbstractSet[PortKey]) -> Mapping[PortKey, str]:
        try:
            if ports:
                self._acquire_host_lock()
        except MeshOwnedByOtherNode:
            return {}
        port_keys = {
            (protocol.value, port): (protocol, port) for protocol, port in ports if protocol in _RESERVED_PROTOCOLS
        }
        refused = self._reservations.reserve(port_keys.keys())
        self._reserved = frozenset(port_keys.keys() - refused.keys())
        self._refused = {port_keys[protocol_port]: reason for protocol_port, reason in refused.items()}
        return self._refused

    def get_unavailable_ports(self) -> Mapping[PortKey, str]:
        return self._refused

    async def is_listening(self, address: str, port: int) -> bool:
        # Every routed task is probed for as long as it runs, and `open_tcp_stream` would start a task for each probe.
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with trio.move_on_after(CONNECT_TIMEOUT_S), suppress(OSError), trio.socket.socket(family) as probe:
            await probe.connect((address, port))
            return True
        return False

    async def is_responding(self, address: str, port: int, host: str) -> bool:
        request = f"OPTIONS / HTTP/1.1\r\nHost: {host}\r\nUser-Agent: swarm-readiness\r\nConnection: close\r\n\r\n"
        with trio.move_on_after(CONNECT_TIMEOUT_S) as waiting, suppress(OSError):
            async with await trio.open_tcp_stream(address, port) as stream:
                waiting.relative_deadline = RESPONSE_TIMEOUT_S
                with suppress(trio.BrokenResourceError):
                    await stream.send_all(request.encode())
                    await stream.receive_some()
                return True
        return False

    async def list_listeners(self, pid: int) -> Sequence[Listener]:
        return await threads.run_sync(read_listeners, pid)

    async def has_open_connections(self, address: str, ports: Sequence[PortMapping]) -> bool:
        try:
            with translate_parse_errors("the kernel's list of conntrack flows"):
                return await threads.run_sync(has_established_flow, address, ports)
        except OSError as error:
            raise LinkError(f"cannot list conntrack flows: {error.strerror}") from None

    async def delete_flows(self, targets: AbstractSet[FlowTarget]) -> None:
        if any(target.address == LOCAL_ADDRESSES for target in targets):
            local_addresses = await _list_local_addresses()
            exact = {target for target in targets if target.address != LOCAL_ADDRESSES}
            targets = exact | {
                evolve(target, address=address) for target in targets - exact for address in local_addresses
            }
        try:
            with translate_parse_errors("the kernel's list of conntrack flows"):
                await threads.run_sync(delete_conntrack_flows, targets)
        except OSError as error:
            raise LinkError(f"cannot delete conntrack flows: {error.strerror}") from None

    async def list_clients(self, targets: AbstractSet[tuple[str, int]]) -> Sequence[TcpConnection]:
        try:
            return await threads.run_sync(list_forwarded_connections, targets)
        except OSError as error:
            raise LinkError(f"cannot list conntrack flows: {error.strerror}") from None

    async def forget_clients(self, connections: Sequence[TcpConnection]) -> None:
        try:
            await threads.run_sync(delete_connection_flows, connections)
        except OSError as error:
            raise LinkError(f"cannot delete conntrack flows: {error.strerror}") from None

    async def prompt_clients(self, connections: Sequence[TcpConnection]) -> None:
        await threads.run_sync(prompt_connections, connections)

    async def wait_for_removal(self) -> None:
        """Wait until the mesh's table, or the node's rule in the Docker Engine's table, is removed.

        Meanwhile, maintain the kernel's settings and the filter.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_settings)
            nursery.start_soon(self._filters.run)
            await _wait_for_table_removal()
            nursery.cancel_scope.cancel()

    async def is_intact(self) -> bool:
        async with self._update_lock:
            (size,) = await NetworkDevices().get_table_sizes([_MESH_RULE_TABLE])
            if not mesh_links.has_mesh_device() or not size.rules or size.is_smaller_than(self._size):
                return False
            with suppress(OSError):  # until now, the networks' virtual IP tables may have kept the flows alive
                self._guard.open()
            self._checks += 1
            if self._topology is not None:
                if not await self._filters.is_intact(mesh_links.describe_overlay(self._topology)):
                    return False
                await self._open_firewalls()
                if self._checks % CHECKS_PER_FULL_CHECK == 0:
                    await self._delete_flows_to_new_addresses()
                    if (
                        not await mesh_links.are_routes_intact(self._topology)
                        or not await machine_settings.are_settings_enabled()
                    ):
                        return False
            await self._update_ipv6_relay()
            return True

    async def tear_down(self) -> None:
        if (
            self._lock is None
            and not mesh_links.has_mesh_device()
            and (self.why_not or not netlink.has_table(MESH_TABLE_NAME))
        ):
            return
        async with self._update_lock:
            try:
                self._acquire_host_lock()
            except MeshOwnedByOtherNode:
                return
            former = await machine_settings.read_originally_disabled_settings()
            self._filters.forget(MESH_VXLAN_ID)
            await mesh_links.remove_device()
            await run_tool("nft", "-f", "-", stdin=build_mesh_teardown())
            await machine_settings.restore_settings(former)
            with suppress(LinkError):  # if this fails, adding the rules failed too
                await self._firewalls.remove_rules()
            self._guard.close()
            await self._relay.close()
            self._topology = None
            self._release_host_lock()

    async def _load_table(self, topology: MeshTopology, content: NftMapContent) -> None:
        """Create or replace the routing mesh's nftables table and its filter. If that fails, retry without the conntrack
        timeout policy that shortens TIME_WAIT for the routes' hidden ports, because some kernels reject such policies.
        """
        overlay, rest = mesh_links.describe_overlay(topology), build_nft_transaction({}, content)
        if overlay.is_ipv6:  # the filter shares the table of the IPv6 marks
            rest += build_ipv6_mark_rules(())
        self._firewalls.forget_ipv6_marks(keeps_table=overlay.is_ipv6)
        nodes = topology.hosts.values(), mesh_links.list_probe_targets(topology)
        try:
            await self._filters.install(overlay, build_mesh_rules() + rest, *nodes)
        except LinkError as error:
            await self._filters.install(overlay, build_mesh_rules(shortens_time_wait=False) + rest, *nodes)
            log.info("this host rejects conntrack timeout policies, so routes use more conntrack entries: %s", error)

    async def _delete_flows_to_new_addresses(self) -> None:
        """Delete UDP flows to addresses that this host has just acquired, so that existing senders reach a task."""
        before, self._addresses = self._addresses, await _list_local_addresses()
        ports = [port for protocol, port in self._reserved if protocol == PortProtocol.UDP.value]
        if before and (new := {FlowTarget(address, port) for address in self._addresses - before for port in ports}):
            await self.delete_flows(new)

    async def _open_firewalls(self) -> None:
        """Open other firewalls for the published ports. A failure is only logged, since the host may have no other
        firewall.
        """
        problem = ""
        try:
            await self._firewalls.admit(self._ports)
        except LinkError as error:
            problem = str(error)
        if problem and problem != self._firewall_error:
            log.warning("other firewalls on this host may block access to published ports: %s", problem)
        self._firewall_error = problem

    async def _update_ipv6_relay(self) -> None:
        """Forward IPv6 clients to this node's own IPv4 ports, since tasks have only IPv4 addresses. An IPv6 port that
        another program already uses is skipped.
        """
        ports = self._reserved if has_ipv6() else frozenset[ProtocolPort]()
        await self._relay.set_destinations({(protocol, port): [f"127.0.0.1:{port}"] for protocol, port in ports})

    def _acquire_host_lock(self) -> None:
        if self._lock is None:
            lock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
            try:
                lock.bind(_LOCK_ADDRESS)
            except OSError:
                lock.close()
                raise MeshOwnedByOtherNode(
                    "a node from another cluster is already publishing ports on this host"
                ) from None
            self._lock = lock

    def _release_host_lock(self) -> None:
        if self._lock is not None:
            self._lock.close()
            self._lock = None


async def _wait_for_table_removal() -> None:
    with suppress(OSError), NftTableWatcher({MESH_TABLE_NAME}, {(DOCKER_TABLE, DOCKER_FORWARD_CHAIN)}) as watcher:
        await watcher.wait_for_removal()
        return
    await trio.sleep_forever()  # `is_intact` will detect the removal


def _list_port_keys(content: NftMapContent) -> frozenset[str]:
    return frozenset(key for name, key in content if name is NftMap.PORTS)


async def _list_local_addresses() -> frozenset[str]:
    """Return the IPv4 addresses on which this host serves published ports."""
    addresses = [address for device in (await NetworkDevices().list_devices()).values() for address in device.addresses]
    return frozenset(address for address in addresses if ":" not in address and ip_address(address) not in MESH_SUBNET)


async def _read_current_destinations() -> NftMapContent:
    """Return the destinations that are currently in the kernel's maps, possibly from an earlier process.

    The result is empty if there is no table or `nft` cannot list it. Stale UDP flows are then left to expire.
    """
    if not netlink.has_table(MESH_TABLE_NAME):
        return {}
    with suppress(LinkError), translate_parse_errors("the nftables listing"):
        listed = json.loads(await run_tool("nft", "-j", "list", "table", "ip", MESH_TABLE_NAME))["nftables"]
        maps = {part["map"]["name"]: part["map"].get("elem", ()) for part in listed if "map" in part}
        ports = {_format_concatenation(key): port for key, port in maps.get(NftMap.TARGETS, ())}
        destinations = {
            _format_concatenation(key): f"{address} . {ports[_format_concatenation(key)]}"
            for key, address in maps.get(NftMap.ADDRESSES, ())
        }
        destinations |= {
            _format_concatenation(key): _format_concatenation(destination)
            for key, destination in maps.get(NftMap.TASKS, ())
        }  # written by early versions
        return {(NftMap.TASKS, key): destination for key, destination in destinations.items()}
    return {}


def _format_concatenation(value: dict[str, list[object]]) -> str:
    return " . ".join(map(str, value["concat"]))
