"""Pauses between tries."""

from __future__ import annotations

from swarm.backoff import Backoff, growing_pause_s


def test_a_pause_doubles_up_to_its_most_however_often_something_fails() -> None:
    assert [growing_pause_s(0.5, 8.0, failures) for failures in range(1, 8)] == [0.5, 1.0, 2.0, 4.0, 8.0, 8.0, 8.0]
    assert growing_pause_s(0.25, 30.0, 5_000) == 30.0  # a worker that is cut off for a night


def test_backoff_matches_the_stateless_formula() -> None:
    backoff = Backoff(0.05, 1.0)
    assert [backoff.next_delay_s() for _ in range(9)] == [growing_pause_s(0.05, 1.0, n) for n in range(1, 10)]


def test_reset_restores_the_initial_delay() -> None:
    backoff = Backoff(1.0, 16.0, factor=1.5)
    backoff.increase()
    assert backoff.delay_s == 1.5
    backoff.reset()
    assert backoff.delay_s == 1.0


def test_increment_grows_a_delay_that_starts_at_zero() -> None:
    backoff = Backoff(0.0, 8.0, increment_s=1.0)
    assert [backoff.next_delay_s() for _ in range(6)] == [0.0, 1.0, 3.0, 7.0, 8.0, 8.0]
