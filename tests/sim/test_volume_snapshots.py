"""Tests the life cycle of the local snapshot that the primary node keeps for backups."""

from __future__ import annotations

import trio

from swarm.model.backups.operations import OperationPhase
from swarm.model.states import Availability
from swarm.ports.volumes.snapshot_procedures import list_unneeded_snapshots
from swarm.testing.sim.volume_directories import decode_writes
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World, run_world
from tests.sim.scenario_helpers import change_node
from tests.sim.test_backup_operations import URL, request_backup, start_cluster, wait_for_end
from tests.sim.test_volumes import find_writer


def list_snapshot_hosts(volumes: SimVolumes) -> list[str]:
    return [disk.host for disk in volumes.rules.disks if list_unneeded_snapshots(disk, (), ())]


def test_snapshot_has_the_acknowledged_writes_and_is_deleted_after_a_move() -> None:
    async def story(world: World) -> None:
        volumes = await start_cluster(world)
        await trio.sleep(5)
        (writer,) = volumes.rules.list_writers()
        primary, acknowledged = find_writer(volumes), writer.disk.mount("data").writes
        operation = await wait_for_end(world, await request_backup(world))
        assert operation.phase is OperationPhase.DONE
        repository = world.backup_storage.find_repository(URL, operation.repository.removeprefix("offsite/"))
        assert (
            acknowledged and decode_writes(repository.snapshots[operation.snapshot].directories["data"]) >= acknowledged
        )
        await world.crash(primary)
        world.start(primary)
        await world.converge(60, stays_s=10)
        assert list_snapshot_hosts(volumes) == [primary], "it makes the next backup incremental"
        await change_node(world, primary, availability=Availability.DRAIN)
        await trio.sleep(40)
        assert find_writer(volumes) != primary and not list_snapshot_hosts(volumes)

    assert run_world("snapshot", story).violations == []
