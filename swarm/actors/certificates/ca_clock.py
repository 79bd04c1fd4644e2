"""Estimates the CA's current time from the Date header of its responses.

Certificate lifetimes and rate limits are measured on the CA's clock. A leader that relied on its own clock after a
forward jump would treat every certificate as expired and every rate limit as reset, and would use up a week's quota of
certificates in a minute.
"""

from __future__ import annotations

from swarm.model.ids import Instant
from swarm.ports.clock import Clock

SKEW_TOLERANCE_S = 60.0
"""The difference, in seconds, below which two clocks are treated as equal. It allows for the Date header's resolution
and for network delay.
"""
SKEW_S_MAX = 2 * 365 * 86_400.0
"""The largest plausible difference, in seconds, between the host's clock and the CA's. A Date header that differs by
more is ignored: if the host's clock were that far off, the host would have rejected the CA's TLS certificate.
"""


class CaClock:
    """A clock that returns the CA's time once that is known, and the host's time until then."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._offset_s = 0.0
        self._origin: float | None = None
        """The wall clock minus the monotonic clock at the CA's last response. This difference changes only when the
        wall clock jumps.
        """

    def now(self) -> Instant:
        return Instant(self._clock.now() + self._offset_s)

    @property
    def is_synchronized(self) -> bool:
        """Whether the CA has responded since this leader's election and since the wall clock last jumped."""
        return self._origin is not None and abs(self._measure_origin() - self._origin) < SKEW_TOLERANCE_S

    def observe(self, date: float | None) -> None:
        """Update the offset from a response of the CA. `date` is None if the response has no valid Date header."""
        if date is not None and abs(offset_s := date - self._clock.now()) <= SKEW_S_MAX:
            self._offset_s = offset_s if abs(offset_s) >= SKEW_TOLERANCE_S else 0.0
        elif not self.is_synchronized:  # after a jump, the old offset means nothing
            self._offset_s = 0.0
        self._origin = self._measure_origin()

    def _measure_origin(self) -> float:
        return self._clock.now() - self._clock.monotonic()
