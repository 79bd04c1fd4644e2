"""Reads files and standard input for commands, always up to a limit: devices may have no end."""

from __future__ import annotations

import sys
from pathlib import Path

SECRET_BYTES_MAX = 64 * 1024
"""Most bytes of a secret: tokens and passphrases are lines, registry credentials a few kilobytes."""
PAYLOAD_BYTES_MAX = 2 << 20
"""Most bytes of a payload: more than a service may have, so that the managers refuse it, and few enough to read by
mistake."""


def read_at_most(source: str, bytes_max: int) -> bytes:
    """The content of a file, or of standard input for `-`.

    Raises `ValueError` for more than `bytes_max`, and `OSError` as `open` does.
    """
    if source == "-":
        data = sys.stdin.buffer.read(bytes_max + 1)
    else:
        with Path(source).open("rb") as file:
            data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise ValueError(f"it has more than {bytes_max} bytes")
    return data


def why_unreadable(error: OSError | ValueError) -> str:
    """What went wrong, without the path, which the caller names."""
    return getattr(error, "strerror", None) or str(error)
