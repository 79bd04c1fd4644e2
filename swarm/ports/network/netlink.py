"""Messages to and from the kernel's network, as bytes (netlink(7), linux/netfilter/nfnetlink.h).

Only for what the commands cannot do: delete flows without the tool `conntrack`, own a table, get notified when one is
removed, change elements within a millisecond, and list devices in a form that is the same everywhere.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator, Sequence

from attrs import field, frozen

from swarm.ports.network.sockets import closed_on_error

NETFILTER = 12
"""The protocol of the socket."""
CONNTRACK, TABLES = 1, 10
"""Subsystems: remembered flows, and nftables."""
INET = 1
"""The family of nftables for IPv4 and IPv6 together."""
REQUEST, ACK, DUMP, CREATE = 0x1, 0x4, 0x300, 0x400
_GET_TABLE, _GET_GENERATION = TABLES << 8 | 1, TABLES << 8 | 16
_ERROR, _DONE = 2, 3
_BATCH_BEGIN, _BATCH_END = 16, 17
_HEADER = struct.Struct("=IHHII")
"""Size, type, flags, sequence number, sender."""
_GENERIC = struct.Struct("!BBH")
"""Address family, version, subsystem of a batch."""
_ATTRIBUTE = struct.Struct("=HH")
_NESTED, _TYPE = 0x8000, 0x3FFF
_RECEIVE_BYTES = 1 << 18
"""The kernel sends at most 32 KiB at once when it dumps, but as many notices as fit when rules change."""
ANSWER_S_MAX = 5.0
"""The kernel answers within its call; a longer silence is a fault of this code or of the kernel."""


@frozen
class NetlinkMessage:
    """A message of one subsystem."""

    kind: int
    """The subsystem in the upper byte, the action in the lower one."""
    body: bytes = field(repr=False)
    """Attributes."""


def attribute(kind: int, *parts: bytes) -> bytes:
    """One attribute, filled up to four bytes."""
    data = b"".join(parts)
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(data), kind) + data + bytes(-len(data) % 4)


def nested(kind: int, *parts: bytes) -> bytes:
    """An attribute made of attributes."""
    return attribute(kind | _NESTED, *parts)


def text(kind: int, value: str) -> bytes:
    """An attribute with a name."""
    return attribute(kind, value.encode() + b"\0")


def number(kind: int, value: int) -> bytes:
    """An attribute with a signed or unsigned number of 32 bits."""
    return attribute(kind, struct.pack("!I", value & 0xFFFFFFFF))


def attributes(data: bytes) -> dict[int, bytes]:
    """The attributes of a body or of a nested attribute, by their type."""
    found = {}
    while len(data) >= _ATTRIBUTE.size:
        size, kind = _ATTRIBUTE.unpack_from(data)
        found[kind & _TYPE] = data[_ATTRIBUTE.size : size]
        data = data[max(_ATTRIBUTE.size, size + 3 & ~3) :]
    return found


def count(data: bytes) -> int:
    """How many attributes are in a nested one that is a list."""
    found = at = 0
    while len(data) - at >= _ATTRIBUTE.size:
        at += max(_ATTRIBUTE.size, _ATTRIBUTE.unpack_from(data, at)[0] + 3 & ~3)
        found += 1
    return found


def messages(data: bytes) -> Iterator[NetlinkMessage]:
    """The messages in one received buffer. Raises `OSError` for an error message. A complete answer ends with an empty
    message of type 0."""
    while len(data) >= _HEADER.size:
        size, kind, _, _, _ = _HEADER.unpack_from(data)
        if kind == _ERROR:
            code = struct.unpack_from("=i", data, _HEADER.size)[0]
            if code:
                raise OSError(-code, "netfilter refused a request")
        if kind in (_ERROR, _DONE):
            yield NetlinkMessage(0, b"")
        else:
            yield NetlinkMessage(kind, data[_HEADER.size + _GENERIC.size : size])
        data = data[max(_HEADER.size, size + 3 & ~3) :]


def open_socket(groups: int = 0) -> socket.socket:
    """A socket to netfilter in this process's network namespace. `groups` is a bit mask of the notifications that it
    receives."""
    with closed_on_error(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, NETFILTER)) as link:
        link.bind((0, groups))
        link.settimeout(ANSWER_S_MAX)
    return link


def ask(link: socket.socket, family: int, request: NetlinkMessage, flags: int) -> Iterator[NetlinkMessage]:
    """Send a request and yield the messages of its answer."""
    link.send(_packed(request, flags | REQUEST, family))
    while True:
        for message in messages(link.recv(_RECEIVE_BYTES)):
            if not message.kind:
                return
            yield message


def change_rules(link: socket.socket, family: int, requests: Sequence[NetlinkMessage]) -> None:
    """Apply these changes of nftables in one transaction."""
    parts = [_packed(NetlinkMessage(_BATCH_BEGIN, b""), REQUEST, 0, TABLES)]
    parts += [_packed(request, REQUEST | ACK | CREATE, family) for request in requests]
    parts.append(_packed(NetlinkMessage(_BATCH_END, b""), REQUEST, 0, TABLES))
    link.send(b"".join(parts))
    left = len(requests)
    while left > 0:
        left -= sum(1 for message in messages(link.recv(_RECEIVE_BYTES)) if not message.kind)


def has_table(name: str, family: int = socket.AF_INET) -> bool:
    """Whether this table exists, by default in the family `ip`. Asks the kernel, without a command."""
    try:
        with open_socket() as link:
            return any(True for _ in ask(link, family, NetlinkMessage(_GET_TABLE, text(1, name)), ACK))
    except OSError:
        return False


def generation() -> bytes:
    """A number that differs after every change of nftables. Empty if the kernel does not tell."""
    try:
        with open_socket() as link:
            answers = [*ask(link, 0, NetlinkMessage(_GET_GENERATION, b""), ACK)]
            return attributes(answers[0].body)[1]
    except (OSError, LookupError):
        return b""


def _packed(message: NetlinkMessage, flags: int, family: int, subsystem: int = 0) -> bytes:
    data = _GENERIC.pack(family, 0, subsystem) + message.body
    return _HEADER.pack(_HEADER.size + len(data), message.kind, flags, 0, 0) + data
