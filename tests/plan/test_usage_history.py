"""Tests a node's day of usage, and the leader's sums, against plain lists of samples."""

from __future__ import annotations

from math import inf, nan

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.usage import (
    HISTORY_DURATION_S,
    SERVICES_MAX,
    MachineUsage,
    NodeHistory,
    NodeSample,
    ServiceUsage,
    StepRange,
    UsageSeries,
)
from swarm.plan.usage_log import MACHINE, SLOT_COUNT, UsageLog, is_valid_range
from swarm.plan.usage_sums import (
    POINTS_PER_REQUEST_MAX,
    add_series,
    choose_steps,
    is_valid_history,
    is_valid_sample,
    sum_service_usage,
)

START = 1_800_000_000
"""The start of an hour."""
IDLE = MachineUsage()


def make_usage(name: str, cpus: float = 0.0, memory_bytes: int = 1) -> ServiceUsage:
    return ServiceUsage(name, 1, cpus, memory_bytes)


SAMPLES = st.lists(
    st.tuples(
        st.sampled_from([10, 10, 10, 50, 3_000, 40_000]),
        st.dictionaries(st.sampled_from("ab"), st.tuples(st.integers(0, 64), st.integers(0, 1 << 24))),
    ),
    min_size=1,
    max_size=30,
)


@given(SAMPLES)
def test_saved_log_has_each_minutes_average_cpu_and_highest_memory(samples: list) -> None:
    log, now, files, minutes = UsageLog(), START, {}, {}
    for delay_s, services in samples:
        now += delay_s
        slot = log.record(now, IDLE, [make_usage(name, *values) for name, values in services.items()])
        files[slot] = log.encode_slot(slot)
        minutes.setdefault(now // 60, []).append(services)
    assert len(files) <= SLOT_COUNT
    steps, restored = choose_steps(0, None, 60, 1, now), UsageLog(files.values())
    for name in "ab":
        cpus, memory = [None] * steps.count, [None] * steps.count
        for minute, group in minutes.items():
            if (index := minute - steps.start // 60) >= 0 and (own := [it[name] for it in group if name in it]):
                cpus[index] = pytest.approx(sum(it[0] for it in own) / len(group), abs=1e-3)
                memory[index] = max(it[1] for it in own)
        series = restored.read(name, steps) or UsageSeries(name, (None,) * steps.count, (None,) * steps.count)
        assert (list(series.cpus), list(series.memory_bytes)) == (cpus, memory)


def test_long_step_counts_an_absent_service_as_idle_but_not_the_minutes_without_a_daemon() -> None:
    log = UsageLog()
    log.record(START, IDLE, [make_usage("a", 3.0, 5)])
    log.record(START + 60, IDLE, [make_usage("a", 1.0, 9)])
    log.record(START + 120, IDLE, [])
    log.record(START + 180, IDLE, [])
    assert log.read("a", StepRange(START, 600, 2)) == UsageSeries("a", (1.0, None), (9, None))


def test_wrong_clock_costs_only_the_hours_recorded_with_it() -> None:
    log = UsageLog()
    for now in [*range(START, START + HISTORY_DURATION_S, 3600), 5, START * 2]:
        log.record(now, IDLE, [])
    assert log.read(MACHINE, StepRange(START, 3600, 24)).cpus.count(None) <= 2


def test_services_beyond_the_bound_are_reported_as_missing() -> None:
    log, steps = UsageLog(), StepRange(START, 60, 180)
    names = [f"s{number}" for number in range(SERVICES_MAX + 1)]
    log.record(START, IDLE, [make_usage(name) for name in names[:-1]])
    assert log.select_services(steps, ()) == (names[:-1], False)
    log.record(START + 10, IDLE, [make_usage(name) for name in names])
    assert log.select_services(steps, ()) == (names[:-1], True)
    assert log.select_services(steps, names[:1]) == (names[:1], False)
    assert log.select_services(steps, names[-1:]) == ([], True)
    log.record(START + 3600, IDLE, [make_usage("new")])
    assert log.select_services(steps, ()) == (["new", *names[:-2]], True)


@given(st.data())
def test_damaged_file_is_skipped(data: st.DataObject) -> None:
    log = UsageLog()
    first, second = (log.encode_slot(log.record(now, IDLE, [make_usage("a")])) for now in (START, START + 3600))
    cut = data.draw(st.integers(0, len(first) - 1))
    damaged = first[:cut] + data.draw(st.sampled_from([b"", bytes(len(first) - cut)]))
    expected = (1 if damaged == first else None, 1)
    assert UsageLog([damaged, second]).read("a", StepRange(START, 3600, 2)).memory_bytes == expected


OFFSETS = st.integers(-2 * HISTORY_DURATION_S, 3600) | st.floats(-1e18, 1e18)


@given(OFFSETS, st.none() | OFFSETS, st.integers(-60, 100_000), st.integers(0, 10**6), st.integers(0, 10**6))
def test_steps_cover_the_range_within_the_budget(since, until, step_s, series_count, age_s) -> None:
    now = START + age_s
    steps = choose_steps(now + since, None if until is None else now + until, step_s, series_count, now)
    assert is_valid_range(steps)
    begin, end = now + min(0, max(since, -HISTORY_DURATION_S)), now + min(0, until or 0)
    if begin <= end:
        assert steps.start <= begin < steps.start + steps.step_s
        assert steps.start + (steps.count - 1) * steps.step_s <= end < steps.start + steps.count * steps.step_s
    assert (steps.count - 2) * series_count <= POINTS_PER_REQUEST_MAX


def test_day_of_a_small_cluster_has_every_minute() -> None:
    assert choose_steps(0, None, 60, 3 * 16, START) == StepRange(START - HISTORY_DURATION_S, 60, 1441)


def test_service_has_a_limit_only_if_all_of_its_tasks_have_one() -> None:
    parts = [ServiceUsage("a", 1, 0.5, 10, 1.0, 100), ServiceUsage("a", 2, 1.0, 20, 2.0, 0), make_usage("b", 0.0, 31)]
    assert sum_service_usage(parts) == (parts[2], ServiceUsage("a", 3, 1.5, 30, 3.0, 0))


def test_sum_has_a_gap_only_where_both_series_have_one() -> None:
    first, second = (UsageSeries("a", it, it) for it in [(None, None, 0, 1), (None, 0, None, 2)])
    assert add_series(first, second) == UsageSeries("a", (None, 0, 0, 3), (None, 0, 0, 3))


@pytest.mark.parametrize("value", [nan, inf])
def test_value_that_is_not_finite_never_reaches_a_sum(value: float) -> None:
    series = UsageSeries("a", (value,), (value,))
    assert series.cpus == series.memory_bytes == (None,)
    assert not is_valid_sample(NodeSample(IDLE, (make_usage("a", value),)))


@pytest.mark.parametrize(("value", "is_valid"), [(0.0, True), (2.5, True), (-1.0, False), (1e30, False)])
def test_implausible_value_invalidates_a_reply(value: float, is_valid: bool) -> None:
    history = NodeHistory(services=(UsageSeries("a", (value,), (None,)),))
    assert is_valid_sample(NodeSample(IDLE, (make_usage("a", value),))) == is_valid
    assert is_valid_history(history, StepRange(START, 60, 1)) == is_valid
    assert not is_valid_history(history, StepRange(START, 60, 2))
