"""Keeps established connections alive while the host's firewall is reloaded.

The kernel applies NAT to existing flows only while at least one `nat` chain and one rule that uses conntrack state
exist. Without them, the host would reset every connection to a published port. This process therefore owns a table that
contains only those. `nft flush ruleset` does not remove an owned table, and the kernel deletes it when its owner exits.
The table has no effect on any packet. Needs Linux 5.12 and root.
"""

from __future__ import annotations

import socket

from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, NetlinkMessage, pack_nested, pack_string, pack_u32
from swarm.ports.network.sockets import close_on_error

GUARD_TABLE = "swarm-hold"
"""The name of the guard table, as shown by `nft list ruleset`."""
_NEW_TABLE, _NEW_CHAIN, _NEW_RULE = TABLES << 8, TABLES << 8 | 3, TABLES << 8 | 6
_TABLE_OWNER_FLAG = 2
_NAT_CHAINS = {"prerouting": (0, -100), "input": (1, 100), "output": (3, -100), "postrouting": (4, 100)}
"""The hook and priority of each NAT chain."""
_REGISTER, _STATE = 1, 0


class FlowGuard:
    """The owner of the guard table, which exists from `open` until `close` or until this process exits."""

    def __init__(self) -> None:
        self._owner: socket.socket | None = None

    @property
    def is_open(self) -> bool:
        """True if this process currently owns the table."""
        return self._owner is not None

    def open(self) -> None:
        """Create the guard table, unless this process already owns it. Raise `OSError` if the kernel is too old or
        rejects the table.
        """
        if self._owner is not None:
            return
        with close_on_error(netlink.open_socket()) as link:  # closing also deletes what was created so far
            for family in (socket.AF_INET, socket.AF_INET6):
                netlink.change_rules(link, family, _build_guard_table_requests())
        self._owner = link

    def close(self) -> None:
        """Delete the table."""
        if self._owner is not None:
            self._owner.close()
            self._owner = None


def _build_guard_table_requests() -> list[NetlinkMessage]:
    requests = [NetlinkMessage(_NEW_TABLE, pack_string(1, GUARD_TABLE) + pack_u32(2, _TABLE_OWNER_FLAG))]
    for name, (hook, priority) in _NAT_CHAINS.items():
        hook_attribute = pack_nested(4, pack_u32(1, hook), pack_u32(2, priority))
        requests.append(
            NetlinkMessage(
                _NEW_CHAIN, pack_string(1, GUARD_TABLE) + pack_string(3, name) + hook_attribute + pack_string(7, "nat")
            )
        )
    asks_for_state = pack_nested(1, pack_string(1, "ct"), pack_nested(2, pack_u32(1, _REGISTER), pack_u32(2, _STATE)))
    rule = pack_string(1, GUARD_TABLE) + pack_string(2, "prerouting") + pack_nested(4, asks_for_state)
    return [*requests, NetlinkMessage(_NEW_RULE, rule)]
