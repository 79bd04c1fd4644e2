"""Tests for autoscaling decisions: examples, simulated days, and invariants."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import Autoscale, MetricKind, ScaleMetric
from swarm.plan.autoscale import (
    MEASUREMENT_PERIOD_S,
    SCALE_DOWN_WINDOW_S,
    SCALE_UP_STEP_TASKS,
    MetricSample,
    ScaleDecision,
    ScaleHistory,
    decide_replicas,
)

CPU = ScaleMetric(MetricKind.CPU, 70)
RULES = Autoscale(2, 20, (CPU,))
DAY_S = 86_400


def simulate_load(
    load: Callable[[float], float],
    *,
    until: float,
    replicas: int = 4,
    rules: Autoscale = RULES,
    start: float = 0.0,
    delay_s: float = 30.0,
) -> list[tuple[float, int]]:
    """Return the replica count changes under a load that is shared by the tasks that have warmed up. `load` is a
    percentage of one task's capacity.
    """
    history: ScaleHistory | None = None
    settled, came = replicas, list[tuple[float, int]]()
    changes: list[tuple[float, int]] = []
    now = start
    while now < until:
        while came and came[0][0] <= now:
            settled = came.pop(0)[1]
        settled = min(settled, replicas)
        each = load(now) / settled
        found = decide_replicas(
            rules, replicas, [[MetricSample(each, now)] * settled for _ in rules.metrics], history, now
        )
        history = found.history
        if found.replicas != replicas:
            changes.append((now, found.replicas))
            replicas = found.replicas
            came.append((now + delay_s, replicas))
        now += MEASUREMENT_PERIOD_S
    return changes


# --- rising and fluctuating load ---
@pytest.mark.parametrize("before", [0.3, 30, 100, 200, 280])
@pytest.mark.parametrize("at", [45, 600, 5_000])
def test_tenfold_load_increase_scales_up_within_twenty_seconds(before: float, at: float) -> None:
    """Tasks cannot use more than their full CPU allowance, so they report 100%."""
    rules = Autoscale(4, 40, (CPU,))
    changes = simulate_load(lambda now: before if now < at else max(10 * before, 4 * 100), until=at + 60, rules=rules)
    assert changes and changes[0][0] <= at + 15  # the tasks have five more seconds to start
    assert changes[0][1] > 4


FLICKERS: dict[str, Callable[[Random], Callable[[float], float]]] = {
    "every look another one": lambda chance: lambda now: 4 * 70 * chance.uniform(0.5, 1.5),
    "idle and busy in turns": lambda chance: lambda now: 4 * 70 * (1.9 if int(now / MEASUREMENT_PERIOD_S) % 2 else 0.1),
    "ten seconds each": lambda chance: lambda now: 4 * 70 * (1.5 if int(now / 10) % 2 else 0.5),
    "a peak each minute": lambda chance: lambda now: 4 * 70 * (8 if now % 60 < 5 else 0.95),
    "a peak now and then": lambda chance: lambda now: 4 * 70 * (8 if chance.random() < 0.02 else 1.0),
    "bell-shaped": lambda chance: lambda now: 4 * 70 * max(0.0, chance.gauss(1.0, 0.3)),
}


@pytest.mark.parametrize("name", FLICKERS)
def test_fluctuating_load_causes_no_scaling_in_a_day(name: str) -> None:
    assert simulate_load(FLICKERS[name](Random(name)), until=DAY_S) == []


def test_peak_scales_up_immediately_and_down_after_five_minutes() -> None:
    changes = simulate_load(lambda now: 4 * 60 if now < 600 or now > 900 else 16 * 70, until=2_000)
    up, down = [each for each in changes if each[0] < 900], [each for each in changes if each[0] >= 900]
    assert [number for _, number in up] == sorted({number for _, number in up})
    assert up[-1][1] == 16 and up[-1][0] < 700
    assert down[0][0] >= 900 + SCALE_DOWN_WINDOW_S - MEASUREMENT_PERIOD_S and down[-1][1] == 4


def test_scale_up_at_most_doubles_or_adds_four_every_fifteen_seconds() -> None:
    changes = simulate_load(
        lambda now: 100 if now < 300 else 100_000, until=600, replicas=2, rules=Autoscale(2, 100, (CPU,))
    )
    assert [number for _, number in changes] == [6, 12, 24, 48, 96, 100]
    assert all(later - earlier >= 15 for (earlier, _), (later, _) in pairwise(changes))


# --- missing samples ---
def decide_under_steady_load(
    figures: list[list[MetricSample | None]], rules: Autoscale = RULES, replicas: int = 4
) -> ScaleDecision:
    """Return the decision after these samples have stayed constant for ten minutes."""
    history: ScaleHistory | None = None
    for number in range(200):
        now = number * MEASUREMENT_PERIOD_S
        moved = [[each and MetricSample(each.value, each.at + now) for each in found] for found in figures]
        found = decide_replicas(rules, replicas, moved, history, now)
        if found.replicas != replicas:
            return found
        history = found.history
    return found


OLD = -60.0
"""The relative timestamp of a stale sample, whose task no longer responds."""


@pytest.mark.parametrize(
    ("figures", "replicas"),
    [
        ([MetricSample(140, 0), MetricSample(140, 0), MetricSample(140, 0), MetricSample(140, 0)], 8),
        (
            [MetricSample(140, 0), MetricSample(140, 0), None, None],
            6,
        ),  # Tasks without a sample are assumed to be on target.
        ([MetricSample(140, 0), MetricSample(140, 0), MetricSample(0, OLD), MetricSample(0, OLD)], 6),
        (
            [MetricSample(7, 0), MetricSample(7, 0), MetricSample(70, OLD), MetricSample(70, OLD)],
            3,
        ),  # Stale tasks count with their last value.
        ([MetricSample(7, 0), MetricSample(7, 0), MetricSample(7, OLD), MetricSample(7, OLD)], 2),
        (
            [MetricSample(7, 0), None, None, None],
            4,
        ),  # Tasks that never responded count with the target value: 3.1 tasks.
        ([None, None, None, None], 4),
        ([MetricSample(700, OLD)] * 4, 4),
        ([], 4),
        ([MetricSample(76, 0)] * 4, 4),
        ([MetricSample(64, 0)] * 4, 4),
        # Only one of four tasks has warmed up, and its sample calls for fewer replicas than exist.
        ([MetricSample(100, 0)], 4),
        ([MetricSample(0, 0)] * 4, 2),
        ([MetricSample(10**9, 0)] * 4, 8),
    ],
)
def test_replica_count_for_samples(figures: list[MetricSample | None], replicas: int) -> None:
    assert decide_under_steady_load([figures]).replicas == replicas


def test_highest_metric_wins_and_a_missing_metric_prevents_scale_down() -> None:
    rules = Autoscale(1, 20, (CPU, ScaleMetric(MetricKind.COMMAND, 100, "x")))
    busy, idle = [MetricSample(140, 0)] * 4, [MetricSample(1, 0)] * 4
    assert decide_under_steady_load([busy, idle], rules).replicas == 8
    assert decide_under_steady_load([idle, busy], rules).replicas == 6
    assert decide_under_steady_load([idle, [None] * 4], rules).replicas == 4
    assert decide_under_steady_load([busy, [None] * 4], rules).replicas == 8
    assert decide_under_steady_load([idle, idle], rules).replicas == 1
    assert (
        decide_under_steady_load([[None] * 4, [None] * 4], rules).why
        == "cpu: no task reported a value, so the replica count is unchanged"
    )


def test_a_queue_that_all_tasks_share_is_counted_once() -> None:
    rules = Autoscale(1, 20, (ScaleMetric(MetricKind.TOTAL, 100, "redis-cli llen jobs"),))
    found = decide_under_steady_load([[MetricSample(650, 0)] * 4], rules)
    assert found.replicas == 7 and found.why == "total 650; target 100 per task"
    page = Autoscale(1, 20, (ScaleMetric(MetricKind.URL, 100, "http://queue:8080/length"),))
    assert decide_under_steady_load([[MetricSample(650, 0)] * 4], page).replicas == 7
    own = Autoscale(1, 20, (ScaleMetric(MetricKind.URL, 100, "http://localhost:8080/busy"),))
    assert decide_under_steady_load([[MetricSample(650, 0)] * 4], own).replicas == 8


def test_reason_uses_the_metric_name_from_the_flag() -> None:
    assert decide_under_steady_load([[MetricSample(91.4, 0)] * 4]).why == "cpu 91 %; target 70 % per task"


# --- manual scaling and leader changes ---
def test_manually_set_replica_count_is_kept_for_five_minutes() -> None:
    history = None
    for number in range(300):
        now = number * MEASUREMENT_PERIOD_S
        found = decide_replicas(RULES, 4 if now < 400 else 15, [[MetricSample(60, now)] * 4], history, now)
        history = found.history
        if now >= 400 and found.replicas != 15:
            break
    assert (
        found.replicas == 4 and 400 + SCALE_DOWN_WINDOW_S <= now <= 400 + SCALE_DOWN_WINDOW_S + 3 * MEASUREMENT_PERIOD_S
    )


def test_new_leader_waits_five_minutes_before_scaling_down() -> None:
    changes = simulate_load(lambda now: 10, until=2_000, start=1_000)
    assert changes[0][0] >= 1_000 + SCALE_DOWN_WINDOW_S


@given(
    st.lists(
        st.lists(st.none() | st.floats(0, 1e6), min_size=4, max_size=4) | st.just([None] * 4), min_size=1, max_size=150
    ),
    st.integers(2, 20),
)
def test_bounds_and_step_limits_hold_for_any_samples(looks: list[list[float | None]], replicas: int) -> None:
    history, raised = None, -100.0
    for number, values in enumerate(looks):
        now = number * MEASUREMENT_PERIOD_S
        found = decide_replicas(
            RULES, replicas, [[v if v is None else MetricSample(v, now) for v in values]], history, now
        )
        assert RULES.replicas_min <= found.replicas <= RULES.replicas_max
        if found.replicas > replicas:
            assert found.replicas <= max(2 * replicas, replicas + SCALE_UP_STEP_TASKS) and now - raised >= 15
            raised = now
        if found.replicas < replicas:
            assert now >= SCALE_DOWN_WINDOW_S
        if all(value is None for value in values):
            assert found.replicas == replicas
        history, replicas = found.history, found.replicas


@pytest.mark.parametrize(("value", "target"), [(1e308, 0.5), (1e200, 1.0), (1.0, 5e-324), (1.7e308, 1e300)])
def test_huge_load_scales_to_the_upper_bound(value: float, target: float) -> None:
    rules = Autoscale(2, 20, (ScaleMetric(MetricKind.COMMAND, target, "count"),))
    assert simulate_load(lambda _: value, until=300, rules=rules)[-1][1] == 20
