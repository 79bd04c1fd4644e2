"""Tests which task failures are kept, how they rejoin their events, and what a reader of logs is told."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.failures import TaskFailure
from swarm.model.features import Feature
from swarm.model.ids import NEVER, Instant, RevisionNumber, ServiceId, TaskId
from swarm.model.states import TaskState
from swarm.model.versions import compute_transaction_version
from swarm.plan.cluster_events import ClusterEvent, build_events
from swarm.plan.failures import retention
from swarm.plan.failures.events import (
    add_recorded_failures,
    attach_output,
    is_record_expected,
    list_unrecorded_failures,
)
from swarm.plan.failures.missing_logs import describe_deleted_output, suggest_recorded_output
from tests.plan.cron.test_runs import HOUR, world_with_job
from tests.plan.cron.test_time_limit import NOTE, start_limited_run
from tests.plan.world import World, spec


def make_failure(at: float, service: str = "s", revision: int = 1) -> TaskFailure:
    return TaskFailure(TaskId(f"{service}-{revision}-{at}"), ServiceId(service), RevisionNumber(revision), Instant(at))


def record(world: World, *failures: TaskFailure) -> None:
    for failure in failures:
        if retention.should_record(world.store, failure):
            world.commit(*retention.build_record_transaction(world.store, failure))


def list_times(world: World, service: str = "s") -> list[float]:
    return [failure.at for failure in world.store.failures.list_for_service(ServiceId(service))]


def collect_events(world: World) -> list[ClusterEvent]:
    """Return a list that receives the world's failure events from now on."""
    events: list[ClusterEvent] = []
    world.checks.append(
        lambda _, change: events.extend(
            event
            for event in build_events(world.store, [change], world.now)
            if (event.subject, event.action) == ("task", "fail")
        )
    )
    return events


@pytest.mark.parametrize("interval_s", [1, 60, 900])
def test_first_failure_of_each_series_outlives_the_series(interval_s: int) -> None:
    world, night, morning = World(), 1_000_000, 2_000_000
    record(world, make_failure(1), *[make_failure(night + step * interval_s) for step in range(400)])
    record(world, *[make_failure(morning + step * 60, revision=2) for step in range(50)])
    times = list_times(world)
    assert len(times) == retention.SERVICE_FAILURES_MAX
    assert {1, night, morning, morning + 49 * 60} <= set(times)


def test_mass_failure_is_rate_limited_but_a_new_cause_is_recorded() -> None:
    world = World()
    record(world, *[make_failure(step / 100) for step in range(100)])
    assert len(list_times(world)) == retention.FAILURES_PER_WINDOW_MAX
    assert retention.should_record(world.store, make_failure(2, revision=2))
    assert retention.should_record(world.store, evolve(make_failure(2), exit_code=137))
    assert not retention.should_record(world.store, make_failure(500), [make_failure(500)])


def test_full_cluster_evicts_from_the_noisiest_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "CLUSTER_FAILURES_MAX", 4)
    world = World()
    record(
        world, make_failure(1, "quiet"), *[make_failure(100 * step) for step in range(1, 9)], make_failure(999, "late")
    )
    assert (list_times(world, "quiet"), list_times(world), list_times(world, "late")) == ([1], [100, 800], [999])


def test_old_records_expire_and_need_upgraded_managers() -> None:
    world = World()
    record(world, make_failure(1), make_failure(100, "other"))
    world.commit(*retention.build_expiry_transaction(world.store, Instant(retention.RETENTION_S + 50)))
    assert [failure.at for failure in world.store.failures.all()] == [100]
    assert compute_transaction_version((Create(make_failure(1)),)) == Feature.TASK_FAILURES


@given(st.lists(st.tuples(st.binary(max_size=4), st.sampled_from([1, 300, 2000])), max_size=50))
def test_output_is_bounded_and_keeps_the_last_line(patterns: list[tuple[bytes, int]]) -> None:
    output = retention.truncate_output([*[data * times for data, times in patterns], b"the cause\r"])
    assert output[-1] == "the cause" and len(output) <= retention.OUTPUT_LINES_MAX
    assert sum(len(line.encode()) for line in output) <= retention.OUTPUT_BYTES_MAX


def test_record_restores_the_event_and_adds_the_output() -> None:
    world = World("a")
    events = collect_events(world)
    world.create(spec())
    world.run()
    world.report(world.running()[0].id, TaskState.FAILED, exit_code=3)
    (event,), (failure,) = events, list_unrecorded_failures(world.store, world.tasks(), NEVER)
    assert is_record_expected(world.store, event)
    record(world, evolve(failure, output=("disk full",)))
    assert not is_record_expected(world.store, event)
    assert add_recorded_failures(world.store, events, NEVER) == events
    assert add_recorded_failures(world.store, [], Instant(failure.at + 1)) == []
    (restored,) = attach_output(world.store, add_recorded_failures(world.store, [], NEVER))
    assert restored == evolve(event, index=restored.index, output=("disk full",))


def test_failure_without_a_record_says_why_it_has_no_output() -> None:
    world = World("a")
    events = collect_events(world)
    world.broken.add("1")
    world.create(spec())
    world.run()
    world.pass_time(HOUR)
    deleted, *_, present = attach_output(world.store, events)
    assert "repeated failures" in deleted.output_note
    assert f"swarm svc logs {present.id}" in present.output_note
    one_off = evolve(events[0], attributes={"oneOff": "true"})
    assert list(attach_output(world.store, [one_off])) == [one_off]


def test_restored_event_says_that_similar_failures_before_it_were_evicted() -> None:
    world = World()
    record(world, *[make_failure(100 * step) for step in range(1, 41)])
    events = list(attach_output(world.store, add_recorded_failures(world.store, [], NEVER)))
    assert [event.at for event in events[:2]] == [100, 2200]
    assert [event.at for event in events if event.output_note] == [2200]


def test_task_stopped_by_the_time_limit_counts_as_failed() -> None:
    world = start_limited_run()
    events = collect_events(world)
    world.pass_time(600)
    assert [event.text for event in events] == [NOTE]
    assert [failure.error for failure in list_unrecorded_failures(world.store, world.tasks(), NEVER)] == [NOTE]


def test_reader_of_logs_is_told_what_is_gone() -> None:
    world = World("a")
    world.broken.add("1")
    world.create(spec())
    world.run()
    first = list_unrecorded_failures(world.store, world.tasks(), NEVER)[0]

    def describe(since: float | None = None, is_search: bool = False) -> str:
        start = None if since is None else Instant(since)
        return describe_deleted_output(world.store, world.service(), start, is_search=is_search)

    assert describe(is_search=True) == ""
    world.pass_time(HOUR)
    assert describe() == describe(since=world.now) == ""
    assert "--task-history-limit" in describe(is_search=True)
    record(world, first)
    assert f"swarm events --since {int(first.at)} --until 0s --filter service=web" in describe()
    assert "swarm events" not in describe(since=first.at + 1)
    for name in ("web", "web.1", first.id, f"web.1.{first.id}"):
        assert "swarm events" in suggest_recorded_output(world.store, name)
    assert suggest_recorded_output(world.store, "other") == ""


def test_search_in_a_job_mentions_deleted_runs() -> None:
    world = world_with_job()
    for hours, is_gone in ((2, False), (6, True)):
        world.pass_time(hours * HOUR)
        assert bool(describe_deleted_output(world.store, world.service(), None, is_search=True)) is is_gone
