"""Updates the elements of nftables maps.

Small changes go to the kernel directly over netlink. Running `nft` would cost 5 ms of CPU time, and 50 to 100 ms of
latency on a busy host, during which clients are sent to a task that is about to stop. `nft` handles the rest: large
changes, changes that need a new chain, and changes that the kernel rejects over netlink.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import groupby

from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.published_ports import MESH_TABLE_NAME
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.elements import (
    DROP_VERDICT,
    NftElement,
    NftFamily,
    NftMap,
    NftMapContent,
    build_nft_transaction,
    diff_elements,
    list_new_chains,
)
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.netlink import TABLES, NetlinkMessage, pack_nested, pack_string, pack_u32
from swarm.ports.network.tools import run_tool

NETLINK_ELEMENTS_MAX = 200
"""The maximum number of elements changed directly over netlink. The kernel accepts at most 64 KiB of elements per map."""
_ADD, _DELETE = TABLES << 8 | 12, TABLES << 8 | 14
_GOTO_VERDICT = -4
_PROTOCOL_NUMBERS = {
    PortProtocol.TCP.value: socket.IPPROTO_TCP,
    PortProtocol.UDP.value: socket.IPPROTO_UDP,
    PortProtocol.SCTP.value: socket.IPPROTO_SCTP,
}


def _pack_protocol(value: str) -> bytes:
    return struct.pack("B3x", _PROTOCOL_NUMBERS[value])


def _pack_port(value: str) -> bytes:
    return struct.pack("!H2x", int(value))


def _pack_mark(value: str) -> bytes:
    return struct.pack("=I", int(value, 16))  # host byte order


def _pack_address(value: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if is_ipv6(value) else socket.AF_INET, value)


def _pack_verdict(value: str) -> bytes:
    if value == DROP_VERDICT:
        return pack_nested(2, pack_u32(1, 0))
    return pack_nested(2, pack_u32(1, _GOTO_VERDICT), pack_string(2, value.removeprefix("goto ")))


_FieldPackers = tuple[Callable[[str], bytes], ...]
_KEY_PACKERS: Mapping[NftMap, _FieldPackers] = {
    NftMap.PORTS: (_pack_protocol, _pack_port),
    NftMap.HIDDEN: (_pack_protocol, _pack_port),
    NftMap.ROUTED: (_pack_protocol, _pack_port),
    NftMap.HERE: (_pack_protocol, _pack_port),
    NftMap.ADDRESSES: (_pack_protocol, _pack_port, _pack_mark),
    NftMap.TARGETS: (_pack_protocol, _pack_port, _pack_mark),
    NftMap.GATEWAYS: (socket.inet_aton,),
    NftMap.CIRCLES: (socket.inet_aton, socket.inet_aton),
    NftMap.RELAYS: (socket.inet_aton,),
    NftMap.SOURCES: (socket.inet_aton,),
    NftMap.VIPS: (_pack_address,),
    NftMap.MEMBERS: (_pack_address, _pack_mark),
    NftMap.SELVES: (_pack_address, _pack_address),
}
_VALUE_PACKERS: Mapping[NftMap, _FieldPackers] = {
    NftMap.ADDRESSES: (socket.inet_aton,),
    NftMap.TARGETS: (_pack_port,),
    NftMap.GATEWAYS: (_pack_mark,),
    NftMap.SOURCES: (socket.inet_aton,),
    NftMap.MEMBERS: (_pack_address,),
}
"""The value encoders for the nftables maps whose values are data. Every other map either holds nftables verdicts or is
a set, which has no values.
"""


async def change_elements(
    old_content: NftMapContent,
    new_content: NftMapContent,
    table: str = MESH_TABLE_NAME,
    family: NftFamily = NftFamily.IPV4,
) -> int:
    """Atomically replace the elements `old_content` with `new_content`, and return the net change in the number of elements.

    If this raises `LinkError`, nothing has changed.
    """
    to_delete, to_add = diff_elements(old_content, new_content)
    net_change = len(to_add) - len(to_delete)
    if not to_delete and not to_add:
        return net_change
    if not list_new_chains(old_content, new_content) and len(to_delete) + len(to_add) <= NETLINK_ELEMENTS_MAX:
        requests = [*_build_element_requests(_DELETE, table, to_delete), *_build_element_requests(_ADD, table, to_add)]
        with suppress(OSError):  # fall back to `nft`, which handles every kernel or explains the error
            await threads.run_sync(_send_rule_changes, requests, family)  # blocks while another program changes rules
            return net_change
    await run_tool("nft", "-f", "-", stdin=build_nft_transaction(old_content, new_content, table, family))
    return net_change


def _send_rule_changes(requests: list[NetlinkMessage], family: NftFamily) -> None:
    with netlink.open_socket() as link:
        netlink.change_rules(link, socket.AF_INET6 if family is NftFamily.IPV6 else socket.AF_INET, requests)


def _build_element_requests(action: int, table: str, content: NftMapContent) -> Iterable[NetlinkMessage]:
    """Yield one netlink request for each map."""
    for name, elements in groupby(sorted(content.items()), lambda item: item[0][0]):
        listed = [pack_nested(1, *_pack_element(*item)) for item in elements]
        yield NetlinkMessage(action, pack_string(1, table) + pack_string(2, name) + pack_nested(3, *listed))


def _pack_element(element: NftElement, value: str) -> Iterable[bytes]:
    name, key = element
    yield pack_nested(1, _pack_fields(_KEY_PACKERS[name], key))
    if name in _VALUE_PACKERS:
        yield pack_nested(2, _pack_fields(_VALUE_PACKERS[name], value))
    elif value:
        yield pack_nested(2, _pack_verdict(value))


def _pack_fields(packers: _FieldPackers, value: str) -> bytes:
    return netlink.pack_attribute(1, *[pack(part) for pack, part in zip(packers, value.split(" . "), strict=True)])
