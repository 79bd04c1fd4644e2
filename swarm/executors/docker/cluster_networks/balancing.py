"""Translates the virtual IPs of services to task addresses on this host's bridges.

An update replaces only the nftables elements that differ. If it fails, the network's tables are recreated, since
another node on this host may have made the same change, or the tables may have been removed.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.docker.cluster_networks.config import get_tunnel_names
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NodeNetwork, format_bridge_name
from swarm.plan.published_ports.addresses import VipBackends, build_vip_elements, build_vip_rules, build_vip_teardown
from swarm.plan.published_ports.elements import NftFamily, NftMap, build_nft_transaction
from swarm.plan.published_ports.stale_flows import ANY_UDP_PORT, FlowTarget
from swarm.ports import threads
from swarm.ports.network.devices import NetworkDevice
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.rule_tables import RuleTable, TableSize
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.elements import change_elements
from swarm.ports.published_ports.flow_guard import FlowGuard
from swarm.ports.published_ports.flows import delete_conntrack_flows


@frozen
class _AppliedServices:
    """The services that are currently programmed into a network's nftables tables."""

    place: NodeNetwork
    services: VipBackends


class VirtualIpBalancer:
    """Maintains the nftables rules that balance virtual IPs across tasks. Every method may raise `LinkError`."""

    def __init__(self, links: NetworkDevices) -> None:
        self._links = links
        self._applied: dict[int, _AppliedServices] = {}
        """The applied services by network number. A network without tables has no services."""
        self._initial_sizes: dict[int, list[TableSize]] = {}
        """The sizes of each network's tables when they were created."""
        self._guard = FlowGuard()
        self._lock = trio.Lock()

    async def set(self, place: NodeNetwork, services: VipBackends) -> None:
        """Make the network serve exactly these virtual IPs, each balanced across its tasks."""
        async with self._lock:
            number, bridge = place.number, format_bridge_name(place.number)
            # Drop the cached state first. If this call fails or is canceled, the next one rebuilds the tables.
            applied = self._applied.pop(number, None)
            if not services:
                if applied is None and not await self._links.has_table("ip", bridge):
                    applied = _AppliedServices(place, {})
                if applied is None or applied.services:
                    await self._remove_tables(place)
            elif (
                applied is None
                or not applied.services
                or not await self._apply_vip_changes(place, applied.services, services)
            ):
                await self._create_tables(place, services)
            former = set() if applied is None else _collect_task_addresses(applied.services)
            if _collect_task_addresses(services) - former:
                await self._enable_hairpin(number, await self._links.list_devices())
            self._applied[number] = _AppliedServices(place, services)
            self._update_flow_guard()
            if removed := former - _collect_task_addresses(services):
                await self._flush_udp_flows(removed)

    async def repair(self) -> list[str]:
        """Restore missing rules, routes, and addresses. Return the names of the networks that were repaired.

        The check runs one short-lived subprocess. It is skipped if no service has a virtual IP.
        """
        async with self._lock:
            used = [applied for applied in self._applied.values() if applied.services]
            if not used:
                return []
            self._update_flow_guard()
            devices, ranges = await self._links.list_devices(), await self._links.list_local_ranges()
            repaired: list[str] = []
            for applied in used:
                bridge = devices.get(format_bridge_name(applied.place.number))
                if bridge is None:
                    continue
                has_route = (applied.place.virtual_range, bridge.name) in ranges
                if not (
                    has_route
                    and _is_bridge_configured(bridge, applied)
                    and await self._has_expected_nft_elements(applied)
                ):
                    await self._create_tables(applied.place, applied.services)
                    repaired.append(applied.place.name)
                await self._enable_hairpin(applied.place.number, devices)
            return repaired

    async def _has_expected_nft_elements(self, applied: _AppliedServices) -> bool:
        """Return True if the network's nftables tables contain at least the expected elements. Extra elements are
        allowed, because another node on this host may have just added them.
        """
        elements = [len(build_vip_elements(applied.services, family)) for family in _list_nft_families(applied.place)]
        baselines = zip(self._initial_sizes[applied.place.number], [0, *elements], strict=True)
        sizes = await self._links.get_table_sizes(_list_nft_tables(applied.place))
        return not any(
            size.is_smaller_than(evolve(before, elements=count))
            for size, (before, count) in zip(sizes, baselines, strict=True)
        )

    async def remove(self, number: int) -> None:
        """Remove the nftables tables of a network that this host is leaving. Succeeds if the tables do not exist."""
        async with self._lock:
            self._applied.pop(number, None)
            self._update_flow_guard()
            bridge = format_bridge_name(number)
            has_ipv6 = await self._links.has_table(NftFamily.IPV6, bridge)
            await self._links.change_rules(build_vip_teardown(bridge, has_ipv6=has_ipv6))

    def _update_flow_guard(self) -> None:
        """Keep the flow guard active as long as any service has a virtual IP. The flow guard keeps established
        connections alive while the host's firewall is reloaded.
        """
        is_used = any(applied.services for applied in self._applied.values())
        if is_used and self._links.is_own_namespace:
            with suppress(OSError):  # the routing mesh may already hold the guard; old kernels lack support
                self._guard.open()
        elif not is_used:
            self._guard.close()

    async def _flush_udp_flows(self, task_addresses: AbstractSet[str]) -> None:
        """Delete the UDP conntrack entries of removed tasks. Otherwise, a sender that reuses its source port would keep
        sending to such a task, or to another container that gets its address.
        """
        if self._links.is_own_namespace:
            targets = {FlowTarget(task, ANY_UDP_PORT) for task in task_addresses}
            with suppress(OSError):
                await threads.run_sync(delete_conntrack_flows, targets)

    def forget(self, number: int) -> None:
        """Stop tracking a network without deleting its nftables tables, which another node on this host continues to use."""
        self._applied.pop(number, None)

    async def _create_tables(self, network: NodeNetwork, services: VipBackends) -> None:
        """Create the network's tables and their elements in one transaction."""
        bridge, addresses, ipv6 = (
            format_bridge_name(network.number),
            network.virtual_range,
            _get_virtual_range_ipv6(network),
        )
        await self._links.enable_bridge_filtering(bridge, addresses, has_ipv6=bool(ipv6))
        rules = build_vip_rules(bridge, addresses, get_tunnel_names(network.number), ipv6)
        contents = [
            build_nft_transaction({}, build_vip_elements(services, family), bridge, family) for family in NftFamily
        ]
        await self._links.change_rules("".join([rules, *contents]))
        self._initial_sizes[network.number] = await self._links.get_table_sizes(_list_nft_tables(network))
        await self._links.add_ipv6_vips(bridge, _filter_ipv6_vips(services))

    async def _apply_vip_changes(
        self, network: NodeNetwork, old_services: VipBackends, new_services: VipBackends
    ) -> bool:
        """Update only the elements that differ between `old_services` and `new_services`. Return True on success."""
        old = {address: tasks for address, tasks in old_services.items() if new_services.get(address) != tasks}
        new = {address: tasks for address, tasks in new_services.items() if old_services.get(address) != tasks}
        bridge = format_bridge_name(network.number)
        try:
            for family in NftFamily:
                current, desired = build_vip_elements(old, family), build_vip_elements(new, family)
                if self._links.is_own_namespace:
                    await change_elements(current, desired, bridge, family)
                elif commands := build_nft_transaction(current, desired, bridge, family):
                    await self._links.change_rules(commands)
            await self._links.add_ipv6_vips(bridge, _filter_ipv6_vips(new_services) - _filter_ipv6_vips(old_services))
        except LinkError:
            return False
        return True

    async def _remove_tables(self, network: NodeNetwork) -> None:
        bridge, ipv6 = format_bridge_name(network.number), _get_virtual_range_ipv6(network)
        await self._links.disable_bridge_filtering(bridge, network.virtual_range, ipv6)
        await self._links.change_rules(build_vip_teardown(bridge, has_ipv6=bool(ipv6)))

    async def _enable_hairpin(self, network_number: int, devices: Mapping[str, NetworkDevice]) -> None:
        """Enable hairpin mode on the bridge's container ports. A task that connects to its own service may be routed to
        itself, so its packets enter and leave through the same port.
        """
        bridge, tunnels = format_bridge_name(network_number), get_tunnel_names(network_number)
        ports = [device.name for device in devices.values() if device.bridge == bridge and not device.is_hairpin]
        ports = [port for port in ports if port not in tunnels]
        if ports:
            await self._links.allow_hairpin(ports)


def _list_nft_families(network: NodeNetwork) -> tuple[NftFamily, ...]:
    return (NftFamily.IPV4, NftFamily.IPV6) if network.subnet_ipv6 else (NftFamily.IPV4,)


def _list_nft_tables(network: NodeNetwork) -> list[RuleTable]:
    """Return the network's nftables tables, starting with the one in the bridge family."""
    name, maps = format_bridge_name(network.number), (NftMap.VIPS, NftMap.MEMBERS, NftMap.SELVES)
    return [RuleTable("bridge", name), *(RuleTable(family, name, maps) for family in _list_nft_families(network))]


def _is_bridge_configured(bridge: NetworkDevice, applied: _AppliedServices) -> bool:
    """Return True if the bridge is set up for load balancing: traffic between its ports passes through netfilter, and
    the virtual IPv6 addresses are assigned to the bridge.
    """
    has_ipv6 = bridge.is_filtered_ipv6 and bridge.addresses >= _filter_ipv6_vips(applied.services)
    return bridge.is_filtered and (has_ipv6 or not applied.place.subnet_ipv6)


def _get_virtual_range_ipv6(network: NodeNetwork) -> str:
    """Return the network's range of virtual IPv6 addresses, or an empty string if it has no IPv6."""
    return networks_ipv6.get_virtual_range(network.subnet_ipv6) if network.subnet_ipv6 else ""


def _filter_ipv6_vips(services: VipBackends) -> frozenset[str]:
    """Return the virtual IPv6 addresses of these services."""
    return frozenset([address for address in services if networks_ipv6.is_ipv6(address)])


def _collect_task_addresses(services: VipBackends) -> set[str]:
    return {task for tasks in services.values() for task in tasks}
