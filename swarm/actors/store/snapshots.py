"""Encodes the store's state as the chunks of a snapshot, and decodes it.

    format byte, then pieces: four bytes of length, then the bytes of `encode_objects`

The whole is cut into chunks of 64 KiB, regardless of pieces. Objects are ordered so that each can be inserted. Both
directions work piece by piece and let the event loop run in between.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import trio

from swarm.model.audit import AuditPage
from swarm.model.codec.changes import decode_objects, encode_objects
from swarm.model.codec.plain import PlainError
from swarm.model.objects import ClusterFile, StoreObject
from swarm.model.store.tables import Tables
from swarm.raft.config import SNAPSHOT_CHUNK_BYTES

FORMAT = 1
PIECE_OBJECTS = 500
"""Objects in one piece, which takes a millisecond to encode or decode."""
PIECE_BYTES = 1024 * 1024
"""Bytes of secrets and configs after which a piece ends, whatever their number."""
PAGE_WEIGHT = 8
"""The weight of one byte of an audit page, chosen so that a snapshot chunk holds about 1,000 records."""
_LENGTH_BYTES = 4


async def chunks_of(objects: Sequence[StoreObject]) -> tuple[bytes, ...]:
    """The chunks that hold these objects."""
    chunks: list[bytes] = []
    buffer = bytearray((FORMAT,))
    for objects_of_piece in _cut(objects):
        piece = encode_objects(objects_of_piece)
        buffer += len(piece).to_bytes(_LENGTH_BYTES, "big")
        buffer += piece
        full = len(buffer) - len(buffer) % SNAPSHOT_CHUNK_BYTES
        chunks += [bytes(buffer[at : at + SNAPSHOT_CHUNK_BYTES]) for at in range(0, full, SNAPSHOT_CHUNK_BYTES)]
        del buffer[:full]
        await trio.lowlevel.checkpoint()
    return (*chunks, bytes(buffer)) if buffer else tuple(chunks)


def _cut(objects: Sequence[StoreObject]) -> Iterator[Sequence[StoreObject]]:
    """Split the objects into pieces of `PIECE_OBJECTS`, or fewer when they are large."""
    start = size_bytes = 0
    for at, it in enumerate(objects):
        if isinstance(it, ClusterFile):
            size_bytes += len(it.data)
        elif isinstance(it, AuditPage):
            size_bytes += PAGE_WEIGHT * it.size_bytes
        if at + 1 - start == PIECE_OBJECTS or size_bytes >= PIECE_BYTES:
            yield objects[start : at + 1]
            start, size_bytes = at + 1, 0
    if start < len(objects):
        yield objects[start:]


async def tables_of(chunks: Sequence[bytes]) -> Tables:
    """Tables with everything that the chunks hold. `PlainError` when they are not a snapshot that this version can
    read."""
    tables = Tables()
    for piece in _pieces(chunks):
        tables.load(decode_objects(piece))
        await trio.lowlevel.checkpoint()
    return tables


def _pieces(chunks: Sequence[bytes]) -> Iterator[bytes]:
    if not chunks or chunks[0][:1] != bytes((FORMAT,)):
        raise PlainError(f"not a snapshot of format {FORMAT}, which is all that this version reads")
    buffer = bytearray(chunks[0][1:])
    for chunk in (*chunks[1:], b""):
        buffer += chunk
        at = 0
        while len(buffer) - at >= _LENGTH_BYTES:
            end = at + _LENGTH_BYTES + int.from_bytes(buffer[at : at + _LENGTH_BYTES], "big")
            if end > len(buffer):
                break
            yield bytes(buffer[at + _LENGTH_BYTES : end])
            at = end
        del buffer[:at]
    if buffer:
        raise PlainError("the snapshot's last piece is cut short")
