"""Reads the end of the proxy's log while the proxy appends to it."""

from __future__ import annotations

import os
from pathlib import Path

from swarm.plan.ingress.access_log import LogChunk

CHUNK_BYTES_MAX = 1 << 20
"""The maximum number of bytes that are read from a file: about 10,000 requests."""


def read_log_chunk(path: Path, offset: int) -> LogChunk:
    """Return the complete lines after `offset`, or only the newest ones if they exceed `CHUNK_BYTES_MAX`. Blocks."""
    chunk = _read_after(path, offset)
    if chunk.end_offset >= offset:
        return chunk
    # The file is shorter than the offset, so the log has been rotated and the offset refers to the previous file.
    rest = _read_after(path.with_name(f"{path.name}.1"), offset)
    chunk = _read_after(path, 0)
    return LogChunk(rest.data + chunk.data, chunk.end_offset, rest.is_incomplete or chunk.is_incomplete)


def _read_after(path: Path, offset: int) -> LogChunk:
    try:
        with path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            wanted = min(offset, size)
            start = file.seek(max(wanted, size - CHUNK_BYTES_MAX))
            data = file.read(size - start)
    except FileNotFoundError:
        return LogChunk()
    # The proxy may be writing the last line, and a chunk that was cut to size begins in the middle of a line.
    end = data.rfind(b"\n") + 1
    first = data.find(b"\n") + 1 if start > wanted else 0
    return LogChunk(data[first:end], start + end, is_incomplete=start > wanted)
