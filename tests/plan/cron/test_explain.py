"""Tests the lines about runs that `swarm svc why` shows for a job."""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.specs import CronSchedule, GlobalJob, OverlapPolicy
from swarm.model.states import NodeState
from swarm.plan.cron.explain import describe_job_runs
from swarm.plan.cron.planner import start_manual_run
from tests.plan.cron.test_runs import HOUR, HOURLY, make_job_spec, world_with_job
from tests.plan.world import World


def describe(world: World) -> list[str]:
    return list(describe_job_runs(world.store, world.service(), world.now))


def test_next_run_is_shown_in_the_time_zone_of_the_schedule() -> None:
    world = world_with_job(CronSchedule("0 3 * * *", "Europe/Berlin"))
    assert describe(world) == ["next run: 2026-05-05 03:00:00 Europe/Berlin, in 12h50m"]


def test_job_without_a_next_run_says_how_to_get_one() -> None:
    world = world_with_job(evolve(HOURLY, is_paused=True))
    assert "--schedule-resume" in describe(world)[0]
    world.declare(make_job_spec(None))
    assert describe(world) == ["next run: none is scheduled; start one with `swarm svc run web`"]
    assert describe(world_with_job(None)) == []


def test_clock_that_was_set_back_is_reported_and_the_advice_works() -> None:
    world = world_with_job()
    world.pass_time(3 * HOUR)
    world.rehearsal.now = Instant(world.now - 3 * HOUR)
    next_run, warning = describe(world)
    assert next_run == "next run: 2026-05-04 16:00:00 UTC, in 3h50m"
    assert "clock was set back" in warning and "up to 2026-05-04 15:00:00 UTC" in warning
    world.declare(make_job_spec(evolve(HOURLY, is_paused=True)))
    world.declare(make_job_spec())
    assert describe(world) == ["next run: 2026-05-04 13:00:00 UTC, in 50m"]


def test_waiting_queued_and_failed_runs_are_described() -> None:
    world = world_with_job(evolve(HOURLY, overlap=OverlapPolicy.QUEUE), GlobalJob())
    world.declare(evolve(world.service().spec, time_limit_s=600.0))
    world.set_node("b", state=NodeState.DOWN)
    world.lasting = True
    for _ in range(2):
        world.write(start_manual_run(world.store, world.service(), world.now, "m1"))
        world.run()
    assert describe(world)[:3] == [
        "run 1 is waiting for node b",
        "run 1 reaches the time limit of 10m at 2026-05-04 12:20:00 UTC",
        "a run is queued, and starts when the run in progress has ended",
    ]
    world.pass_time(1200)
    assert describe(world)[0] == "run 2: exceeded the time limit of 10m"
