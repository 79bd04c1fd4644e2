"""Builds the extra nftables rules that let other firewalls recognize traffic to published ports. Pure.

Such traffic is identified by the packet mark that is set when a task is selected. Packets from IPv6 clients need the
mark too, even though a process on this node accepts their connections. If the Docker Engine uses nftables instead of
iptables, its table must also accept marked packets.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from swarm.model.addresses.published_ports import BACKEND_MARK_BASE, MARK_KIND_MASK, MESH_TABLE_NAME
from swarm.plan.published_ports.rules import MARK_PRIORITY

DOCKER_TABLE = "docker-bridges"
"""The name of the Docker Engine's nftables table in the `ip` family. Only rules in this table can let packets through
to the engine's bridges.
"""
DOCKER_FORWARD_CHAIN = "filter-FORWARD"
"""The chain of that table that gets our rule. The engine empties it whenever it starts."""
_RULE_COMMENT = "published ports of swarm"
_FORWARD_CHAIN_PATTERN = re.compile(
    r"\tchain (\S+) \{ # handle \d+\n\t\ttype filter hook forward [^\n]*\n((?:\t\t[^\n]*\n)*)"
)
_OWN_RULE_PATTERN = re.compile(rf'comment "{_RULE_COMMENT}" # handle (\d+)')


def build_ipv6_mark_rules(ports: Collection[str], *, keeps_table: bool = False) -> str:
    """Return the nft commands that mark IPv6 packets sent to these local ports, and to no other ports. Each port is in
    nft syntax, such as `tcp . 80`. With `keeps_table`, the table's other chains remain.
    """
    chain = f"ip6 {MESH_TABLE_NAME} arrived"
    lines = [f"add table ip6 {MESH_TABLE_NAME}"]
    lines += (
        [f"{verb} chain {chain}" for verb in ("add", "flush", "delete")]
        if keeps_table
        else [f"delete table ip6 {MESH_TABLE_NAME}"]
    )
    if ports:
        lines += [
            f"add table ip6 {MESH_TABLE_NAME}",
            f"add chain {chain} {{ type filter hook prerouting priority {MARK_PRIORITY}; }}",
            f"add rule {chain} fib daddr type != local return",
        ]
        for protocol in sorted({port.partition(" . ")[0] for port in ports}):
            numbers = sorted(int(port.partition(" . ")[2]) for port in ports if port.startswith(f"{protocol} "))
            lines.append(
                f"add rule {chain} {protocol} dport {{ {', '.join(map(str, numbers))} }} meta mark set {BACKEND_MARK_BASE:#x}"
            )
    return "".join(f"{line}\n" for line in lines)


def plan_docker_table_changes(listing: str, *, is_wanted: bool) -> str:
    """Return the nft commands that add or remove the rules that let published ports through the Docker Engine's table.

    `listing` is the listing of that table, including handles. Return "" if nothing needs to change.
    """
    lines = []
    for chain, rules in _FORWARD_CHAIN_PATTERN.findall(listing):
        handles = _OWN_RULE_PATTERN.findall(rules)
        if is_wanted and not handles:
            match = f"meta mark and {MARK_KIND_MASK:#x} == {BACKEND_MARK_BASE:#x}"
            lines.append(f'insert rule ip {DOCKER_TABLE} {chain} {match} accept comment "{_RULE_COMMENT}"\n')
        elif not is_wanted:
            lines += [f"delete rule ip {DOCKER_TABLE} {chain} handle {handle}\n" for handle in handles]
    return "".join(lines)
