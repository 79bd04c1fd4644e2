"""Tests the detection of programs that poll the Docker API periodically."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.networks.polls import (
    POLL_APPLY_S,
    POLL_INTERVAL_MAX_S,
    POLL_INTERVAL_MIN_S,
    POLL_JITTER_RATIO_MAX,
    Poll,
    predict_applied_s,
    predict_next_poll_s,
)


@pytest.mark.parametrize(
    ("reads", "by_s"),
    [
        ([100.0, 103.0, 106.2], 106.2 + 1.5 * 3.2),  # Traefik with refreshSeconds=3
        ([100.0, 115.0, 130.0], 152.5),
        ([100.0, 103.0, 106.0, 112.0, 112.2], 112.2 + 1.5 * 6.0),  # one late poll on a busy host
        ([103.0, 106.0], 0.0),
        ([], 0.0),
        ([100.0, 100.1, 100.2], 0.0),  # a script that waits for something
        ([100.0, 103.0, 130.0], 0.0),  # a person
        ([100.0, 160.0, 220.0], 0.0),  # Prometheus looks for what to measure
    ],
)
def test_next_read_is_predicted_only_for_periodic_pollers(reads: list[float], by_s: float) -> None:
    assert predict_next_poll_s(reads) == pytest.approx(by_s)


@pytest.mark.parametrize(("changed_s", "by_s"), [(102.0, 104.0), (103.5, 106.5), (107.0, 110.5)])
def test_change_is_applied_after_the_end_of_the_first_poll_that_shows_it(changed_s: float, by_s: float) -> None:
    polls = [Poll(100.0, 100.5), Poll(103.0, 104.0), Poll(106.0, 106.5)]
    assert predict_applied_s(polls, changed_s) == pytest.approx(by_s + POLL_APPLY_S)
    assert predict_applied_s(polls[1:], changed_s) == 0.0, "two polls do not identify a proxy"


@given(
    st.floats(POLL_INTERVAL_MIN_S, POLL_INTERVAL_MAX_S / POLL_JITTER_RATIO_MAX),
    st.lists(st.floats(1.0, POLL_JITTER_RATIO_MAX - 0.01), min_size=3, max_size=3),
)
def test_active_poller_is_never_timed_out_early(period_s: float, delays: list[float]) -> None:
    first, second, third = (period_s * delay for delay in delays)
    assert predict_next_poll_s([0.0, first, first + second]) >= first + second + min(third, max(first, second))
