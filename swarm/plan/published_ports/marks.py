"""Rules of nftables beside the mesh's own, by which other firewalls know published ports. Pure.

The mark of a picked task tells them. Packets of IPv6 clients need it too, although a program of this node accepts their
connections. And the Docker Engine, where it uses nftables instead of iptables, has to let marked packets in.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from swarm.model.addresses.published_ports import KIND_MASK, PICKED, TABLE

DOCKER_TABLE = "docker-bridges"
"""The engine's table, in the family `ip`. No other table can let packets into its bridges."""
_NOTE = "published ports of swarm"
_FORWARD = re.compile(r"\tchain (\S+) \{ # handle \d+\n\t\ttype filter hook forward [^\n]*\n((?:\t\t[^\n]*\n)*)")
_OURS = re.compile(rf'comment "{_NOTE}" # handle (\d+)')


def ipv6_rules(ports: Collection[str]) -> str:
    """The commands that mark IPv6 packets to these ports (`tcp . 80`) of this node, and no others."""
    lines = [f"add table ip6 {TABLE}", f"delete table ip6 {TABLE}"]
    if ports:
        chain = f"ip6 {TABLE} arrived"
        lines += [
            f"add table ip6 {TABLE}",
            f"add chain {chain} {{ type filter hook prerouting priority mangle; }}",
            f"add rule {chain} fib daddr type != local return",
        ]
        for protocol in sorted({port.partition(" . ")[0] for port in ports}):
            numbers = sorted(int(port.partition(" . ")[2]) for port in ports if port.startswith(f"{protocol} "))
            lines.append(
                f"add rule {chain} {protocol} dport {{ {', '.join(map(str, numbers))} }} meta mark set {PICKED:#x}"
            )
    return "".join(f"{line}\n" for line in lines)


def docker_rules(listed: str, *, is_wanted: bool) -> str:
    """The commands that let published ports pass the engine's table, or no longer. Empty if nothing has to change.
    `listed` is the table with its handles."""
    lines = []
    for chain, rules in _FORWARD.findall(listed):
        ours = _OURS.findall(rules)
        if is_wanted and not ours:
            match = f"meta mark and {KIND_MASK:#x} == {PICKED:#x}"
            lines.append(f'insert rule ip {DOCKER_TABLE} {chain} {match} accept comment "{_NOTE}"\n')
        elif not is_wanted:
            lines += [f"delete rule ip {DOCKER_TABLE} {chain} handle {handle}\n" for handle in ours]
    return "".join(lines)
