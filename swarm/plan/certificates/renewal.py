"""Chooses the time at which a certificate is renewed. Pure.

Certificate lifetimes vary widely, so the rules use fractions of the lifetime instead of fixed durations.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.certificates import HostCertificate
from swarm.model.ids import Instant

WINDOW_POLL_S, WINDOW_POLL_S_MIN, WINDOW_POLL_S_MAX = 6 * 3600.0, 3600.0, 86_400.0
"""The default, minimum and maximum number of seconds between two requests for a certificate's renewal window."""
RENEWAL_DELAY_S_MIN = 60.0


@frozen
class RenewalWindow:
    """The period in which the CA wants a certificate renewed (RFC 9773), as Unix timestamps."""

    start: float
    end: float
    retry_after_s: float = 0.0
    """The delay after which the CA wants to be asked again, or 0."""

    @property
    def poll_delay_s(self) -> float:
        return min(max(self.retry_after_s or WINDOW_POLL_S, WINDOW_POLL_S_MIN), WINDOW_POLL_S_MAX)


def compute_default_renewal(not_before: float, not_after: float, now: Instant) -> Instant:
    """Return the renewal time of a new certificate, which is after two thirds of its lifetime.

    A short-lived certificate that the CA has backdated may be past that point already. To prevent a renewal loop, at
    least half of the remaining lifetime must pass first.
    """
    two_thirds = not_before + (not_after - not_before) * 2 / 3
    return Instant(max(two_thirds, now + (not_after - now) / 2, now + RENEWAL_DELAY_S_MIN))


def choose_renewal(certificate: HostCertificate, window: RenewalWindow, fraction: float) -> Instant:
    """Return a renewal time within the CA's suggested window. `fraction` is a random number between 0 and 1.

    If the certificate's `renew_at` is already within the window, it is returned, so that polling the CA again causes no
    write to the store. The window is moved earlier if necessary, to leave a tenth of the certificate's lifetime for
    retries.
    """
    latest = certificate.not_after - (certificate.not_after - certificate.not_before) / 10
    start, end = min(window.start, latest), min(window.end, latest)
    return certificate.renew_at if start <= certificate.renew_at <= end else Instant(start + (end - start) * fraction)
