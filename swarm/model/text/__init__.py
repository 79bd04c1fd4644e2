"""Parses and formats text that users write: durations, templates, and quoted input in error messages."""

from __future__ import annotations

import codecs


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Return the text without its byte order mark. It is UTF-16 if the mark says so, as PowerShell's does, else UTF-8."""
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_utf16 else "utf-8-sig", errors)
