"""Tests images that are in no registry, while nodes prune images, leaders die, and machines are lost."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.description import DESCRIPTION_REFRESH_INTERVAL_S
from swarm.actors.images.node_images import NodeImages
from swarm.model.ids import RevisionNumber
from swarm.model.specs import PulledImage
from swarm.model.states import UpdateState
from swarm.plan.images.needs import IMAGE_DELETION_SETTLE_S
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.images import build_image, make_sharing_executors
from swarm.testing.world import World
from swarm.wire.messages.control import GetService, RollbackService, UpdateService
from swarm.wire.messages.images import ImageInstructions, ListImages, PruneAllImages, PruneImages, RemoveImages
from tests.sim.plants.images import DELETED_S, check_image_replicas, deploy, make_spec, prune_images_under_faults
from tests.sim.scenario_helpers import assert_no_violations


@pytest.mark.parametrize("seed", ["1"])
def test_images_needed_for_rollback_survive_pruning_and_node_loss(seed: str) -> None:
    assert_no_violations(seed, prune_images_under_faults)


async def prune_all_then_roll_back(world: World) -> None:
    """Delete all unused images from every engine, as `docker image prune --all` does, then roll back to an old build."""
    world.executors = make_sharing_executors(world)
    await world.boot(managers=3, workers=1)
    await world.converge(within_s=30, stays_s=1)
    for number in range(1, 4):
        await deploy(world, number)
        await world.converge(within_s=60, stays_s=1)
    for node in world.nodes.values():
        build_image(node.machine, "mine", "sha256:mine")
    await trio.sleep(IMAGE_DELETION_SETTLE_S)
    planned = await world.ask("m2", PruneAllImages(plan_only=True), to="images")
    assert {image.name for image in planned.images if image.digest == "sha256:mine"} == {"mine:latest"}
    assert not planned.silent and all("sha256:mine" in node.machine.images for node in world.nodes.values())
    await world.ask("m2", PruneAllImages(), to="images")
    await trio.sleep(DELETED_S)
    assert not any("sha256:mine" in node.machine.images for node in world.nodes.values())
    check_image_replicas(world, "after a clean-up of everything")
    await world.ask("m2", RollbackService("web", to_revision=RevisionNumber(1)))
    await world.converge(within_s=120)


async def update_to_missing_image(world: World) -> None:
    """Update to an image that no node has, lose the leader meanwhile, and then update to a real build."""
    world.executors = make_sharing_executors(world)
    await world.boot(managers=3, workers=0)
    await world.converge(within_s=30, stays_s=1)
    service, store = await deploy(world, 1), world.checkers.store
    await world.converge(within_s=60, stays_s=1)
    running = {task.id for task in store.tasks() if task.is_up}
    known = (await world.ask("m2", GetService("web"))).service
    await world.ask("m2", UpdateService(known.id, known.version, make_spec("sha256:" + "f" * 64)))
    assert world.leader is not None
    leader = world.leader.name
    await world.crash(leader)
    world.start(leader)
    await trio.sleep(30)
    assert {task.id for task in store.tasks() if task.is_up} == running
    status = (await world.ask("m2", GetService(service.id))).service.update_status
    assert status is not None and status.state is UpdateState.PAUSED and "no node has image" in status.message
    await deploy(world, 2)
    await world.converge(within_s=60, stays_s=1)


def test_update_to_a_missing_image_stops_no_task() -> None:
    assert_no_violations("1", update_to_missing_image)


def test_prune_all_removes_user_builds_but_keeps_rollback_images() -> None:
    assert_no_violations("1", prune_all_then_roll_back)


def test_pulled_images_are_listed_pruned_and_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    pulled, orders = PulledImage("sha256:" + "d" * 64, "registry.example/web:1", 5), []

    async def record_order(_: NodeImages, order: object) -> None:
        orders.append(order)

    monkeypatch.setattr(NodeImages, "described", lambda _, base: evolve(base, pulled_images=(pulled,)))
    monkeypatch.setattr(NodeImages, "_execute_instructions", record_order)

    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
        await world.boot(managers=1, workers=0)
        await world.converge(within_s=30, stays_s=5)
        await trio.sleep(DESCRIPTION_REFRESH_INTERVAL_S)  # The patched description requests no refresh.
        [view] = await world.ask("m1", ListImages(), to="images")
        assert (view.name, view.nodes, view.is_pulled) == (pulled.name, ("m1",), True)
        for request in (PruneImages(plan_only=True), PruneImages(), RemoveImages((pulled.name,))):
            assert [image.digest for image in await world.ask("m1", request, to="images")] == [pulled.digest]
        await trio.sleep(1)
        assert orders == [ImageInstructions(clean_pulled=True), ImageInstructions(forget_pulled=(pulled.digest,))]

    assert_no_violations("1", story)


async def give_up_old_versions(world: World) -> None:
    """Prune all but the previous version, and then try the rollbacks."""
    world.executors = make_sharing_executors(world)
    await world.boot(managers=3, workers=0)
    await world.converge(within_s=30, stays_s=1)
    for number in range(1, 5):
        await deploy(world, number)
        await world.converge(within_s=60, stays_s=1)

    def list_builds() -> set[int]:
        return {int(digest.partition(":")[2]) for node in world.nodes.values() for digest in node.machine.images}

    planned = await world.ask("m2", PruneImages(plan_only=True, keep=1), to="images")
    await trio.sleep(DELETED_S)
    assert len(planned) == 2 * 3 and list_builds() == {1, 2, 3, 4}
    world.checkers.has_pruned_rollbacks = True
    assert await world.ask("m2", PruneImages(keep=1), to="images") == planned
    await trio.sleep(2 * IMAGE_DELETION_SETTLE_S)
    assert list_builds() == {3, 4}
    running = {task.id for task in world.checkers.store.tasks() if task.is_up}
    with pytest.raises(SwarmError, match="no node has image"):
        await world.ask("m2", RollbackService("web", to_revision=RevisionNumber(2)))
    assert {task.id for task in world.checkers.store.tasks() if task.is_up} == running
    await world.ask("m2", RollbackService("web"))
    await world.converge(within_s=120)


def test_pruned_version_stays_gone_and_its_rollback_is_refused() -> None:
    assert_no_violations("1", give_up_old_versions)
