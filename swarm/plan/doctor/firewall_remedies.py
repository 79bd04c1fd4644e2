"""Chooses the firewalls and sources for remedies that admit the cluster's own traffic. `plan/firewalls/remedies.py`
words the commands. Pure.

The commands never open a port to other hosts, because anyone who can send to the overlay port can reach every container
on the networks.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Address, IPv6Network, collapse_addresses, ip_address
from typing import TypeVar

from attrs import evolve

from swarm.model.addresses.published_ports import TUNNEL_DEVICES
from swarm.model.objects import Node
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.firewalls.facts import Denial, Firewall, FirewallKind, InboundPort
from swarm.plan.firewalls.remedies import (
    build_firewalld_commands,
    build_interface_commands,
    build_node_commands,
    describe_persistence,
    is_known_firewall,
)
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
    """Return the command that makes firewalld accept all traffic from these sources or interfaces, until it reloads."""
    return build_firewalld_commands("trusted", [f"--add-{kind}={name}" for name in names])[0]


def build_allow_commands(
    packets: str, nodes: Iterable[Node], *, has_firewalld: bool = False, firewalls: Sequence[Denial] = ()
) -> str:
    """Return firewall commands, one per line, that accept traffic from `nodes`. `packets` is the iptables match
    expression that selects the traffic, and `firewalls` is `NodeFacts.firewalls`.

    With ufw, firewalld or nftables, all traffic from the nodes is accepted instead, as the manual recommends.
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
    lines = []
    by_family = {False: _format_source_addresses(sorted(fours)), True: _format_source_addresses(sorted(sixes))}
    for is_ipv6, addresses in by_family.items():
        for firewall in _list_firewalls(firewalls, is_ipv6=is_ipv6, has_firewalld=has_firewalld):
            lines += _add_reminder(firewall, build_node_commands(firewall, addresses, packets))
    if not has_firewalld:  # ufw and firewalld refuse host names, and a boot may load its rules before DNS works.
        lines += build_node_commands(Firewall(FirewallKind.IPTABLES, "iptables", position=1), sorted(names), packets)
    return _join(lines) or (LIST_FIREWALLD_RULES_COMMAND if has_firewalld else LIST_IPTABLES_RULES_COMMAND)


def build_tunnel_commands(firewalls: Sequence[Denial], *, has_firewalld: bool) -> str:
    """Return firewall commands, one per line, that accept the traffic that arrives through the tunnels."""
    return _join(
        line
        for firewall in _list_firewalls(firewalls, has_firewalld=has_firewalld)
        for line in _add_reminder(firewall, build_interface_commands(firewall, TUNNEL_DEVICES))
    )


def build_dns_commands(firewalls: Sequence[Denial]) -> str:
    """Return firewall commands, one per line, that accept the name lookups of containers."""
    # firewalld could only admit the containers to all ports.
    others = [it for it in firewalls if it.firewall.kind != FirewallKind.FIREWALLD]
    return _join(
        line
        for firewall in _list_firewalls(others)
        for line in _add_reminder(firewall, build_interface_commands(firewall, ["swarm-+"], InboundPort("udp", 53)))
    )


def _list_firewalls(
    reported: Sequence[Denial], *, is_ipv6: bool = False, has_firewalld: bool = False
) -> list[Firewall]:
    """Return the firewalls in which to admit the nodes. If the node has reported none, assume firewalld or iptables."""
    found = [it.firewall for it in reported if it.port.is_ipv6 == is_ipv6 and is_known_firewall(it.firewall)]
    iptables = Firewall(FirewallKind.IPTABLES, "ip6tables" if is_ipv6 else "iptables")
    assumed = Firewall(FirewallKind.FIREWALLD, "trusted") if has_firewalld else iptables
    # Insert the new rule first, because a rule for one port or one node may be what denies the traffic. In nftables,
    # `position` is a handle and not a rule number, so it stays.
    return [it if it.kind == FirewallKind.NFTABLES else evolve(it, position=1) for it in found or [assumed]]


def _add_reminder(firewall: Firewall, commands: list[str]) -> list[str]:
    if firewall.kind != FirewallKind.NFTABLES:
        return commands
    return [f"{command} # {describe_persistence(firewall)}" for command in commands]


def _join(commands: Iterable[str]) -> str:
    return "\n".join(dict.fromkeys(commands))


def _format_source_addresses(addresses: Sequence[N]) -> list[str]:
    if len(addresses) <= LISTED_ADDRESSES_MAX:
        return [str(address.network_address) for address in addresses]
    return [str(network) for network in collapse_addresses(addresses)]
