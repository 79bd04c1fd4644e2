"""Exponential backoff: how long to wait before the next retry."""

from __future__ import annotations

DOUBLINGS_MAX = 64
"""More doublings change nothing, and a float overflows at 1,024, which some hours of failures would reach."""


def growing_pause_s(first_s: float, most_s: float, failures: int) -> float:
    """The pause after `failures` (1 or more) in a row: `first_s`, doubled each time, at most `most_s`."""
    return float(min(most_s, first_s * 2 ** min(failures - 1, DOUBLINGS_MAX)))
