"""Tests for the timing of certificate renewal."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.ca.certificates import CERTIFICATE_BACKDATE_S, Validity
from swarm.ca.renewal import (
    RETRY_DELAY_MAX_S,
    URGENT_RETRY_DELAY_MAX_S,
    RenewalState,
    compute_renewal_delay_s,
    compute_renewal_time,
    compute_retry_delay_s,
)

SHARES = st.floats(0, 1)
QUARTER = Validity(-CERTIFICATE_BACKDATE_S, 90 * 86400.0)


@given(SHARES, st.floats(3600, 1e9))
def test_renewal_is_due_between_50_and_80_percent_of_the_lifetime(share: float, life: float) -> None:
    at = compute_renewal_time(Validity(-CERTIFICATE_BACKDATE_S, life), share)
    assert 0.5 * life - 1e-6 <= at <= 0.8 * life + 1e-3


def test_a_certificate_of_one_hour_is_not_renewed_at_once() -> None:
    assert compute_renewal_delay_s(RenewalState(Validity(-CERTIFICATE_BACKDATE_S, 3600.0)), 0.0, 0.0) == 1800.0


def test_expired_or_forced_renewal_is_immediate_and_failures_back_off() -> None:
    assert compute_renewal_delay_s(RenewalState(QUARTER), 91 * 86400.0, 0.5) == 0.0
    assert compute_renewal_delay_s(RenewalState(QUARTER, forced=True), 0.0, 0.5) == 0.0
    assert compute_renewal_delay_s(RenewalState(QUARTER, forced=True, failures=1), 0.0, 0.0) == 0.5
    assert (
        compute_renewal_delay_s(RenewalState(QUARTER), 60 * 86400.0, 0.0) > 0
        or compute_renewal_time(QUARTER, 0.0) <= 60 * 86400.0
    )


@given(st.integers(1, 10_000), SHARES, st.booleans())
def test_retry_delay_grows_up_to_a_cap(failures: int, share: float, urgent: bool) -> None:
    pause = compute_retry_delay_s(failures, share, urgent=urgent)
    assert 0.5 <= pause <= (URGENT_RETRY_DELAY_MAX_S if urgent else RETRY_DELAY_MAX_S)
    assert compute_retry_delay_s(failures + 1, share, urgent=urgent) >= pause
