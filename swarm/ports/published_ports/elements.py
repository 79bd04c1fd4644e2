"""Changes the elements of packet tables' maps.

A small change goes to the kernel directly. The command `nft` would take 5 ms of processor time for it, and on a busy
machine 50 to 100 ms until it is done, while clients are sent to a task that is about to stop. `nft` makes the rest:
large changes, those that need a new chain, and those that the kernel refuses in this form.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import groupby

from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.published_ports import TABLE
from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import DROP, Content, Element, Family, Map, difference, new_chains, transaction
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, NetlinkMessage, nested, number, text
from swarm.ports.network.tools import run_tool

DIRECT_MAX = 200
"""Elements that are changed directly. The kernel takes at most 64 KiB for those of one map."""
_ADD, _DELETE = TABLES << 8 | 12, TABLES << 8 | 14
_GOTO = -4
_PROTOCOLS = {
    Protocol.TCP.value: socket.IPPROTO_TCP,
    Protocol.UDP.value: socket.IPPROTO_UDP,
    Protocol.SCTP.value: socket.IPPROTO_SCTP,
}


def _protocol(value: str) -> bytes:
    return struct.pack("B3x", _PROTOCOLS[value])


def _port(value: str) -> bytes:
    return struct.pack("!H2x", int(value))


def _mark(value: str) -> bytes:
    return struct.pack("=I", int(value, 16))  # in the machine's byte order


def _address(value: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if is_ipv6(value) else socket.AF_INET, value)


def _verdict(value: str) -> bytes:
    if value == DROP:
        return nested(2, number(1, 0))
    return nested(2, number(1, _GOTO), text(2, value.removeprefix("goto ")))


_Parts = tuple[Callable[[str], bytes], ...]
_KEYS: Mapping[Map, _Parts] = {
    Map.PORTS: (_protocol, _port),
    Map.HERE: (_protocol, _port),
    Map.ADDRESSES: (_protocol, _port, _mark),
    Map.TARGETS: (_protocol, _port, _mark),
    Map.GATEWAYS: (socket.inet_aton,),
    Map.CIRCLES: (socket.inet_aton, socket.inet_aton),
    Map.VIPS: (_address,),
    Map.MEMBERS: (_address, _mark),
    Map.SELVES: (_address, _address),
}
_VALUES: Mapping[Map, _Parts] = {
    Map.ADDRESSES: (socket.inet_aton,),
    Map.TARGETS: (_port,),
    Map.GATEWAYS: (_mark,),
    Map.MEMBERS: (_address,),
}
"""Of maps that lead to a value. The others lead to a verdict, or are sets."""


async def change_elements(before: Content, after: Content, table: str = TABLE, family: Family = Family.IPV4) -> int:
    """Replace the elements `before` with `after` in one step. Returns by how many there are more. Raises `LinkError`,
    and then nothing has changed."""
    gone, come = difference(before, after)
    more = len(come) - len(gone)
    if not gone and not come:
        return more
    if not new_chains(before, after) and len(gone) + len(come) <= DIRECT_MAX:
        requests = [*_requests(_DELETE, table, gone), *_requests(_ADD, table, come)]
        with suppress(OSError):  # `nft` knows how each kernel wants it, or says what is wrong
            await threads.run_sync(_send, requests, family)  # it waits while another program changes its rules
            return more
    await run_tool("nft", "-f", "-", stdin=transaction(before, after, table, family))
    return more


def _send(requests: list[NetlinkMessage], family: Family) -> None:
    with netlink.open_socket() as link:
        netlink.change_rules(link, socket.AF_INET6 if family is Family.IPV6 else socket.AF_INET, requests)


def _requests(action: int, table: str, content: Content) -> Iterable[NetlinkMessage]:
    """One request for each map."""
    for name, elements in groupby(sorted(content.items()), lambda item: item[0][0]):
        listed = [nested(1, *_element(*each)) for each in elements]
        yield NetlinkMessage(action, text(1, table) + text(2, name) + nested(3, *listed))


def _element(element: Element, value: str) -> Iterable[bytes]:
    name, key = element
    yield nested(1, _packed(_KEYS[name], key))
    if name in _VALUES:
        yield nested(2, _packed(_VALUES[name], value))
    elif value:
        yield nested(2, _verdict(value))


def _packed(parts: _Parts, value: str) -> bytes:
    return netlink.attribute(1, *[pack(part) for pack, part in zip(parts, value.split(" . "), strict=True)])
