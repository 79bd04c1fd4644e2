"""Inserts rules among other programs' iptables rules so that our traffic passes. `plan_iptables_changes` decides where.

A packet must pass every firewall on the host. The nft and legacy variants of iptables keep separate rules, and a host
may use both.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import TypeAlias

import trio

from swarm.plan.published_ports.elements import NftFamily
from swarm.plan.published_ports.firewall import FirewallOpening, plan_iptables_changes
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.tools import find_tool, run_tool
from swarm.ports.storage.disk import read_bytes

FirewallOpenings: TypeAlias = Mapping[NftFamily, Collection[FirewallOpening]]
CALLS_PER_LEGACY_REREAD = 6
"""The number of `admit` calls between rereads of the rules while legacy iptables is in use. The kernel does not report
changes to legacy rules, so they must be polled.
"""


_UPDATE_LOCK = trio.Lock()
"""The lock that is held from reading the rules until they are updated, because rules are inserted by position."""


class OtherFirewalls:
    """The iptables rules that one subsystem adds to the host's other firewalls. The rules are in this process's network
    namespace, unless the command prefix `inside` enters a different namespace.
    """

    def __init__(self, netns_prefix: Sequence[str] = ()) -> None:
        self._netns_prefix = tuple(netns_prefix)
        self._last_state: object = None
        """The arguments of the last successful `admit` call, and the nftables generation ID from just before that call."""
        self._calls = 0

    async def admit(self, openings: FirewallOpenings, own_rule_pattern: str) -> bool:
        """Make iptables accept the packets described by `openings`, and remove all other rules whose condition matches
        the regular expression `own_rule_pattern`.

        This also removes the rules of earlier calls, processes and versions. Return True if the rules had to be read; a
        call is nearly free if no firewall has changed. May raise `LinkError`.
        """
        legacy = {family for family in NftFamily if self._netns_prefix or _has_legacy_rules(family)}
        seen = (openings, own_rule_pattern, legacy, b"" if self._netns_prefix else netlink.get_ruleset_generation())
        self._calls += 1
        if seen == self._last_state and seen[-1] and not (legacy and self._calls % CALLS_PER_LEGACY_REREAD == 0):
            return False
        self._last_state = None
        async with _UPDATE_LOCK:
            for family in NftFamily:
                for tool in _list_iptables_variants(f"{family}tables", has_legacy_rules=family in legacy):
                    await self._update_rules(tool, openings.get(family, ()), re.compile(own_rule_pattern))
        self._last_state = seen
        return True

    async def _update_rules(
        self, tool: str, openings: Collection[FirewallOpening], own_rule_pattern: re.Pattern[str]
    ) -> None:
        only = () if tool.endswith("legacy") else ("-t", "filter")  # with -t, the legacy variant would create the table
        saved = (await run_tool(f"{tool}-save", *only, netns_prefix=self._netns_prefix)).decode("utf-8", "replace")
        if lines := await threads.run_sync(
            plan_iptables_changes, saved, openings, own_rule_pattern
        ):  # in a thread: there may be 50,000 ban rules
            text = "\n".join(["*filter", *lines, "COMMIT", ""])
            await run_tool(f"{tool}-restore", "--noflush", "--wait", stdin=text, netns_prefix=self._netns_prefix)


async def read_nat_rules() -> str | None:
    """Return the IPv4 NAT rules of all iptables variants in this process's network namespace, or None if the host has
    no tool that can list them all. May raise `LinkError`.
    """
    has_legacy_rules = _has_legacy_rules(NftFamily.IPV4, b"nat")
    tools = _list_iptables_variants("iptables", has_legacy_rules=has_legacy_rules)
    if not tools or (has_legacy_rules and tools == ["iptables-nft"]):
        return None
    saved = b"".join([await run_tool(f"{tool}-save", "-t", "nat") for tool in tools]).decode("utf-8", "replace")
    return None if "is incompatible" in saved else saved


def _list_iptables_variants(tool: str, *, has_legacy_rules: bool) -> list[str]:
    """Return the names of the `iptables` or `ip6tables` variants (nft and legacy) to check. Some distributions ship
    only one variant, whose name has no suffix.
    """
    names = [name for name in (f"{tool}-nft", f"{tool}-legacy") if find_tool(f"{name}-save") is not None]
    if not names:
        return [tool] * (find_tool(f"{tool}-save") is not None)
    return [name for name in names if has_legacy_rules or name.endswith("nft")]


def _has_legacy_rules(family: NftFamily, table: bytes = b"filter") -> bool:
    """Return True if legacy iptables has this table in this process's network namespace."""
    try:
        return table in read_bytes(f"/proc/thread-self/net/{family}_tables_names")
    except OSError:  # the kernel has no legacy tables, or this process may not read them
        return False
