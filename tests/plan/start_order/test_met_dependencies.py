"""Tests that a `started` dependency orders a start, and never keeps a service down once it was met."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve

from swarm.model.specs import ClusterSettings, Dependency, Global, Replicated, ReplicatedJob, RestartPolicy, ServiceMode
from swarm.model.states import Availability, NodeState, RestartCondition, TaskState
from swarm.plan.start_order.waits import RECOVERY_WAIT_AFTER_CRASH_S, RECOVERY_WAIT_S
from tests.plan.start_order.test_order import COMPLETED, HEALTHY, list_wait_reasons, spec_with_dependencies
from tests.plan.world import World, list_remaining_changes, spec

ON_FAILURE = RestartPolicy(RestartCondition.ON_FAILURE)


def make_world(mode: ServiceMode) -> World:
    """Return a world without task history in which `web` has started after `db`."""
    world = World("a b c", settings=ClusterSettings(task_history_limit=1))
    world.create(spec("db", version="db", mode=mode, restart=ON_FAILURE))
    world.create(spec_with_dependencies("web", "db"))
    world.pass_time(1000)
    assert len(world.running()) == 1
    return world


def complete_db(world: World) -> None:
    for task in world.running("db"):
        world.report(task.id, TaskState.COMPLETE)


def complete_db_and_remove_its_node(world: World) -> None:
    node = world.running("db")[0].node_id
    complete_db(world)
    world.run()
    world.remove_node(node)


def fail_db_for_good(world: World) -> None:
    world.declare(spec("db", version="db", mode=world.service("db").spec.mode, restart=RestartPolicy(max_attempts=1)))
    crash_loop_db(world)


def crash_loop_db(world: World) -> None:
    world.broken.add("db")
    for task in world.running("db"):
        world.report(task.id, TaskState.FAILED)


def stop_db(world: World) -> None:
    if isinstance(world.service("db").spec.mode, Replicated):
        world.scale(0, "db")
    else:
        world.remove("db")


def crash_web(world: World) -> None:
    world.report(world.running()[0].id, TaskState.FAILED)


def reboot_web(world: World) -> None:
    world.report(world.running()[0].id, TaskState.SHUTDOWN)


def drain_web(world: World) -> None:
    world.set_node(world.running()[0].node_id, availability=Availability.DRAIN)


def crash_web_under_a_new_leader(world: World) -> None:
    crash_web(world)
    world.run()
    world.new_leader()


@pytest.mark.parametrize("mode", [Replicated(), Global()])
@pytest.mark.parametrize("end_web", [crash_web, reboot_web, drain_web, crash_web_under_a_new_leader])
@pytest.mark.parametrize(
    "end_db", [complete_db, complete_db_and_remove_its_node, fail_db_for_good, crash_loop_db, stop_db]
)
def test_met_dependency_does_not_keep_a_service_down(
    end_db: Callable[[World], None], end_web: Callable[[World], None], mode: ServiceMode
) -> None:
    world = make_world(mode)
    end_db(world)
    world.pass_time(20)
    for _ in range(2):
        (old,) = world.running()
        end_web(world)
        world.pass_time(5)
        (new,) = world.running()
        assert new.id != old.id
        if world.store.node(old.node_id):
            world.set_node(old.node_id, availability=Availability.ACTIVE)
    world.run()
    assert list_remaining_changes(world) == []


@pytest.mark.parametrize("mode", [Replicated(), Global(), ReplicatedJob()])
@pytest.mark.parametrize("needed", [Dependency("seed"), Dependency("seed", HEALTHY)])
def test_completed_dependency_has_started(needed: Dependency, mode: ServiceMode) -> None:
    world = World("a b")
    world.finishing.add("seed")
    world.create(spec("seed", version="seed", mode=mode, restart=ON_FAILURE))
    world.run()
    world.create(spec_with_dependencies("web", needed))
    world.run()
    assert world.programs() == ["1"]
    world.declare(spec_with_dependencies("web", needed, version="2"))
    world.pass_time(10)
    assert world.programs() == ["2"]


@pytest.mark.parametrize(
    ("end", "wait_s"), [(TaskState.SHUTDOWN, RECOVERY_WAIT_S), (TaskState.FAILED, RECOVERY_WAIT_AFTER_CRASH_S)]
)
@pytest.mark.parametrize("does_return", [True, False])
@pytest.mark.parametrize("is_reported", [True, False])
def test_restart_waits_a_while_for_a_recovering_dependency(
    end: TaskState, wait_s: float, does_return: bool, is_reported: bool
) -> None:
    """After a power failure, the database's node may be slow to boot, or the database slow to recover."""
    world = make_world(Replicated())
    (db,), (web,) = world.running("db"), world.running()
    if is_reported:
        world.report(db.id, TaskState.SHUTDOWN)
        world.settle()
        world.place()
        world.silent.add(world.live("db")[0].node_id)
    else:
        world.set_node(db.node_id, state=NodeState.DISCONNECTED)
    world.full.update(world.silent)
    world.report(web.id, end)
    world.pass_time(wait_s - 1)
    assert list_wait_reasons(world) == ["db: 0 of 1 running"]
    if does_return:
        world.silent.clear()
        world.set_node(db.node_id, state=NodeState.READY)
    world.pass_time(5)
    assert len(world.running()) == 1


def test_met_dependency_of_a_completed_job_does_not_keep_a_service_down() -> None:
    world = World("a b")
    world.create(spec("db"))
    world.create(spec_with_dependencies("migrate", "db", mode=ReplicatedJob()))
    world.create(spec_with_dependencies("web", Dependency("migrate", COMPLETED)))
    world.run()
    world.scale(0, "db")
    crash_web(world)
    world.create(spec_with_dependencies("new", Dependency("migrate", COMPLETED)))
    world.pass_time(5)
    assert len(world.running()) == 1
    assert list_wait_reasons(world, "new") == ["db: 0 of 1 running"]


def test_dependency_that_was_never_met_still_holds_new_tasks() -> None:
    world = make_world(Replicated())
    world.declare(evolve(spec_with_dependencies("web", "db", "cache", version="2"), mode=Replicated(2)))
    world.pass_time(2 * RECOVERY_WAIT_S)
    assert world.programs() == ["1"]
    assert list_wait_reasons(world) == ["cache: there is no such service"]


def test_update_still_waits_for_a_dependency_that_is_down() -> None:
    world = make_world(Replicated())
    stop_db(world)
    world.declare(spec_with_dependencies("web", "db", version="2"))
    world.run()
    crash_web(world)
    world.pass_time(2 * RECOVERY_WAIT_S)
    assert world.programs() == ["1"]
