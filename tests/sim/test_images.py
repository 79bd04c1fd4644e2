"""Images that no registry has, while nodes clean up, leaders die and machines are lost."""

from __future__ import annotations

import pytest
import trio

from swarm.model.ids import RevisionNumber
from swarm.plan.images.needs import SETTLE_S
from swarm.testing.sim.images import build, sharing_images
from swarm.testing.world import World
from swarm.wire.messages.control import RollbackService
from swarm.wire.messages.images import PruneAllImages
from tests.sim.plants.images import DELETED_S, check, deploy, pruned_in_trouble
from tests.sim.scenario_helpers import holds


@pytest.mark.parametrize("seed", ["1"])
def test_no_clean_up_and_no_lost_machine_takes_what_a_rollback_needs(seed: str) -> None:
    holds(seed, pruned_in_trouble)


async def pruned_of_everything(world: World) -> None:
    """All engines delete what no container uses, as `docker image prune --all` does, then returns to an old build."""
    world.executors = sharing_images(world)
    await world.boot(managers=3, workers=1)
    await world.converge(within_s=30, stays_s=1)
    for number in range(1, 4):
        await deploy(world, number)
        await world.converge(within_s=60, stays_s=1)
    for node in world.nodes.values():
        build(node.machine, "mine", "sha256:mine")
    await trio.sleep(SETTLE_S)
    planned = await world.ask("m2", PruneAllImages(plan_only=True), to="images")
    assert {image.name for image in planned.images if image.digest == "sha256:mine"} == {"mine:latest"}
    assert not planned.silent and all("sha256:mine" in node.machine.images for node in world.nodes.values())
    await world.ask("m2", PruneAllImages(), to="images")
    await trio.sleep(DELETED_S)
    assert not any("sha256:mine" in node.machine.images for node in world.nodes.values())
    check(world, "after a clean-up of everything")
    await world.ask("m2", RollbackService("web", to_revision=RevisionNumber(1)))
    await world.converge(within_s=120)


def test_a_clean_up_of_everything_takes_what_people_built_and_nothing_that_a_rollback_needs() -> None:
    holds("1", pruned_of_everything)
