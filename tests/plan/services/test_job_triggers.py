"""Tests that a job runs only if a user or its schedule asked for it, for every spec field and every kind of write."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve, fields

from swarm.model.cron.runs import RUN_HISTORY_MAX, JobRun, RunState
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.specs import (
    Confinement,
    ContainerSpec,
    CronSchedule,
    Dependency,
    GlobalJob,
    ImagePlatforms,
    Isolation,
    OverlapPolicy,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, TaskState
from swarm.model.versions import compute_transaction_version
from swarm.plan.cron import history
from swarm.plan.cron.planner import start_manual_run
from swarm.plan.requests.services import create_service, update_service
from swarm.plan.services import revise
from swarm.plan.services.job_triggers import does_rollback_start_run, does_update_start_run
from swarm.plan.services.run_records import has_run_ended
from swarm.testing.checks.jobs import JobRules
from tests.plan.cron.test_runs import HOUR, HOURLY, make_job_spec, states, world_with_job
from tests.plan.world import CountingIds, World, service_progress

MODES = pytest.mark.parametrize("mode", [ReplicatedJob(), GlobalJob()])
NEUTRAL_CHANGES: dict[str, object] = {
    "labels": {"team": "billing"},
    "update": UpdateConfig(parallelism=2),
    "rollback": UpdateConfig(parallelism=2),
    "replace_after_s": 30.0,
    "time_limit_s": 600.0,
    "endpoint_mode": EndpointMode.VIP,
    "after": (Dependency("db", is_required=False),),
    "schedule": CronSchedule("0 3 1 1 *"),
    "confinement": Confinement("shop"),
    "image_platforms": ImagePlatforms("sha256:a"),
    "mode": ReplicatedJob(max_concurrent=2),
}
"""For each spec field that does not describe a job's work, a value that differs from the default."""


def force(spec: ServiceSpec, step: int = 1) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + step))


def count_runs(world: World) -> int:
    world.run()
    return len({task.job_iteration for task in world.tasks()})


def test_every_spec_field_is_classified() -> None:
    work, not_for_jobs = {"task", "ports"}, {"name", "autoscale", "members", "at_most_one", "routes", "may_complete"}
    assert {field.name for field in fields(ServiceSpec)} == {*NEUTRAL_CHANGES, *work, *not_for_jobs}


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("name", NEUTRAL_CHANGES)
def test_neutral_change_and_its_rollback_neither_start_nor_stop_a_run(name: str, is_running: bool) -> None:
    world = World("a b")
    world.lasting = is_running
    world.create(make_job_spec(None))
    world.run()
    before = [(task.id, task.desired) for task in world.tasks()]
    world.declare(evolve(world.service().spec, **{name: NEUTRAL_CHANGES[name]}))  # type: ignore[arg-type]
    world.run()
    world.roll_back()
    world.run()
    assert [(task.id, task.desired) for task in world.tasks()] == before
    assert states(world) == [RunState.RUNNING if is_running else RunState.COMPLETED]


@pytest.mark.parametrize(
    "change",
    [
        force,
        lambda spec: spec,
        lambda _: make_job_spec(None, version="2"),
        lambda _: make_job_spec(None, ReplicatedJob(1, 2)),
    ],
)
def test_forced_identical_or_different_work_reruns_an_unscheduled_job(
    change: Callable[[ServiceSpec], ServiceSpec],
) -> None:
    world = world_with_job(None)
    world.declare(change(world.service().spec))
    assert count_runs(world) == 2


def test_new_credentials_secret_versions_and_lower_force_counter_start_no_run() -> None:
    world, job = World(), force(make_job_spec(None))
    old, new = (evolve(job, task=evolve(job.task, files=(world.write_secret(),))) for _ in range(2))
    assert not does_update_start_run(old, evolve(new, labels={"a": "b"}))
    old, new = (evolve(job, task=evolve(job.task, runtime=ContainerSpec("app", registry_auth=auth))) for auth in "ab")
    assert not does_update_start_run(old, new)
    scheduled = evolve(job, schedule=HOURLY)
    assert not does_update_start_run(scheduled, force(scheduled, -1))


@pytest.mark.parametrize(("driver", "starts_run"), [("nvidia", False), ("intel", True)])
def test_naming_the_nvidia_driver_starts_no_run(driver: str, starts_run: bool) -> None:
    """Earlier releases dropped a Compose file's driver, so an unchanged file adds it after an upgrade."""
    job = make_job_spec(None)
    runtimes = (ContainerSpec("app", isolation=Isolation(gpus="1", gpu_driver=name)) for name in ("", driver))
    old, new = (evolve(job, task=evolve(job.task, runtime=runtime)) for runtime in runtimes)
    assert does_update_start_run(old, new) is starts_run
    assert does_rollback_start_run(new, old) is starts_run


@MODES
@pytest.mark.parametrize("earlier_runs", [0, 1])
def test_removing_the_schedule_starts_no_run(mode: ServiceMode, earlier_runs: int) -> None:
    world = world_with_job(mode=mode)
    world.pass_time(earlier_runs * HOUR)
    tasks = world.tasks()
    world.declare(make_job_spec(None, mode, version="2"))
    world.declare(world.service().spec)
    world.add_node("c")
    world.new_leader()
    world.pass_time(2 * HOUR)
    assert world.tasks() == tasks
    progress = service_progress(world.store, world.service().id, world.now)
    assert (progress.converged, progress.text) == (True, "runs on demand")
    world.write(start_manual_run(world.store, world.service(), world.now, "m1"))
    assert count_runs(world) == earlier_runs + 1


@pytest.mark.parametrize("overlap", [OverlapPolicy.QUEUE, OverlapPolicy.ALLOW])
@pytest.mark.parametrize("is_removed", [False, True])
def test_stopping_the_schedule_keeps_running_runs_and_drops_the_queued_one(
    overlap: OverlapPolicy, is_removed: bool
) -> None:
    schedule = evolve(HOURLY, overlap=overlap)
    world = world_with_job(schedule)
    world.lasting = True
    world.pass_time(2 * HOUR)
    running = world.running()
    world.declare(make_job_spec(None if is_removed else evolve(schedule, is_paused=True)))
    world.run()
    assert world.running() == running
    for task in running:
        world.report(task.id, TaskState.COMPLETE, exit_code=0)
    assert count_runs(world) == len(running)


def test_rollback_of_an_unscheduled_job_runs_the_restored_revision() -> None:
    world = world_with_job(None)
    world.declare(make_job_spec(None, version="2"))
    world.run()
    world.roll_back()
    world.run()
    assert [world.program(task) for task in world.tasks()] == ["1", "2", "1"]


def test_rollback_across_a_forced_update_does_not_run_a_scheduled_job() -> None:
    world = world_with_job()
    world.declare(force(world.service().spec))
    runs = count_runs(world)
    for _ in range(2):  # the second rollback raises the force counter again
        world.roll_back()
        assert count_runs(world) == runs


@MODES
def test_spec_can_be_stored_without_a_run_and_started_later(mode: ServiceMode) -> None:
    world, author = World("a b"), NodeId("m")
    spec = make_job_spec(None, mode)
    world.commit(*create_service(world.store, spec, author, world.now, CountingIds("s"), starts_run=False)[1])
    assert count_runs(world) == 0
    world.write(history.start_run(world.service(), world.now, started_by=author))
    assert count_runs(world) == 1
    job, spec = world.service(), make_job_spec(None, mode, version="2")
    world.commit(*update_service(world.store, job.id, job.version, spec, author, world.now, starts_run=False))
    world.add_node("c")
    world.run()
    assert {world.program(task) for task in world.tasks()} == {"1"}


def test_skipped_runs_do_not_evict_the_record_of_the_latest_run() -> None:
    world = world_with_job()
    world.pass_time(HOUR)
    skipped = [JobRun(0, RunState.SKIPPED, note=str(number)) for number in range(RUN_HISTORY_MAX)]
    world.write(history.replace_runs(world.service(), [*world.service().runs, *skipped]))
    world.run()
    assert states(world) == [RunState.COMPLETED, *[RunState.SKIPPED] * (RUN_HISTORY_MAX - 1)]


def test_removing_a_dependency_lets_the_waiting_run_proceed() -> None:
    world = World("a")
    world.create(evolve(make_job_spec(None), after=(Dependency("db"),)))
    world.run()
    assert states(world) == [RunState.RUNNING]
    world.declare(make_job_spec(None))
    world.run()
    assert states(world) == [RunState.COMPLETED]


@pytest.mark.parametrize("bug", ["does_update_start_run", "_keep_iteration", None])
def test_simulator_reports_a_run_that_nobody_asked_for(bug: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    world, rules, violations = world_with_job(), JobRules(), list[str]()
    world.checks.append(lambda _, event: violations.extend(rules.check_event(world.store, event)))
    if bug is not None:
        monkeypatch.setattr(revise, bug, lambda _, job, *__, **___: job if bug == "_keep_iteration" else True)
    world.declare(make_job_spec(None))
    world.run()
    assert bool(violations) is (bug is not None)


def test_removing_a_schedule_needs_managers_that_keep_the_job_dormant() -> None:
    world = world_with_job()
    job = world.service()
    removal = update_service(world.store, job.id, job.version, make_job_spec(None), NodeId("m"), world.now)
    assert compute_transaction_version(removal) == Feature.DORMANT_JOBS


def test_run_without_a_record_has_ended_only_if_a_later_one_has_started() -> None:
    job = evolve(world_with_job().service(), job_iteration=3, runs=(JobRun(2, RunState.FAILED), JobRun(3)))
    assert [has_run_ended(job, number) for number in (1, 2, 3, 4)] == [True, True, False, False]


@pytest.mark.parametrize(
    ("schedule", "is_dormant", "state", "is_forced"),
    [
        (None, False, RunState.COMPLETED, True),
        (None, True, RunState.FAILED, True),  # the run exceeded its time limit
        (None, True, RunState.COMPLETED, False),  # the schedule was removed
        (HOURLY, False, RunState.FAILED, False),
    ],
)
def test_docker_redeploy_with_a_renewed_token_runs_a_job_like_an_identical_one(
    schedule: CronSchedule | None, is_dormant: bool, state: RunState, is_forced: bool
) -> None:
    job = world_with_job(schedule).service()
    old, new = (evolve(job.spec, task=TaskSpec(ContainerSpec("app", registry_auth=auth))) for auth in "ab")
    job = evolve(job, spec=old, is_dormant=is_dormant, runs=(JobRun(1, state, ended_at=Instant(job.updated_at + 1)),))
    assert revise.force_redeployed_job(job, new) == (force(new) if is_forced else new)
