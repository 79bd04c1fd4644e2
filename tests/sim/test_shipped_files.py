"""Tests that a shipped directory reaches every task through crashes and a rollback."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.model.specs import ContainerSpec, Replicated
from swarm.model.stacks import StackDeclaration
from swarm.testing.sim.images import make_sharing_executors
from swarm.testing.world import World
from swarm.wire.messages.stacks import DeployStack, RollbackStack
from tests.plan.stacks.test_shipped_files import declare_shop
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name
from tests.sim.storm.features.containers import REGISTRY_IMAGE


def declare(content: bytes) -> StackDeclaration:
    declaration = declare_shop(content, services="web")
    (spec,) = declaration.services
    spec = evolve(spec, task=evolve(spec.task, runtime=ContainerSpec(REGISTRY_IMAGE)), mode=Replicated(3))
    return evolve(declaration, services=(spec,))


def test_shipped_directory_survives_crashes_and_rolls_back() -> None:
    async def expect(world: World, content: bytes) -> None:
        await trio.sleep(60)
        await world.converge(120)
        running = [
            task for node in world.nodes.values() for task in node.machine.tasks.tasks.values() if task.is_running
        ]
        assert [sorted(task.files.values()) for task in running] == [[b"key", content]] * 3

    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
        await world.boot(3, 1)
        await world.ask("m1", DeployStack(declare(b"one")), to="stacks")
        await expect(world, b"one")
        await world.ask("m1", DeployStack(declare(b"two")), to="stacks")
        await world.crash("w1", power=True)
        await world.crash(get_leader_name(world))
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await expect(world, b"two")
        await world.ask("m1", RollbackStack("shop"), to="stacks")
        await expect(world, b"one")

    assert_no_violations("shipped", story)


def test_node_rejects_files_that_are_larger_than_a_quota_has_counted() -> None:
    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
        await world.boot(1, 1)
        honest = declare(bytes(100_000))
        understated = evolve(honest, files=tuple(evolve(file, unpacked_bytes=50_000) for file in honest.files))
        await world.ask("m1", DeployStack(understated), to="stacks")
        await trio.sleep(20)
        tasks = list(world.checkers.store.tasks())
        assert not any(task.is_up for task in tasks)
        assert any("larger than its deploy has declared" in task.status.error for task in tasks)

    assert_no_violations("understated", story)
