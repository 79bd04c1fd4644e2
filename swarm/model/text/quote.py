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


def truncate_text(text: str, max_length: int) -> str:
    """Truncate the text to at most `max_length` characters, ending with an ellipsis if anything was removed."""
    return text if len(text) <= max_length else text[: max_length - 3] + "..."
