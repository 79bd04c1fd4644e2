"""Parses and builds the subset of DNS messages (RFC 1035) that service discovery needs: a single question and its reply.

Anything other than a plain query is forwarded unchanged, so only a small part of the format is parsed. The name in a
question is never compressed, because there is no earlier name for it to point to.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from socket import AF_INET, AF_INET6, inet_pton

from swarm.classes import frozen

TCP_BYTES_MAX = 65_535
"""The maximum size of a DNS message over TCP, where it has a two-byte length prefix."""
UDP_BYTES_MAX = 1_232
"""The maximum size of a UDP reply, even if the client accepts more. This size avoids fragmentation on any path."""
UDP_BYTES_DEFAULT = 512
"""The UDP message size that a client accepts if it does not advertise one (RFC 1035, 4.2.1)."""
RECORD_TTL_S = 1
"""The TTL, in seconds, of the DNS records that this server returns. The TTL is short because a cached address might
belong to a stopped task, and repeated queries are cheap since they stay on the host.
"""

_HEADER_STRUCT = struct.Struct("!HHHHHH")
"""The DNS header: ID, flags, and the counts of questions, answers, authority records and additional records."""
_TYPE_AND_CLASS_STRUCT = struct.Struct("!HH")
_RECORD_STRUCT = struct.Struct("!HHLH")
"""The fields that follow a record's name: type, class, TTL in seconds, and data length."""
_NAME_POINTER_STRUCT = struct.Struct("!H")
"""A compression pointer to a name elsewhere in the message."""
_POINTER_FLAG = 0xC000
_QUESTION_NAME_POINTER = _POINTER_FLAG | _HEADER_STRUCT.size
_TYPE_CNAME = 5
"""The record type CNAME."""
_LABEL_BYTES_MAX = 63
_NAME_BYTES_MAX = 255
_CLASS_IN = 1

_REPLY_FLAG = 0x8000
_OPCODE_MASK = 0x7800
_AUTHORITATIVE_FLAG = 0x0400
_TRUNCATED_FLAG = 0x0200
_RECURSION_DESIRED_FLAG = 0x0100
_RECURSION_AVAILABLE_FLAG = 0x0080
_RCODE_MASK = 0x000F
_RCODE_BITS = 4

_OPT_RECORD_STRUCT = struct.Struct("!BHHBBHH")
"""The EDNS OPT record (RFC 6891, 6.1.2): root name, record type, UDP payload size, extended RCODE, version, flags and
data length.
"""
_TYPE_OPT = 41
_DNSSEC_OK_FLAG = 0x8000
"""The EDNS DO bit, which says that the client accepts DNSSEC records (RFC 3225, section 3). It is the only defined EDNS
flag, and replies copy it from the query.
"""


class ResponseCode(IntEnum):
    """DNS response codes (RCODE)."""

    OK = 0
    FAILED = 2
    NO_SUCH_NAME = 3
    REFUSED = 5
    BAD_VERSION = 16
    """The EDNS code BADVERS. It needs the extended bits in the OPT record, because the header field has only 4 bits."""


class RecordType(IntEnum):
    """The DNS record types that this server handles."""

    A = 1
    PTR = 12
    AAAA = 28
    ANY = 255


_ADDRESS_BYTES_BY_RECORD_TYPE = {int(RecordType.A): 4, int(RecordType.AAAA): 16}


@frozen
class AddressRecord:
    """The data and TTL of an A or AAAA record."""

    data: bytes
    ttl_s: int


@frozen
class DnsQuestion:
    """A parsed DNS question of class IN."""

    name: str
    """The queried name in lowercase, without the trailing dot."""
    type: int
    """The query type: a `RecordType` or any other number."""
    raw: bytes
    """The question as it was sent. The reply echoes these bytes exactly, because clients use them to match replies."""
    udp_bytes_max: int = UDP_BYTES_DEFAULT
    with_options: bool = False
    """True if the query has an EDNS record. If so, the reply also includes an EDNS record and respects the client's
    size limit.
    """
    options_version: int = 0
    options_flags: int = 0


def is_query(message: bytes) -> bool:
    """Return True if the message is a query. Replies must never be answered, or two servers could loop forever."""
    return len(message) >= _HEADER_STRUCT.size and not _get_flags(message) & _REPLY_FLAG


def get_response_code(reply: bytes) -> int:
    """Return the RCODE of a reply, which is a `ResponseCode` or one of the rarer values."""
    return _get_flags(reply) & _RCODE_MASK


def is_reply_to(reply: bytes, query: bytes) -> bool:
    """Return True if the message is a reply with the same ID as the query."""
    return len(reply) >= _HEADER_STRUCT.size and bool(_get_flags(reply) & _REPLY_FLAG) and reply[:2] == query[:2]


def parse_question(query: bytes) -> DnsQuestion | None:
    """Parse the single question of a query. Return None for any other message, including a malformed one."""
    if len(query) < _HEADER_STRUCT.size:
        return None
    _, flags, questions, answers, authorities, _ = _HEADER_STRUCT.unpack_from(query)
    if flags & (_REPLY_FLAG | _OPCODE_MASK) or (questions, answers, authorities) != (1, 0, 0):
        return None
    labels: list[str] = []
    offset = _HEADER_STRUCT.size
    try:
        while length := query[offset]:
            if length > _LABEL_BYTES_MAX:
                return None
            labels.append(query[offset + 1 : offset + 1 + length].decode("ascii"))
            offset += 1 + length
        type, class_ = _TYPE_AND_CLASS_STRUCT.unpack_from(query, offset + 1)
    except (IndexError, struct.error, UnicodeDecodeError):
        return None
    if class_ != _CLASS_IN or offset + 1 - _HEADER_STRUCT.size > _NAME_BYTES_MAX:
        return None
    end = offset + 1 + _TYPE_AND_CLASS_STRUCT.size
    name, raw = ".".join(labels).lower(), query[_HEADER_STRUCT.size : end]
    if len(query) < end + _OPT_RECORD_STRUCT.size:
        return DnsQuestion(name, type, raw)
    root, kind, size, _, version, flags, _ = _OPT_RECORD_STRUCT.unpack_from(query, end)
    if (root, kind) != (0, _TYPE_OPT):
        return DnsQuestion(name, type, raw)
    bytes_max = min(max(size, UDP_BYTES_DEFAULT), UDP_BYTES_MAX)
    return DnsQuestion(name, type, raw, bytes_max, True, version, flags & _DNSSEC_OK_FLAG)


def build_addresses_reply(query: bytes, question: DnsQuestion, addresses: Sequence[str], bytes_max: int) -> bytes:
    """Build a reply with as many of the addresses as fit. If some do not, set the TC bit so that the client retries
    over TCP.

    The addresses are IPv6 for an AAAA query and IPv4 otherwise. Invalid addresses are skipped, because they come from
    executors, including third-party ones.
    """
    options = _build_opt_record(question, ResponseCode.OK)
    type = RecordType.AAAA if question.type == RecordType.AAAA else RecordType.A
    start = _NAME_POINTER_STRUCT.pack(_QUESTION_NAME_POINTER) + _RECORD_STRUCT.pack(
        type, _CLASS_IN, RECORD_TTL_S, _ADDRESS_BYTES_BY_RECORD_TYPE[type]
    )
    free_bytes = bytes_max - _HEADER_STRUCT.size - len(question.raw) - len(options)
    packed = [data for address in addresses if (data := _pack_address(address, type))]
    records = [start + data for data in packed[: free_bytes // (len(start) + _ADDRESS_BYTES_BY_RECORD_TYPE[type])]]
    flags = _AUTHORITATIVE_FLAG | (_TRUNCATED_FLAG if len(records) < len(packed) else 0)
    header = _build_reply_header(query, flags, 1, len(records), int(question.with_options))
    return b"".join((header, question.raw, *records, options))


def build_ptr_reply(query: bytes, question: DnsQuestion, name: str) -> bytes:
    """Build the reply to a reverse lookup: a PTR record for `name`, or NXDOMAIN if `name` is empty."""
    encoded = _encode_name(name) if name else None
    if encoded is None:
        return build_empty_reply(query, question, ResponseCode.NO_SUCH_NAME)
    if question.type not in (RecordType.PTR, RecordType.ANY):
        return build_empty_reply(query, question, ResponseCode.OK)
    record = (
        _NAME_POINTER_STRUCT.pack(_QUESTION_NAME_POINTER)
        + _RECORD_STRUCT.pack(RecordType.PTR, _CLASS_IN, RECORD_TTL_S, len(encoded))
        + encoded
    )
    header = _build_reply_header(query, _AUTHORITATIVE_FLAG, 1, 1, int(question.with_options))
    return b"".join((header, question.raw, record, _build_opt_record(question, ResponseCode.OK)))


def replace_query_name(query: bytes, question: DnsQuestion, name: str) -> bytes | None:
    """Return a copy of the query with a different name, or None if that name is invalid."""
    encoded = _encode_name(name)
    if encoded is None:
        return None
    header, rest = query[: _HEADER_STRUCT.size], query[_HEADER_STRUCT.size + len(question.raw) :]
    return header + encoded + question.raw[-_TYPE_AND_CLASS_STRUCT.size :] + rest


def parse_addresses(reply: bytes, type: int) -> tuple[AddressRecord, ...]:
    """Return the address records of the given type in a DNS reply, regardless of their names. Return an empty tuple if
    the reply is malformed.
    """
    records: list[AddressRecord] = []
    try:
        _, _, questions, answers, _, _ = _HEADER_STRUCT.unpack_from(reply)
        offset = _HEADER_STRUCT.size
        for _ in range(questions):
            offset = _skip_name(reply, offset) + _TYPE_AND_CLASS_STRUCT.size
        for _ in range(answers):
            offset = _skip_name(reply, offset)
            kind, class_, ttl_s, length = _RECORD_STRUCT.unpack_from(reply, offset)
            offset += _RECORD_STRUCT.size
            data = reply[offset : offset + length]
            offset += length
            if (kind, class_) == (type, _CLASS_IN) and len(data) == _ADDRESS_BYTES_BY_RECORD_TYPE.get(type):
                records.append(AddressRecord(data, ttl_s))
    except (IndexError, struct.error):
        return ()
    return tuple(records)


def build_cname_reply(
    query: bytes,
    question: DnsQuestion,
    name: str,
    addresses: Sequence[AddressRecord],
    bytes_max: int,
    *,
    is_upstream_truncated: bool,
) -> bytes:
    """Build a reply with a CNAME record for `name`, followed by its addresses. `is_upstream_truncated` means that the
    address list is already incomplete.
    """
    encoded = _encode_name(name)
    assert encoded is not None, "the name must be encodable, since it was used in the upstream query"
    options = _build_opt_record(question, ResponseCode.OK)
    ttl_s = min((address.ttl_s for address in addresses), default=0)
    # The address records point to the CNAME target, which starts at this offset.
    target = _HEADER_STRUCT.size + len(question.raw) + _NAME_POINTER_STRUCT.size + _RECORD_STRUCT.size
    alias = (
        _NAME_POINTER_STRUCT.pack(_QUESTION_NAME_POINTER)
        + _RECORD_STRUCT.pack(_TYPE_CNAME, _CLASS_IN, ttl_s, len(encoded))
        + encoded
    )
    free_bytes = bytes_max - _HEADER_STRUCT.size - len(question.raw) - len(alias) - len(options)
    records = []
    for address in addresses:
        record = _RECORD_STRUCT.pack(question.type, _CLASS_IN, address.ttl_s, len(address.data)) + address.data
        records.append(_NAME_POINTER_STRUCT.pack(_POINTER_FLAG | target) + record)
    fitting = records[: free_bytes // len(records[0])] if records else []
    flags = _TRUNCATED_FLAG if is_upstream_truncated or len(fitting) < len(records) else 0
    header = _build_reply_header(query, flags, 1, 1 + len(fitting), int(question.with_options))
    return b"".join((header, question.raw, alias, *fitting, options))


def is_truncated(reply: bytes) -> bool:
    """Return True if the reply has the TC bit set, which tells the client to retry over TCP."""
    return bool(_get_flags(reply) & _TRUNCATED_FLAG)


def _encode_name(name: str) -> bytes | None:
    labels = [label.encode("ascii", "ignore") for label in name.split(".")]
    encoded = b"".join(bytes([len(label) & 0xFF]) + label for label in labels) + b"\0"
    is_name = name.isascii() and all(0 < len(label) <= _LABEL_BYTES_MAX for label in labels)
    return encoded if is_name and len(encoded) <= _NAME_BYTES_MAX else None


def _skip_name(message: bytes, offset: int) -> int:
    """Return the offset after the name that starts at `offset`. A name ends with a zero byte or a compression pointer."""
    while length := message[offset]:
        if length & 0xC0:
            return offset + _NAME_POINTER_STRUCT.size
        offset += 1 + length
    return offset + 1


def build_empty_reply(query: bytes, question: DnsQuestion | None, code: ResponseCode) -> bytes:
    """Build a reply that has the given response code and no answer records."""
    if question is None:
        return _build_reply_header(query, code, 0, 0, 0)
    header = _build_reply_header(query, code & _RCODE_MASK, 1, 0, int(question.with_options))
    return header + question.raw + _build_opt_record(question, code)


def _build_opt_record(question: DnsQuestion, code: ResponseCode) -> bytes:
    if not question.with_options:
        return b""
    return _OPT_RECORD_STRUCT.pack(0, _TYPE_OPT, UDP_BYTES_MAX, code >> _RCODE_BITS, 0, question.options_flags, 0)


def _pack_address(address: str, type: RecordType) -> bytes:
    try:
        return inet_pton(AF_INET6 if type is RecordType.AAAA else AF_INET, address)
    except (OSError, ValueError):
        return b""


def _build_reply_header(query: bytes, flags: int, questions: int, answers: int, additional: int) -> bytes:
    id = int.from_bytes(query[:2])
    repeated = _get_flags(query) & (_OPCODE_MASK | _RECURSION_DESIRED_FLAG)
    return _HEADER_STRUCT.pack(
        id, _REPLY_FLAG | _RECURSION_AVAILABLE_FLAG | repeated | flags, questions, answers, 0, additional
    )


def _get_flags(message: bytes) -> int:
    return int.from_bytes(message[2:4])
