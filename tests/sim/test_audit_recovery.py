"""Tests the audit log when the cluster recovers from a failure."""

from __future__ import annotations

import pytest
import trio

from swarm.model.states import Role
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import GetToken
from tests.actors.engine_api.clients import docker
from tests.sim.test_audit import read_log, set_version, summarize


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


@pytest.mark.parametrize("way", ["flag", "flag, older manager", "api"])
def test_forced_new_cluster_is_recorded_once(way: str) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await trio.sleep(3)
        if "older" in way:
            await set_version(world, 7)
        await world.crash("m2")
        await trio.sleep(10)
        if way == "api":
            async with docker(world, "m1") as client:
                await client.post("/swarm/init", {"ForceNewCluster": True, "ListenAddr": "m1:4242"})
        else:
            await world.crash("m1")
            world.start("m1", force_new_cluster=True)
        await trio.sleep(15)
        await world.crash("m1")
        world.start("m1")
        await trio.sleep(10)
        records = await read_log(world, action="cluster.force-new")
        assert set(summarize(records)) == {"m1 cluster.force-new node/m1 allowed"}
        requests = ["Docker's API on the local socket"] if way == "api" else []
        assert sorted(record.source for record in records) == [*requests, "the daemon"]

    assert run_world("forced", story).violations == []


def test_restore_is_recorded_in_the_restored_log() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await trio.sleep(3)
        await set_version(world, 7)  # the restore removes this manager
        backup = await world.backup("m1")
        for name in ("m1", "m2"):
            await world.crash(name)
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await world.nodes["m1"].ready.wait()
        assert summarize(await read_log(world, action="cluster.restore")) == ["m1 cluster.restore node/m1 ok"]

    assert run_world("restored", story).violations == []
