"""Builds the commands that let traffic from specific nodes through a firewall. Pure.

The commands never open a port to other hosts, because anyone who can send to the overlay port can reach every container
on the networks.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Address, IPv6Network, collapse_addresses, ip_address
from typing import TypeVar

from swarm.model.objects import Node
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.networks.directory import get_node_address

N = TypeVar("N", IPv4Network, IPv6Network)

LISTED_ADDRESSES_MAX = 16
"""The maximum number of addresses that are listed individually. Longer lists are collapsed into subnets that contain no
other address.
"""
LIST_IPTABLES_RULES_COMMAND = "iptables -L INPUT -nv"
"""The fallback remedy if no node has a known address."""
LIST_FIREWALLD_RULES_COMMAND = "firewall-cmd --list-all"


def build_firewalld_trust_command(kind: str, names: Iterable[str]) -> str:
    """Return the command that makes firewalld accept all traffic from these sources or interfaces."""
    return " ".join(["firewall-cmd --zone=trusted", *(f"--add-{kind}={name}" for name in names)])


def build_allow_commands(packets: str, nodes: Iterable[Node], *, has_firewalld: bool = False) -> str:
    """Return firewall commands, one per line, that accept traffic from `nodes`. `packets` is the iptables match
    expression that selects the traffic.

    With firewalld, all traffic from the nodes is accepted instead, which takes one command for any number of ports.
    """
    fours, sixes, names = set[IPv4Network](), set[IPv6Network](), set[str]()
    for address in filter(None, map(get_node_address, nodes)):
        try:
            parsed = ip_address(address)
        except ValueError:  # a manager may advertise a host name
            names.add(quote_for_shell(address))
            continue
        if isinstance(parsed, IPv6Address):
            parsed = parsed.ipv4_mapped or parsed
        if isinstance(parsed, IPv6Address):
            sixes.add(IPv6Network(parsed))
        else:
            fours.add(IPv4Network(parsed))
    if has_firewalld:
        sources = [*_format_source_addresses(sorted(fours)), *_format_source_addresses(sorted(sixes))]
        return build_firewalld_trust_command("source", sources) if sources else LIST_FIREWALLD_RULES_COMMAND
    lines = [
        f"{tool} -I INPUT {packets} -s {','.join(sources)} -j ACCEPT"
        for tool, sources in (
            ("iptables", [*_format_source_addresses(sorted(fours)), *sorted(names)]),
            ("ip6tables", _format_source_addresses(sorted(sixes))),
        )
        if sources
    ]
    return "\n".join(lines) or LIST_IPTABLES_RULES_COMMAND


def _format_source_addresses(addresses: Sequence[N]) -> list[str]:
    if len(addresses) <= LISTED_ADDRESSES_MAX:
        return [str(address.network_address) for address in addresses]
    return [str(network) for network in collapse_addresses(addresses)]
