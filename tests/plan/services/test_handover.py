"""Tests that a drain stops an at-most-one container only for a prepared successor, and never lets both run."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import Availability, TaskState
from tests.plan.volumes.world import World, database


def make_spec(image: str = "1") -> ServiceSpec:
    spec = database()
    return evolve(spec, task=evolve(spec.task, runtime=ContainerSpec(image)), at_most_one=True)


def start_service() -> World:
    world = World("a")
    world.create(make_spec())
    world.run()
    world.add_node("b")
    world.add_node("c")
    return world


def test_task_keeps_running_until_another_node_has_its_image() -> None:
    world = start_service()
    (old,) = world.running("db")
    world.refused = {"1"}
    world.set_node("a", availability=Availability.DRAIN)
    world.pass_time(60)
    assert world.task(old.id).is_up
    world.refused.clear()
    world.pass_time(600)
    (new,) = world.running("db")
    assert new.node_id != "a"


ACTIONS = ("drain", "drain", "force", "activate", "registry", "update", "crash", "leader", "step", "wait")


@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.sampled_from("aabc")), max_size=25))
def test_slot_never_has_two_tasks_that_may_run_and_ends_with_one(steps: list[tuple[str, str]]) -> None:
    world = start_service()
    for action, node in [("drain", "a"), *steps]:
        match action:
            case "drain" | "force":
                world.set_node(node, availability=Availability.DRAIN, stops_stuck=action == "force")
            case "activate":
                world.set_node(node, availability=Availability.ACTIVE)
            case "registry":
                world.refused ^= {"1"}
            case "update":
                world.declare(make_spec("1" if node == "a" else node))
            case "crash":
                for task in world.running("db"):
                    world.report(task.id, TaskState.FAILED)
            case "leader":
                world.new_leader()
            case "step":
                world.agents()
            case _:
                world.pass_time(5)
        world.settle()
        unfinished = [task for task in world.tasks("db") if not task.status.state.is_terminal]
        assert sum(TaskState.RUNNING in (task.desired, task.status.state) for task in unfinished) <= 1
    world.refused.clear()
    for node in "abc":
        world.set_node(node, availability=Availability.ACTIVE)
    world.pass_time(600)
    assert [task.is_up for task in world.live("db")] == [True]
