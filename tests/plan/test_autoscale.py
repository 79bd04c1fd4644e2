"""When a service that scales by itself changes its number of tasks: examples, simulated days, and what always holds."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import Autoscale, Measure, ScaleMetric
from swarm.plan.autoscale import LOWER_AFTER_S, PERIOD_S, RAISE_MIN, Decision, Figure, ScaleHistory, decide

CPU = ScaleMetric(Measure.CPU, 70)
RULES = Autoscale(2, 20, (CPU,))
DAY_S = 86_400


def play(
    load: Callable[[float], float],
    *,
    until: float,
    replicas: int = 4,
    rules: Autoscale = RULES,
    start: float = 0.0,
    delay_s: float = 30.0,
) -> list[tuple[float, int]]:
    """The changes of the number of tasks under a load, which is shared by those that have settled. `load` is in percent of
    one task."""
    history: ScaleHistory | None = None
    settled, came = replicas, list[tuple[float, int]]()
    changes: list[tuple[float, int]] = []
    now = start
    while now < until:
        while came and came[0][0] <= now:
            settled = came.pop(0)[1]
        settled = min(settled, replicas)
        each = load(now) / settled
        found = decide(rules, replicas, [[Figure(each, now)] * settled for _ in rules.metrics], history, now)
        history = found.history
        if found.replicas != replicas:
            changes.append((now, found.replicas))
            replicas = found.replicas
            came.append((now + delay_s, replicas))
        now += PERIOD_S
    return changes


# --- a load that rises, and one that flickers ------------------------------------------------------------------------
@pytest.mark.parametrize("before", [0.3, 30, 100, 200, 280])
@pytest.mark.parametrize("at", [45, 600, 5_000])
def test_a_load_that_rises_tenfold_is_answered_within_twenty_seconds(before: float, at: float) -> None:
    """Tasks that cannot use more than all of their CPU are at 100 %."""
    rules = Autoscale(4, 40, (CPU,))
    changes = play(lambda now: before if now < at else max(10 * before, 4 * 100), until=at + 60, rules=rules)
    assert changes and changes[0][0] <= at + 15  # the tasks have five more seconds to start
    assert changes[0][1] > 4


FLICKERS: dict[str, Callable[[Random], Callable[[float], float]]] = {
    "every look another one": lambda chance: lambda now: 4 * 70 * chance.uniform(0.5, 1.5),
    "idle and busy in turns": lambda chance: lambda now: 4 * 70 * (1.9 if int(now / PERIOD_S) % 2 else 0.1),
    "ten seconds each": lambda chance: lambda now: 4 * 70 * (1.5 if int(now / 10) % 2 else 0.5),
    "a peak each minute": lambda chance: lambda now: 4 * 70 * (8 if now % 60 < 5 else 0.95),
    "a peak now and then": lambda chance: lambda now: 4 * 70 * (8 if chance.random() < 0.02 else 1.0),
    "bell-shaped": lambda chance: lambda now: 4 * 70 * max(0.0, chance.gauss(1.0, 0.3)),
}


@pytest.mark.parametrize("name", FLICKERS)
def test_a_load_that_only_flickers_changes_nothing_in_a_day(name: str) -> None:
    assert play(FLICKERS[name](Random(name)), until=DAY_S) == []


def test_a_peak_is_followed_up_at_once_and_down_after_five_minutes() -> None:
    changes = play(lambda now: 4 * 60 if now < 600 or now > 900 else 16 * 70, until=2_000)
    up, down = [each for each in changes if each[0] < 900], [each for each in changes if each[0] >= 900]
    assert [number for _, number in up] == sorted({number for _, number in up})
    assert up[-1][1] == 16 and up[-1][0] < 700
    assert down[0][0] >= 900 + LOWER_AFTER_S - PERIOD_S and down[-1][1] == 4


def test_a_raise_at_most_doubles_or_adds_four_every_fifteen_seconds() -> None:
    changes = play(lambda now: 100 if now < 300 else 100_000, until=600, replicas=2, rules=Autoscale(2, 100, (CPU,)))
    assert [number for _, number in changes] == [6, 12, 24, 48, 96, 100]
    assert all(later - earlier >= 15 for (earlier, _), (later, _) in pairwise(changes))


# --- answers that are missing ----------------------------------------------------------------------------------------
def steady(figures: list[list[Figure | None]], rules: Autoscale = RULES, replicas: int = 4) -> Decision:
    """The decision after these figures have stayed so for ten minutes."""
    history: ScaleHistory | None = None
    for number in range(200):
        now = number * PERIOD_S
        moved = [[each and Figure(each.value, each.at + now) for each in found] for found in figures]
        found = decide(rules, replicas, moved, history, now)
        if found.replicas != replicas:
            return found
        history = found.history
    return found


OLD = -60.0
"""The age of a last value: the task does not answer any more."""


@pytest.mark.parametrize(
    ("figures", "replicas"),
    [
        ([Figure(140, 0), Figure(140, 0), Figure(140, 0), Figure(140, 0)], 8),
        ([Figure(140, 0), Figure(140, 0), None, None], 6),  # the silent ones count as on target
        ([Figure(140, 0), Figure(140, 0), Figure(0, OLD), Figure(0, OLD)], 6),
        ([Figure(7, 0), Figure(7, 0), Figure(70, OLD), Figure(70, OLD)], 3),  # with their last value
        ([Figure(7, 0), Figure(7, 0), Figure(7, OLD), Figure(7, OLD)], 2),
        ([Figure(7, 0), None, None, None], 4),  # with the target if they never answered: 3.1 tasks
        ([None, None, None, None], 4),
        ([Figure(700, OLD)] * 4, 4),
        ([], 4),
        ([Figure(76, 0)] * 4, 4),
        ([Figure(64, 0)] * 4, 4),
        ([Figure(100, 0)], 4),  # one of four has settled, and wants less than there are
        ([Figure(0, 0)] * 4, 2),
        ([Figure(10**9, 0)] * 4, 8),
    ],
)
def test_what_figures_lead_to(figures: list[Figure | None], replicas: int) -> None:
    assert steady([figures]).replicas == replicas


def test_of_several_metrics_the_greatest_wins_and_a_silent_one_keeps_the_number() -> None:
    rules = Autoscale(1, 20, (CPU, ScaleMetric(Measure.COMMAND, 100, "x")))
    busy, idle = [Figure(140, 0)] * 4, [Figure(1, 0)] * 4
    assert steady([busy, idle], rules).replicas == 8
    assert steady([idle, busy], rules).replicas == 6
    assert steady([idle, [None] * 4], rules).replicas == 4
    assert steady([busy, [None] * 4], rules).replicas == 8
    assert steady([idle, idle], rules).replicas == 1
    assert steady([[None] * 4, [None] * 4], rules).why == "cpu: no answer from any task, so nothing changes"


def test_a_queue_that_all_tasks_share_is_counted_once() -> None:
    rules = Autoscale(1, 20, (ScaleMetric(Measure.TOTAL, 100, "redis-cli llen jobs"),))
    found = steady([[Figure(650, 0)] * 4], rules)
    assert found.replicas == 7 and found.why == "total 650 of 100 wanted"
    page = Autoscale(1, 20, (ScaleMetric(Measure.URL, 100, "http://queue:8080/length"),))
    assert steady([[Figure(650, 0)] * 4], page).replicas == 7
    own = Autoscale(1, 20, (ScaleMetric(Measure.URL, 100, "http://localhost:8080/busy"),))
    assert steady([[Figure(650, 0)] * 4], own).replicas == 8


def test_the_figures_are_told_in_the_words_of_the_flag() -> None:
    assert steady([[Figure(91.4, 0)] * 4]).why == "cpu 91 % of 70 % wanted"


# --- whoever else sets the number --------------------------------------------------------------------------------------
def test_a_number_that_somebody_sets_stays_for_five_minutes() -> None:
    history = None
    for number in range(300):
        now = number * PERIOD_S
        found = decide(RULES, 4 if now < 400 else 15, [[Figure(60, now)] * 4], history, now)
        history = found.history
        if now >= 400 and found.replicas != 15:
            break
    assert found.replicas == 4 and 400 + LOWER_AFTER_S <= now <= 400 + LOWER_AFTER_S + 3 * PERIOD_S


def test_a_new_leader_lowers_after_five_minutes_at_the_earliest() -> None:
    changes = play(lambda now: 10, until=2_000, start=1_000)
    assert changes[0][0] >= 1_000 + LOWER_AFTER_S


@given(
    st.lists(
        st.lists(st.none() | st.floats(0, 1e6), min_size=4, max_size=4) | st.just([None] * 4), min_size=1, max_size=150
    ),
    st.integers(2, 20),
)
def test_whatever_is_measured_the_bounds_and_steps_hold(looks: list[list[float | None]], replicas: int) -> None:
    history, raised = None, -100.0
    for number, values in enumerate(looks):
        now = number * PERIOD_S
        found = decide(RULES, replicas, [[v if v is None else Figure(v, now) for v in values]], history, now)
        assert RULES.replicas_min <= found.replicas <= RULES.replicas_max
        if found.replicas > replicas:
            assert found.replicas <= max(2 * replicas, replicas + RAISE_MIN) and now - raised >= 15
            raised = now
        if found.replicas < replicas:
            assert now >= LOWER_AFTER_S
        if all(value is None for value in values):
            assert found.replicas == replicas
        history, replicas = found.history, found.replicas


@pytest.mark.parametrize(("value", "target"), [(1e308, 0.5), (1e200, 1.0), (1.0, 5e-324), (1.7e308, 1e300)])
def test_huge_load_scales_to_the_upper_bound(value: float, target: float) -> None:
    rules = Autoscale(2, 20, (ScaleMetric(Measure.COMMAND, target, "count"),))
    assert play(lambda _: value, until=300, rules=rules)[-1][1] == 20
