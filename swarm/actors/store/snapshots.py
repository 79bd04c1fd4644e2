"""Encodes the store's state as snapshot chunks and decodes it again.

The encoded state is a format byte followed by segments. Each segment is a four-byte length followed by the output of
`encode_objects`.

This byte stream is split into 64 KiB chunks, regardless of segment boundaries. Objects are ordered so that they can be
inserted one after another. Both encoding and decoding work one segment at a time and yield to the event loop in
between.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import trio

from swarm.model.audit import AuditPage
from swarm.model.codec.changes import decode_objects, encode_objects
from swarm.model.codec.plain import CodecError
from swarm.model.failures import TaskFailure
from swarm.model.objects import ClusterFile, StoreObject
from swarm.model.stacks import StackPart
from swarm.model.store.tables import StoreTables
from swarm.raft.config import SNAPSHOT_CHUNK_BYTES

SNAPSHOT_FORMAT_VERSION = 1
SNAPSHOT_SEGMENT_OBJECTS_MAX = 500
"""The maximum number of objects in one snapshot segment. A segment takes about a millisecond to encode or decode."""
SNAPSHOT_SEGMENT_TARGET_BYTES = 1024 * 1024
"""The amount of secret and config data at which a snapshot segment is ended, regardless of its object count."""
AUDIT_PAGE_SIZE_MULTIPLIER = 8
"""The weight given to an audit page's size when the size of a snapshot segment is computed. The value is chosen so that
a segment holds about 1,000 audit records.
"""
_LENGTH_PREFIX_BYTES = 4


async def encode_snapshot(objects: Sequence[StoreObject]) -> tuple[bytes, ...]:
    """Encode the objects as snapshot chunks."""
    chunks: list[bytes] = []
    buffer = bytearray((SNAPSHOT_FORMAT_VERSION,))
    for objects_of_piece in _split_into_snapshot_segments(objects):
        piece = encode_objects(objects_of_piece)
        buffer += len(piece).to_bytes(_LENGTH_PREFIX_BYTES, "big")
        buffer += piece
        full = len(buffer) - len(buffer) % SNAPSHOT_CHUNK_BYTES
        chunks += [
            bytes(buffer[start : start + SNAPSHOT_CHUNK_BYTES]) for start in range(0, full, SNAPSHOT_CHUNK_BYTES)
        ]
        del buffer[:full]
        await trio.lowlevel.checkpoint()
    return (*chunks, bytes(buffer)) if buffer else tuple(chunks)


def _split_into_snapshot_segments(objects: Sequence[StoreObject]) -> Iterator[Sequence[StoreObject]]:
    """Split the objects into segments of `SNAPSHOT_SEGMENT_OBJECTS_MAX`, or fewer if the objects are large."""
    start = size_bytes = 0
    for index, obj in enumerate(objects):
        if isinstance(obj, ClusterFile):
            size_bytes += len(obj.data)
        elif isinstance(obj, TaskFailure):
            size_bytes += sum(map(len, obj.output))
        elif isinstance(obj, StackPart):
            size_bytes += sum(len(file.data) for file in obj.content.files)
        elif isinstance(obj, AuditPage):
            size_bytes += AUDIT_PAGE_SIZE_MULTIPLIER * obj.size_bytes
        if index + 1 - start == SNAPSHOT_SEGMENT_OBJECTS_MAX or size_bytes >= SNAPSHOT_SEGMENT_TARGET_BYTES:
            yield objects[start : index + 1]
            start, size_bytes = index + 1, 0
    if start < len(objects):
        yield objects[start:]


async def decode_snapshot(chunks: Sequence[bytes]) -> StoreTables:
    """Decode snapshot chunks into tables. Raise `CodecError` if they are not a snapshot that this version can read."""
    tables = StoreTables()
    for piece in _iter_snapshot_segments(chunks):
        tables.load(decode_objects(piece))
        await trio.lowlevel.checkpoint()
    return tables


def _iter_snapshot_segments(chunks: Sequence[bytes]) -> Iterator[bytes]:
    if not chunks or chunks[0][:1] != bytes((SNAPSHOT_FORMAT_VERSION,)):
        raise CodecError(
            f"the snapshot is not in format {SNAPSHOT_FORMAT_VERSION}, the only format that this version supports"
        )
    buffer = bytearray(chunks[0][1:])
    for chunk in (*chunks[1:], b""):
        buffer += chunk
        offset = 0
        while len(buffer) - offset >= _LENGTH_PREFIX_BYTES:
            end = offset + _LENGTH_PREFIX_BYTES + int.from_bytes(buffer[offset : offset + _LENGTH_PREFIX_BYTES], "big")
            if end > len(buffer):
                break
            yield bytes(buffer[offset + _LENGTH_PREFIX_BYTES : end])
            offset = end
        del buffer[:offset]
    if buffer:
        raise CodecError("the snapshot's last segment is truncated")
