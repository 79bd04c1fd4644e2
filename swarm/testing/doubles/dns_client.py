"""A DNS client that behaves like a container's C library, for testing `actors/networks/dns.py`. The two share no code."""

from __future__ import annotations

import struct
from ipaddress import ip_address

from swarm.classes import frozen

A, NS, CNAME, PTR, TXT, AAAA, ANY = 1, 2, 5, 12, 16, 28, 255


@frozen
class DnsReply:
    """A DNS reply, as parsed by the client."""

    id: int
    code: int
    """The response code: 0 for success, 2 for SERVFAIL, 3 for NXDOMAIN, 5 for REFUSED."""
    truncated: bool
    addresses: tuple[str, ...]
    ttls_s: frozenset[int]
    names: tuple[str, ...] = ()
    """The names returned by a reverse lookup."""


def make_query(name: str, type: int = A, *, id: int = 7, udp_bytes_max: int = 0) -> bytes:
    """Build a DNS query for a name. `udp_bytes_max` advertises the largest accepted datagram size (EDNS)."""
    labels = b"".join(len(label).to_bytes(1) + label.encode() for label in name.split(".") if label)
    options = b"\0" + struct.pack("!HHLH", 41, udp_bytes_max, 0, 0) if udp_bytes_max else b""
    header = struct.pack("!HHHHHH", id, 0x0100, 1, 0, 0, 1 if options else 0)
    return header + labels + b"\0" + struct.pack("!HH", type, 1) + options


def parse_reply(reply: bytes, query: bytes) -> DnsReply:
    """Parse the reply to `query`. Raise `AssertionError` if a real client would discard it."""
    id, flags, questions, answers, authorities, additional = struct.unpack_from("!HHHHHH", reply)
    assert id == int.from_bytes(query[:2]) and flags & 0x8000 and questions == 1 and not authorities
    question_end = query.index(b"\0", 12) + 5
    assert reply[12:question_end] == query[12:question_end], "the reply must repeat the question exactly"
    offset, addresses, ttls_s, names, owner = question_end, [], set(), [], 0xC00C
    for _ in range(answers):
        name, type, class_, ttl_s, length = struct.unpack_from("!HHHLH", reply, offset)
        assert (name, class_) == (owner, 1)
        if type == CNAME:
            owner = 0xC000 | offset + 12
        elif type == PTR:
            names.append(_parse_domain_name(reply[offset + 12 : offset + 12 + length]))
        else:
            assert (type, length) in ((A, 4), (AAAA, 16))
            addresses.append(str(ip_address(reply[offset + 12 : offset + 12 + length])))
            ttls_s.add(ttl_s)
        offset += 12 + length
    assert len(reply) == offset + 11 * additional, "the reply must have no trailing bytes"
    return DnsReply(id, flags & 15, bool(flags & 0x0200), tuple(addresses), frozenset(ttls_s), tuple(names))


def _parse_domain_name(data: bytes) -> str:
    labels = []
    while data[0]:
        labels.append(data[1 : 1 + data[0]].decode())
        data = data[1 + data[0] :]
    assert data == b"\0", "the domain name must fill the whole record"
    return ".".join(labels)
