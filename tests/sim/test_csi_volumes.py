"""Tests that a single-node CSI volume is attached to one node at a time under all faults."""

from __future__ import annotations

from functools import partial

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Exit
from swarm.model.ids import Instant
from swarm.model.specs import CsiVolumeSpec
from swarm.model.states import Availability, CsiClaimPhase
from swarm.plan.volumes.csi.steps import advance_csi_volume
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from tests.sim.csi_storage import DRIVER
from tests.sim.plants.drivers import SingleVolumeStorage, make_database_spec, one_disk
from tests.sim.scenario_helpers import assert_no_violations, change_node


@pytest.mark.parametrize(("deployment", "for_s"), [("combined", 120), ("split", 60), ("node-local", 40)])
def test_disk_is_never_attached_twice_and_its_task_eventually_runs(deployment: str, for_s: float) -> None:
    assert_no_violations(f"disk {deployment}", partial(one_disk, for_s=for_s, deployment=deployment))


def test_failing_task_is_restarted_without_any_plugin_call() -> None:
    async def story(world: World) -> None:
        storage = SingleVolumeStorage(world)
        storage.is_calm = True
        await world.boot(1, 1)
        await world.ask("m1", CreateCsiVolume(CsiVolumeSpec("data", DRIVER)))
        await world.ask("m1", CreateService(make_database_spec("1", "data")))
        await world.converge(60, stays_s=1)
        calls, ((disk, (machine,)),) = storage.calls, storage.attached.items()
        for _ in range(3):
            (task,) = storage.tasks_using(machine, disk)
            task.schedule_exit(trio.current_time(), Exit(1))
            await trio.sleep(15)
        assert storage.tasks_using(machine, disk) and storage.calls == calls

    assert_no_violations("restart", story)


@pytest.mark.parametrize("is_stale", [False, True], ids=["no record", "record from before the start"])
def test_daemon_that_lost_its_task_record_keeps_the_volume_mounted(is_stale: bool) -> None:
    async def story(world: World) -> None:
        storage = SingleVolumeStorage(world)
        storage.is_calm = True
        await world.boot(1, 1)
        await change_node(world, "m1", availability=Availability.DRAIN)
        await world.ask("m1", CreateCsiVolume(CsiVolumeSpec("data", DRIVER)))
        await world.ask("m1", CreateService(make_database_spec("1", "data")))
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

    assert_no_violations("lost record", story)


def test_task_arriving_during_release_gets_the_volume() -> None:
    """Regression test for a deadlock: the node kept the volume mounted for the task, and the task waited for the release."""

    async def story(world: World) -> None:
        SingleVolumeStorage(world).is_calm = True
        await world.boot(1, 0)
        await world.ask("m1", CreateCsiVolume(CsiVolumeSpec("data", DRIVER)))
        await world.ask("m1", CreateService(make_database_spec("1", "data")))
        await world.converge(60, stays_s=1)
        volume = world.checkers.store.volumes.of_drivers.get_by_name("data")
        releasing = evolve(volume, claims=(evolve(volume.claims[0], step=CsiClaimPhase.RELEASING),))
        after = advance_csi_volume(world.checkers.store, releasing, Instant(0.0), world.entropy)
        assert [claim.step for claim in after.claims] == [CsiClaimPhase.ATTACHED]

    assert_no_violations("late task", story)
