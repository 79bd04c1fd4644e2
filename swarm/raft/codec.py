"""Encodes Raft messages and memberships as msgpack arrays.

Fields are identified by position, so new ones must be added at the end. Entry data is packed unchanged. The entries of
one append are consecutive and nearly always have the same term and kind, in which case each is sent only once. Decoding
raises `BadMessage` for anything that this module did not encode.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

import msgpack

from swarm.raft.messages import (
    Append,
    AppendReply,
    Commit,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    Member,
    PreVote,
    PreVoteReply,
    RaftMembership,
    RaftMessage,
    ReadReply,
    ReadRequest,
    Removed,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotReply,
    TimeoutNow,
    Vote,
    VoteReply,
)

_SCALAR_MESSAGE_TYPES_BY_CODE: dict[int, type[RaftMessage]] = {
    1: PreVote,
    2: PreVoteReply,
    3: Vote,
    4: VoteReply,
    6: AppendReply,
    7: Heartbeat,
    8: HeartbeatReply,
    9: Commit,
    11: SnapshotReply,
    12: ReadRequest,
    13: ReadReply,
    14: TimeoutNow,
    15: Removed,
}
"""The message types that have only integer and boolean fields, by type code. The codes are part of the wire format, so
a code must never be reused.
"""
_APPEND_TYPE_CODE = 5
_SNAPSHOT_CHUNK_TYPE_CODE = 10
_TYPE_CODES_BY_CLASS = {cls: code for code, cls in _SCALAR_MESSAGE_TYPES_BY_CODE.items()}
_FIELD_NAMES_BY_CLASS: dict[type, tuple[str, ...]] = {
    cls: tuple(attribute.name for attribute in cls.__attrs_attrs__) for cls in _SCALAR_MESSAGE_TYPES_BY_CODE.values()
}
T = TypeVar("T")
_ENTRY_KINDS_BY_VALUE = {int(kind): kind for kind in EntryKind}


class BadMessage(Exception):
    """Raised when bytes cannot be decoded as a Raft message."""


def encode(message: RaftMessage) -> bytes:
    if isinstance(message, Append):
        return _pack(_serialize_append(message))
    if isinstance(message, SnapshotChunk):
        fields = (message.to, message.sender, message.term, _serialize_snapshot_meta(message.meta))
        return _pack((_SNAPSHOT_CHUNK_TYPE_CODE, *fields, message.number, message.total, message.data))
    cls = type(message)
    return _pack((_TYPE_CODES_BY_CLASS[cls], *[getattr(message, name) for name in _FIELD_NAMES_BY_CLASS[cls]]))


def decode(data: bytes) -> RaftMessage:
    """Decode a Raft message. Raise `BadMessage` if `data` was not produced by `encode`."""
    return _decode_or_raise(_decode_message, data)


def encode_membership(membership: RaftMembership) -> bytes:
    """Encode `membership` as the data of a membership entry."""
    return _pack(_serialize_membership(membership))


def decode_membership(data: bytes) -> RaftMembership:
    """Decode the data of a membership entry."""
    return _decode_or_raise(lambda raw: _parse_membership(msgpack.unpackb(raw)), data)


def encode_snapshot_meta(meta: SnapshotMeta) -> bytes:
    """Encode snapshot metadata for storage next to the snapshot's chunks."""
    return _pack(_serialize_snapshot_meta(meta))


def decode_snapshot_meta(data: bytes) -> SnapshotMeta:
    """Decode snapshot metadata that was produced by `encode_snapshot_meta`."""
    return _decode_or_raise(lambda raw: _parse_snapshot_meta(msgpack.unpackb(raw)), data)


def _pack(value: object) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed


def _decode_or_raise(decoder: Callable[[bytes], T], data: bytes) -> T:
    try:
        return decoder(data)
    except (ValueError, TypeError, KeyError, IndexError, msgpack.UnpackException) as error:
        # Avoid repr(error): the repr of a `UnicodeDecodeError` includes the whole input, which may be a secret.
        raise BadMessage(
            f"cannot decode {len(data)} bytes as a Raft message: {type(error).__name__}: {error}"
        ) from error


def _decode_message(data: bytes) -> RaftMessage:
    fields = msgpack.unpackb(data)
    code = fields[0]
    if code == _APPEND_TYPE_CODE:
        return _parse_append(fields)
    if code == _SNAPSHOT_CHUNK_TYPE_CODE:
        _, to, sender, term, meta, number, total, chunk = fields[:8]
        _check_types({int}, (to, sender, term, number, total))
        _check_types({bytes}, (chunk,))
        return SnapshotChunk(to, sender, term, _parse_snapshot_meta(meta), number, total, chunk)
    cls = _SCALAR_MESSAGE_TYPES_BY_CODE[code]
    values = fields[1 : 1 + len(_FIELD_NAMES_BY_CLASS[cls])]
    _check_types({int, bool}, values)
    return cls(*values)


def _check_types(types: set[type], values: Iterable[object]) -> None:
    """Raise ValueError unless every value has one of the given types. For speed, this builds only one set."""
    if not set(map(type, values)) <= types:
        raise ValueError(
            f"expected a field of type {' or '.join(sorted(allowed_type.__name__ for allowed_type in types))}"
        )


def _serialize_append(message: Append) -> tuple[object, ...]:
    entries = message.entries
    head = (
        _APPEND_TYPE_CODE,
        message.to,
        message.sender,
        message.term,
        message.prev_index,
        message.prev_term,
        message.commit,
    )
    return (
        *head,
        _collapse_if_equal([entry.term for entry in entries]),
        _collapse_if_equal([entry.kind for entry in entries]),
        [entry.data for entry in entries],
    )


def _collapse_if_equal(numbers: list[Any]) -> object:
    """Return a single number if all the numbers are equal, or the full list otherwise."""
    if numbers and numbers.count(numbers[0]) == len(numbers):
        return int(numbers[0])
    return [int(number) for number in numbers]


def _expand_collapsed_numbers(numbers: int | list[int], count: int) -> Sequence[int]:
    if not isinstance(numbers, list):
        _check_types({int}, (numbers,))
        return [numbers] * count
    if len(numbers) != count:
        raise ValueError("the number of terms and kinds must match the number of entries")
    _check_types({int}, numbers)
    return numbers


def _parse_append(fields: list[Any]) -> Append:
    _, to, sender, term, prev_index, prev_term, commit, terms, kinds, datas = fields[:10]
    _check_types({int}, fields[1:7])
    _check_types({bytes}, datas)
    # Indexes are not sent: the entries follow `prev_index` consecutively.
    first = prev_index + 1
    count = len(datas)
    indexes = range(first, first + count)
    entry_kinds = [_ENTRY_KINDS_BY_VALUE[kind] for kind in _expand_collapsed_numbers(kinds, count)]
    entries = tuple(map(Entry, indexes, _expand_collapsed_numbers(terms, count), entry_kinds, datas))
    return Append(to, sender, term, prev_index, prev_term, commit, entries)


def _serialize_snapshot_meta(meta: SnapshotMeta) -> tuple[object, ...]:
    return meta.index, meta.term, _serialize_membership(meta.membership)


def _parse_snapshot_meta(fields: list[Any]) -> SnapshotMeta:
    index, term, membership = fields[:3]
    _check_types({int}, (index, term))
    return SnapshotMeta(index, term, _parse_membership(membership))


def _serialize_membership(membership: RaftMembership) -> tuple[object, ...]:
    members = [(member.raft_id, member.node_id, member.address, member.learner) for member in membership.members]
    return members, membership.removed


def _parse_membership(fields: list[Any]) -> RaftMembership:
    members, removed = fields[:2]
    _check_types({int}, removed)
    return RaftMembership(tuple(_parse_member(*member[:4]) for member in members), tuple(removed))


def _parse_member(raft_id: int, node_id: str, address: str, learner: bool) -> Member:
    _check_types({int}, (raft_id,))
    _check_types({str}, (node_id, address))
    _check_types({bool}, (learner,))
    return Member(raft_id, node_id, address, learner)
