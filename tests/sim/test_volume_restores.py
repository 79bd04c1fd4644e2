"""Tests restores of volumes in a simulated cluster, whose checker verifies the data that each task starts on."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest
import trio

from swarm.model.backups.operations import OperationPhase
from swarm.model.states import Availability
from swarm.plan.backups.health import assess_all_backups
from swarm.ports.volumes.staging import list_stagings, prepare_staging
from swarm.ports.volumes.storage import IMPORT_STAGING_PREFIX
from swarm.testing.checks.volumes import DataLossCause
from swarm.testing.sim.volume_directories import decode_writes
from swarm.testing.sim.volume_disk import DISK_BYTES, SimDirectory, VolumeDisk
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World, run_world
from swarm.wire.messages.volume_restores import RESTORE_API_ACTOR_NAME, CancelRestore, ConfirmRestore, RestoreVolume
from tests.sim.scenario_helpers import change_node
from tests.sim.test_backup_operations import URL, request_backup, start_cluster, wait_for_call, wait_for_end
from tests.sim.test_volumes import find_writer


class Scenario:
    """A cluster whose database has one backup, and has written more since."""

    def __init__(self, world: World, volumes: SimVolumes, saved: SimDirectory) -> None:
        self.world, self.volumes, self.saved = world, volumes, saved
        self.host = find_writer(volumes)

    def get_disk(self, host: str = "") -> VolumeDisk:
        return next(disk for disk in self.volumes.rules.disks if disk.host == (host or self.host))

    def allow_rollback(self, host: str = "") -> AbstractContextManager[None]:
        """Allow a task to start on exactly the writes in the backup."""
        return self.volumes.rules.announce_loss(DataLossCause.PROMOTE, [("data", self.saved)], self.get_disk(host))

    async def request(self, **fields: Any) -> str:
        return (await self.world.ask("m1", RestoreVolume("data", **fields), to=RESTORE_API_ACTOR_NAME)).operation.id

    async def wait_for_download(self, id: str) -> None:
        with trio.fail_after(120):
            while (it := self.world.checkers.store.backups.get_operation(id)).phase is not OperationPhase.DOWNLOADED:
                assert not it.is_finished, it.error
                await trio.sleep(0.5)

    async def assert_restored(self, id: str, through: str = "m1") -> None:
        assert (await wait_for_end(self.world, id, through)).error == ""
        await self.assert_running()
        assert self.world.checkers.probes["loss by volume promote"] == 1

    async def assert_running(self) -> None:
        await self.world.converge(120, stays_s=2)
        assert not any(list_stagings(disk) for disk in self.volumes.rules.disks)


def run_scenario(story: Callable[[Scenario], Awaitable[None]], managers: int = 1) -> None:
    async def prepare_and_run(world: World) -> None:
        volumes = await start_cluster(world, managers)
        backup = await wait_for_end(world, await request_backup(world))
        repository = world.backup_storage.find_repository(URL, backup.repository.partition("/")[2])
        saved = SimDirectory(decode_writes(repository.snapshots[backup.snapshot].directories["data"]))
        volumes.rules.write(*volumes.rules.list_writers())
        await story(Scenario(world, volumes, saved))

    assert run_world(story.__name__, prepare_and_run).violations == []


def test_download_survives_a_restart_and_a_new_leader_and_is_swapped_in_when_confirmed() -> None:
    async def story(it: Scenario) -> None:
        world, (writer,) = it.world, it.volumes.rules.list_writers()
        id = await it.request()
        await wait_for_call(world, "restore")
        await world.crash(it.host)
        world.start(it.host)
        await it.wait_for_download(id)
        await world.crash(it.host)
        world.start(it.host)
        await world.crash(leader := world.leader.name)
        await trio.sleep(20)
        assert it.volumes.rules.list_writers() == [writer]
        manager = "m2" if leader == "m1" else "m1"
        with it.allow_rollback():
            await world.ask(manager, ConfirmRestore("data", id), to=RESTORE_API_ACTOR_NAME)
            assert (await wait_for_end(world, id, manager)).error == ""
        world.start(leader)
        await it.assert_restored(id, manager)
        assert it.get_disk().list_quarantined("data") == [writer.tree]

    run_scenario(story, managers=3)


@pytest.mark.parametrize("steps", [4, 8])
def test_power_loss_during_the_swap_is_repaired(steps: int) -> None:
    async def story(it: Scenario) -> None:
        id = await it.request()
        await it.wait_for_download(id)
        with it.allow_rollback():
            await it.world.ask("m1", ConfirmRestore("data", id), to=RESTORE_API_ACTOR_NAME)
            assert await it.volumes.crash_in_procedure(steps, power=True) is not None
            it.world.start(it.host)
            await it.assert_restored(id)

    run_scenario(story)


def test_drain_during_the_download_fails_the_restore_and_deletes_the_download() -> None:
    async def story(it: Scenario) -> None:
        id = await it.request(is_confirmed=True)
        await wait_for_call(it.world, "restore")
        await change_node(it.world, it.host, availability=Availability.DRAIN)
        assert (await wait_for_end(it.world, id)).error.endswith("no data was replaced")
        await it.assert_running()
        assert find_writer(it.volumes) != it.host

    run_scenario(story)


def test_canceled_failed_and_renamed_restores_leave_the_service_alone() -> None:
    async def story(it: Scenario) -> None:
        world, disk, writers = it.world, it.get_disk(), [*it.volumes.rules.list_writers()]
        await it.request(new_name="canceled")
        await wait_for_call(world, "restore")
        await world.ask("m1", CancelRestore("canceled"), to=RESTORE_API_ACTOR_NAME)
        await it.assert_running()
        assert not disk.has_volume("canceled")
        assert "restore" not in [call.method for call in world.backup_storage.list_running_calls()]

        disk.append(disk.mount("mine"), 0)
        assert "already has a Docker volume" in (await wait_for_end(world, await it.request(new_name="mine"))).error
        world.backup_storage.get_target(URL).refuses_credentials = True
        assert "offsite says" in (await wait_for_end(world, await it.request(is_confirmed=True))).error
        world.backup_storage.get_target(URL).refuses_credentials = False

        assert (await wait_for_end(world, await it.request(new_name="check"))).error == ""
        assert disk.find_mounted("check").flushed == it.saved.writes
        await it.assert_running()
        assert it.volumes.rules.list_writers() == writers

    run_scenario(story)


def test_volume_of_a_lost_node_is_restored_elsewhere() -> None:
    async def story(it: Scenario) -> None:
        world, other = it.world, "w2" if it.host == "w1" else "w1"
        await world.crash(it.host, power=True)
        await trio.sleep(60)
        with it.allow_rollback(other):
            id = await it.request(is_confirmed=True)
            assert (await wait_for_end(world, id)).error == ""
        world.start(it.host)
        await it.assert_restored(id)
        await trio.sleep(15)
        assert find_writer(it.volumes) == other and it.get_disk().list_quarantined("data")

    run_scenario(story)


def test_abandoned_import_is_deleted_after_its_grace_period(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.actors.volumes.node_stagings.IMPORT_GRACE_S", 30.0)

    async def story(it: Scenario) -> None:
        await it.world.crash(it.host)
        prepare_staging(it.get_disk(), IMPORT_STAGING_PREFIX + "x", ["data"])
        it.world.start(it.host)
        await trio.sleep(20)
        assert list_stagings(it.get_disk())
        await trio.sleep(20)
        await it.assert_running()

    run_scenario(story)


def test_doctor_predicts_a_restore_that_does_not_fit() -> None:
    async def story(it: Scenario) -> None:
        def list_problems() -> list[str]:
            health = assess_all_backups(it.world.checkers.store, it.world.nodes["m1"].machine.clock.now())
            return [problem.kind for repository in health for problem in repository.problems]

        other = next(disk for disk in it.volumes.rules.disks if disk.host not in (it.host, "m1"))
        for disk in it.volumes.rules.disks:
            disk.create_volume("unrelated", {})
            disk.free_bytes = 0
        await trio.sleep(30)
        assert list_problems() == ["no-room"] and "_snapshot" not in it.get_disk().list_names("data")
        assert "has room for only 0 B" in (await wait_for_end(it.world, await it.request(is_confirmed=True))).error
        await it.assert_running()
        other.free_bytes = DISK_BYTES
        await trio.sleep(30)
        assert list_problems() == []

    run_scenario(story)
