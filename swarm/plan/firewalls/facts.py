"""Defines what a node is asked about its firewall, and what it answers. Data only."""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen


class FirewallKind(StrEnum):
    """The program with which a firewall is configured."""

    UFW = "ufw"
    FIREWALLD = "firewalld"
    IPTABLES = "iptables"
    NFTABLES = "nftables"


@frozen
class InboundPort:
    """A port on which a process of the host itself, and not a container, receives connections."""

    protocol: str
    number: int
    is_ipv6: bool = False
    is_marked: bool = False
    """True if the routing mesh marks the packets. For IPv4, it also translates their addresses."""
    is_hidden: bool = False
    """True if the clients are the other nodes' proxies, which connect through the routing mesh."""


UNNAMED_PORTS = InboundPort("tcp", 0), InboundPort("tcp", 0, is_ipv6=True)
"""TCP port 0 in IPv4 and IPv6. No rule is written for this port, so checking it shows a firewall's default behavior."""


@frozen
class Firewall:
    """A firewall, and the place in it for a rule that opens a port."""

    kind: str
    """A `FirewallKind` value."""
    name: str = ""
    """The iptables command (such as `ip6tables`), the firewalld zone, or the nftables family, table and chain."""
    position: int = 0
    """The number or handle of the rule that the new one must precede, or 0 to append it. ufw can only prepend."""
    file: str = ""
    """The file from which iptables loads the denying rule at boot, if it is known."""
    line: int = 0
    """The line of `file` that the new rule must precede."""


@frozen
class Denial:
    """A port that a firewall blocks for arbitrary clients, and that no port-specific rule opens to any client."""

    port: InboundPort
    firewall: Firewall
    admitted: tuple[str, ...] = ()
    """The ranges that are admitted to all ports. Usually these are the nodes."""
    clients: tuple[str, ...] = ()
    """The other hosts in those ranges that have connected within the last minute."""
    vpns: tuple[str, ...] = ()
    """The interfaces of VPNs that are admitted to all ports. Their addresses do not show who is behind them."""
