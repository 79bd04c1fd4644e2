"""Decides whether the Docker Engine has lost its firewall rules, and builds the rules that stand in for them. Pure.

`nft flush ruleset` deletes the engine's rules, and the engine restores them only when it restarts. Its containers then
cannot connect outward, and its networks are no longer isolated from each other.

The stand-in exists only while the engine's rules are missing. A permanent one would masquerade the packets that an
administrator has exempted from the engine's rules, such as those for a VPN.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarm.classes import frozen
from swarm.model.kernel_settings import DEFAULT_BRIDGE

STAND_IN_TABLE = "swarm-engine"
"""The name of the `inet` table that holds the stand-in rules."""
_SOURCE_NAT_PATTERN = re.compile(r"^-A \S+ .*! -o (\S+) .*-j (?:MASQUERADE|SNAT)\b", re.MULTILINE)
_ENGINE_JUMP_PATTERN = re.compile(r"^-A PREROUTING .*-j DOCKER$", re.MULTILINE)
_POSTROUTING_RULE_PATTERN = re.compile(r"^\t\ttype nat hook postrouting .*\n\t\t\S", re.MULTILINE)


@frozen
class TaskBridge:
    """A bridge network of the engine on which tasks run."""

    device: str
    subnet: str
    """The IPv4 subnet."""
    is_internal: bool = False


def parse_masqueraded_bridges(saved: str) -> frozenset[str]:
    """Return the bridges whose outgoing packets are masqueraded, given the output of `iptables-save`."""
    return frozenset(_SOURCE_NAT_PATTERN.findall(saved))


def is_engine_table_whole(listing: str) -> bool:
    """Return True if this output of `nft list table` has the rules that masquerade the Docker Engine's bridges.

    After a flush, the engine creates the table again for the next container or network, but only with the chains that
    it changes. It writes the chain with the postrouting hook only when it writes the whole table.
    """
    return bool(_POSTROUTING_RULE_PATTERN.search(listing))


def has_lost_rules(bridges: Iterable[TaskBridge], saved: str) -> bool:
    """Return True if the engine should masquerade one of these bridges, but `saved`, the output of `iptables-save`, has
    no rule for it.

    If only the default bridge's rule is gone, the administrator has deleted or replaced it, and that must stay so.
    """
    missing = {bridge.device for bridge in bridges if not bridge.is_internal} - parse_masqueraded_bridges(saved)
    return bool(missing - {DEFAULT_BRIDGE} if _ENGINE_JUMP_PATTERN.search(saved) else missing)


def build_stand_in_rules(bridges: Iterable[TaskBridge]) -> str:
    """Return the nftables rules that masquerade these bridges and isolate them from each other.

    They run after the host's own NAT rules, so that those take precedence. Published ports and virtual IPs stay
    reachable, because their packets are translated.
    """
    isolation, masquerading = "", ""
    for bridge in sorted(bridges, key=lambda bridge: bridge.device):
        name = f'"{bridge.device}"'
        isolation += f"  oifname {name} iifname != {name} ct state new ct status & dnat == 0 drop\n"
        if bridge.is_internal:
            isolation += f"  iifname {name} oifname != {name} ct state new drop\n"
        else:
            masquerading += f"  ip saddr {bridge.subnet} oifname != {name} masquerade\n"
    return f"""\
chain forwarded {{
  type filter hook forward priority 0;
  meta nfproto != ipv4 accept
{isolation}}}
chain outward {{
  type nat hook postrouting priority 110;
{masquerading}}}
"""
