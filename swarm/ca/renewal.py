"""Decides when a node renews its certificate. Pure: the random share and the time are arguments.

A renewal happens at a random point between 50 and 80 % of the certificate's life, so that nodes that joined together do
not renew together. The hour by which a certificate is backdated does not count as life. Otherwise one that is valid for
an hour would be renewed as soon as it is issued.
"""

from __future__ import annotations

from attrs import frozen

from swarm.backoff import growing_pause_s
from swarm.ca.certificates import BACKDATE_S, Validity

EARLIEST_SHARE = 0.5
LATEST_SHARE = 0.8
RETRY_S_FIRST = 1.0
RETRY_S_MAX = 3600.0
RETRY_S_MAX_URGENT = 30.0
"""Longest pause in seconds while the certificate has expired or the role has changed, since the node is useless until
the renewal succeeds."""
EXPIRED_GRACE_S = 365 * 86400.0
"""Seconds after its expiry for which a certificate still proves its owner to the authority, and to no one else.

So a machine that was off for months comes back by itself. The risk is a key stolen from a discarded machine whose node
was never removed. A removed node is refused at once, whatever its certificate says.
"""


@frozen
class RenewalState:
    """The certificate's validity, whether it must be renewed regardless of dates, and the number of failures in a
    row."""

    validity: Validity
    forced: bool = False
    failures: int = 0


def renew_at(validity: Validity, share: float) -> float:
    """The time at which to renew. `share` in [0, 1] selects the point between the earliest and the latest."""
    backdate = min(BACKDATE_S, (validity.not_after - validity.not_before) / 2)
    issued = validity.not_before + backdate
    life = validity.not_after - issued
    return issued + life * (EARLIEST_SHARE + (LATEST_SHARE - EARLIEST_SHARE) * share)


def wait_s(state: RenewalState, now: float, share: float) -> float:
    """Seconds to wait before the next attempt; 0 means at once. `share` in [0, 1] must be drawn again for every
    call."""
    expired = now >= state.validity.not_after
    urgent = expired or state.forced
    if state.failures:
        return retry_s(state.failures, share, urgent=urgent)
    if urgent:
        return 0.0
    return max(0.0, renew_at(state.validity, share) - now)


def retry_s(failures: int, share: float, *, urgent: bool) -> float:
    """Seconds to wait after the n-th failure in a row. Doubles up to a limit; half of it is random, so that nodes
    spread out."""
    cap = RETRY_S_MAX_URGENT if urgent else RETRY_S_MAX
    pause = growing_pause_s(RETRY_S_FIRST, cap, failures)
    return pause * (0.5 + share / 2)
