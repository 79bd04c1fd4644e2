"""Parses and formats durations such as `1m30s`."""

from __future__ import annotations

import re

_DURATION_UNITS_S = {
    "ns": 1e-9,
    "us": 1e-6,
    "µs": 1e-6,
    "ms": 1e-3,
    "s": 1.0,
    "m": 60.0,
    "h": 3600.0,
    "d": 86400.0,
    "w": 604800.0,
}
_DURATION_PART_PATTERN = re.compile(r"(\d{1,18}(?:\.\d*)?|\.\d+)(ns|us|µs|ms|s|m|h|d|w)")


def parse_duration_s(text: str) -> float:
    """Parse a duration such as `500ms`, `10s`, `1m30s` or `2h` into seconds. A bare number means seconds."""
    stripped = text.strip().lower().removeprefix("+").replace("\N{GREEK SMALL LETTER MU}", "\N{MICRO SIGN}")
    if re.fullmatch(r"\d{1,18}(\.\d*)?|\.\d+", stripped):
        return float(stripped)
    parts = _DURATION_PART_PATTERN.findall(stripped)
    if not parts or "".join(number + unit for number, unit in parts) != stripped:
        raise ValueError(f"{text!r} is not a duration: write 500ms, 10s, 1m30s or 2h")
    return sum(float(number) * _DURATION_UNITS_S[unit] for number, unit in parts)


def format_exact_duration(seconds: float) -> str:
    """Format a duration in the notation that `parse_duration_s` reads, such as `1h30m` or `2.5s`."""
    minutes, rest_s = divmod(round(seconds, 3), 60)
    parts = zip((*divmod(minutes, 60), rest_s), "hms", strict=True)
    return "".join([f"{amount:g}{unit}" for amount, unit in parts if amount]) or "0s"
