"""Formats CPU amounts, lists and long strings for display."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.specs import NANO_CPUS_PER_CORE
from swarm.model.text.quote import truncate_text as truncate_text

LISTED_NAMES_MAX = 5
"""The default maximum number of names shown in a list."""


def format_cores(nano_cpus: int) -> str:
    """Format nano-CPUs as cores, with up to three decimals, rounded down."""
    thousandths = nano_cpus * 1000 // NANO_CPUS_PER_CORE
    whole, rest = divmod(thousandths, 1000)
    return f"{whole}.{rest:03d}".rstrip("0").rstrip(".")


def format_list(names: Sequence[str], limit: int = LISTED_NAMES_MAX) -> str:
    """Join up to `limit` names with commas and summarize the rest, as in `a, b, c and 2 more`."""
    rest = len(names) - limit
    return ", ".join(names[:limit]) + (f" and {rest} more" if rest > 0 else "")
