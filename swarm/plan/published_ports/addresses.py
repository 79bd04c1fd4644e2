"""Builds the nftables tables that route a network's virtual IPs to the tasks of each service. Pure.

Each network has its own table, named after its bridge, in the `ip` and `bridge` families, and in `ip6` if the network
has IPv6 addresses:

    vips      10.64.0.5                -> goto vip-3      the number of tasks
    members   10.64.0.5 . 0x420000     -> 10.64.1.11      one element per task
    selves    10.64.1.11 . 10.64.1.11                     a task that is routed to itself

As with published ports, only the map elements change, never the rules. These tables are independent of the routing
mesh: they need neither its device nor a published port. Nodes on the same host share the bridge and write the same
elements.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import IPv6Network
from typing import TypeAlias

from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.published_ports import BACKEND_MARK_BASE
from swarm.plan.published_ports.elements import (
    DNAT_CHAIN,
    PREBUILT_CHAIN_TASKS_MAX,
    VIP_CHAIN_PREFIX,
    NftElement,
    NftFamily,
    NftMap,
    build_chain_commands,
    build_pick_verdict,
    build_table_commands,
)

VipBackends: TypeAlias = Mapping[str, Collection[str]]
"""A mapping from each virtual IP to the addresses of its tasks, which are in the same address family."""


def build_vip_elements(services: VipBackends, family: NftFamily = NftFamily.IPV4) -> dict[NftElement, str]:
    """Return the map elements that route the virtual IPs of one address family to their tasks.

    Packets to a virtual IP that has no tasks are dropped, so that clients retry. The rules reject packets to unassigned
    virtual IPs.
    """
    content: dict[NftElement, str] = {}
    for address, tasks in services.items():
        if is_ipv6(address) is not (family is NftFamily.IPV6):
            continue
        content[NftMap.VIPS, address] = build_pick_verdict(VIP_CHAIN_PREFIX, len(tasks))
        for index, task in enumerate(tasks):
            content[NftMap.MEMBERS, f"{address} . {BACKEND_MARK_BASE + index:#x}"] = task
            content[NftMap.SELVES, f"{task} . {task}"] = ""
    return content


def build_vip_rules(bridge: str, addresses: str, tunnels: Collection[str], addresses_ipv6: str = "") -> str:
    """Return the nft commands that create or replace the tables of the network on `bridge`, with empty maps.

    `addresses` is the virtual IP range, and `addresses_ipv6` is the IPv6 range if the network has one. `tunnels` lists
    the possible names of the device that connects the bridge to other nodes.
    """
    leaving = f"oifname {{ {', '.join(tunnels)} }}"
    return f"""\
{build_vip_teardown(bridge, has_ipv6=bool(addresses_ipv6))}{_build_vip_table(NftFamily.IPV4, bridge, addresses)}\
table bridge {bridge} {{
  chain passing {{
    type filter hook forward priority filter;
    {leaving} arp daddr ip {addresses} drop comment "each node answers for itself"
{_build_neighbor_solicitation_rule(leaving, addresses_ipv6)}  }}
}}
{_build_vip_table(NftFamily.IPV6, bridge, addresses_ipv6) if addresses_ipv6 else ""}"""


def _build_neighbor_solicitation_rule(tunnel_match: str, addresses: str) -> str:
    """Return the nft rule that keeps IPv6 neighbor solicitations for virtual IPs from leaving this node. It is the IPv6
    counterpart of the ARP rule.

    The target address is at byte offset 8 of a solicitation (RFC 4861, section 4.3).
    """
    if not addresses:
        return ""
    network = IPv6Network(addresses)
    start = int(network.network_address) >> 128 - network.prefixlen
    return f"    {tunnel_match} icmpv6 type nd-neighbor-solicit @th,64,{network.prefixlen} {start:#x} drop\n"


def _build_vip_table(family: NftFamily, bridge: str, addresses: str) -> str:
    """Return the nft table that applies DNAT to the virtual IPs of one address family."""
    kind = "ipv6_addr" if family is NftFamily.IPV6 else "ipv4_addr"
    names = [f"{VIP_CHAIN_PREFIX}-{count}" for count in range(1, PREBUILT_CHAIN_TASKS_MAX + 1)]
    chains = "".join([f"{line}\n" for name in names for line in build_chain_commands(name, bridge, family)])
    solicitation_rule = "    icmpv6 type nd-neighbor-solicit accept\n" if family is NftFamily.IPV6 else ""
    maps = (
        f"map {NftMap.VIPS} {{ type {kind} : verdict; }}",
        f"map {NftMap.MEMBERS} {{ type {kind} . mark : {kind}; }}",
        f"set {NftMap.SELVES} {{ type {kind} . {kind}; }}",
    )
    rules = f"""\
  chain arrived {{
    type nat hook prerouting priority dstnat - 10;
    iifname "{bridge}" {family} daddr vmap @{NftMap.VIPS}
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
{solicitation_rule}    {family} daddr {addresses} meta l4proto tcp reject with tcp reset
    {family} daddr {addresses} reject
  }}
  chain leaving {{
    type nat hook postrouting priority srcnat - 10;
    {family} saddr . {family} daddr @{NftMap.SELVES} masquerade comment "a task that uses its own service"
  }}
  chain {DNAT_CHAIN} {{
    dnat to {family} daddr . meta mark map @{NftMap.MEMBERS}
    drop comment "the maps have just changed; the client's next packet reaches a task"
  }}
"""
    return build_table_commands(family, bridge, maps, rules) + chains


def build_vip_teardown(bridge: str, *, has_ipv6: bool = False) -> str:
    """Return the nft commands that delete a network's tables. Each table is added first, because deleting a missing
    table fails.
    """
    families = (NftFamily.IPV4, "bridge", *([NftFamily.IPV6] if has_ipv6 else ()))
    return "".join(f"add table {family} {bridge}\ndelete table {family} {bridge}\n" for family in families)
