"""Puts rules among the iptables rules of other programs, so that our packets pass. `plan/published_ports/firewall.py`
decides where.

A packet has to pass every firewall of the machine. The two variants of iptables, the one by nftables and the older one,
keep separate rules, and a machine may have both.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import TypeAlias

import trio

from swarm.plan.published_ports.elements import Family
from swarm.plan.published_ports.firewall import Admission, changes
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.tools import path_of, run_tool
from swarm.ports.storage.disk import read_bytes

Admissions: TypeAlias = Mapping[Family, Collection[Admission]]
READ_EVERY = 6
"""Every sixth call reads the rules where the older iptables has some, since the kernel does not tell of its changes."""


_CHANGING = trio.Lock()
"""Held from reading the rules until they are changed, since places are counted."""


class OtherFirewalls:
    """The rules of one subsystem, in this process's network namespace or in the one that the command `inside` enters."""

    def __init__(self, inside: Sequence[str] = ()) -> None:
        self._inside = tuple(inside)
        self._seen: object = None
        """What was admitted last, and the state of nftables before."""
        self._calls = 0

    async def admit(self, wanted: Admissions, own: str) -> bool:
        """Let these packets pass, and remove all other rules whose condition matches the regular expression `own`: those
        of earlier calls, processes and versions. Raises `LinkError`.

        Returns whether the rules had to be read. While no firewall changes, a call costs nothing.
        """
        older = {family for family in Family if self._inside or _has_older_rules(family)}
        seen = (wanted, own, older, b"" if self._inside else netlink.generation())
        self._calls += 1
        if seen == self._seen and seen[-1] and not (older and self._calls % READ_EVERY == 0):
            return False
        self._seen = None
        async with _CHANGING:
            for family in Family:
                for tool in _variants(f"{family}tables", has_older=family in older):
                    await self._put(tool, wanted.get(family, ()), re.compile(own))
        self._seen = seen
        return True

    async def _put(self, tool: str, wanted: Collection[Admission], own: re.Pattern[str]) -> None:
        only = () if tool.endswith("legacy") else ("-t", "filter")  # that variant would create the table
        saved = (await run_tool(f"{tool}-save", *only, inside=self._inside)).decode("utf-8", "replace")
        if lines := await threads.run_sync(changes, saved, wanted, own):  # there may be 50,000 bans
            text = "\n".join(["*filter", *lines, "COMMIT", ""])
            await run_tool(f"{tool}-restore", "--noflush", "--wait", stdin=text, inside=self._inside)


def _variants(tool: str, *, has_older: bool) -> list[str]:
    """The variants of `iptables` or `ip6tables` to look at. Some distributions have only one, without a further name."""
    names = [name for name in (f"{tool}-nft", f"{tool}-legacy") if path_of(f"{name}-save") is not None]
    if not names:
        return [tool] * (path_of(f"{tool}-save") is not None)
    return [name for name in names if has_older or name.endswith("nft")]


def _has_older_rules(family: Family) -> bool:
    """Whether the older iptables refuses packets of this process's network namespace."""
    try:
        return b"filter" in read_bytes(f"/proc/thread-self/net/{family}_tables_names")
    except OSError:  # the kernel has no such tables, or this process may not know
        return False
