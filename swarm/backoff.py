"""Exponential backoff: how long to wait before the next retry.

Use `Backoff` in a retry or polling loop, and `compute_backoff_delay_s` where the number of failures is already
recorded. Neither sleeps nor adds jitter. A caller that needs jitter draws it from its own `Entropy`, which keeps
simulations reproducible.
"""

from __future__ import annotations

DOUBLINGS_MAX = 64
"""The maximum exponent used to compute a backoff delay. Without a limit, a few hours of failures would reach 1,024
doublings and overflow a float.
"""


def compute_backoff_delay_s(initial_s: float, max_s: float, failures: int) -> float:
    """Return the delay after `failures` (1 or more) consecutive failures. The delay starts at `initial_s` and doubles
    each time, up to `max_s`.
    """
    return float(min(max_s, initial_s * 2 ** min(failures - 1, DOUBLINGS_MAX)))


class Backoff:
    """The backoff delay of a retry loop, which starts at `initial_s` and grows up to `max_s`.

    Each increase multiplies the delay by `factor` and adds `increment_s`. The increment allows the delay to grow even
    if it starts at zero.
    """

    def __init__(self, initial_s: float, max_s: float, *, factor: float = 2.0, increment_s: float = 0.0) -> None:
        self._initial_s = initial_s
        self._max_s = max_s
        self._factor = factor
        self._increment_s = increment_s
        self.delay_s = initial_s
        """Seconds to wait before the next attempt."""

    def increase(self) -> None:
        """Lengthen the delay after a failed attempt."""
        self.delay_s = min(self._max_s, self._factor * self.delay_s + self._increment_s)

    def reset(self) -> None:
        """Go back to the initial delay."""
        self.delay_s = self._initial_s

    def next_delay_s(self) -> float:
        """Return the current delay, and increase it for the next call."""
        delay_s = self.delay_s
        self.increase()
        return delay_s
