"""Decides when a node renews its certificate. The functions are pure: callers pass in the current time and the random
jitter.

A certificate is renewed at a random point between 50% and 80% of its lifetime, so that nodes that joined together do
not renew together. The hour by which a certificate is backdated does not count toward its lifetime. Otherwise, a
certificate that is valid for an hour would be renewed as soon as it is issued.
"""

from __future__ import annotations

from swarm.backoff import compute_backoff_delay_s
from swarm.ca.certificates import CERTIFICATE_BACKDATE_S, Validity
from swarm.classes import frozen

RENEWAL_FRACTION_MIN = 0.5
RENEWAL_FRACTION_MAX = 0.8
RETRY_DELAY_INITIAL_S = 1.0
RETRY_DELAY_MAX_S = 3600.0
URGENT_RETRY_DELAY_MAX_S = 30.0
"""The maximum delay in seconds between renewal attempts when the certificate has expired or the node's role has
changed. The delay is short because the node is unusable until the renewal succeeds.
"""
EXPIRED_CERTIFICATE_GRACE_S = 365 * 86400.0
"""The grace period in seconds during which the CA still accepts an expired certificate as proof of identity. Only the
CA accepts such a certificate.

This lets a host that was off for months rejoin by itself. The risk is a key stolen from a discarded host whose node was
never removed. A removed node is rejected immediately, regardless of its certificate.
"""


@frozen
class RenewalState:
    """The inputs for scheduling a certificate renewal: the certificate's validity period, whether renewal is forced,
    and the number of consecutive failed attempts.
    """

    validity: Validity
    forced: bool = False
    failures: int = 0


def compute_renewal_time(validity: Validity, jitter: float) -> float:
    """Return the time at which to renew. `jitter`, in [0, 1], selects the point between the earliest and the latest time."""
    backdate = min(CERTIFICATE_BACKDATE_S, (validity.not_after - validity.not_before) / 2)
    issued = validity.not_before + backdate
    lifetime_s = validity.not_after - issued
    return issued + lifetime_s * (RENEWAL_FRACTION_MIN + (RENEWAL_FRACTION_MAX - RENEWAL_FRACTION_MIN) * jitter)


def compute_renewal_delay_s(state: RenewalState, now: float, jitter: float) -> float:
    """Return the seconds to wait before the next renewal attempt. `jitter` is a random number in [0, 1], fresh for
    every call.
    """
    expired = now >= state.validity.not_after
    urgent = expired or state.forced
    if state.failures:
        return compute_retry_delay_s(state.failures, jitter, urgent=urgent)
    if urgent:
        return 0.0
    return max(0.0, compute_renewal_time(state.validity, jitter) - now)


def compute_retry_delay_s(failures: int, jitter: float, *, urgent: bool) -> float:
    """Return the seconds to wait after `failures` consecutive failed renewals. The delay uses capped exponential
    backoff, and half of the delay is randomized by `jitter`.
    """
    cap = URGENT_RETRY_DELAY_MAX_S if urgent else RETRY_DELAY_MAX_S
    pause = compute_backoff_delay_s(RETRY_DELAY_INITIAL_S, cap, failures)
    return pause * (0.5 + jitter / 2)
