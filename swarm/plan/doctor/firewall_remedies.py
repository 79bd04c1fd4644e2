"""Writes the command that lets packets of certain nodes through a firewall. Pure.

It never opens a port to other machines: whoever can send to the port of the networks reaches every container on them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Address, IPv6Network, collapse_addresses, ip_address
from typing import TypeVar

from swarm.model.objects import Node
from swarm.plan.doctor.phrases import typed
from swarm.plan.networks.directory import address_of

N = TypeVar("N", IPv4Network, IPv6Network)

SINGLE_MAX = 16
"""Addresses that are written one by one. More are joined to networks that contain no other address."""
LIST_RULES = "iptables -L INPUT -nv"
"""For nodes without a known address."""
LIST_FIREWALLD = "firewall-cmd --list-all"


def trusted(kind: str, names: Iterable[str]) -> str:
    """The command by which firewalld accepts everything from these sources or interfaces."""
    return " ".join(["firewall-cmd --zone=trusted", *(f"--add-{kind}={name}" for name in names)])


def let_in(packets: str, nodes: Iterable[Node], *, has_firewalld: bool = False) -> str:
    """The commands, one a line, that accept these packets from the nodes. `packets` is how iptables selects them.
    firewalld accepts all packets of the nodes instead, which takes one command for any number of ports."""
    fours, sixes, names = set[IPv4Network](), set[IPv6Network](), set[str]()
    for address in filter(None, map(address_of, nodes)):
        try:
            parsed = ip_address(address)
        except ValueError:  # a manager may advertise a name
            names.add(typed(address))
            continue
        if isinstance(parsed, IPv6Address):
            parsed = parsed.ipv4_mapped or parsed
        if isinstance(parsed, IPv6Address):
            sixes.add(IPv6Network(parsed))
        else:
            fours.add(IPv4Network(parsed))
    if has_firewalld:
        sources = [*_joined(sorted(fours)), *_joined(sorted(sixes))]
        return trusted("source", sources) if sources else LIST_FIREWALLD
    lines = [
        f"{tool} -I INPUT {packets} -s {','.join(sources)} -j ACCEPT"
        for tool, sources in (
            ("iptables", [*_joined(sorted(fours)), *sorted(names)]),
            ("ip6tables", _joined(sorted(sixes))),
        )
        if sources
    ]
    return "\n".join(lines) or LIST_RULES


def _joined(addresses: Sequence[N]) -> list[str]:
    if len(addresses) <= SINGLE_MAX:
        return [str(address.network_address) for address in addresses]
    return [str(network) for network in collapse_addresses(addresses)]
