"""Tests that `--plan` shows the result of the real planners without changing anything."""

from __future__ import annotations

from swarm.model.ids import NodeId
from swarm.model.specs import Global, Placement, Replicated, ReplicatedJob, ServiceMode, UpdateConfig
from swarm.model.states import Availability, UpdateOrder, UpdateState
from swarm.plan.what_if.service_preview import PREVIEW_UPDATE_STEPS_MAX, PlannedStep, preview_service_change
from tests.plan.world import CountingIds, World, preview, spec


def world_with_running_service(replicas: int = 4) -> World:
    world = World("a b c")
    world.create(spec(replicas=replicas))
    world.run()
    return world


def preview_steps(
    world: World, replicas: int = 4, name: str = "web", mode: ServiceMode | None = None, **fields: object
) -> list[PlannedStep]:
    before = world.store.version
    steps = preview(world.store, spec(name, replicas, mode=mode, **fields), world.now, CountingIds("p"))  # type: ignore[arg-type]
    assert world.store.version == before
    return steps


def verbs(steps: list[PlannedStep]) -> list[str]:
    return [step.verb for step in steps]


def test_plan_shows_scaling_up_and_down() -> None:
    assert verbs(preview_steps(world_with_running_service(2), 4)) == ["keep", "keep", "start", "start"]
    steps = preview_steps(world_with_running_service(4), 2)
    assert verbs(steps) == ["keep", "keep", "stop", "stop"]
    assert "scaled down to 2" in steps[-1].text


def test_plan_shows_new_and_unplaceable_services() -> None:
    world = world_with_running_service(1)
    steps = preview_steps(world, 2, "new")
    assert verbs(steps) == ["start", "start"] and all(step.node_name for step in steps)
    steps = preview_steps(world, 1, "new", placement=Placement(constraints=("node.hostname == nowhere",)))
    assert steps[0].node_id == "" and "constraints not met" in steps[0].text


def test_plan_for_an_update_replaces_every_slot() -> None:
    for order in UpdateOrder:
        steps = preview_steps(
            world_with_running_service(3), 3, version="2", update=UpdateConfig(delay_s=600, order=order)
        )
        assert {step.slot for step in steps} == {1, 2, 3}
        assert "keep" not in verbs(steps)


def test_new_secret_version_replaces_the_tasks_that_use_it() -> None:
    world = world_with_running_service(3)
    old, new = world.write_secret(), world.write_secret()
    world.declare(spec(replicas=3, files=(old,)))
    world.pass_time(60)
    assert verbs(preview_steps(world, 3, files=(old,))) == ["keep"] * 3
    assert "keep" not in verbs(preview_steps(world, 3, files=(new,)))
    assert verbs(preview_steps(world, 1, "other", files=(new,))) == ["start"]


def test_a_move_names_both_nodes() -> None:
    world = world_with_running_service(1)
    steps = preview_steps(world, 1, placement=Placement(constraints=("node.hostname == c",)))
    assert [(step.verb, step.node_name) for step in steps] == [("move", "c")]
    assert "from node a" in steps[0].text


def test_plan_covers_global_services_and_jobs() -> None:
    world = world_with_running_service(1)
    world.set_node("b", availability=Availability.DRAIN)
    assert [step.node_id for step in preview_steps(world, 0, "g", mode=Global())] == ["a", "c"]
    assert len(preview_steps(world, 0, "j", mode=ReplicatedJob(2, 10))) == 2


def test_plan_for_a_new_update_ignores_an_earlier_pause() -> None:
    world = world_with_running_service(3)
    world.broken = {"2"}
    world.declare(spec(replicas=3, version="2"))
    world.pass_time(60)
    assert world.update_state() is UpdateState.PAUSED
    steps = preview_steps(world, 3, version="3")
    assert {step.slot for step in steps if step.verb != "stop"} == {1, 2, 3} and "keep" not in verbs(steps)


def test_plan_for_scaling_a_large_service_keeps_its_update_paused() -> None:
    """Regression test: a large update is simulated in fewer steps, and that was mistaken for a change to the update,
    which must stay paused.
    """
    world = world_with_running_service(PREVIEW_UPDATE_STEPS_MAX + 1)
    world.broken = {"2"}
    world.declare(spec(replicas=PREVIEW_UPDATE_STEPS_MAX + 1, version="2"))
    world.run()
    assert world.update_state() is UpdateState.PAUSED
    steps = preview_steps(world, PREVIEW_UPDATE_STEPS_MAX + 2, version="2")
    assert verbs(steps).count("keep") == PREVIEW_UPDATE_STEPS_MAX + 1 and verbs(steps).count("start") == 1


def test_large_update_is_simulated_in_few_steps() -> None:
    world = World("a b")
    world.create(spec(replicas=300))
    world.run()
    steps = preview_steps(world, 300, version="2", update=UpdateConfig(parallelism=1, delay_s=10))
    assert len({step.slot for step in steps}) == 300


def test_large_plan_is_computed_in_small_slices() -> None:
    """The leader must serve other requests between slices, or it would lose its followers."""
    world = world_with_running_service(2000)
    slices = preview_service_change(
        world.store.dump(), world.store.version, spec(replicas=5000), world.now, CountingIds("p")
    )
    assert sum(1 for _ in slices) > 2000 // 500 + 3000 // 250 + 3000 // 1000 + 3000 // 500 + 5000 // 500


def test_plan_matches_the_actual_placement() -> None:
    world = world_with_running_service(3)
    world.set_node("c", availability=Availability.PAUSE)
    steps = preview_steps(world, 5)
    world.declare(spec(replicas=5))
    world.run()
    happened = {task.slot: task.node_id for task in world.running()}
    assert {step.slot: step.node_id for step in steps} == happened
    assert isinstance(world.service().spec.mode, Replicated)
    assert NodeId("c") in happened.values()
