"""Amounts, lists and long texts as people read them."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.model.specs import NANO_CPUS_PER_CORE

NAMED_MAX = 5
"""Names in a list, unless its text has a limit of its own."""
_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")


def size(size_bytes: int) -> str:
    """A number of bytes in the largest unit that shows it exactly, otherwise with up to two decimals, rounded down."""
    value, unit = size_bytes, 0
    while unit < len(_UNITS) - 1 and value >= 1024 and value % 1024 == 0:
        value, unit = value // 1024, unit + 1
    if value < 10_240 or unit == len(_UNITS) - 1:
        return f"{value} {_UNITS[unit]}"
    unit = max(number for number in range(len(_UNITS)) if size_bytes >= 1024**number)
    whole, rest = divmod(size_bytes * 100 // 1024**unit, 100)
    return f"{whole}.{rest:02d}".rstrip("0").rstrip(".") + f" {_UNITS[unit]}"


def cores(nano_cpus: int) -> str:
    """Nano-CPUs in cores, with up to three decimals, rounded down."""
    thousandths = nano_cpus * 1000 // NANO_CPUS_PER_CORE
    whole, rest = divmod(thousandths, 1000)
    return f"{whole}.{rest:03d}".rstrip("0").rstrip(".")


def plural(count: int, noun: str) -> str:
    """`0 nodes`, `1 node`, `3 nodes`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def counted(count: int, noun: str) -> str:
    """`no task`, `1 task`, `3 tasks`."""
    return plural(count, noun) if count else f"no {noun}"


def listed(names: Sequence[str], most: int = NAMED_MAX) -> str:
    """`a, b, c and 2 more`."""
    rest = len(names) - most
    return ", ".join(names[:most]) + (f" and {rest} more" if rest > 0 else "")


def cut(text: str, most: int) -> str:
    """The text in at most so many characters, with dots in place of the rest."""
    return text if len(text) <= most else text[: most - 3] + "..."
