"""What a network's packet table holds, so that services' virtual addresses lead to their tasks. Pure.

Each network has a table of its own, named like its bridge, in the families `ip` and `bridge`, and in `ip6` if it has
IPv6 addresses:

    vips      10.64.0.5                -> goto vip-3      the number of tasks
    members   10.64.0.5 . 0x420000     -> 10.64.1.11      a line for each task
    selves    10.64.1.11 . 10.64.1.11                     a task that is led to itself

As in `elements.py`, the rules never change. These tables are independent of the mesh: they need neither its device nor a
published port. Nodes on the same machine share the bridge and write the same content.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import IPv6Network
from typing import TypeAlias

from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.published_ports import PICKED
from swarm.plan.published_ports.elements import LEAD, USUAL, VIP, Element, Family, Map, chain, chain_rules, table_rules

Services: TypeAlias = Mapping[str, Collection[str]]
"""Virtual addresses, with the addresses of their tasks, which are of the same family."""


def content_of_services(services: Services, family: Family = Family.IPV4) -> dict[Element, str]:
    """The elements for the virtual addresses of one family, each with its tasks' addresses.

    Packets to an address without tasks are dropped, so that clients retry. The rules refuse packets to other virtual
    addresses.
    """
    content: dict[Element, str] = {}
    for address, tasks in services.items():
        if is_ipv6(address) is not (family is Family.IPV6):
            continue
        content[Map.VIPS, address] = chain(VIP, len(tasks))
        for index, task in enumerate(tasks):
            content[Map.MEMBERS, f"{address} . {PICKED + index:#x}"] = task
            content[Map.SELVES, f"{task} . {task}"] = ""
    return content


def address_rules(bridge: str, addresses: str, tunnels: Collection[str], addresses_ipv6: str = "") -> str:
    """The commands that create the tables of the network with this bridge, or replace them, with empty maps.

    `addresses` is the range of virtual addresses, `addresses_ipv6` that of a network with IPv6. `tunnels` are the
    possible names of the device that leads to other nodes.
    """
    leaving = f"oifname {{ {', '.join(tunnels)} }}"
    return f"""\
{without_address_rules(bridge, has_ipv6=bool(addresses_ipv6))}{_table(Family.IPV4, bridge, addresses)}\
table bridge {bridge} {{
  chain passing {{
    type filter hook forward priority filter;
    {leaving} arp daddr ip {addresses} drop comment "each node answers for itself"
{_asked_for(leaving, addresses_ipv6)}  }}
}}
{_table(Family.IPV6, bridge, addresses_ipv6) if addresses_ipv6 else ""}"""


def _asked_for(leaving: str, addresses: str) -> str:
    """The rule for IPv6 that corresponds to that for ARP. A question for an address has it after 8 other bytes (RFC
    4861, section 4.3)."""
    if not addresses:
        return ""
    network = IPv6Network(addresses)
    start = int(network.network_address) >> 128 - network.prefixlen
    return f"    {leaving} icmpv6 type nd-neighbor-solicit @th,64,{network.prefixlen} {start:#x} drop\n"


def _table(family: Family, bridge: str, addresses: str) -> str:
    """The table that translates the virtual addresses of one family."""
    kind = "ipv6_addr" if family is Family.IPV6 else "ipv4_addr"
    names = [f"{VIP}-{count}" for count in range(1, USUAL + 1)]
    chains = "".join([f"{line}\n" for name in names for line in chain_rules(name, bridge, family)])
    is_asked = "    icmpv6 type nd-neighbor-solicit accept\n" if family is Family.IPV6 else ""
    maps = (
        f"map {Map.VIPS} {{ type {kind} : verdict; }}",
        f"map {Map.MEMBERS} {{ type {kind} . mark : {kind}; }}",
        f"set {Map.SELVES} {{ type {kind} . {kind}; }}",
    )
    rules = f"""\
  chain arrived {{
    type nat hook prerouting priority dstnat - 10;
    iifname "{bridge}" {family} daddr vmap @{Map.VIPS}
  }}
  chain elsewhere {{
    type nat hook prerouting priority dstnat - 11;
    iifname != "{bridge}" {family} daddr {addresses} dnat to {family} daddr comment "not to a published port of the node"
  }}
  chain own {{
    type nat hook output priority -111;
    {family} daddr {addresses} dnat to {family} daddr comment "likewise"
  }}
  chain refused {{
    type filter hook input priority filter - 10;
    iifname "lo" ct state established,related accept comment "this node hears that it was refused"
{is_asked}    {family} daddr {addresses} meta l4proto tcp reject with tcp reset
    {family} daddr {addresses} reject
  }}
  chain leaving {{
    type nat hook postrouting priority srcnat - 10;
    {family} saddr . {family} daddr @{Map.SELVES} masquerade comment "a task that uses its own service"
  }}
  chain {LEAD} {{
    dnat to {family} daddr . meta mark map @{Map.MEMBERS}
    drop comment "the maps have just changed; the client's next packet reaches a task"
  }}
"""
    return table_rules(family, bridge, maps, rules) + chains


def without_address_rules(bridge: str, *, has_ipv6: bool = False) -> str:
    """The commands that remove the tables. Removing one that does not exist would fail, so each is added first."""
    families = (Family.IPV4, "bridge", *([Family.IPV6] if has_ipv6 else ()))
    return "".join(f"add table {family} {bridge}\ndelete table {family} {bridge}\n" for family in families)
