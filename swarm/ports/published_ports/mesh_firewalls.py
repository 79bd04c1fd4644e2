"""Lets published ports pass the machine's other firewalls, and marks IPv6 packets so that these recognise them.

Rules of nftables that the machine's owner has written are left alone: docs/ports.md says what they need.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Set as AbstractSet

from swarm.model.addresses.published_ports import DEVICE, KIND_MASK, PICKED, TABLE, TUNNEL_DEVICES
from swarm.plan.published_ports.elements import Family
from swarm.plan.published_ports.firewall import DOCKER_USER, Admission
from swarm.plan.published_ports.marks import DOCKER_TABLE, docker_rules, ipv6_rules
from swarm.ports.network import netlink
from swarm.ports.network.machine_net import has_ipv6
from swarm.ports.network.tools import run_tool
from swarm.ports.published_ports.other_firewalls import OtherFirewalls

_PUBLISHED = f"-m mark --mark {PICKED:#x}/{KIND_MASK:#x}"
"""Matches the first packet of a flow to a published port, after a task was picked."""
_PASSING = (f"-i {DEVICE}", f"-o {DEVICE}", _PUBLISHED)
_BETWEEN_BRIDGES = "-m conntrack --ctstate DNAT -m conntrack --ctstate SNAT --ctstatus CONFIRMED"
"""Matches the later packets of a flow from a container to a published port. The engine drops everything between its bridges,
even replies. A flow is confirmed only once its first packet has passed every rule, so this admits no new connection."""
_TUNNELS = rf"-i {TUNNEL_DEVICES[0][:-1]}\+ -p udp -m udp --dport \d+"
"""Added by version 0.1.0. The subsystem `tunnel` lets these packets pass."""
_OWN = "|".join([*map(re.escape, (*_PASSING, _BETWEEN_BRIDGES)), _TUNNELS])
_WANTED = {
    Family.IPV4: [
        *(Admission(chain, packets) for chain in (DOCKER_USER, "FORWARD") for packets in _PASSING),
        Admission(DOCKER_USER, _BETWEEN_BRIDGES),
        Admission("INPUT", _PUBLISHED),
    ],
    Family.IPV6: [Admission("INPUT", _PUBLISHED)],
}


class MeshFirewalls:
    """The rules for published ports in this process's network namespace. Methods raise `LinkError`."""

    def __init__(self) -> None:
        self._iptables = OtherFirewalls()
        self._marked: AbstractSet[str] | None = None
        """The ports whose IPv6 packets are marked. None while that is unknown."""

    async def admit(self, ports: AbstractSet[str]) -> None:
        """Let clients reach these ports (`tcp . 80`). Costs little while no firewall changes."""
        await self._mark(ports if has_ipv6() else frozenset())
        if await self._iptables.admit(_WANTED, _OWN):
            await self._change_docker(is_wanted=True)

    async def leave(self) -> None:
        """Remove all rules, including those of an earlier process."""
        await self._mark(frozenset())
        await self._change_docker(is_wanted=False)
        await self._iptables.admit({}, _OWN)

    async def _mark(self, ports: AbstractSet[str]) -> None:
        has_table = netlink.has_table(TABLE, socket.AF_INET6)
        if ports != self._marked or bool(ports) != has_table:
            self._marked = None
            if ports or has_table:
                await run_tool("nft", "-f", "-", stdin=ipv6_rules(ports))
            self._marked = ports

    async def _change_docker(self, *, is_wanted: bool) -> None:
        if netlink.has_table(DOCKER_TABLE):
            listed = (await run_tool("nft", "-a", "list", "table", "ip", DOCKER_TABLE)).decode("utf-8", "replace")
            if commands := docker_rules(listed, is_wanted=is_wanted):
                await run_tool("nft", "-f", "-", stdin=commands)
