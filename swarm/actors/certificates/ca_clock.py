"""Corrects the leader's wall clock with the Date header of the CA's responses.

Lifetimes and rate limits run on the CA's clock. A leader whose clock had jumped ahead would otherwise treat every
certificate as expired and every rate limit bucket as full, and would use up a week's limit in a minute.
"""

from __future__ import annotations

from swarm.model.ids import Instant
from swarm.ports.clock import Clock

SKEW_TOLERANCE_S = 60.0
"""The difference between two clocks that is ignored. It covers the header's resolution and the time in transit."""
SKEW_S_MAX = 2 * 365 * 86_400.0
"""The largest plausible difference between the two clocks. A host whose clock was further off would reject the CA's TLS
certificate.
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
