"""Tests when the alert `tasks-failing` fires and is resolved."""

from __future__ import annotations

from collections.abc import Callable
from itertools import accumulate
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Advance
from swarm.model.health import FailedProbe
from swarm.model.ids import Instant
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ClusterSettings, ResourceRequirements, Resources, RestartPolicy, ServiceSpec
from swarm.model.states import NodeState, TaskState
from swarm.plan.alerts.planner import AlertsPlanner
from swarm.plan.conditions import failures
from swarm.plan.conditions.catalog import evaluate_alert
from swarm.plan.conditions.failures import Failure, is_failing_for_memory, list_rounds, select_series
from swarm.plan.failures.events import describe_failure
from swarm.plan.failures.retention import build_record_transaction, should_record
from swarm.plan.services.in_place_restart import plan_in_place_restart
from tests.plan.world import World, planners, spec

HOUR = 3600
KILLED = {"exit_code": 137, "is_out_of_memory": True}


def in_stack(declared: ServiceSpec) -> ServiceSpec:
    return evolve(declared, labels={STACK_LABEL: "shop"})


def make_world(replicas: int = 2, history: int = 5, **task: Any) -> World:
    """Return a cluster whose services `web` and `db` have run for an hour. Node `c` has no tasks."""
    world = World("a b", settings=ClusterSettings(task_history_limit=history), all=[*planners(), AlertsPlanner()])
    world.create(in_stack(spec(replicas=replicas, **task)))
    world.create(in_stack(spec("db")))
    world.run()
    world.add_node("c")
    world.full.add("c")
    world.pass_time(HOUR)
    return world


def crash(world: World, times: int = 1, every_s: float = 0, count: int = 1, **status: Any) -> None:
    """Wait, then fail the first `count` slots of `web` and record that as the leader does. Repeat that `times` times."""
    for _ in range(times):
        world.pass_time(every_s)
        for task in [it for it in world.running() if it.slot <= count]:
            world.report(task.id, TaskState.FAILED, **{"exit_code": 3, "error": "hunter2", **status})
            if should_record(world.store, record := describe_failure(world.store, world.task(task.id))):
                world.commit(*build_record_transaction(world.store, evolve(record, output=("hunter2",))))
        world.run()


def list_states(world: World) -> list[bool]:
    """Return for each alert `tasks-failing` whether it is still firing."""
    return [it.is_firing for it in world.store.alerts.all() if it.kind == "tasks-failing"]


@pytest.mark.parametrize("history", [0, 5])
@pytest.mark.parametrize(("every_s", "quiet_s"), [(85, 600), (300, 1800), (1200, HOUR), (3500, HOUR)])
def test_leak_raises_one_alert_at_the_third_kill(every_s: int, quiet_s: int, history: int) -> None:
    world = make_world(1, history)
    crash(world, 2, every_s, **KILLED)
    assert list_states(world) == []
    crash(world, 1, every_s, **KILLED)
    assert list_states(world) == [True]
    crash(world, 30, every_s, **KILLED)
    world.pass_time(quiet_s - 1)
    assert list_states(world) == [True]
    world.pass_time(125)
    crash(world, **KILLED)
    assert list_states(world) == [False]


@pytest.mark.parametrize(
    ("limit_bytes", "status", "cause"),
    [
        (16 << 20, KILLED, "; the last task ran out of memory (its limit is 16 MiB)"),
        (0, KILLED, "; the last task ran out of memory (it has no limit)"),
        (16 << 20, {"exit_code": 137}, "; the last task exited with code 137"),
        (0, {"exit_code": 0, "failed_probe": FailedProbe("hunter2")}, "; the last task failed its health check"),
        (0, {"exit_code": None}, ""),
    ],
)
def test_alert_says_how_often_and_why_without_the_output(limit_bytes: int, status: dict[str, Any], cause: str) -> None:
    world = make_world(resources=ResourceRequirements(limits=Resources(memory_bytes=limit_bytes)))
    crash(world, 3, 120, **status)
    (alert,) = world.store.alerts.all()
    assert alert.text == f"service web keeps failing: 3 failures in 4 minutes{cause}"
    assert is_failing_for_memory(world.store, world.service(), world.now) == (status is KILLED)


def test_one_burst_of_failures_is_no_repetition_but_three_are() -> None:
    world = make_world(20)
    crash(world, 5, 6, count=19)
    world.pass_time(600)
    assert list_states(world) == []
    crash(world, 2, 600, count=19)
    assert list_states(world) == [True]


def test_crash_loop_of_one_replica_is_reported_although_older_records_fill_the_store() -> None:
    world = make_world(restart=RestartPolicy(delay_s=4))
    crash(world, 20, 2 * HOUR)
    world.pass_time(2 * HOUR)
    crash(world, 60, 6)
    assert list_states(world) == [True]


def deploy_db(world: World) -> None:
    world.declare(in_stack(spec("db", version=str(world.now))))


def reboot_node(world: World) -> None:
    name = lose_node(world)
    world.pass_time(60)
    world.set_node(name, state=NodeState.READY)


def break_db(world: World) -> None:
    world.broken.add("broken")
    if world.service("db").revision == 1:
        world.declare(in_stack(spec("db", version="broken")))


def lose_node(world: World) -> str:
    """Lose another node without tasks each time, as in a rolling reboot."""
    world.add_node(name := f"c{len(world.store.nodes())}")
    world.full.add(name)
    world.pass_time(2 * failures.SETTLE_S)
    world.set_node(name, state=NodeState.DOWN)
    return name


@pytest.mark.parametrize("disturb", [deploy_db, reboot_node, break_db, lose_node])
@pytest.mark.parametrize("status", [{}, KILLED])
def test_disturbance_explains_all_failures_but_kills(disturb: Callable[[World], None], status: dict[str, Any]) -> None:
    world = make_world()
    for _ in range(4):
        disturb(world)
        crash(world, 3, 10, **status)
        world.pass_time(300)
    assert list_states(world) == ([True] if status else [])


def test_node_that_stays_down_does_not_silence_the_alert() -> None:
    world = make_world()
    lose_node(world)
    crash(world, 7, 120)
    assert list_states(world) == []
    crash(world, 3, 120)
    assert list_states(world) == [True]


def test_service_that_stays_down_does_not_silence_the_rest_of_its_stack() -> None:
    world = make_world()
    world.broken.add("broken")
    world.create(in_stack(spec("mailer", version="broken")))
    world.pass_time(1000)
    crash(world, times=4, every_s=400, exit_code=1)
    assert world.store.alerts.get_firing("tasks-failing", world.service().id)


def test_brief_losses_of_another_node_do_not_erase_earlier_failures() -> None:
    world = make_world()
    for _ in range(3):
        crash(world, times=2, every_s=600, exit_code=1)
        for state in (NodeState.DOWN, NodeState.READY):
            world.set_node("c", state=state)
            world.pass_time(5)
    assert world.store.alerts.get_firing("tasks-failing", world.service().id)


def test_alert_outlasts_scaling_a_reboot_and_a_new_leader_but_not_an_update() -> None:
    world = make_world()
    crash(world, 3, 1200)
    for change in (lambda it: it.scale(3), reboot_node, deploy_db, World.new_leader):
        change(world)
        world.pass_time(200)
    assert list_states(world) == [True]
    world.declare(in_stack(spec(replicas=3, version="2")))
    world.pass_time(61)
    assert list_states(world) == [False]


@pytest.mark.parametrize("skew_s", [0, 10 * HOUR])
def test_restarts_in_place_count(skew_s: int) -> None:
    world = make_world()
    for _ in range(3):
        world.pass_time(120)
        task, at = world.running()[0], Instant(world.now + skew_s)
        ended = evolve(task, status=evolve(task.status, state=TaskState.FAILED, at=at))
        restarts = plan_in_place_restart(ended, world.service().spec, ())
        status = evolve(task.status, at=at, applied_at=world.now, in_place_restarts=restarts)
        world.commit(Advance(task.id, status=status))
    world.run()
    assert world.store.alerts.get_firing("tasks-failing", task.service_id)
    assert "3 failures in 4 minutes" in evaluate_alert(world.store, "tasks-failing", task.service_id, world.now).text
    assert not hasattr(evaluate_alert(world.store, "tasks-failing", task.service_id, world.now + 721), "text")


@given(st.lists(st.integers(0, 2 * HOUR), max_size=12), st.integers(0, 2 * HOUR))
def test_series_is_the_latest_failures_and_never_resumes(gaps: list[int], quiet_s: int) -> None:
    history = [Failure(Instant(at)) for at in accumulate(gaps)]
    now = Instant(sum(gaps) + quiet_s)
    series = list(select_series(history, now))
    assert series == history[len(history) - len(series) :]
    assert len(list_rounds(series)) <= 1 + (series[-1].at - series[0].at if series else 0) / failures.ROUND_S
    if quiet_s <= failures.QUIET_MIN_S:
        assert bool(series) == bool(history)
    assert not series or quiet_s <= failures.SERIES_GAP_MAX_S
    assert select_series([*history, Failure(now)], now) == [*series, Failure(now)]
