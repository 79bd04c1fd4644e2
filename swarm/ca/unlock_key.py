"""The unlock key of a cluster with locked managers, as people keep it: `SWMKEY-1-` and 43 characters.

It is Docker's form, so that its clients can be used too. Errors never repeat what was typed. Pure.
"""

from __future__ import annotations

import base64

PREFIX = "SWMKEY-1-"
UNLOCK_KEY_BYTES = 32


class UnlockKeyError(Exception):
    """The text is not an unlock key. It says what is wrong."""


def unlock_key_text(key: bytes) -> str:
    """The text form of a key."""
    if len(key) != UNLOCK_KEY_BYTES:
        raise ValueError(f"an unlock key has {UNLOCK_KEY_BYTES} bytes, not {len(key)}")
    return PREFIX + base64.b64encode(key).decode("ascii").rstrip("=")


def parse_unlock_key(text: str) -> bytes:
    """The key in a text, which may have spaces around it. Raises `UnlockKeyError`."""
    text = text.strip()
    if not text.startswith(PREFIX):
        raise UnlockKeyError(f"this is not an unlock key: one begins with {PREFIX}")
    body = text.removeprefix(PREFIX)
    try:
        key = base64.b64decode(body + "=" * (-len(body) % 4), validate=True)
    except ValueError:
        key = b""
    if len(key) != UNLOCK_KEY_BYTES or unlock_key_text(key) != text:
        raise UnlockKeyError(f"this unlock key is incomplete or mistyped: {PREFIX} is followed by 43 characters")
    return key
