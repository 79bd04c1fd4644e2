"""Opens the host's other firewalls for published ports, and marks IPv6 packets so that those firewalls recognize them.

Custom nftables rules written by the host's owner are left alone; docs/install.md explains what they must allow.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Set as AbstractSet

from swarm.model.addresses.published_ports import (
    BACKEND_MARK_BASE,
    MARK_KIND_MASK,
    MESH_DEVICE_NAME,
    MESH_TABLE_NAME,
    TUNNEL_DEVICES,
)
from swarm.plan.published_ports.elements import NftFamily
from swarm.plan.published_ports.firewall import DOCKER_USER_CHAIN, FirewallOpening
from swarm.plan.published_ports.marks import DOCKER_TABLE, build_ipv6_mark_rules, plan_docker_table_changes
from swarm.ports.network import netlink
from swarm.ports.network.machine_net import has_ipv6
from swarm.ports.network.tools import run_tool
from swarm.ports.published_ports.other_firewalls import OtherFirewalls

_PUBLISHED_FLOW_MATCH = f"-m mark --mark {BACKEND_MARK_BASE:#x}/{MARK_KIND_MASK:#x}"
"""Matches the first packet of a flow to a published port, after a task has been selected."""
_FORWARDED_MATCHES = (f"-i {MESH_DEVICE_NAME}", f"-o {MESH_DEVICE_NAME}", _PUBLISHED_FLOW_MATCH)
_BETWEEN_BRIDGES_MATCH = "-m conntrack --ctstate DNAT -m conntrack --ctstate SNAT --ctstatus CONFIRMED"
"""Matches the subsequent packets of a flow from a container to a published port. The engine drops all traffic between
its bridges, even replies. A flow is confirmed only after its first packet has passed every rule, so this admits no new
connections.
"""
_OBSOLETE_TUNNEL_RULE_PATTERN = rf"-i {TUNNEL_DEVICES[0][:-1]}\+ -p udp -m udp --dport \d+"
"""Matches obsolete rules that version 0.1.0 added. The `tunnel` subsystem now admits these packets."""
_OWN_RULE_PATTERN = "|".join(
    [*map(re.escape, (*_FORWARDED_MATCHES, _BETWEEN_BRIDGES_MATCH)), _OBSOLETE_TUNNEL_RULE_PATTERN]
)
_FIREWALL_OPENINGS = {
    NftFamily.IPV4: [
        *(
            FirewallOpening(chain, packets)
            for chain in (DOCKER_USER_CHAIN, "FORWARD")
            for packets in _FORWARDED_MATCHES
        ),
        FirewallOpening(DOCKER_USER_CHAIN, _BETWEEN_BRIDGES_MATCH),
        FirewallOpening("INPUT", _PUBLISHED_FLOW_MATCH),
    ],
    NftFamily.IPV6: [FirewallOpening("INPUT", _PUBLISHED_FLOW_MATCH)],
}


class MeshFirewalls:
    """The firewall openings for published ports in this process's network namespace. Methods may raise `LinkError`."""

    def __init__(self) -> None:
        self._iptables = OtherFirewalls()
        self._ipv6_marked_ports: AbstractSet[str] | None = None
        """The ports whose IPv6 packets are marked, or None if that is unknown."""
        self._keeps_ipv6_table = False

    def forget_ipv6_marks(self, *, keeps_table: bool) -> None:
        """Make the next call write the IPv6 marks anew. `keeps_table` is True if their table has other rules too."""
        self._ipv6_marked_ports, self._keeps_ipv6_table = None, keeps_table

    async def admit(self, ports: AbstractSet[str]) -> None:
        """Let clients reach these ports. Each port is written in nftables syntax, such as `tcp . 80`. The call is cheap
        if no firewall has changed.
        """
        await self._mark_ipv6_ports(ports if has_ipv6() else frozenset())
        if await self._iptables.admit(_FIREWALL_OPENINGS, _OWN_RULE_PATTERN):
            await self._update_docker_table(is_wanted=True)

    async def remove_rules(self) -> None:
        """Remove all firewall rules that the routing mesh has added, including rules added by an earlier daemon process."""
        self.forget_ipv6_marks(keeps_table=False)
        await self._mark_ipv6_ports(frozenset())
        await self._update_docker_table(is_wanted=False)
        await self._iptables.admit({}, _OWN_RULE_PATTERN)

    async def _mark_ipv6_ports(self, ports: AbstractSet[str]) -> None:
        has_table = netlink.has_table(MESH_TABLE_NAME, socket.AF_INET6)
        if ports != self._ipv6_marked_ports or (bool(ports) or self._keeps_ipv6_table) != has_table:
            # Treat the state as unknown until `nft` has succeeded.
            self._ipv6_marked_ports = None
            if ports or has_table:
                await run_tool("nft", "-f", "-", stdin=build_ipv6_mark_rules(ports, keeps_table=self._keeps_ipv6_table))
            self._ipv6_marked_ports = ports

    async def _update_docker_table(self, *, is_wanted: bool) -> None:
        if netlink.has_table(DOCKER_TABLE):
            listed = (await run_tool("nft", "-a", "list", "table", "ip", DOCKER_TABLE)).decode("utf-8", "replace")
            if commands := plan_docker_table_changes(listed, is_wanted=is_wanted):
                await run_tool("nft", "-f", "-", stdin=commands)
