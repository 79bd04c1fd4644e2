"""Tests the count of held and failed requests at the end of a deploy."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.stacks.summary import describe_outcomes
from swarm.model.reports.routes import OutcomeSample, RouteOutcomes


def make_sample(*silent: str, **nodes: tuple[int | None, ...]) -> OutcomeSample:
    """Return a sample with each node's numbers of requests, and of failed, held and unanswered ones."""
    return OutcomeSample(
        True, tuple([RouteOutcomes(name, "a.test", "", *counts) for name, counts in nodes.items()]), silent
    )


@pytest.mark.parametrize(
    ("before", "after", "text"),
    [
        (make_sample(), OutcomeSample(), ""),
        (make_sample(m1=(9, 4, 2)), make_sample(m1=(20, 4, 2)), "no request was held or failed"),
        (
            make_sample(m1=(9, 0, 2, 2)),
            make_sample(m1=(9, 0, 7, 7)),
            "5 requests were held, none failed, 5 still had no response",
        ),
        (OutcomeSample(), make_sample(m1=(5, 0, 1)), "1 request was held, none failed"),
        (make_sample(m1=(9, 4, 2)), make_sample(m1=(20, 5, 2)), "no request was held, 1 failed"),
        (
            make_sample("w1", m1=(9, 0, 0), w2=(9, 0, 0)),
            make_sample("w2", m1=(20, 0, 2), w1=(900, 70, 70)),
            "2 requests were held, none failed (w1, w2: no answer, so not counted)",
        ),
        (make_sample(), make_sample(*"abcd"), "no request was held or failed (4 nodes: no answer, so not counted)"),
        (
            make_sample(w1=(9, 1, None)),
            make_sample(w1=(20, 3, None)),
            "no request was held, 2 failed (w1: too old to count held requests)",
        ),
        (
            make_sample(m1=(90, 5, 7)),
            make_sample(m1=(20, 1, 2)),
            "2 requests were held, 1 failed (m1: counted only since the proxy restarted)",
        ),
    ],
)
def test_counts_name_what_they_miss(before: OutcomeSample, after: OutcomeSample, text: str) -> None:
    assert describe_outcomes(before, after) == text


@given(st.dictionaries(st.sampled_from(["m1", "w1", "w2"]), st.tuples(*[st.integers(2, 99)] * 4), min_size=1))
def test_increases_are_summed_over_the_nodes(nodes: dict[str, tuple[int, int, int, int]]) -> None:
    before = make_sample(**{name: (100, failed, held) for name, (failed, held, _, _) in nodes.items()})
    after = make_sample(**{name: (200, it[0] + it[2], it[1] + it[3]) for name, it in nodes.items()})
    failed, held = (sum(it[at] for it in nodes.values()) for at in (2, 3))
    assert describe_outcomes(before, after) == f"{held} requests were held, {failed} failed"
