"""Runs of jobs: when they begin, what is remembered of them, and what happens around a change of leader or clock."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.cron.runs import RUNS_MAX, Run, RunState
from swarm.model.ids import Instant, RevisionNumber, ServiceId, Version
from swarm.model.objects import Revision, Service
from swarm.model.specs import (
    GlobalJob,
    Mode,
    Overlap,
    Placement,
    ReplicatedJob,
    RestartPolicy,
    Schedule,
    ServiceSpec,
)
from swarm.model.states import Availability, NodeState, RestartCondition, TaskState
from swarm.model.store.store import Store
from swarm.plan.cron import history
from swarm.plan.cron.due import next_due
from swarm.plan.cron.planner import RunsPlanner, run_by_hand
from swarm.plan.services import orchestrator
from tests.plan.world import CountingIds, World, nothing_to_do, service_progress, spec

HOURLY = Schedule("0 * * * *")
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


def nightly(schedule: Schedule | None = HOURLY, mode: Mode | None = None, **fields: object) -> ServiceSpec:
    return evolve(spec("web", mode=mode or ReplicatedJob(), restart=ONCE, **fields), schedule=schedule)  # type: ignore[arg-type]


def begun(schedule: Schedule | None = HOURLY, mode: Mode | None = None) -> World:
    """A world at ten past an hour, with a job."""
    world = World("a b")
    world.rehearsal.now = Instant(datetime(2026, 5, 4, 12, 10, tzinfo=UTC).timestamp())
    world.new_leader()
    world.create(nightly(schedule, mode))
    world.run()
    return world


def states(world: World) -> list[RunState]:
    return [run.state for run in world.service().runs]


def at(run: Run) -> str:
    return datetime.fromtimestamp(run.due_at, UTC).strftime("%d %H:%M")


@pytest.mark.parametrize("mode", [ReplicatedJob(), ReplicatedJob(2, 3), GlobalJob()])
def test_a_job_runs_when_it_is_due_and_not_before(mode: Mode) -> None:
    world = begun(mode=mode)
    assert not world.tasks() and not world.service().runs
    world.pass_time(49 * 60)
    assert not world.tasks()
    world.pass_time(60)
    (run,) = world.service().runs
    assert (run.number, run.state, run.exit_code, run.by, at(run)) == (1, COMPLETED, 0, "schedule", "04 13:00")
    assert run.started_at == run.due_at
    world.pass_time(HOUR)
    assert [run.number for run in world.service().runs] == [1, 2]
    assert nothing_to_do(world) == []


def test_a_failure_is_remembered_with_its_exit_code() -> None:
    world = begun()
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
        (Overlap.SKIP, [RUNNING, SKIPPED], [COMPLETED, SKIPPED]),
        (Overlap.QUEUE, [RUNNING, WAITING, SKIPPED], [COMPLETED, SKIPPED, RUNNING]),
        (Overlap.REPLACE, [STOPPED, STOPPED, RUNNING], [STOPPED, STOPPED, COMPLETED]),
        (Overlap.ALLOW, [RUNNING, RUNNING, RUNNING], [COMPLETED, COMPLETED, COMPLETED]),
    ],
)
@pytest.mark.parametrize("mode", [ReplicatedJob(), GlobalJob()])
def test_a_run_that_still_goes_on(overlap: Overlap, during: list[RunState], after: list[RunState], mode: Mode) -> None:
    world = begun(evolve(HOURLY, overlap=overlap), mode)
    world.lasting = True
    world.pass_time(3 * HOUR)
    assert states(world) == during
    tasks = 2 if mode == GlobalJob() else 1
    assert len(world.running()) == during.count(RUNNING) * tasks
    assert (
        world.service().runs[during.index(SKIPPED)].times == (2 if overlap is Overlap.SKIP else 1)
        if SKIPPED in during
        else True
    )
    for task in world.running():
        world.report(task.id, TaskState.COMPLETE, exit_code=0)
    world.run()
    assert states(world) == after
    assert nothing_to_do(world) == []


@pytest.mark.parametrize(
    ("deadline_s", "late_s", "runs"), [(None, 59 * 60, 1), (600.0, 599, 1), (600.0, 600, 0), (0.0, 9, 1), (0.0, 10, 0)]
)
def test_the_latest_missed_run_starts_if_it_is_not_too_late(deadline_s: float | None, late_s: float, runs: int) -> None:
    world = begun(evolve(HOURLY, deadline_s=deadline_s))
    world.rehearsal.now = Instant(world.now + 50 * 60 + 5 * HOUR + late_s)  # nobody led for five hours and more
    world.new_leader()
    world.run()
    (run,) = world.service().runs
    assert (run.state, at(run)) == (COMPLETED if runs else SKIPPED, "04 18:00")
    assert len(world.tasks()) == runs


def test_a_run_in_time_starts_whatever_its_deadline() -> None:
    world = begun(evolve(HOURLY, deadline_s=0.0))
    world.pass_time(2 * HOUR)
    assert states(world) == [COMPLETED] * 2


def test_a_new_leader_at_the_due_time_starts_nothing_twice() -> None:
    world = begun()
    for _ in range(5):
        world.pass_time(HOUR)
        world.new_leader()
        world.run()
    assert [run.number for run in world.service().runs] == [1, 2, 3, 4, 5]
    assert len({run.due_at for run in world.service().runs}) == 5


@pytest.mark.parametrize("back_s", [1, HOUR, 20 * HOUR, 47 * HOUR])
def test_a_clock_that_is_set_back_repeats_nothing(back_s: float) -> None:
    world = begun()
    world.pass_time(2 * HOUR)
    runs = world.service().runs
    world.rehearsal.now = Instant(world.now - back_s)
    world.new_leader()
    world.run()
    world.pass_time(back_s - 1)
    assert world.service().runs == runs
    world.pass_time(HOUR)
    assert len(world.service().runs) == 3


def test_a_clock_that_was_wrong_silences_nothing_for_good() -> None:
    world = begun()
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


def test_a_pause_and_what_comes_after_it() -> None:
    world = begun()
    world.declare(nightly(evolve(HOURLY, is_paused=True)))
    world.pass_time(5 * HOUR)
    assert not world.service().runs
    world.declare(nightly())
    world.run()
    assert not world.service().runs, "what was due in the pause is over"
    world.pass_time(HOUR)
    assert states(world) == [COMPLETED]


def test_a_change_of_a_job_with_a_schedule_begins_no_run() -> None:
    world = begun()
    world.pass_time(HOUR)
    world.declare(nightly(mode=ReplicatedJob(3, 3), version="2"))
    world.run()
    assert (len(world.tasks()), states(world)) == (1, [COMPLETED])
    declared = world.service().spec
    world.declare(evolve(declared, task=evolve(declared.task, force_update=1)))
    world.run()
    assert (len(world.running()), states(world)) == (0, [COMPLETED, COMPLETED])
    assert len(world.tasks()) == 4


def test_jobs_without_a_schedule_are_remembered_too() -> None:
    world = begun(schedule=None)
    assert states(world) == [COMPLETED]
    world.lasting = True
    world.declare(nightly(None, version="2"))
    world.run()
    world.declare(nightly(None, version="3"))
    world.run()
    assert states(world) == [COMPLETED, STOPPED, RUNNING]
    assert [run.number for run in world.service().runs] == [1, 2, 3]


def test_a_run_by_hand() -> None:
    world = begun()
    service = world.service()
    world.write(run_by_hand(world.store, service, world.now, "m1"))
    world.lasting = True
    world.run()
    (run,) = world.service().runs
    assert (run.state, run.by, run.due_at, run.number) == (RUNNING, "m1", 0, 1)
    assert run_by_hand(world.store, world.service(), world.now, "m1") is world.service()


def test_a_run_that_ended_before_anybody_remembered_runs_has_its_own_time() -> None:
    world = begun(None)
    (run,) = world.service().runs
    world.write(evolve(world.service(), runs=()))
    world.rehearsal.now = Instant(world.now + 40 * 24 * HOUR)
    world.new_leader()
    world.run()
    assert world.service().runs == (run,) and run.ended_at < world.now - 24 * HOUR


def test_a_program_that_hangs_does_not_fill_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "AT_ONCE_MAX", 3)
    world = begun(evolve(HOURLY, overlap=Overlap.ALLOW))
    world.lasting = True
    world.pass_time(5 * HOUR)
    assert states(world) == [*[RUNNING] * 3, SKIPPED] and len(world.running()) == 3
    assert world.service().runs[-1].times == 2
    assert run_by_hand(world.store, world.service(), world.now, "m1") is world.service()


def test_one_run_by_hand_waits_and_the_next_is_refused() -> None:
    world = begun(evolve(HOURLY, overlap=Overlap.QUEUE))
    world.lasting = True
    for _ in range(2):
        world.write(run_by_hand(world.store, world.service(), world.now, "m1"))
        world.run()
    assert states(world) == [RUNNING, WAITING]
    assert run_by_hand(world.store, world.service(), world.now, "m1") is world.service()


def test_the_last_runs_are_kept_and_those_left_out_push_none_away() -> None:
    world = begun()
    world.pass_time(12 * HOUR)
    assert [run.number for run in world.service().runs] == list(range(3, 13))
    world.lasting = True
    world.pass_time(30 * HOUR)
    assert states(world) == [*[COMPLETED] * (RUNS_MAX - 1), RUNNING, SKIPPED]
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
    """With two changes of the clocks, and another leader each day. A run at night is there on both days, too."""
    schedule = Schedule(times, zone)
    job = evolve(nightly(schedule), task=spec("web").task)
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
            if stored.runs:  # its tasks have completed by the next time
                over = [evolve(run, state=COMPLETED, ended_at=now) if run.is_open else run for run in stored.runs]
                store.apply([(Update(evolve(stored, runs=tuple(over))),)], Version(store.version + 1))
            now = Instant(min(plan.wake[service.id], day_ends))
    expected, at = [], next_due(schedule, "web", service.created_at)
    while at is not None and at < end:
        expected.append(at)
        at = next_due(schedule, "web", at)
    assert [due for due in dues if due < end] == expected
    assert len(expected) == runs


def _lose(world: World) -> None:
    world.set_node("b", state=NodeState.DOWN)


def _drain(world: World) -> None:
    world.set_node("b", availability=Availability.DRAIN)


def _move(world: World) -> None:
    world.label_node("b", zone="other")


@pytest.mark.parametrize(
    ("leave", "ends"),
    [(_lose, (FAILED, "node b was lost meanwhile")), (_drain, (COMPLETED, "")), (_move, (COMPLETED, ""))],
)
@pytest.mark.parametrize("by_hand", [False, True])
def test_a_global_job_does_not_wait_for_ever_for_a_node(
    leave: Callable[[World], None], ends: tuple[RunState, str], by_hand: bool
) -> None:
    """It has until the next run is due: the node may come back with its task."""
    world = begun(mode=GlobalJob())
    for name in "ab":
        world.label_node(name, zone="one")
    job = world.service().spec
    world.declare(evolve(job, task=evolve(job.task, placement=Placement(("node.labels.zone==one",)))))
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 2)
    leave(world)
    world.lasting = False
    world.pass_time(60 * 5)
    if leave is _lose:
        assert states(world) == [RUNNING]
    if by_hand:
        world.write(run_by_hand(world.store, world.service(), world.now, "m1"))
    world.pass_time(HOUR)
    first, *others = world.service().runs
    assert (first.state, first.note) == ends
    assert [run.state for run in others] == ([COMPLETED, COMPLETED] if by_hand else [COMPLETED])
    assert SKIPPED not in states(world)


def test_a_run_of_which_less_is_wanted_goes_on() -> None:
    world = begun(mode=ReplicatedJob(4, 4))
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 4)
    for task in world.running()[2:]:
        world.report(task.id, TaskState.COMPLETE)
    world.declare(evolve(world.service().spec, mode=ReplicatedJob(2, 2)))
    world.run()
    assert states(world) == [RUNNING] and len(world.running()) == 2


def test_a_global_job_does_not_wait_for_a_paused_node_to_try_again() -> None:
    world = begun(mode=GlobalJob())
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 2)
    world.set_node("b", availability=Availability.PAUSE)
    for task in world.running():
        world.report(task.id, TaskState.FAILED if task.node_id == "b" else TaskState.COMPLETE)
    world.lasting = False
    world.pass_time(HOUR + 60)
    assert states(world) == [FAILED, COMPLETED]
    assert world.service().runs[0].note == "node b was paused meanwhile"


def test_a_run_goes_on_while_its_task_runs_on_a_paused_node() -> None:
    world = begun(mode=GlobalJob())
    world.lasting = True
    world.pass_time(51 * 60, until=lambda: len(world.running()) == 2)
    world.set_node("b", availability=Availability.PAUSE)
    world.report(next(task.id for task in world.running() if task.node_id == "a"), TaskState.COMPLETE)
    world.pass_time(HOUR + 60)
    assert states(world) == [RUNNING, SKIPPED]


@pytest.mark.parametrize(("is_paused", "text"), [(False, "runs by its schedule"), (True, "its schedule is paused")])
def test_a_waiting_command_says_whether_runs_will_come(is_paused: bool, text: str) -> None:
    world = begun(evolve(HOURLY, is_paused=is_paused))
    assert service_progress(world.store, world.service().id, world.now).text == text


def test_overlapping_runs_with_more_slots_than_one_plan_examines(monkeypatch: pytest.MonkeyPatch) -> None:
    """The search for a free slot began at slot 0 in each call, and used up the call's budget before it found one."""
    monkeypatch.setattr(orchestrator, "SLOTS_A_PLAN", 4)
    world = begun(evolve(HOURLY, overlap=Overlap.ALLOW), ReplicatedJob(8, 8))
    world.lasting = True
    world.pass_time(2 * HOUR)
    assert states(world) == [RUNNING, RUNNING]
    assert len(world.running()) == 16
