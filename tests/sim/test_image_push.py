"""Tests that a pushed image reaches a node that restarts during the transfer."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.images.images import REPLICA_CHECK_INTERVAL_S
from swarm.model.users import UserRole
from swarm.testing.sim.images import SharingExecutor, SimImageMover
from swarm.testing.sim.machine import simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.image_uploads import CompleteUpload
from swarm.wire.messages.images import RemoveImages, SpreadImage
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_image_uploads import DIGEST, IMAGE, TIMEOUT_S
from tests.sim.test_reply_canaries import ask_as_admin, log_in


async def fetch_forever(*_: object) -> None:
    await trio.sleep_forever()


@pytest.mark.parametrize("is_removed", [False, True])
def test_restarted_node_resumes_a_push_unless_the_image_was_removed(is_removed, monkeypatch):
    async def scenario(world: World) -> None:
        world.executors = lambda machine: (*simulated_executors(machine), SharingExecutor(machine, world))
        await world.boot(managers=3, workers=1)
        await world.converge(within_s=30, stays_s=1)
        async with log_in(world, UserRole.ADMIN) as admin, admin.ref("uploads").stream(IMAGE) as tickets:
            await admin.ref("uploads").ask(CompleteUpload((await tickets.receive()).upload_id), timeout_s=TIMEOUT_S)
        with monkeypatch.context() as patch:
            patch.setattr(SimImageMover, "_fetch_image", fetch_forever)
            await ask_as_admin(world, SpreadImage(DIGEST, ("w1",)))
            await trio.sleep(REPLICA_CHECK_INTERVAL_S)
            await world.crash("w1")
        assert not world.nodes["w1"].machine.images
        if is_removed:
            await ask_as_admin(world, RemoveImages((DIGEST,)))
        world.start("w1")
        await trio.sleep(30)
        assert list(world.nodes["w1"].machine.images) == ([] if is_removed else [DIGEST])

    assert_no_violations("1", scenario)
