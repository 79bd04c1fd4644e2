"""A disk that one node at a time may have, whatever fails."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.specs import DriverVolumeSpec
from swarm.model.states import Availability, ClaimStep
from swarm.plan.volumes.csi.steps import advanced
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.csi_volumes import CreateDriverVolume
from tests.sim.csi_storage import DRIVER
from tests.sim.plants.drivers import Storage, database, one_disk
from tests.sim.scenario_helpers import change_node, holds


@pytest.mark.parametrize("seed", ["1", "2"])
def test_no_two_nodes_ever_have_the_disk_and_its_task_runs_in_the_end(seed: str) -> None:
    holds(f"disk {seed}", partial(one_disk, for_s=120))


@pytest.mark.parametrize("is_stale", [False, True], ids=["no record", "record from before the start"])
def test_daemon_that_lost_its_task_record_does_not_unmount_under_the_task(is_stale: bool) -> None:
    async def story(world: World) -> None:
        storage = Storage(world)
        storage.is_calm = True
        await world.boot(1, 1)
        await change_node(world, "m1", availability=Availability.DRAIN)
        await world.ask("m1", CreateDriverVolume(DriverVolumeSpec("data", DRIVER)))
        await world.ask("m1", CreateService(database("1", "data")))
        record = world.nodes["w1"].machine.task_record
        while not record.tasks:
            await trio.sleep(0.001)
        earlier = dict(record.tasks) if is_stale else {}
        await world.converge(60, stays_s=1)
        await world.crash("w1")
        record.tasks = earlier
        world.network.block("w1", "m1")
        world.start("w1")
        await trio.sleep(5)
        assert storage.mounted["w1"]
        world.network.heal()
        await world.converge(60, stays_s=1)

    holds("lost record", story)


def test_task_that_arrives_as_the_release_begins_gets_the_volume() -> None:
    """The node kept the volume mounted for the task, and the task waited for the release: neither went on."""

    async def story(world: World) -> None:
        Storage(world).is_calm = True
        await world.boot(1, 0)
        await world.ask("m1", CreateDriverVolume(DriverVolumeSpec("data", DRIVER)))
        await world.ask("m1", CreateService(database("1", "data")))
        await world.converge(60, stays_s=1)
        volume = world.checkers.store.volumes.of_drivers.named("data")
        releasing = evolve(volume, claims=(evolve(volume.claims[0], step=ClaimStep.RELEASING),))
        after = advanced(world.checkers.store, releasing, Instant(0.0), world.entropy)
        assert [claim.step for claim in after.claims] == [ClaimStep.ATTACHED]

    holds("late task", story)
