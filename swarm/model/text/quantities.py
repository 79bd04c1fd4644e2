"""Formats sizes, ages and counts, so that commands, errors and alerts write the same value in the same way."""

from __future__ import annotations

_SIZE_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")
_SIZE_DIGITS = 4


def format_size(size_bytes: int) -> str:
    """Format a byte count with up to four digits, as in `512 MiB` or `1.5 GiB`.

    The value is rounded down, so that a node with slightly too little memory does not appear to have enough.
    """
    power = max((power for power in range(len(_SIZE_UNITS)) if size_bytes >= 1024**power), default=0)
    scale = 10 ** max(0, _SIZE_DIGITS - len(str(size_bytes // 1024**power)))
    return f"{size_bytes * scale // 1024**power / scale:g} {_SIZE_UNITS[power]}"


def format_cpu(cpus: float) -> str:
    """Format a number of cores as a percentage of one core."""
    return f"{100 * cpus:.0f} %"


def format_span(seconds: float, *, is_short: bool = False) -> str:
    """Format an age or a remaining time in one unit, as in `40 seconds` or `3 hours`, or `40s` and `3h` if `is_short`."""
    units = (("day", 86_400), ("hour", 3_600), ("minute", 60))
    unit, length_s = next(((unit, length_s) for unit, length_s in units if seconds >= 2 * length_s), ("second", 1))
    count = max(0, int(seconds // length_s))
    return f"{count}{unit[0]}" if is_short else pluralize(count, unit)


def pluralize(count: int, noun: str) -> str:
    """Format a count with its noun, as in `0 nodes`, `1 node` or `3 nodes`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def format_count(count: int, noun: str) -> str:
    """Format a count with its noun, spelling zero as a word: `no task`, `1 task` or `3 tasks`."""
    return pluralize(count, noun) if count else f"no {noun}"
