"""Builds the commands that open a host's firewall, now and after a reboot. Pure.

A new rule goes just before the one that denies the port, so that banned clients stay banned. No command saves or reloads
the whole firewall, because that would store or delete the rules of Docker and of the node.

A node's reply names the firewall, so every name is quoted or checked here.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from swarm.model.addresses.published_ports import BACKEND_MARK_BASE, MARK_KIND_MASK, MESH_DEVICE_NAME, TUNNEL_DEVICES
from swarm.plan.firewalls.facts import Firewall, FirewallKind, InboundPort

MANUAL_SECTION = "docs/install.md#ports-and-firewalls"
_NAME_PATTERNS = {
    FirewallKind.UFW: "",
    FirewallKind.FIREWALLD: r"[\w+/-]+",
    FirewallKind.IPTABLES: r"ip6?tables(-nft|-legacy)?",
    FirewallKind.NFTABLES: r"(ip|ip6|inet) [\w./-]+ [\w./-]+",
}
_RULE_FILE_PATTERN = re.compile(r"|/etc/iptables/rules\.v[46]|/etc/sysconfig/ip6?tables")
_MULTIPORT_PORTS_MAX = 15
"""The number of ports that one rule of iptables, and therefore of ufw, can list."""


def is_known_firewall(firewall: Firewall) -> bool:
    """Return True if commands can be built for the firewall without pasting arbitrary text into them."""
    return _RULE_FILE_PATTERN.fullmatch(firewall.file) is not None and any(
        firewall.kind == kind and re.fullmatch(pattern, firewall.name, re.ASCII)
        for kind, pattern in _NAME_PATTERNS.items()
    )


def build_port_commands(firewall: Firewall, ports: Sequence[InboundPort]) -> list[str]:
    """Return the commands that open the ports to all clients. A hidden port is opened only to the routing mesh, or
    clients could bypass the access rules of its routes.
    """
    if not is_known_firewall(firewall):
        return []
    commands = []
    if firewall.kind == FirewallKind.NFTABLES and any(port.is_marked for port in ports):
        commands.append(_build_nft_command(firewall, f"meta mark and {MARK_KIND_MASK:#x} == {BACKEND_MARK_BASE:#x}"))
        ports = [port for port in ports if not port.is_marked]
    for port in [port for port in ports if port.is_hidden]:
        commands += build_interface_commands(firewall, [MESH_DEVICE_NAME], port)
    ports = [port for port in ports if not port.is_hidden]
    if firewall.kind == FirewallKind.FIREWALLD and ports:
        added = dict.fromkeys(f"--add-port={port.number}/{port.protocol}" for port in ports)
        return commands + build_firewalld_commands(firewall.name, list(added))
    for protocol in sorted({port.protocol for port in ports}):
        numbers = sorted({port.number for port in ports if port.protocol == protocol})
        for start in range(0, len(numbers), _MULTIPORT_PORTS_MAX):
            listed = ",".join(map(str, numbers[start : start + _MULTIPORT_PORTS_MAX]))
            if firewall.kind == FirewallKind.UFW:
                commands.append(_build_ufw_command(firewall, f"{listed}/{protocol}"))
            elif firewall.kind == FirewallKind.NFTABLES:
                commands.append(_build_nft_command(firewall, f"{protocol} dport {{ {listed} }}"))
            else:
                commands += _build_iptables_commands(firewall, f"-p {protocol} -m multiport --dports {listed}")
    return list(dict.fromkeys(commands))


def build_interface_commands(
    firewall: Firewall, interfaces: Sequence[str], port: InboundPort | None = None
) -> list[str]:
    """Return the commands that admit the packets from these interfaces, to one port or to all. A name that ends in
    `+` is a prefix. firewalld can only trust a whole interface.
    """
    if not is_known_firewall(firewall):
        return []
    match firewall.kind:
        case FirewallKind.UFW:
            limit = f" to any port {port.number} proto {port.protocol}" if port else ""
            return [_build_ufw_command(firewall, f"in on {name}{limit}") for name in interfaces]
        case FirewallKind.FIREWALLD:
            return build_firewalld_commands("trusted", [f"--add-interface={name}" for name in interfaces])
        case FirewallKind.NFTABLES:
            limit = f" {port.protocol} dport {port.number}" if port else ""
            return [_build_nft_command(firewall, f"iifname {name.replace('+', '*')}{limit}") for name in interfaces]
    limit = f" -p {port.protocol} --dport {port.number}" if port else ""
    return [command for name in interfaces for command in _build_iptables_commands(firewall, f"-i {name}{limit}")]


def build_node_commands(firewall: Firewall, hosts: Sequence[str], packets: str = "") -> list[str]:
    """Return the commands that admit these IP addresses, which must be of one family, to all ports. For plain
    iptables, `packets` can narrow the rule with a match expression.
    """
    if not hosts or not is_known_firewall(firewall):
        return []
    match firewall.kind:
        case FirewallKind.UFW:
            return [_build_ufw_command(firewall, f"from {host}") for host in hosts]
        case FirewallKind.FIREWALLD:
            sources = build_firewalld_commands("trusted", [f"--add-source={host}" for host in hosts])
            return sources + build_interface_commands(firewall, TUNNEL_DEVICES)
        case FirewallKind.NFTABLES:
            return [_build_nft_command(firewall, f"{'ip6' if ':' in hosts[0] else 'ip'} saddr {{ {','.join(hosts)} }}")]
    return _build_iptables_commands(firewall, f"{packets} -s {','.join(hosts)}".lstrip())


def describe_persistence(firewall: Firewall) -> str:
    """Return what the user must do for the new rules to survive a reboot, or "" if the commands do it."""
    if firewall.kind == FirewallKind.NFTABLES:
        return "add the rule to /etc/nftables.conf too, or a reboot removes it"
    if firewall.kind == FirewallKind.IPTABLES and not firewall.file:
        return "add the rule to whatever loads the firewall at boot too"
    return ""


def _build_ufw_command(firewall: Firewall, rule: str) -> str:
    return f"ufw {'prepend ' if firewall.position else ''}allow {rule}"


def build_firewalld_commands(zone: str, options: Sequence[str]) -> list[str]:
    """Return the commands that change a zone of the running firewalld, and then its saved configuration."""
    return [" ".join([command, f"--zone={zone}", *options]) for command in ("firewall-cmd", "firewall-cmd --permanent")]


def _build_nft_command(firewall: Firewall, match: str) -> str:
    if firewall.position:
        return f'nft "insert rule {firewall.name} position {firewall.position} {match} accept"'
    return f'nft "add rule {firewall.name} {match} accept"'


def _build_iptables_commands(firewall: Firewall, match: str) -> list[str]:
    place = {0: "-A INPUT", 1: "-I INPUT"}.get(firewall.position, f"-I INPUT {firewall.position}")
    commands = [f"{firewall.name} {place} {match} -j ACCEPT"]
    if firewall.file:
        commands.append(f"sed -i --follow-symlinks '{firewall.line}i -A INPUT {match} -j ACCEPT' {firewall.file}")
    return commands
