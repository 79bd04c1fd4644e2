"""Quotes user input for error messages, so that spaces and control characters are visible, and truncates it."""

from __future__ import annotations

QUOTED_LENGTH_MAX = 60
"""The maximum number of characters of user input that an error message quotes. This is enough to locate the input, and
short enough for several messages to fit on a screen.
"""


def quote_input(text: str) -> str:
    """Return the text in quotes, truncated to `QUOTED_LENGTH_MAX` characters."""
    return repr(text) if len(text) <= QUOTED_LENGTH_MAX else f"{text[:QUOTED_LENGTH_MAX]!r}..."


def truncate_input(text: str) -> str:
    """Return the text without quotes, truncated to `QUOTED_LENGTH_MAX` characters."""
    return text if len(text) <= QUOTED_LENGTH_MAX else f"{text[:QUOTED_LENGTH_MAX]}..."
