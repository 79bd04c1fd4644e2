"""Quotes user input in errors: in quotes, so that spaces and control characters show, and cut to a limit."""

from __future__ import annotations

QUOTED_MAX = 60
"""Characters that are shown: enough to find the place, and several fit on a screen."""


def quoted(text: str) -> str:
    """The text in quotes. Of a longer one, only the first `QUOTED_MAX` characters."""
    return repr(text) if len(text) <= QUOTED_MAX else f"{text[:QUOTED_MAX]!r}..."


def brief(text: str) -> str:
    """The text without quotes. Of a longer one, only the first `QUOTED_MAX` characters."""
    return text if len(text) <= QUOTED_MAX else f"{text[:QUOTED_MAX]}..."
