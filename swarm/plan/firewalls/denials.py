"""Finds the ports that a host's firewalls deny, in the output of `FIREWALL_SCRIPT` (`ports/network/firewall_report.py`). Pure."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Interface, ip_interface, ip_network

from attrs import evolve

from swarm.model.addresses.published_ports import BACKEND_MARK_BASE, MESH_DEVICE_NAME, MESH_SUBNET
from swarm.plan.firewalls.facts import Denial, Firewall, FirewallKind, InboundPort
from swarm.plan.firewalls.iptables import parse_iptables
from swarm.plan.firewalls.nftables import parse_nftables
from swarm.plan.firewalls.rules import Filter, Network, Packet, Refusal, find_refusal

LOCAL_INTERFACE_PATTERN = re.compile(
    r"(docker|swarm-|virbr|lx[cd]br|incusbr|podman|cni|flannel|kube|br-[0-9a-f]{12}).*"
)
"""Matches the interfaces that lead to containers and virtual machines, and not to clients."""
_VPN_INTERFACE_PATTERN = re.compile(r"(tailscale|wg|wt|zt|tun|nebula).*")
"""Matches the usual interfaces of Tailscale, WireGuard, NetBird, ZeroTier, OpenVPN and Nebula."""
LISTED_RANGES_MAX = 32
"""The maximum number of admitted ranges, and of clients, in a denial."""
_ZONE_CHAIN_PATTERN = re.compile(r"(?:filter_)?IN_(?!policy_|allow-host-ipv6)(.+)_deny")
"""Matches the `_deny` chain of a firewalld zone, in iptables or nftables, and captures the zone. Skips policies."""


class HostFirewalls:
    """The firewalls of one host, and its interfaces."""

    def __init__(self, report: str) -> None:
        """Parse the output of `FIREWALL_SCRIPT`. Parts that cannot be parsed are ignored."""
        self._lines: defaultdict[str, list[str]] = defaultdict(list)
        for line in report.split("\n"):
            key, _, value = line.partition(" ")
            self._lines[key].append(value)
        self._addresses: defaultdict[str, list[IPv4Interface | IPv6Interface]] = defaultdict(list)
        for line in self._lines["address"]:
            with suppress(ValueError):
                _, name, _, address, *_ = line.split()
                if not LOCAL_INTERFACE_PATTERN.fullmatch(name):
                    self._addresses[name].append(ip_interface(address))
        self._outward = re.findall(r" dev (\S+)", " ".join(self._lines["route"])) or list(self._addresses)
        self._filters = list(_iter_filters(self._lines))

    def find_denials(self, ports: Iterable[InboundPort]) -> Iterator[Denial]:
        """Yield a denial for each port and each firewall that closes it. A host without IPv6 denies no IPv6 port."""
        for port in ports:
            for name, version, filter in self._filters:
                if version in (0, 6 if port.is_ipv6 else 4) and (found := self._find_refusal(filter, port)):
                    packet, refusal, vpns = found
                    firewall = self._locate_rule(name, filter, packet, refusal)
                    admitted = tuple(map(str, refusal.admitted[:LISTED_RANGES_MAX]))
                    yield Denial(port, firewall, admitted, self._list_clients(port, refusal.admitted), vpns)

    def _find_refusal(self, filter: Filter, port: InboundPort) -> tuple[Packet, Refusal, tuple[str, ...]] | None:
        """Return a packet from outside, its refusal, and the VPN interfaces that admit it, or None if the port may be open.

        If an interface without a default route admits the packet, its subnets count as admitted ranges.
        """
        packet = Packet(port.protocol, port.number, MESH_DEVICE_NAME, (ip_network(MESH_SUBNET),))
        if port.is_marked:
            packet = evolve(packet, mark=BACKEND_MARK_BASE, is_translated=not port.is_ipv6)
        if port.is_hidden:
            refusal = find_refusal(filter, packet)
            is_denied = refusal and not any(map(packet.destinations[0].overlaps, refusal.admitted))
            return (packet, evolve(refusal, admitted=()), ()) if refusal and is_denied else None
        found, admitted, vpns = None, list[Network](), list[str]()
        for name, addresses in self._addresses.items():
            if own := [it for it in addresses if (it.version == 6) == port.is_ipv6]:
                packet = evolve(packet, interface=name, destinations=tuple([ip_network(it.ip) for it in own]))
                refusal = find_refusal(filter, packet)
                if refusal is None and (name in self._outward or self._is_named(filter, packet)):
                    return None
                if refusal is None and _VPN_INTERFACE_PATTERN.fullmatch(name):
                    vpns.append(name)
                admitted += refusal.admitted if refusal else [it.network for it in own]
                if refusal and name in self._outward:
                    found = packet, refusal
        return found and (found[0], evolve(found[1], admitted=tuple(dict.fromkeys(admitted))), tuple(vpns))

    def _is_named(self, filter: Filter, packet: Packet) -> bool:
        """Return True if the packet is admitted because of its port: the same packet to port 0 would be denied."""
        return find_refusal(filter, evolve(packet, port=0)) is not None

    def _locate_rule(self, name: str, filter: Filter, packet: Packet, refusal: Refusal) -> Firewall:
        position = refusal.rule.position
        for chain in refusal.visited:
            if zone := _ZONE_CHAIN_PATTERN.fullmatch(chain):
                return Firewall(FirewallKind.FIREWALLD, zone[1])
        if " " in name:
            return Firewall(FirewallKind.NFTABLES, f"{name} {filter.chain}", position)
        if any(chain in ("ufw-user-input", "ufw6-user-input") for chain in refusal.visited):
            return Firewall(FirewallKind.UFW, position=int(refusal.denying_chain.endswith("-user-input")))
        for path in [key for key in self._lines if key.startswith("/") and ("6" in key) == ("6" in name)]:
            lines = [line.strip() for line in self._lines[path]]
            if (saved := parse_iptables(lines)) and (at_boot := find_refusal(saved, packet)):
                line = at_boot.rule.line or lines.index("COMMIT", lines.index("*filter")) + 1
                return Firewall(FirewallKind.IPTABLES, name, position, path, line)
        return Firewall(FirewallKind.IPTABLES, name, position)

    def _list_clients(self, port: InboundPort, admitted: Sequence[Network]) -> tuple[str, ...]:
        own = {address.ip for addresses in self._addresses.values() for address in addresses}
        clients = []
        for number, _, host in (line.partition(" ") for line in self._lines["client"]):
            with suppress(ValueError):
                address = ip_interface(host.strip("[]").removeprefix("::ffff:")).ip
                if number == str(port.number) and address not in own and any(address in it for it in admitted):
                    clients.append(str(address))
        return tuple(clients[:LISTED_RANGES_MAX])


def _iter_filters(lines: Mapping[str, Sequence[str]]) -> Iterator[tuple[str, int, Filter]]:
    """Yield each filter with its iptables command or its nftables table, and its IP version, which is 0 for both."""
    saved_families = set()
    for tool in [key for key in lines if re.match("ip6?tables", key)]:
        if filter := parse_iptables(lines[tool]):
            saved_families.add(tool.partition("tables")[0])
            yield tool, 6 if "6" in tool else 4, filter
    for line in lines.get("nftables", ()):
        with suppress(ValueError, LookupError, TypeError, AttributeError):
            family, table, text = line.split(" ", 2)
            for filter in parse_nftables(json.loads(text)):
                # nftables also lists the rules of iptables, but cannot show all their conditions.
                if filter.chain != "INPUT" or table != "filter" or family not in saved_families:
                    yield f"{family} {table}", {"ip": 4, "ip6": 6, "inet": 0}[family], filter
