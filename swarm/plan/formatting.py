"""Formats quantities, lists and long strings for display."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.specs import NANO_CPUS_PER_CORE
from swarm.model.text.quote import truncate_text as truncate_text

LISTED_NAMES_MAX = 5
"""The default maximum number of names shown in a list."""
_SIZE_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


def format_size(size_bytes: int) -> str:
    """Format a byte count in the largest unit that represents it exactly, or else with up to two decimals, rounded down."""
    value, unit = size_bytes, 0
    while unit < len(_SIZE_UNITS) - 1 and value >= 1024 and value % 1024 == 0:
        value, unit = value // 1024, unit + 1
    if value < 10_240 or unit == len(_SIZE_UNITS) - 1:
        return f"{value} {_SIZE_UNITS[unit]}"
    unit = max(number for number in range(len(_SIZE_UNITS)) if size_bytes >= 1024**number)
    whole, rest = divmod(size_bytes * 100 // 1024**unit, 100)
    return f"{whole}.{rest:02d}".rstrip("0").rstrip(".") + f" {_SIZE_UNITS[unit]}"


def format_cores(nano_cpus: int) -> str:
    """Format nano-CPUs as cores, with up to three decimals, rounded down."""
    thousandths = nano_cpus * 1000 // NANO_CPUS_PER_CORE
    whole, rest = divmod(thousandths, 1000)
    return f"{whole}.{rest:03d}".rstrip("0").rstrip(".")


def format_span(seconds: float) -> str:
    """Format a duration in a single unit, such as `40 s`, `4 min`, `3 h` or `2 days`."""
    for unit, length in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit}"
    return f"{max(0.0, seconds):.0f} s"


def pluralize(count: int, noun: str) -> str:
    """Format a count with its noun, as in `0 nodes`, `1 node` or `3 nodes`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def format_count(count: int, noun: str) -> str:
    """Format a count with its noun, spelling zero as a word: `no task`, `1 task` or `3 tasks`."""
    return pluralize(count, noun) if count else f"no {noun}"


def format_list(names: Sequence[str], limit: int = LISTED_NAMES_MAX) -> str:
    """Join up to `limit` names with commas and summarize the rest, as in `a, b, c and 2 more`."""
    rest = len(names) - limit
    return ", ".join(names[:limit]) + (f" and {rest} more" if rest > 0 else "")
