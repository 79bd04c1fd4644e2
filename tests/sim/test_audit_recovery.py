"""The audit log when the cluster recovers from a failure."""

from __future__ import annotations

import pytest
import trio

from swarm.model.states import Role
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import GetToken
from tests.sim.test_audit import read_log, summarize


@pytest.mark.parametrize("managers", [1, 2])
def test_record_is_stored_once_after_a_full_disk(managers: int) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=managers, workers=0)
        await trio.sleep(3)
        machine = world.nodes[f"m{managers}"].machine
        machine.fill_disk(full=True)
        await world.ask("m1", GetToken(Role.WORKER))
        await trio.sleep(60)
        machine.fill_disk(full=False)
        await trio.sleep(30)
        records = await read_log(world, action="token", since=machine.clock.now() - 93)
        assert summarize(records) == ["m1 token.read token/worker allowed"]

    assert run_world("full disk", story).violations == []
