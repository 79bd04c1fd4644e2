"""Tests that a task which serves a site is stopped only for a successor that has shown that it can serve."""

import pytest
from attrs import evolve

from swarm.model.readiness import TRIAL_S_MAX, Readiness
from swarm.model.specs import ContainerSpec, Route, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import TaskState, UpdateOrder, UpdateState
from tests.plan.world import NOON, World

READY = Readiness(NOON, was_ready=True)
ON_TRIAL = Readiness(NOON, trial_since=NOON)
CLOSED = Readiness(NOON, closed_ports=(80,))
OVERDUE = evolve(CLOSED, is_overdue=True)


def start_update(old_readiness, new_readiness, monitor_s=30.0):
    """Return a world in which t1 runs the old version of a site, and t2 has just started the new one."""
    update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=monitor_s)
    routes = (Route("shop.test", 80), Route("admin.test", 81))
    site = ServiceSpec("web", TaskSpec(ContainerSpec("web:1")), update=update, routes=routes)
    world = World("a")
    world.create(site)
    world.run()
    world.report("t1", TaskState.RUNNING, readiness=old_readiness)
    world.hanging.add("web:2")
    world.declare(evolve(site, task=TaskSpec(ContainerSpec("web:2"))))
    world.run()
    world.report("t2", TaskState.RUNNING, readiness=new_readiness)
    world.run()
    return world


@pytest.mark.parametrize(("monitor_s", "trial_s"), [(30.0, TRIAL_S_MAX), (2.0, 2.0)])
def test_ready_version_shares_requests_for_one_trial_period(monitor_s, trial_s):
    world = start_update(READY, READY, monitor_s)
    world.pass_time(60, until=lambda: not world.task("t1").is_live)
    assert world.now == NOON + trial_s and world.programs() == ["web:2"]


@pytest.mark.parametrize(
    ("old", "new", "is_kept"),
    [
        pytest.param(READY, CLOSED, True, id="new port is closed"),
        pytest.param(READY, ON_TRIAL, True, id="new task is on trial"),
        pytest.param(CLOSED, CLOSED, True, id="old port may still open"),
        pytest.param(OVERDUE, CLOSED, False, id="old port never opened either"),
        pytest.param(OVERDUE, evolve(CLOSED, closed_ports=(80, 81)), True, id="another port is closed"),
        pytest.param(OVERDUE, ON_TRIAL, True, id="trial is never skipped"),
    ],
)
def test_unready_successor_replaces_only_a_task_that_serves_no_better(old, new, is_kept):
    world = start_update(old, new)
    world.pass_time(2 * TRIAL_S_MAX)
    assert world.task("t1").is_live == is_kept


def test_crash_on_the_first_request_returns_the_slot_to_the_old_task():
    world = start_update(READY, READY)
    world.pass_time(1)
    world.report("t2", TaskState.FAILED, exit_code=1)
    world.pass_time(120)
    assert world.update_state() is UpdateState.PAUSED and world.by_slot() == {1: ["t1"]}
