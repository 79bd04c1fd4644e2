"""Keeps established connections alive while the machine's firewall is reloaded.

The kernel translates the packets of known flows while any chain of type `nat` and any rule that uses a flow's state
exist. Without them, the machine would reset every connection to a published port. So this process owns a table with
just these. `nft flush ruleset` does not remove a table with an owner, and the kernel deletes it with its owner. The
table has no effect on any packet. Needs Linux 5.12 and root.
"""

from __future__ import annotations

import socket

from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, NetlinkMessage, nested, number, text
from swarm.ports.network.sockets import closed_on_error

TABLE = "swarm-hold"
"""The table's name, as `nft list ruleset` shows it."""
_NEW_TABLE, _NEW_CHAIN, _NEW_RULE = TABLES << 8, TABLES << 8 | 3, TABLES << 8 | 6
_IS_OWNED = 2
_CHAINS = {"prerouting": (0, -100), "input": (1, 100), "output": (3, -100), "postrouting": (4, 100)}
"""Hook and priority of the chains that translate."""
_REGISTER, _STATE = 1, 0


class FlowGuard:
    """The table exists from `open` to `close`, or to the end of this process."""

    def __init__(self) -> None:
        self._owner: socket.socket | None = None

    @property
    def is_open(self) -> bool:
        """Whether this process has the table."""
        return self._owner is not None

    def open(self) -> None:
        """Create the table, if this process does not have it yet. Raises `OSError` if the kernel is too old or
        refuses."""
        if self._owner is not None:
            return
        with closed_on_error(netlink.open_socket()) as link:  # closing also deletes what was created so far
            for family in (socket.AF_INET, socket.AF_INET6):
                netlink.change_rules(link, family, _requests())
        self._owner = link

    def close(self) -> None:
        """Delete the table."""
        if self._owner is not None:
            self._owner.close()
            self._owner = None


def _requests() -> list[NetlinkMessage]:
    requests = [NetlinkMessage(_NEW_TABLE, text(1, TABLE) + number(2, _IS_OWNED))]
    for name, (hook, priority) in _CHAINS.items():
        place = nested(4, number(1, hook), number(2, priority))
        requests.append(NetlinkMessage(_NEW_CHAIN, text(1, TABLE) + text(3, name) + place + text(7, "nat")))
    asks_for_state = nested(1, text(1, "ct"), nested(2, number(1, _REGISTER), number(2, _STATE)))
    rule = text(1, TABLE) + text(2, "prerouting") + nested(4, asks_for_state)
    return [*requests, NetlinkMessage(_NEW_RULE, rule)]
