"""Translates the virtual addresses of services to those of their tasks, on this machine's bridges.

A change replaces only the elements that differ. If it fails, the network's tables are created again:
another node of this machine may have made the same change, or the tables were removed.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress

import trio
from attrs import evolve, frozen

from swarm.executors.docker.cluster_networks.config import tunnel_names
from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import NetworkPlace, bridge_name
from swarm.plan.published_ports.addresses import Services, address_rules, content_of_services, without_address_rules
from swarm.plan.published_ports.elements import Family, Map, transaction
from swarm.plan.published_ports.stale_flows import ALL_DATAGRAMS, Target
from swarm.ports import threads
from swarm.ports.network.devices import Device
from swarm.ports.network.links import Devices
from swarm.ports.network.rule_tables import RuleTable, TableSize
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.elements import change_elements
from swarm.ports.published_ports.flow_guard import FlowGuard
from swarm.ports.published_ports.flows import forget


@frozen
class _Present:
    """What a network's tables hold."""

    place: NetworkPlace
    services: Services


class Balancer:
    """Every method raises `LinkError`."""

    def __init__(self, links: Devices) -> None:
        self._links = links
        self._present: dict[int, _Present] = {}
        """By network number. Empty services for networks without tables."""
        self._made: dict[int, list[TableSize]] = {}
        """The sizes of each network's tables when they were created."""
        self._guard = FlowGuard()
        self._lock = trio.Lock()

    async def set(self, place: NetworkPlace, services: Services) -> None:
        """Serve exactly these virtual addresses of the network, with these tasks."""
        async with self._lock:
            number, bridge = place.number, bridge_name(place.number)
            present = self._present.pop(number, None)
            if not services:
                if present is None and not await self._links.has_table("ip", bridge):
                    present = _Present(place, {})
                if present is None or present.services:
                    await self._end(place)
            elif present is None or not present.services or not await self._change(place, present.services, services):
                await self._begin(place, services)
            former = set() if present is None else _tasks(present.services)
            if _tasks(services) - former:
                await self._let_tasks_reach_themselves(number, await self._links.devices())
            self._present[number] = _Present(place, services)
            self._hold_connections()
            if gone := former - _tasks(services):
                await self._forget_datagrams(gone)

    async def complete(self) -> list[str]:
        """Repair what is missing. Returns the names of the networks that lacked something.

        Costs one short process, and nothing while no service has a virtual address.
        """
        async with self._lock:
            used = [present for present in self._present.values() if present.services]
            if not used:
                return []
            self._hold_connections()
            devices, ranges = await self._links.devices(), await self._links.local_ranges()
            repaired: list[str] = []
            for present in used:
                bridge = devices.get(bridge_name(present.place.number))
                if bridge is None:
                    continue
                has_route = (present.place.virtual_range, bridge.name) in ranges
                if not (has_route and _answers(bridge, present) and await self._has_rules(present)):
                    await self._begin(present.place, present.services)
                    repaired.append(present.place.name)
                await self._let_tasks_reach_themselves(present.place.number, devices)
            return repaired

    async def _has_rules(self, present: _Present) -> bool:
        """Whether the network's tables hold what they should, at least: another node of this machine may just have added
        something."""
        elements = [len(content_of_services(present.services, family)) for family in _families(present.place)]
        made = zip(self._made[present.place.number], [0, *elements], strict=True)
        sizes = await self._links.sizes(_tables(present.place))
        return not any(
            size.lacks(evolve(before, elements=count)) for size, (before, count) in zip(sizes, made, strict=True)
        )

    async def remove(self, number: int) -> None:
        """Remove the tables of a network that this machine leaves. Succeeds if there are none."""
        async with self._lock:
            self._present.pop(number, None)
            self._hold_connections()
            bridge = bridge_name(number)
            has_ipv6 = await self._links.has_table(Family.IPV6, bridge)
            await self._links.change_rules(without_address_rules(bridge, has_ipv6=has_ipv6))

    def _hold_connections(self) -> None:
        """Keep established connections alive during a reload of the machine's firewall."""
        is_used = any(present.services for present in self._present.values())
        if is_used and self._links.is_here:
            with suppress(OSError):  # the mesh may hold them already; an old kernel cannot
                self._guard.open()
        elif not is_used:
            self._guard.close()

    async def _forget_datagrams(self, tasks: AbstractSet[str]) -> None:
        """Delete the UDP flows of tasks that are gone. Senders that keep their port would still send to them, or to
        other containers that get their addresses."""
        if self._links.is_here:
            targets = {Target(task, ALL_DATAGRAMS) for task in tasks}
            with suppress(OSError):
                await threads.run_sync(forget, targets)

    def forget(self, number: int) -> None:
        """Leave the tables of a network to another node of this machine."""
        self._present.pop(number, None)

    async def _begin(self, place: NetworkPlace, services: Services) -> None:
        """Create the tables and their content in one transaction."""
        bridge, addresses, ipv6 = bridge_name(place.number), place.virtual_range, _range_ipv6(place)
        await self._links.filter_bridge(bridge, addresses, has_ipv6=bool(ipv6))
        rules = address_rules(bridge, addresses, tunnel_names(place.number), ipv6)
        contents = [transaction({}, content_of_services(services, family), bridge, family) for family in Family]
        await self._links.change_rules("".join([rules, *contents]))
        self._made[place.number] = await self._links.sizes(_tables(place))
        await self._links.answer_for(bridge, _ipv6(services))

    async def _change(self, place: NetworkPlace, before: Services, after: Services) -> bool:
        """Apply the difference. Returns whether that succeeded."""
        old = {address: tasks for address, tasks in before.items() if after.get(address) != tasks}
        new = {address: tasks for address, tasks in after.items() if before.get(address) != tasks}
        bridge = bridge_name(place.number)
        try:
            for family in Family:
                present, wanted = content_of_services(old, family), content_of_services(new, family)
                if self._links.is_here:
                    await change_elements(present, wanted, bridge, family)
                elif commands := transaction(present, wanted, bridge, family):
                    await self._links.change_rules(commands)
            await self._links.answer_for(bridge, _ipv6(after) - _ipv6(before))
        except LinkError:
            return False
        return True

    async def _end(self, place: NetworkPlace) -> None:
        bridge, ipv6 = bridge_name(place.number), _range_ipv6(place)
        await self._links.release_bridge(bridge, place.virtual_range, ipv6)
        await self._links.change_rules(without_address_rules(bridge, has_ipv6=bool(ipv6)))

    async def _let_tasks_reach_themselves(self, number: int, devices: Mapping[str, Device]) -> None:
        """Enable hairpin mode: a task that connects to its own service may be its own server, and then sends and
        receives through the same port of the bridge."""
        bridge, tunnels = bridge_name(number), tunnel_names(number)
        ports = [it.name for it in devices.values() if it.bridge == bridge and not it.is_hairpin]
        ports = [port for port in ports if port not in tunnels]
        if ports:
            await self._links.allow_hairpin(ports)


def _families(place: NetworkPlace) -> tuple[Family, ...]:
    return (Family.IPV4, Family.IPV6) if place.subnet_ipv6 else (Family.IPV4,)


def _tables(place: NetworkPlace) -> list[RuleTable]:
    """The network's tables, that of the bridge first."""
    name, maps = bridge_name(place.number), (Map.VIPS, Map.MEMBERS, Map.SELVES)
    return [RuleTable("bridge", name), *(RuleTable(family, name, maps) for family in _families(place))]


def _answers(bridge: Device, present: _Present) -> bool:
    """Whether the bridge translates packets between its ports, and answers for the IPv6 addresses."""
    has_ipv6 = bridge.is_filtered_ipv6 and bridge.addresses >= _ipv6(present.services)
    return bridge.is_filtered and (has_ipv6 or not present.place.subnet_ipv6)


def _range_ipv6(place: NetworkPlace) -> str:
    """The range of the network's virtual IPv6 addresses; empty without IPv6."""
    return networks_ipv6.virtual_range(place.subnet_ipv6) if place.subnet_ipv6 else ""


def _ipv6(services: Services) -> frozenset[str]:
    """The IPv6 addresses of these services."""
    return frozenset([address for address in services if networks_ipv6.is_ipv6(address)])


def _tasks(services: Services) -> set[str]:
    return {task for tasks in services.values() for task in tasks}
