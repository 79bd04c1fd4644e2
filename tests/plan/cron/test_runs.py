"""Tests job runs: when they start, what the run history records, and what happens when the leader or the clock changes."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.cron.runs import RUN_HISTORY_MAX, JobRun, RunState
from swarm.model.ids import Instant, RevisionNumber, ServiceId, Version
from swarm.model.objects import Revision, Service
from swarm.model.specs import (
    CronSchedule,
    GlobalJob,
    OverlapPolicy,
    Placement,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
)
from swarm.model.states import Availability, NodeState, RestartCondition, TaskState
from swarm.model.store.store import Store
from swarm.plan.cron import history
from swarm.plan.cron.due import find_next_due
from swarm.plan.cron.planner import RunsPlanner, start_manual_run
from swarm.plan.services import orchestrator
from tests.plan.world import CountingIds, World, list_remaining_changes, service_progress, spec

HOURLY = CronSchedule("0 * * * *")
ONCE = RestartPolicy(RestartCondition.NONE)
HOUR = 3600.0
COMPLETED, FAILED, RUNNING, SKIPPED, STOPPED, WAITING = (
    RunState.COMPLETED,
    RunState.FAILED,
    RunState.RUNNING,
    RunState.SKIPPED,
    RunState.STOPPED,
    RunState.WAITING,
)


def make_job_spec(
    schedule: CronSchedule | None = HOURLY, mode: ServiceMode | None = None, **fields: object
) -> ServiceSpec:
    return evolve(spec("web", mode=mode or ReplicatedJob(), restart=ONCE, **fields), schedule=schedule)  # type: ignore[arg-type]


def world_with_job(schedule: CronSchedule | None = HOURLY, mode: ServiceMode | None = None) -> World:
    """Return a world with one job, at ten minutes past the hour."""
    world = World("a b")
    world.rehearsal.now = Instant(datetime(2026, 5, 4, 12, 10, tzinfo=UTC).timestamp())
    world.new_leader()
    world.create(make_job_spec(schedule, mode))
    world.run()
    return world


def states(world: World) -> list[RunState]:
    return [run.state for run in world.service().runs]


def format_due_time(run: JobRun) -> str:
    return datetime.fromtimestamp(run.due_at, UTC).strftime("%d %H:%M")


@pytest.mark.parametrize("mode", [ReplicatedJob(), ReplicatedJob(2, 3), GlobalJob()])
def test_a_job_runs_when_it_is_due_and_not_before(mode: ServiceMode) -> None:
    world = world_with_job(mode=mode)
    assert not world.tasks() and not world.service().runs
    world.pass_time(49 * 60)
    assert not world.tasks()
    world.pass_time(60)
    (run,) = world.service().runs
    assert (run.number, run.state, run.exit_code, run.by, format_due_time(run)) == (
        1,
        COMPLETED,
        0,
        "schedule",
        "04 13:00",
    )
    assert run.started_at == run.due_at
    world.pass_time(HOUR)
    assert [run.number for run in world.service().runs] == [1, 2]
    assert list_remaining_changes(world) == []


def test_failed_run_is_recorded_with_its_exit_code() -> None:
    world = world_with_job()
    world.broken.add("1")
    world.pass_time(HOUR)
    (run,) = world.service().runs
    assert (run.state, run.exit_code, run.note) == (FAILED, 1, "failed (exit code 1)")
    world.broken.clear()
    world.pass_time(HOUR)
    assert states(world) == [FAILED, COMPLETED]


@pytest.mark.parametrize(
    ("overlap", "during", "after"),
    [
        (OverlapPolicy.SKIP, [RUNNING, SKIPPED], [COMPLETED, SKIPPED]),
        (OverlapPolicy.QUEUE, [RUNNING, WAITING, SKIPPED], [COMPLETED, SKIPPED, RUNNING]),
        (OverlapPolicy.REPLACE, [STOPPED, STOPPED, RUNNING], [STOPPED, STOPPED, COMPLETED]),
        (OverlapPolicy.ALLOW, [RUNNING, RUNNING, RUNNING], [COMPLETED, COMPLETED, COMPLETED]),
    ],
)
@pytest.mark.parametrize("mode", [ReplicatedJob(), GlobalJob()])
def test_overlap_policy_applies_while_a_run_is_still_active(
    overlap: OverlapPolicy, during: list[RunState], after: list[RunState], mode: ServiceMode
) -> None:
    world = world_with_job(evolve(HOURLY, overlap=overlap), mode)
    world.lasting = True
    world.pass_time(3 * HOUR)
    assert states(world) == during
    tasks = 2 if mode == GlobalJob() else 1
    assert len(world.running()) == during.count(RUNNING) * tasks
    assert (
        world.service().runs[during.index(SKIPPED)].times == (2 if overlap is OverlapPolicy.SKIP else 1)
        if SKIPPED in during
        else True
    )
    for task in world.running():
        world.report(task.id, TaskState.COMPLETE, exit_code=0)
    world.run()
    assert states(world) == after
    assert list_remaining_changes(world) == []


@pytest.mark.parametrize(
    ("deadline_s", "late_s", "runs"), [(None, 59 * 60, 1), (600.0, 599, 1), (600.0, 600, 0), (0.0, 9, 1), (0.0, 10, 0)]
)
def test_latest_missed_run_starts_only_within_its_deadline(deadline_s: float | None, late_s: float, runs: int) -> None:
    world = world_with_job(evolve(HOURLY, deadline_s=deadline_s))
    world.rehearsal.now = Instant(world.now + 50 * 60 + 5 * HOUR + late_s)  # no leader for more than five hours
    world.new_leader()
    world.run()
    (run,) = world.service().runs
    assert (run.state, format_due_time(run)) == (COMPLETED if runs else SKIPPED, "04 18:00")
    assert len(world.tasks()) == runs


def test_on_time_run_starts_regardless_of_its_deadline() -> None:
    world = world_with_job(evolve(HOURLY, deadline_s=0.0))
    world.pass_time(2 * HOUR)
    assert states(world) == [COMPLETED] * 2


def test_leader_change_does_not_start_a_run_twice() -> None:
    world = world_with_job()
    for _ in range(5):
        world.pass_time(HOUR)
        world.new_leader()
        world.run()
    assert [run.number for run in world.service().runs] == [1, 2, 3, 4, 5]
    assert len({run.due_at for run in world.service().runs}) == 5


@pytest.mark.parametrize("back_s", [1, HOUR, 20 * HOUR, 47 * HOUR])
def test_setting_the_clock_back_repeats_no_run(back_s: float) -> None:
    world = world_with_job()
    world.pass_time(2 * HOUR)
    runs = world.service().runs
    world.rehearsal.now = Instant(world.now - back_s)
    world.new_leader()
    world.run()
    world.pass_time(back_s - 1)
    assert world.service().runs == runs
    world.pass_time(HOUR)
    assert len(world.service().runs) == 3


def test_clock_that_was_far_ahead_does_not_block_later_runs() -> None:
    world = world_with_job()
    world.rehearsal.now = Instant(world.now + 365 * 24 * HOUR)
    world.new_leader()
    world.run()
    assert len(world.service().runs) == 1, "one run at most"
    world.rehearsal.now = Instant(world.now - 365 * 24 * HOUR)
    world.new_leader()
    world.run()
    assert len(world.service().runs) == 1
    world.pass_time(HOUR)
    assert len(world.service().runs) == 2


def test_runs_due_during_a_pause_are_not_started_after_it() -> None:
    world = world_with_job()
    world.declare(make_job_spec(evolve(HOURLY, is_paused=True)))
    world.pass_time(5 * HOUR)
    assert not world.service().runs
    world.declare(make_job_spec())
    world.run()
    assert not world.service().runs, "what was due in the pause is over"
    world.pass_time(HOUR)
    assert states(world) == [COMPLETED]


def test_updating_a_scheduled_job_starts_no_run_unless_forced() -> None:
    world = world_with_job()
    world.pass_time(HOUR)
    world.declare(make_job_spec(mode=ReplicatedJob(3, 3), version="2"))
    world.run()
    assert (len(world.tasks()), states(world)) == (1, [COMPLETED])
    declared = world.service().spec
    world.declare(evolve(declared, task=evolve(declared.task, force_update=1)))
    world.run()
    assert (len(world.running()), states(world)) == (0, [COMPLETED, COMPLETED])
    assert len(world.tasks()) == 4


def test_runs_of_unscheduled_jobs_are_also_recorded() -> None:
    world = world_with_job(schedule=None)
    assert states(world) == [COMPLETED]
    world.lasting = True
    world.declare(make_job_spec(None, version="2"))
    world.run()
    world.declare(make_job_spec(None, version="3"))
    world.run()
    assert states(world) == [COMPLETED, STOPPED, RUNNING]
    assert [run.number for run in world.service().runs] == [1, 2, 3]


def test_manual_run_is_recorded_and_not_started_twice() -> None:
    world = world_with_job()
    service = world.service()
    world.write(start_manual_run(world.store, service, world.now, "m1"))
    world.lasting = True
    world.run()
    (run,) = world.service().runs
    assert (run.state, run.by, run.due_at, run.number) == (RUNNING, "m1", 0, 1)
    assert start_manual_run(world.store, world.service(), world.now, "m1") is world.service()


def test_run_that_predates_the_run_history_keeps_its_own_end_time() -> None:
    world = world_with_job(None)
    (run,) = world.service().runs
    world.write(evolve(world.service(), runs=()))
    world.rehearsal.now = Instant(world.now + 40 * 24 * HOUR)
    world.new_leader()
    world.run()
    assert world.service().runs == (run,) and run.ended_at < world.now - 24 * HOUR


def test_overlapping_runs_of_a_hung_job_are_capped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "CONCURRENT_RUNS_MAX", 3)
    world = world_with_job(evolve(HOURLY, overlap=OverlapPolicy.ALLOW))
    world.lasting = True
    world.pass_time(5 * HOUR)
    assert states(world) == [*[RUNNING] * 3, SKIPPED] and len(world.running()) == 3
    assert world.service().runs[-1].times == 2
    assert start_manual_run(world.store, world.service(), world.now, "m1") is world.service()


def test_one_manual_run_is_queued_and_the_next_is_rejected() -> None:
    world = world_with_job(evolve(HOURLY, overlap=OverlapPolicy.QUEUE))
    world.lasting = True
    for _ in range(2):
        world.write(start_manual_run(world.store, world.service(), world.now, "m1"))
        world.run()
    assert states(world) == [RUNNING, WAITING]
    assert start_manual_run(world.store, world.service(), world.now, "m1") is world.service()


def test_history_keeps_the_latest_runs_and_skipped_runs_evict_none() -> None:
    world = world_with_job()
    world.pass_time(12 * HOUR)
    assert [run.number for run in world.service().runs] == list(range(3, 13))
    world.lasting = True
    world.pass_time(30 * HOUR)
    assert states(world) == [*[COMPLETED] * (RUN_HISTORY_MAX - 1), RUNNING, SKIPPED]
    assert world.service().runs[-1].times == 29


YEAR = 365 * 24 * HOUR


@pytest.mark.parametrize(
    ("times", "zone", "runs"),
    [
        ("30 2 * * *", "Europe/Berlin", 365),
        ("0 * * * *", "America/New_York", 365 * 24),
        ("15 0,12 * * *", "Africa/Cairo", 730),
    ],
)
def test_over_a_year_no_run_is_missed_or_doubled(times: str, zone: str, runs: int) -> None:
    """The year has two DST changes, and the leader changes every day. A nightly run also happens on both DST days."""
    schedule = CronSchedule(times, zone)
    job = evolve(make_job_spec(schedule), task=spec("web").task)
    service = Service(ServiceId("s"), job, created_at=Instant(datetime(2026, 1, 1, 5, 1, tzinfo=UTC).timestamp()))
    store = Store()
    revision = Revision(service.id, RevisionNumber(1), job)
    store.apply([(Create(service), Create(revision))], Version(1))
    now, end, dues = service.created_at, service.created_at + YEAR, []
    while now < end:
        planner = RunsPlanner()
        memory, keys = planner.start(store)
        day_ends = now + 24 * HOUR + 17
        while now < day_ends:
            plan = planner.plan(store, list(keys), memory, now, CountingIds())
            for group in plan.groups:
                store.apply([group], Version(store.version + 1))
            stored = store.service(service.id)
            assert stored is not None
            dues += [run.due_at for run in stored.runs if run.state is RUNNING and run.due_at not in dues[-20:]]
            if stored.runs:  # its tasks have completed by the next iteration
                over = [evolve(run, state=COMPLETED, ended_at=now) if run.is_open else run for run in stored.runs]
                store.apply([(Update(evolve(stored, runs=tuple(over))),)], Version(store.version + 1))
            now = Instant(min(plan.wake[service.id], day_ends))
    expected, at = [], find_next_due(schedule, "web", service.created_at)
    while at is not None and at < end:
        expected.append(at)
        at = find_next_due(schedule, "web", at)
    assert [due for due in dues if due < end] == expected
    assert len(expected) == runs


def _mark_node_down(world: World) -> None:
    world.set_node("b", state=NodeState.DOWN)


def _drain(world: World) -> None:
    world.set_node("b", availability=Availability.DRAIN)


def _relabel_node(world: World) -> None:
    world.label_node("b", zone="other")


@pytest.mark.parametrize(
    ("leave", "ends"),
    [
        (_mark_node_down, (FAILED, "node b was lost during the run")),
        (_drain, (COMPLETED, "")),
        (_relabel_node, (COMPLETED, "")),
    ],
)
@pytest.mark.parametrize("by_hand", [False, True])
def test_global_job_does_not_wait_forever_for_a_node(
    leave: Callable[[World], None], ends: tuple[RunState, str], by_hand: bool
) -> None:
    """The job waits until the next run is due, because the node may come back with its task."""
    world = world_with_job(mode=GlobalJob())
    for name in "ab":
        world.label_node(name, zone="one")
    job = world.service().spec
    world.declare(evolve(job, task=evolve(job.task, placement=Placement(("node.labels.zone==one",)))))
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 2)
    leave(world)
    world.lasting = False
    world.pass_time(60 * 5)
    if leave is _mark_node_down:
        assert states(world) == [RUNNING]
    if by_hand:
        world.write(start_manual_run(world.store, world.service(), world.now, "m1"))
    world.pass_time(HOUR)
    first, *others = world.service().runs
    assert (first.state, first.note) == ends
    assert [run.state for run in others] == ([COMPLETED, COMPLETED] if by_hand else [COMPLETED])
    assert SKIPPED not in states(world)


def test_run_continues_when_its_completion_count_is_lowered() -> None:
    world = world_with_job(mode=ReplicatedJob(4, 4))
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 4)
    for task in world.running()[2:]:
        world.report(task.id, TaskState.COMPLETE)
    world.declare(evolve(world.service().spec, mode=ReplicatedJob(2, 2)))
    world.run()
    assert states(world) == [RUNNING] and len(world.running()) == 2


def test_global_job_does_not_wait_to_retry_on_a_paused_node() -> None:
    world = world_with_job(mode=GlobalJob())
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 2)
    world.set_node("b", availability=Availability.PAUSE)
    for task in world.running():
        world.report(task.id, TaskState.FAILED if task.node_id == "b" else TaskState.COMPLETE)
    world.lasting = False
    world.pass_time(HOUR + 60)
    assert states(world) == [FAILED, COMPLETED]
    assert world.service().runs[0].note == "node b was paused during the run"


def test_run_continues_while_its_task_runs_on_a_paused_node() -> None:
    world = world_with_job(mode=GlobalJob())
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 2)
    world.set_node("b", availability=Availability.PAUSE)
    world.report(next(task.id for task in world.running() if task.node_id == "a"), TaskState.COMPLETE)
    world.pass_time(HOUR + 60)
    assert states(world) == [RUNNING, SKIPPED]


@pytest.mark.parametrize(("is_paused", "text"), [(False, "runs on its schedule"), (True, "the schedule is paused")])
def test_progress_says_whether_the_schedule_is_paused(is_paused: bool, text: str) -> None:
    world = world_with_job(evolve(HOURLY, is_paused=is_paused))
    assert service_progress(world.store, world.service().id, world.now).text == text


def test_overlapping_runs_can_use_more_slots_than_one_plan_examines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: the search for a free slot started at slot 0 in each call and exhausted the call's budget before
    finding one.
    """
    monkeypatch.setattr(orchestrator, "SLOTS_PER_PLAN_MAX", 4)
    world = world_with_job(evolve(HOURLY, overlap=OverlapPolicy.ALLOW), ReplicatedJob(8, 8))
    world.lasting = True
    world.pass_time(2 * HOUR)
    assert states(world) == [RUNNING, RUNNING]
    assert len(world.running()) == 16


def _pause_node(world: World) -> None:
    world.set_node("b", availability=Availability.PAUSE)


@pytest.mark.parametrize("leave", [_mark_node_down, _pause_node])
def test_global_run_waits_for_a_node_that_is_unavailable_when_it_starts(leave: Callable[[World], None]) -> None:
    world = world_with_job(mode=GlobalJob())
    leave(world)
    world.pass_time(HOUR)
    assert [(run.state, run.missed_nodes) for run in world.service().runs] == [(RUNNING, ("b",))]
    world.set_node("b", state=NodeState.READY, availability=Availability.ACTIVE)
    world.run()
    assert [(run.state, run.note) for run in world.service().runs] == [(COMPLETED, "")]
    assert {task.node_id for task in world.tasks()} == {"a", "b"}


def test_node_that_stays_down_fails_one_global_run_and_is_named_by_the_next() -> None:
    world = world_with_job(mode=GlobalJob())
    _mark_node_down(world)
    world.pass_time(3 * HOUR)
    assert states(world) == [FAILED, COMPLETED, COMPLETED]
    assert {run.note for run in world.service().runs} == {"node b was lost during the run"}


@pytest.mark.parametrize(
    "retire", [lambda world: world.remove_node("b"), lambda world: world.set_node("b", availability=Availability.DRAIN)]
)
def test_global_run_stops_waiting_for_a_retired_node(retire: Callable[[World], None]) -> None:
    world = world_with_job(mode=GlobalJob())
    _mark_node_down(world)
    world.pass_time(HOUR)
    retire(world)
    world.run()
    assert [(run.state, run.note) for run in world.service().runs] == [(COMPLETED, "")]
