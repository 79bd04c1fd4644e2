"""Reads files and standard input, always with a size limit, since a device may never reach EOF."""

from __future__ import annotations

import sys
from io import BufferedReader
from pathlib import Path
from typing import cast

SECRET_BYTES_MAX = 64 * 1024
"""The maximum size of a secret. Tokens and passphrases are single lines, and registry credentials a few kilobytes."""
PAYLOAD_BYTES_MAX = 2 << 20
"""The maximum number of bytes to read from a payload file. The value is higher than the size limit for a service, so
that an oversized payload is rejected by the managers. It is still low enough that reading the wrong file does no harm.
"""


def read_at_most(source: str, bytes_max: int) -> bytes:
    """Return the content of a file, or of standard input for `-`.

    Raises `ValueError` if there are more than `bytes_max` bytes, and `OSError` as `open` does.
    """
    if source == "-":
        data = sys.stdin.buffer.read(bytes_max + 1)
    else:
        with Path(source).open("rb") as file:
            data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise ValueError(f"the input has more than {bytes_max} bytes")
    return data


def read_first_line(bytes_max: int) -> tuple[bytes, bool]:
    """Return the first line of standard input, and whether more text had already arrived with it.

    This does not wait for the end of the input, because the writer may keep its end of a pipe open. Raises
    `ValueError` if the line has more than `bytes_max` bytes.
    """
    stream, data = cast("BufferedReader", sys.stdin.buffer), b""
    while b"\n" not in data and len(data) <= bytes_max and (chunk := stream.read1(bytes_max)):
        data += chunk
    line, _, rest = data.partition(b"\n")
    if len(line) > bytes_max:
        raise ValueError(f"the input has more than {bytes_max} bytes")
    return line, bool(rest.strip())


def describe_read_error(error: OSError | ValueError) -> str:
    """Return the error's message without the path, which the caller adds."""
    return getattr(error, "strerror", None) or str(error)
