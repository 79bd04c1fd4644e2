"""Counts the rules and elements of nftables tables over netlink. If a count is lower than expected, another program has
removed rules or elements.
"""

from __future__ import annotations

import socket
from ipaddress import ip_address

from swarm.classes import frozen
from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, NetlinkMessage, pack_string, parse_attributes

_GET_RULES, _GET_ELEMENTS = TABLES << 8 | 7, TABLES << 8 | 13
_TABLE, _SET, _ELEMENTS = 1, 2, 3
_KEY, _VALUE = 1, 1
_FAMILY_NUMBERS = {"inet": 1, "ip": socket.AF_INET, "bridge": socket.AF_BRIDGE, "ip6": socket.AF_INET6}


@frozen
class RuleTable:
    """An nftables table, and the maps and sets whose elements should be counted."""

    family: str
    """The table's address family, as `nft` names it."""
    name: str
    maps: tuple[str, ...] = ()


@frozen
class TableSize:
    """The numbers of rules and elements in an nftables table."""

    rules: int = 0
    elements: int = 0

    def is_smaller_than(self, expected: TableSize) -> bool:
        """Return True if there are fewer rules or fewer elements than in `expected`."""
        return self.rules < expected.rules or self.elements < expected.elements


def read_table_size(netlink_socket: socket.socket, table: RuleTable) -> TableSize:
    """Return a table's rule and element counts, which are 0 if it does not exist. `netlink_socket` is a netfilter socket."""
    family = _FAMILY_NUMBERS[table.family]
    request = NetlinkMessage(_GET_RULES, pack_string(_TABLE, table.name))
    messages = netlink.send_request(
        netlink_socket, family, request, netlink.DUMP
    )  # older kernels ignore the filter and list all tables
    rules = sum(parse_attributes(message.body).get(_TABLE) == table.name.encode() + b"\0" for message in messages)
    return TableSize(
        rules, sum(_count_elements(netlink_socket, family, table.name, name) for name in table.maps) if rules else 0
    )


def read_set_addresses(netlink_socket: socket.socket, family: str, table: str, name: str) -> frozenset[str] | None:
    """Return the elements of a set of IP addresses, or None if there is no such set."""
    request = NetlinkMessage(_GET_ELEMENTS, pack_string(_TABLE, table) + pack_string(_SET, name))
    try:
        answer = list(netlink.send_request(netlink_socket, _FAMILY_NUMBERS[family], request, netlink.DUMP))
    except FileNotFoundError:
        return None
    lists = [parse_attributes(message.body).get(_ELEMENTS, b"") for message in answer]
    elements = [parse_attributes(element) for data in lists for _, element in netlink.iter_attributes(data)]
    return frozenset(str(ip_address(parse_attributes(element[_KEY])[_VALUE])) for element in elements)


def _count_elements(netlink_socket: socket.socket, family: int, table: str, name: str) -> int:
    request = NetlinkMessage(_GET_ELEMENTS, pack_string(_TABLE, table) + pack_string(_SET, name))
    try:
        answer = list(netlink.send_request(netlink_socket, family, request, netlink.DUMP))
    except FileNotFoundError:
        return 0
    return sum(netlink.count_attributes(parse_attributes(message.body).get(_ELEMENTS, b"")) for message in answer)
