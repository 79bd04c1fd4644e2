"""Tests the delays between retries."""

from __future__ import annotations

from swarm.backoff import Backoff, compute_backoff_delay_s


def test_delay_doubles_up_to_maximum_for_any_failure_count() -> None:
    assert [compute_backoff_delay_s(0.5, 8.0, failures) for failures in range(1, 8)] == [
        0.5,
        1.0,
        2.0,
        4.0,
        8.0,
        8.0,
        8.0,
    ]
    assert compute_backoff_delay_s(0.25, 30.0, 5_000) == 30.0  # A worker that is disconnected overnight.


def test_backoff_matches_the_stateless_formula() -> None:
    backoff = Backoff(0.05, 1.0)
    assert [backoff.next_delay_s() for _ in range(9)] == [compute_backoff_delay_s(0.05, 1.0, n) for n in range(1, 10)]


def test_reset_restores_the_initial_delay() -> None:
    backoff = Backoff(1.0, 16.0, factor=1.5)
    backoff.increase()
    assert backoff.delay_s == 1.5
    backoff.reset()
    assert backoff.delay_s == 1.0


def test_increment_grows_a_delay_that_starts_at_zero() -> None:
    backoff = Backoff(0.0, 8.0, increment_s=1.0)
    assert [backoff.next_delay_s() for _ in range(6)] == [0.0, 1.0, 3.0, 7.0, 8.0, 8.0]
