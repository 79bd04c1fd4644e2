"""Tests images that are in no registry, while nodes prune images, leaders die, and machines are lost."""

from __future__ import annotations

import pytest
import trio

from swarm.model.ids import RevisionNumber
from swarm.plan.images.needs import IMAGE_DELETION_SETTLE_S
from swarm.testing.sim.images import build_image, make_sharing_executors
from swarm.testing.world import World
from swarm.wire.messages.control import RollbackService
from swarm.wire.messages.images import PruneAllImages
from tests.sim.plants.images import DELETED_S, check_image_replicas, deploy, prune_images_under_faults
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


def test_prune_all_removes_user_builds_but_keeps_rollback_images() -> None:
    assert_no_violations("1", prune_all_then_roll_back)
