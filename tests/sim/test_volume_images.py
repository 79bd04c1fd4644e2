"""Tests that a volume's service is stopped for a move only when the target has its image."""

from __future__ import annotations

import pytest
import trio

from swarm.executors.base import ExecutorError
from swarm.model.states import Availability
from swarm.plan.progress.drain import compute_drain_progress
from swarm.testing.sim.images import EngineHooks
from swarm.testing.world import World, run_world
from swarm.wire.messages.volumes import MoveVolume, SetVolumeReplication
from tests.sim.scenario_helpers import change_node
from tests.sim.test_volumes import find_writer, start_database


def get_other_worker(name: str) -> str:
    return "w2" if name == "w1" else "w1"


@pytest.mark.parametrize("is_drain", [True, False])
def test_failed_pull_holds_the_move_until_the_registry_is_back(is_drain: bool) -> None:
    async def story(world: World) -> None:
        hooks = EngineHooks()
        volumes = await start_database(world, hooks=hooks)
        (writer,) = volumes.rules.list_writers()
        source, hooks.registry.error = find_writer(volumes), ExecutorError
        if is_drain:
            await change_node(world, source, availability=Availability.DRAIN)
        else:
            await world.ask("m1", MoveVolume("data", get_other_worker(source)))
        await trio.sleep(30)
        await world.crash("m1")
        world.start("m1")
        await trio.sleep(60)
        assert writer.task.is_running
        assert (
            "toomanyrequests" in compute_drain_progress(world.checkers.store, writer.task.workload.node_id).blocked[0]
        )
        hooks.registry.error = None
        await trio.sleep(60)
        assert find_writer(volumes) != source

    assert run_world("held", story).violations == []


def test_slow_pull_does_not_fall_into_the_downtime() -> None:
    async def story(world: World) -> None:
        hooks = EngineHooks()
        volumes = await start_database(world, hooks=hooks)
        source, hooks.registry.pull_s = find_writer(volumes), 60
        await change_node(world, source, availability=Availability.DRAIN)
        down_s = 0
        for _ in range(100):
            await trio.sleep(1)
            down_s += not volumes.rules.list_writers()
        assert find_writer(volumes) != source
        assert down_s < 15

    assert run_world("slow", story).violations == []


def test_node_with_a_copy_gets_the_image_and_gets_it_again_after_a_prune() -> None:
    async def story(world: World) -> None:
        hooks = EngineHooks()
        volumes = await start_database(world, hooks=hooks)
        on_holder = get_other_worker(find_writer(volumes)), "db"
        await world.ask("m1", SetVolumeReplication("data", count=1, every_s=3600))
        await trio.sleep(30)
        hooks.registry.pulled.remove(on_holder)
        await trio.sleep(600)
        assert on_holder in hooks.registry.pulled

    assert run_world("copy", story).violations == []
