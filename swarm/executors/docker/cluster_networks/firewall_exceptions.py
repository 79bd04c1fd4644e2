"""Adds rules to the host's other firewalls so that they accept the traffic of cluster networks."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from swarm.model.addresses.subnets import BRIDGE_NAME_PREFIX, NodeNetwork, format_bridge_name
from swarm.plan.published_ports.elements import NftFamily
from swarm.plan.published_ports.firewall import FirewallOpening
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.other_firewalls import OtherFirewalls

_MATCH_ESTABLISHED = "-m conntrack ! --ctstate INVALID,NEW,UNTRACKED"
"""An iptables match for replies and other packets of an established flow. The match is deliberately written differently
from the Docker Engine's equivalent rule, so that the engine's rule is not mistaken for a cluster network rule and
removed.
"""
_MATCH_VALID = "-m conntrack --ctstate NEW,RELATED,ESTABLISHED,UNTRACKED"
"""An iptables match for all valid packets. It includes untracked ones because the kernel does not track IPv6 neighbor
solicitations.
"""


class NetworkFirewallExceptions:
    """The rules that allow this node's cluster networks through the host's other firewalls."""

    def __init__(self, inside: Sequence[str]) -> None:
        self._firewalls = OtherFirewalls(inside)

    async def admit(self, places: Collection[NodeNetwork], *gone: int) -> str:
        """Allow the traffic of `places` and remove the rules of the networks in `gone`. Return an error message, or an
        empty string on success.
        """
        pattern = build_accept_rule_pattern([*gone, *(network.number for network in places)])
        try:
            await self._firewalls.admit(build_accept_rules(places), pattern)
        except LinkError as error:
            return str(error)
        return ""


def build_accept_rules(places: Iterable[NodeNetwork]) -> dict[NftFamily, list[FirewallOpening]]:
    """Return the rules for the traffic that other firewalls must accept: DNS queries, traffic between containers, and
    outbound traffic with its replies.

    These rules are needed where the engine adds no rules of its own, such as for IPv6 on older engines. Without them,
    no rule would accept these packets.
    """
    rules: dict[NftFamily, list[FirewallOpening]] = {family: [] for family in NftFamily}
    for network in places:
        bridge = format_bridge_name(network.number)
        names = [FirewallOpening("INPUT", f"-i {bridge} -p {kind} -m {kind} --dport 53") for kind in ("udp", "tcp")]
        matches = [f"-i {bridge} {_MATCH_VALID}", f"-o {bridge} {_MATCH_ESTABLISHED}"]
        if network.is_internal:
            matches = [f"-i {bridge} -o {bridge} {_MATCH_VALID}"]
        passing = [FirewallOpening("FORWARD", match) for match in matches]
        rules[NftFamily.IPV4] += [*names, *passing]
        rules[NftFamily.IPV6] += passing if network.subnet_ipv6 else []
    return rules


def build_accept_rule_pattern(numbers: Iterable[int]) -> str:
    """Return a regular expression that matches any rule that `build_accept_rules` can produce for these networks,
    regardless of the networks' options.

    The expression matches no other rules, because the host's administrator may have added rules for the same bridges.
    """
    bridges = rf"{BRIDGE_NAME_PREFIX}(?:{'|'.join(map(str, sorted(numbers)))})"
    return rf"-[io] {bridges} (?:-p (?:udp|tcp) -m (?:udp|tcp) --dport 53|(?:-o {bridges} )?{_MATCH_VALID}|{_MATCH_ESTABLISHED})"
