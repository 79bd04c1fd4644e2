"""Manages this node's part of each cluster network as a bridge network of its engine.

VXLAN connects the bridges to those of other nodes. An administrator, a reboot, or another node on this host may remove
networks and devices at any time. Everything is therefore checked and repaired before a container is created or started,
and every few seconds while containers run.

Nodes on the same host share the engine's network, and each has its own gateway address on the bridge.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.cluster_networks.balancing import VirtualIpBalancer
from swarm.executors.docker.cluster_networks.config import (
    BRIDGE_NAME_OPTION,
    LABEL_NETWORK_NUMBER,
    OPTION_MTU,
    TUNNEL_HEADERS_BYTES,
    NetworkMatch,
    build_guard_rules,
    build_network_config,
    build_probe_rules,
    build_resolv_conf,
    check_routes,
    choose_tunnel_source,
    compare_network,
    get_tunnel_names,
    has_valid_tunnel_source,
    is_bridge_connected_to_tunnel,
    is_cluster_network,
    select_remote_hosts,
)
from swarm.executors.docker.cluster_networks.firewall_exceptions import NetworkFirewallExceptions
from swarm.executors.docker.cluster_networks.port_mtus import PortMtus, choose_mtu
from swarm.executors.docker.cluster_networks.standalone_containers import StandaloneContainerTracker
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.mtu import DEFAULT_DEVICE_MTU
from swarm.model.addresses.published_ports import TUNNEL_DEVICES
from swarm.model.addresses.subnets import RESOLVERS_MAX, NodeNetwork, format_bridge_name
from swarm.model.ids import NodeId
from swarm.model.node_offers import ENGINE_OWN_NETWORK_REASON, ENGINE_PODMAN_REASON, ENGINE_REMOTE_REASON
from swarm.plan.networks.overlay_filter import Overlay, ProbeTarget
from swarm.ports.network.devices import NetworkDevice
from swarm.ports.network.links import ANY_MAC, NetworkDevices, build_inet_table
from swarm.ports.network.overlay_filters import OverlayFilters
from swarm.ports.network.router_advertisements import keep_advertised_routes
from swarm.ports.network.tools import LinkError, find_tool
from swarm.ports.published_ports.settings_keeper import keep_settings
from swarm.ports.published_ports.table_watcher import NftTableWatcher
from swarm.ports.storage import disk

REPAIR_INTERVAL_S = 5.0
"""Seconds between network checks. Each check runs a few short-lived subprocesses.

The interval limits how long containers stay disconnected after a network device is removed, and how long they stay
unprotected after firewall rules are removed.
"""
RULE_REMOVAL_DEBOUNCE_S = 0.02
"""Seconds to wait before repairing removed rules, since more removals usually follow."""
DEFAULT_MTU = DEFAULT_DEVICE_MTU
EXTERNAL_PROBE_ADDRESS = "192.0.2.1"
"""An address reserved for documentation, used to look up the route that leaves this host."""
NEIGHBOR_TABLE_THRESHOLDS = (8_192, 49_152, 65_536)
"""The garbage collection thresholds for the host's neighbor table, which all containers on the host share.

The values are the size below which no entries are collected, the soft limit, and the hard limit. The default limit of
1,024 is too low: 40 containers with 30 peers each exceed it, which causes packet loss. Docker's overlay networks set
the same values.
"""
RESOLVER_FILE_MODE = 0o644
ENGINE_PATIENCE_S = 1.0
"""Seconds that an update of a working network's peers waits for the engine before it goes ahead without it."""
HOST_PROBE_TIMEOUT_S = 3.0
"""Seconds allowed for probing the host's tunnel and nftables support. The timeout is shorter than the agent's timeout
for getting the engine's description. After a timeout, support is assumed, and the next description probes again.
"""

log = logging.getLogger("swarm.docker")


class DockerNetworks:
    """The Docker implementation of the `Networking` capability. `directory` holds the files that are mounted into
    containers.
    """

    def __init__(self, engine: Engine, node_id: NodeId, directory: str, links: NetworkDevices) -> None:
        self._engine = engine
        self._node_id = node_id
        self._directory = directory
        self._links = links
        self._balancer = VirtualIpBalancer(links)
        self._firewalls = NetworkFirewallExceptions(links.netns_prefix)
        self._mtus = PortMtus(engine, links)
        self.guests = StandaloneContainerTracker(engine)
        self._desired: dict[int, tuple[NodeNetwork, frozenset[str]]] = {}
        """The networks that have been connected since this process started, with their peers, by network number."""
        self._remote_hosts: dict[int, frozenset[str]] = {}
        """The remote hosts that each network has a tunnel to, by network number."""
        self._filters = OverlayFilters(links)
        """The networks' isolation tables, with the filters for packets from other machines."""
        self._unisolated_networks: set[int] = set()
        """The numbers of the networks that could not be isolated from other containers. A warning has already been
        logged for each network.
        """
        self._is_engine_remote = False
        """True if the engine appears to run on another host, because the bridge of a newly created network did not
        appear on this host. The result cannot change while the process runs.
        """
        self._is_neighbor_table_checked = False
        """True once the host's neighbor table has been enlarged or deliberately left unchanged."""
        self._is_host_probed = False
        """True once the host has accepted a test tunnel and test rules."""
        self._lock = trio.Lock()

    async def find_unsupported_reason(self) -> str:
        """Return the reason why this node cannot join cluster networks, or an empty string if it can."""
        if reason := self._links.describe_unavailability("ip", "bridge"):
            return reason
        if not self._engine.address.startswith("unix:"):
            return ENGINE_REMOTE_REASON
        try:
            devices = await self._links.list_devices()
            await self._probe_host_support()
        except LinkError as error:
            return str(error)
        networks = await self._engine.poll("bridges", lambda api: api.networks(filters={"driver": "bridge"}))
        bridges = [
            (network.get("Options") or {}).get(BRIDGE_NAME_OPTION) or f"br-{network['Id'][:12]}" for network in networks
        ]
        is_elsewhere = self._is_engine_remote or (bridges and not any(bridge in devices for bridge in bridges))
        if is_elsewhere:
            version = await self._engine.poll("version", lambda api: api.version())
            return ENGINE_PODMAN_REASON if "Podman" in str(version.get("Components")) else ENGINE_OWN_NETWORK_REASON
        return ENGINE_OWN_NETWORK_REASON if await self._links.is_in_other_namespace(self._engine.address) else ""

    async def _probe_host_support(self) -> None:
        """Check that the host supports the tunnel device and nftables rules that a cluster network needs. If `nft` is
        not installed, the rules are not checked, and networks have no isolation rules or virtual IPs.
        """
        if not self._is_host_probed:
            self._is_host_probed = await self._links.check_support(
                build_probe_rules() if find_tool("nft") is not None else "", HOST_PROBE_TIMEOUT_S
            )

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        """Create the engine's network and connect it to the peers. An existing network that no longer matches is
        replaced if it has no containers.
        """
        async with self._lock:
            await self._enlarge_neighbor_table()
            former, _ = self._desired.get(place.number, (None, peers))
            is_new = former is None or place != evolve(former, plain=place.plain)
            await self._bring_up_network(place, peers, is_new=is_new, may_skip_engine=True)
            self._desired[place.number] = (place, peers)
            await self.align_mtus([place])
            await self._update_firewall_exceptions()  # on failure, `run_repair_loop` retries and logs the reason

    async def disconnect(self, number: int) -> None:
        """Remove the engine's network and the tunnel, unless another node on this host still has containers on it."""
        await self._find_engine_network(number)  # wait for a stalled engine here, where that delays no other network
        async with self._lock:
            former, _ = self._desired.pop(number, (None, None))
            self._mtus.forget(number)
            self._filters.forget(number)
            engine_network = await self._find_engine_network(number)
            if engine_network is not None and is_cluster_network(engine_network):
                if engine_network["Containers"]:
                    # The network is still in use, so give up only this node's gateway address.
                    if former is not None:
                        self._balancer.forget(number)
                        with _translate_link_errors():
                            await self._links.remove_address(format_bridge_name(number), former.gateway)
                    return
                await self._remove_engine_network(engine_network)
            with _translate_link_errors():
                await self._remove_tunnels(number, await self._links.list_devices())
            with suppress(LinkError):  # the rules do not exist if creating them failed
                await self._links.remove_rules(format_bridge_name(number))
                await self._balancer.remove(number)
            await self._update_firewall_exceptions(number)

    def list_tunnel_ports(self) -> set[int]:
        """Return the UDP ports of the connected networks' tunnels."""
        return {network.port for network, _ in self._desired.values()}

    async def _update_firewall_exceptions(self, *removed_numbers: int) -> str:
        return await self._firewalls.admit([network for network, _ in self._desired.values()], *removed_numbers)

    async def balance(self, place: NodeNetwork, services: Mapping[str, Collection[str]]) -> None:
        """Route each of the network's virtual IPs to its tasks. See `LoadBalancing`."""
        with _translate_link_errors():
            await self._balancer.set(place, services)

    async def connected(self) -> frozenset[int]:
        """Return the numbers of all cluster networks that exist in the engine."""
        networks = await self._engine.call(
            lambda api: api.networks(filters={"label": [LABEL_NETWORK_NUMBER]}), is_read=True
        )
        return frozenset(int(network["Labels"][LABEL_NETWORK_NUMBER]) for network in networks)

    async def prepare_for_container(self, places: Sequence[NodeNetwork], options: Sequence[str] = ()) -> None:
        """Repair the networks of a container that is about to be created or started, and write its resolv.conf."""
        for network in places:
            await self._repair_network(network)
        if not places:
            return
        path, text = self.get_resolv_conf_path(places, options), build_resolv_conf(places, options).encode()
        if not disk.is_file(path) or disk.read_bytes(path) != text:
            disk.make_directory(self._directory)
            disk.replace_bytes(path, text, mode=RESOLVER_FILE_MODE)

    async def align_mtus(self, places: Sequence[NodeNetwork]) -> None:
        """Give the ports of these networks the right MTU. On failure, `run_repair_loop` retries and logs the reason."""
        for place in places:
            if place.number in self._desired:
                with suppress(LinkError, ExecutorError):
                    await self._mtus.align(self._desired[place.number][0], await self._links.list_devices())

    def get_resolv_conf_path(self, places: Sequence[NodeNetwork], options: Sequence[str] = ()) -> str:
        """Return the path of the resolv.conf for containers with these networks and resolver options.

        Return an empty string if there are no networks, in which case the engine provides the file.
        """
        words = [network.gateway for network in places[:RESOLVERS_MAX]] + [
            option.replace(":", ".") for option in options
        ]
        return f"{self._directory}/resolv.conf-{'-'.join(words)}" if places else ""

    async def run_repair_loop(self) -> None:
        """Repair the connected networks periodically, and whenever their rules are removed, until canceled."""
        logged: dict[str, str] = {}
        while True:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._filters.run)
                if self._desired and self._links.is_own_namespace:
                    nursery.start_soon(keep_settings)
                with trio.move_on_after(REPAIR_INTERVAL_S):
                    await self._wait_for_rule_removal()
                nursery.cancel_scope.cancel()
            troubles = await self._repair_all_networks() if self._desired or self.guests.known else {}
            for name, problem in troubles.items():
                if logged.get(name) != problem:
                    log.warning("cannot restore the devices or rules of network %s: %s", name, problem)
            logged = troubles

    async def _wait_for_rule_removal(self) -> None:
        """Wait until a network's rules may have been removed, for example by a reload of the host's firewall."""
        with suppress(OSError), NftTableWatcher({format_bridge_name(number) for number in self._desired}) as watcher:
            await watcher.wait_for_removal()
            await trio.sleep(RULE_REMOVAL_DEBOUNCE_S)
            return
        # Notifications are unavailable, so rely on the caller's timeout.
        await trio.sleep_forever()

    async def _enlarge_neighbor_table(self) -> None:
        """Enlarge the host's neighbor table if it is too small. The table is resized only once per process, so that an
        administrator can override the size afterward.
        """
        if self._is_neighbor_table_checked:
            return
        self._is_neighbor_table_checked = True
        try:
            if await self._links.get_neighbor_limit() < NEIGHBOR_TABLE_THRESHOLDS[-1]:
                await self._links.set_neighbor_limits(*NEIGHBOR_TABLE_THRESHOLDS)
        except LinkError as error:  # a node that runs in a container shares the table of the container's host
            log.info("cannot resize the host's neighbor table: %s", error)

    async def _repair_all_networks(self) -> dict[str, str]:
        """Repair all connected networks. Return the error messages by network name."""
        errors: dict[str, str] = {}
        try:
            for name in await self._balancer.repair():
                log.info("restored the missing virtual IP rules of network %s", name)
        except LinkError as error:
            errors["(virtual IPs)"] = str(error)
        if problem := await self._update_firewall_exceptions():
            errors["(host firewall exceptions)"] = problem
        networks = [network for network, _ in self._desired.values()]
        try:
            devices = (
                await self._links.list_devices()
            )  # list only once: there may be hundreds of networks and containers
        except LinkError as error:
            return errors | dict.fromkeys([network.name for network in networks], str(error))
        await self.guests.refresh(networks, devices)
        for network in networks:
            try:
                with _translate_link_errors():
                    is_whole = await self._is_network_intact(network, devices)
                if not is_whole:
                    await self._repair_network(network)
                    log.info("restored the missing devices or rules of network %s", network.name)
                elif network.number in self._desired:  # its MTU may have changed during this loop
                    await self._mtus.align(self._desired[network.number][0], devices)
            except (ExecutorError, LinkError) as error:
                if self._is_desired(network):  # it may have been disconnected during this loop
                    errors[network.name] = str(error)
        return errors

    def _is_desired(self, network: NodeNetwork) -> bool:
        """Return True if the network is still connected. Its number may have been reassigned to another network."""
        return network.number in self._desired and self._desired[network.number][0].name == network.name

    async def _is_network_intact(self, network: NodeNetwork, devices: Mapping[str, NetworkDevice]) -> bool:
        """Return True if the network still has its devices, its forwarding entries for other nodes, and its nftables
        rules. A firewall reload can remove the rules.
        """
        if not is_bridge_connected_to_tunnel(devices, network):
            return False
        tunnel = next(name for name in get_tunnel_names(network.number) if name in devices)
        flooded = {entry.host for entry in await self._links.list_fdb_entries(tunnel) if entry.mac == ANY_MAC}
        overlay = self._filters.get_overlay(network.number)
        return flooded >= self._remote_hosts[network.number] and (
            overlay is None or await self._filters.is_intact(overlay)
        )

    async def _repair_network(self, network: NodeNetwork) -> None:
        async with self._lock:
            if not self._is_desired(network):
                raise TemporaryError(f"network {network.name} is not connected on this node")
            desired, peers = self._desired[network.number]
            await self._bring_up_network(desired, peers, is_new=False)

    async def _bring_up_network(
        self, network: NodeNetwork, peers: frozenset[str], *, is_new: bool, may_skip_engine: bool = False
    ) -> None:
        """Create or repair the network, its tunnel, and its rules.

        `is_new` means that this node was not connected to the network before. An engine network with a different
        address range is replaced only if `is_new` is set. Without that restriction, two nodes that share an engine
        would keep replacing each other's network.

        With `may_skip_engine`, a network whose devices are intact is updated even if the engine does not respond. Its
        containers keep running then, and must be able to reach tasks on nodes that have just joined the network.
        """
        with _translate_link_errors():
            # before listing devices: another node may be creating both right now
            engine_network, is_skipped = await self._find_or_skip_engine_network(network, may_skip=may_skip_engine)
            devices = await self._links.list_devices()
            local_addresses = frozenset(address for device in devices.values() for address in device.addresses)
            hosts = select_remote_hosts(network, peers, local_addresses)
            if engine_network is not None:
                fit = compare_network(engine_network, network, self._node_id)
                has_lost_bridge = format_bridge_name(network.number) not in devices and not engine_network["Containers"]
                if fit is NetworkMatch.WRONG or (fit is NetworkMatch.OTHER_RANGE and is_new) or has_lost_bridge:
                    await self._remove_engine_network(engine_network)
                    engine_network = None
            if engine_network is None and not is_skipped:
                engine_network = await self._create_engine_network(network, hosts, devices)
                devices = await self._links.list_devices()
                self._is_engine_remote = format_bridge_name(network.number) not in devices
            source = choose_tunnel_source(network, hosts, local_addresses)
            if (
                source
                and network.spare
                and await self._links.get_route_source(min(hosts, default=EXTERNAL_PROBE_ADDRESS)) == source
            ):
                source = ""  # let the kernel choose, since it picks a different source inside encrypted tunnels
            other_sources = frozenset() if is_new else local_addresses
            mtu = choose_mtu(network, devices) or (
                int(engine_network["Options"][OPTION_MTU]) if engine_network else DEFAULT_MTU
            )
            await self._attach_tunnel(network, hosts, devices, source, other_sources, mtu)

    async def _estimate_mtu(
        self, network: NodeNetwork, hosts: frozenset[str], devices: dict[str, NetworkDevice]
    ) -> int:
        """Return the MTU that this node's own devices allow."""
        names = {name for name, device in devices.items() if network.host in device.addresses and name != "lo"}
        for host in hosts or (() if names else (EXTERNAL_PROBE_ADDRESS,)):
            names.add(await self._links.get_route_device(host))
        mtus = [devices[name].mtu - (0 if name in TUNNEL_DEVICES else network.spare) for name in names & devices.keys()]
        return min(mtus, default=DEFAULT_MTU - network.spare) - TUNNEL_HEADERS_BYTES

    async def _create_engine_network(
        self, network: NodeNetwork, hosts: frozenset[str], devices: dict[str, NetworkDevice]
    ) -> dict[str, Any]:
        routes = await self._links.list_routes()
        check_routes(network, routes + (await self._links.list_routes(is_ipv6=True) if network.subnet_ipv6 else []))
        mtu = await self._estimate_mtu(network, hosts, devices)
        # The kernel fragments a tunnel's packets over IPv4, but drops them over IPv6.
        if network.subnet_ipv6 and mtu < networks_ipv6.MTU_MIN and any(":" in host for host in hosts):
            text = f"the MTU between nodes is {mtu} bytes, but IPv6 requires at least {networks_ipv6.MTU_MIN}"
            raise ExecutorError(f"cannot create network {network.name}: {text}")
        if network.subnet_ipv6:
            await keep_advertised_routes(self._links.netns_prefix)
        config = build_network_config(network, self._node_id, network.shared_mtu or mtu)
        try:
            await self._engine.call(lambda api: api.create_network(**config), failing_is_final=True)
        except EngineRefused as error:
            engine_network = await self._find_engine_network(network.number)
            if (
                engine_network is not None
                and compare_network(engine_network, network, self._node_id) is not NetworkMatch.WRONG
            ):
                return engine_network  # another node that shares the engine won the race
            text = f"cannot create network {network.name} ({network.subnet}): {error}"
            is_transient = (
                error.is_conflict
                or engine_network is not None
                or f"({format_bridge_name(network.number)})" in str(error)
            )
            raise (TemporaryError if is_transient else ExecutorError)(text) from None
        engine_network = await self._find_engine_network(network.number)
        if engine_network is None:
            raise TemporaryError(f"network {network.name} was removed outside of swarm")
        return engine_network

    async def _attach_tunnel(
        self,
        network: NodeNetwork,
        hosts: frozenset[str],
        devices: dict[str, NetworkDevice],
        source: str,
        other_sources: frozenset[str],
        mtu: int,
    ) -> None:
        """Set up the tunnel and attach it to the bridge. An existing tunnel is also kept if its source address is in
        `other_sources`, since another node on this host chose that address.
        """
        bridge = devices.get(format_bridge_name(network.number))
        if bridge is None:
            if self._is_engine_remote:
                raise ExecutorError(f"cannot join network {network.name} on this node: {ENGINE_OWN_NETWORK_REASON}")
            raise TemporaryError(
                f"network {network.name}: bridge {format_bridge_name(network.number)} does not exist on this host"
            )
        if network.gateway not in bridge.addresses:
            await self._links.add_address(bridge.name, network.gateway)
        version_4, version_6 = get_tunnel_names(network.number)
        name = version_6 if any(":" in host for host in hosts) else version_4
        tunnel = devices.get(name)
        if tunnel is not None and tunnel.port != network.port:
            tunnel = None
        if tunnel is not None and not has_valid_tunnel_source(tunnel, source, other_sources, devices, hosts):
            is_changed = await self._links.set_source(tunnel, network.number, source, is_ipv6=name == version_6)
            tunnel = tunnel if is_changed else None
        if tunnel is None:
            await self._remove_tunnels(network.number, devices)
            await self._links.add_tunnel(name, network.number, network.port, mtu, min(hosts, default=""), source)
        else:
            await self._links.disable_route_cache(tunnel)
            if tunnel.mtu != mtu:
                await self._links.set_mtu(tunnel, mtu)
        # A new tunnel is down, so it receives no packet before the rules are installed. Since it could be created, no
        # other program on this host uses its VNI.
        await self._apply_isolation_rules(network, hosts)
        if tunnel is None or not tunnel.is_up or tunnel.bridge != bridge.name:
            if network.gateway_ipv6:
                await self._links.disable_dad(bridge.name, network.gateway_ipv6, network.subnet_ipv6)
            await self._links.attach_to_bridge(name, bridge.name)
        await self._links.set_hosts(name, hosts)
        self._remote_hosts[network.number] = hosts

    async def _apply_isolation_rules(self, network: NodeNetwork, hosts: frozenset[str]) -> None:
        """Install the network's isolation rules. If that fails, raise an error for an encrypted network. For an
        unencrypted network, only log the failure once.
        """
        try:
            is_ipv6, nodes = any(":" in host for host in hosts), hosts.union(network.plain)
            table = build_inet_table(
                format_bridge_name(network.number), build_guard_rules(network, (), is_ipv6=is_ipv6)
            )
            targets = [ProbeTarget(host, gateway) for host, gateway in network.peer_gateways if host in nodes]
            await self._filters.apply(
                Overlay(network.number, network.port, is_ipv6, network.gateway), table, nodes, targets
            )
            self._unisolated_networks.discard(network.number)
        except LinkError as error:
            self._filters.forget(network.number)
            if network.is_encrypted:
                raise
            if network.number not in self._unisolated_networks:
                log.warning("cannot isolate network %s from other containers on this host: %s", network.name, error)
            self._unisolated_networks.add(network.number)

    async def _find_engine_network(self, network_number: int) -> dict[str, Any] | None:
        return await self._engine.find("network", format_bridge_name(network_number))

    async def _find_or_skip_engine_network(
        self, network: NodeNetwork, *, may_skip: bool
    ) -> tuple[dict[str, Any] | None, bool]:
        """Return the engine's network or None, and whether the engine was skipped because it did not respond."""
        if may_skip:
            with trio.move_on_after(ENGINE_PATIENCE_S), suppress(TemporaryError):
                return await self._find_engine_network(network.number), False
            if is_bridge_connected_to_tunnel(await self._links.list_devices(), network):
                return None, True
        return await self._find_engine_network(network.number), False

    async def _remove_engine_network(self, engine_network: dict[str, Any]) -> None:
        try:
            await self._engine.call(lambda api: api.remove_network(engine_network["Id"]))
        except EngineRefused as error:
            if not error.is_missing:  # a container has attached in the meantime
                raise TemporaryError(f"cannot remove network {engine_network['Name']}: {error}") from None

    async def _remove_tunnels(self, network_number: int, devices: dict[str, NetworkDevice]) -> None:
        for name in get_tunnel_names(network_number):
            if name in devices:
                await self._links.remove(name)


@contextmanager
def _translate_link_errors() -> Iterator[None]:
    """Convert a `LinkError` raised in the block into a `TemporaryError`. The error may be transient, because the
    network device may have just been removed or may be about to appear.
    """
    try:
        yield
    except LinkError as error:
        raise TemporaryError(f"cannot configure the host's network devices: {error}") from None
