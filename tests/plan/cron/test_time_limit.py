"""Tests that a job's run is stopped and fails when it reaches its time limit."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.cron.runs import RunState
from swarm.model.features import Feature
from swarm.model.ids import Instant, RevisionNumber, ServiceId
from swarm.model.objects import Revision
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    CronSchedule,
    Dependency,
    GlobalJob,
    OverlapPolicy,
    ReplicatedJob,
    ServiceMode,
    StartCondition,
)
from swarm.model.states import TaskState
from swarm.model.text.durations import format_exact_duration, parse_duration_s
from swarm.model.versions import compute_transaction_version
from swarm.plan.cron.planner import start_manual_run
from tests.plan.cron.test_runs import HOUR, HOURLY, make_job_spec, states, world_with_job
from tests.plan.world import FAST, World, list_remaining_changes, service_progress, spec

NOTE = "exceeded the time limit of 10m"


def start_limited_run(schedule: CronSchedule | None = None, mode: ServiceMode | None = None) -> World:
    """Return a world with a hanging run that has just started. The job retries failed tasks without limit."""
    world = World("a b")
    world.lasting = True
    job = make_job_spec(schedule, mode)
    world.create(evolve(job, task=evolve(job.task, restart=FAST), time_limit_s=600.0))
    if schedule is not None:
        world.write(start_manual_run(world.store, world.service(), world.now, "m1"))
    world.run()
    return world


@pytest.mark.parametrize("schedule", [None, CronSchedule("0 3 1 1 *"), evolve(HOURLY, is_paused=True)])
@pytest.mark.parametrize("mode", [ReplicatedJob(2, 5), GlobalJob()])
def test_run_fails_at_its_limit_despite_a_leader_change(schedule: CronSchedule | None, mode: ServiceMode) -> None:
    world = start_limited_run(schedule, mode)
    world.pass_time(300)
    world.new_leader()
    world.pass_time(299)
    assert len(world.running()) == 2
    world.pass_time(1)
    assert [(run.state, run.note) for run in world.service().runs] == [(RunState.FAILED, NOTE)]
    world.new_leader()
    world.pass_time(HOUR)
    assert [(task.status.state, task.reason and task.reason.text) for task in world.tasks()] == [
        (TaskState.SHUTDOWN, NOTE)
    ] * 2
    assert list_remaining_changes(world) == []
    world.lasting = False
    world.write(start_manual_run(world.store, world.service(), world.now, "m1"))
    world.run()
    assert states(world) == [RunState.FAILED, RunState.COMPLETED]


def test_waiting_command_and_dependent_service_see_the_failure() -> None:
    world = start_limited_run()
    world.create(evolve(spec("shop"), after=(Dependency("web", StartCondition.COMPLETED),)))
    world.pass_time(600)
    progress = service_progress(world.store, world.service().id, world.now)
    assert (progress.failed, progress.text) == (True, f"run 1 {NOTE}")
    assert progress.failed_task == world.tasks()[0].id
    assert world.tasks("shop")[0].waits_for == "web: run 1 failed"


def test_run_that_completed_while_there_was_no_leader_does_not_fail() -> None:
    world = start_limited_run()
    world.report(world.running()[0].id, TaskState.COMPLETE, exit_code=0)
    world.rehearsal.now = Instant(world.now + HOUR)
    world.new_leader()
    world.run()
    assert states(world) == [RunState.COMPLETED]


@pytest.mark.parametrize(("limit_s", "state"), [(None, RunState.RUNNING), (60.0, RunState.FAILED)])
def test_changed_limit_applies_to_the_run_in_progress(limit_s: float | None, state: RunState) -> None:
    world = start_limited_run()
    world.declare(evolve(world.service().spec, time_limit_s=limit_s))
    world.pass_time(limit_s or HOUR)
    assert states(world) == [state]


@pytest.mark.parametrize("overlap", [OverlapPolicy.QUEUE, OverlapPolicy.ALLOW])
def test_each_run_has_its_own_limit(overlap: OverlapPolicy) -> None:
    world = world_with_job(evolve(HOURLY, overlap=overlap))
    world.lasting = True
    world.declare(evolve(world.service().spec, time_limit_s=1.5 * HOUR))
    world.pass_time(2.5 * HOUR)
    assert states(world) == [RunState.FAILED, RunState.RUNNING]
    assert [task.job_iteration for task in world.running()] == [1]


@pytest.mark.parametrize("limit_s", [0.0, -1.0, float("nan"), float("inf")])
def test_limit_out_of_range_is_refused(limit_s: float) -> None:
    assert "between 1 second and 365 days" in str(find_spec_problems(evolve(make_job_spec(), time_limit_s=limit_s)))


def test_limit_requires_a_job_and_upgraded_managers() -> None:
    limited = evolve(spec(), time_limit_s=60.0)
    assert "only jobs can have a time limit" in str(find_spec_problems(limited))
    revision = Revision(ServiceId("s"), RevisionNumber(1), limited)
    assert compute_transaction_version((Create(revision),)) == Feature.JOB_TIME_LIMIT


@pytest.mark.parametrize("text", ["0s", "2.5s", "1m", "1h30m", "8760h", "1h1s"])
def test_formatted_duration_reads_back(text: str) -> None:
    assert format_exact_duration(parse_duration_s(text)) == text


def test_repeating_the_update_retries_a_run_that_exceeded_its_limit() -> None:
    world = start_limited_run()
    world.pass_time(600)
    world.declare(world.service().spec)
    world.run()
    assert states(world) == [RunState.FAILED, RunState.RUNNING]
