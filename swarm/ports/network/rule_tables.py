"""Counts what packet tables hold, without a command. Fewer rules or elements than there should be mean that somebody has
removed some."""

from __future__ import annotations

import socket

from attrs import frozen

from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, NetlinkMessage, attributes, text

_GET_RULES, _GET_ELEMENTS = TABLES << 8 | 7, TABLES << 8 | 13
_TABLE, _SET, _ELEMENTS = 1, 2, 3
_FAMILIES = {"inet": 1, "ip": socket.AF_INET, "bridge": socket.AF_BRIDGE, "ip6": socket.AF_INET6}


@frozen
class RuleTable:
    """A table, and those of its maps and sets whose elements count."""

    family: str
    """As `nft` names it."""
    name: str
    maps: tuple[str, ...] = ()


@frozen
class TableSize:
    """How many rules a table has, and how many elements."""

    rules: int = 0
    elements: int = 0

    def lacks(self, wanted: TableSize) -> bool:
        """Whether there is less than that."""
        return self.rules < wanted.rules or self.elements < wanted.elements


def size_of(link: socket.socket, table: RuleTable) -> TableSize:
    """The table's size; 0 of everything if there is none. `link` is a socket to netfilter."""
    family = _FAMILIES[table.family]
    asked = NetlinkMessage(_GET_RULES, text(_TABLE, table.name))
    found = netlink.ask(link, family, asked, netlink.DUMP)  # the first kernels that can do this list all tables
    rules = sum(attributes(message.body).get(_TABLE) == table.name.encode() + b"\0" for message in found)
    return TableSize(rules, sum(_elements(link, family, table.name, name) for name in table.maps) if rules else 0)


def _elements(link: socket.socket, family: int, table: str, name: str) -> int:
    asked = NetlinkMessage(_GET_ELEMENTS, text(_TABLE, table) + text(_SET, name))
    try:
        answer = list(netlink.ask(link, family, asked, netlink.DUMP))
    except FileNotFoundError:
        return 0
    return sum(netlink.count(attributes(message.body).get(_ELEMENTS, b"")) for message in answer)
