"""Formats and parses the unlock key of a cluster with autolock: `SWMKEY-1-` followed by 43 characters.

This is Docker's format, so Docker clients can be used too. Error messages never repeat the user's input.
"""

from __future__ import annotations

import base64

UNLOCK_KEY_PREFIX = "SWMKEY-1-"
UNLOCK_KEY_BYTES = 32


class UnlockKeyError(Exception):
    """Raised when a string is not a valid unlock key. The message explains the problem."""


def format_unlock_key(key: bytes) -> str:
    """Return the text form of an unlock key."""
    if len(key) != UNLOCK_KEY_BYTES:
        raise ValueError(f"an unlock key must have {UNLOCK_KEY_BYTES} bytes, not {len(key)}")
    return UNLOCK_KEY_PREFIX + base64.b64encode(key).decode("ascii").rstrip("=")


def parse_unlock_key(text: str) -> bytes:
    """Parse an unlock key, ignoring surrounding whitespace. Raises `UnlockKeyError` if it is invalid."""
    text = text.strip()
    if not text.startswith(UNLOCK_KEY_PREFIX):
        raise UnlockKeyError(f"this is not an unlock key: it must begin with {UNLOCK_KEY_PREFIX}")
    body = text.removeprefix(UNLOCK_KEY_PREFIX)
    try:
        key = base64.b64decode(body + "=" * (-len(body) % 4), validate=True)
    except ValueError:
        key = b""
    if len(key) != UNLOCK_KEY_BYTES or format_unlock_key(key) != text:
        raise UnlockKeyError(
            f"this unlock key is incomplete or mistyped: {UNLOCK_KEY_PREFIX} must be followed by 43 characters"
        )
    return key
