"""Keeps the containers of a rehearsal from exchanging packets with anything but each other and this machine's clients.

The rules match a device group instead of names. A bridge joins the group before a container starts on it, and leaves it
only by being deleted. So the rules affect no other container on the machine, and are harmless if they are left behind.
"""

from __future__ import annotations

from collections.abc import Collection

import trio

from swarm.model.addresses.subnets import STACK_BRIDGE_PREFIX
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.rule_tables import RuleTable, TableSize
from swarm.ports.network.tools import run_tool

TABLE = "swarm-rehearsal"
DEVICE_GROUP = 4242
"""The device group of a rehearsal's bridges."""


def build_rehearsal_rules(tunnel_ports: Collection[int]) -> str:
    """Return the firewall's rules. `tunnel_ports` are the UDP ports of the networks' VXLAN devices.

    Containers cannot open connections to the host either, where a mail relay or a proxy would pass them on. The
    exception is the resolver of a cluster network. The tunnels are closed in case this machine has the address of a
    node to which the original cluster still sends packets.
    """
    tunnels = "".join(f'  iifname != "lo" udp dport {port} drop\n' for port in sorted(tunnel_ports))
    return f"""\
chain refuse {{
  meta l4proto tcp reject with tcp reset
  reject
}}
chain forwarded {{
  type filter hook forward priority -10;
  iifgroup {DEVICE_GROUP} oifgroup != {DEVICE_GROUP} goto refuse
  oifgroup {DEVICE_GROUP} iifgroup != {DEVICE_GROUP} drop
}}
chain arrived {{
  type filter hook input priority -10;
{tunnels}  iifgroup != {DEVICE_GROUP} accept
  ct direction reply accept
  icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
  iifname != "{STACK_BRIDGE_PREFIX}*" meta l4proto {{ tcp, udp }} th dport 53 fib daddr . iif type local accept
  goto refuse
}}
"""


class RehearsalFirewall:
    """The firewall of one rehearsal. Every method raises `LinkError`."""

    def __init__(self, links: NetworkDevices) -> None:
        self._links = links
        self._installed: tuple[str, TableSize] | None = None
        """The rules that this process has installed, and their size in the kernel."""
        self._lock = trio.Lock()

    async def enclose(self, bridges: Collection[str], tunnel_ports: Collection[int]) -> None:
        """Install the rules unless they are intact, and apply them to these bridges."""
        async with self._lock:
            rules = build_rehearsal_rules(tunnel_ports)
            if self._installed != (rules, await self._measure_table()):
                await self._links.set_rules(TABLE, rules)
                size = await self._measure_table()
                self._installed = (rules, size) if size.rules else None
        for bridge in bridges:
            await self._run_ip("link", "set", "dev", bridge, "group", str(DEVICE_GROUP))

    async def is_in_use(self) -> bool:
        """Return whether any bridge depends on the rules."""
        return bool((await self._run_ip("-oneline", "link", "show", "group", str(DEVICE_GROUP))).strip())

    async def remove(self) -> None:
        await self._links.remove_rules(TABLE)

    async def _measure_table(self) -> TableSize:
        (size,) = await self._links.get_table_sizes([RuleTable("inet", TABLE)])
        return size

    async def _run_ip(self, *arguments: str) -> bytes:
        return await run_tool("ip", *arguments, netns_prefix=self._links.netns_prefix)
