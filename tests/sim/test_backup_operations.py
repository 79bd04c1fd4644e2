"""Tests that backup operations end, and leave no lock behind, when the leader or a node fails while they run."""

from __future__ import annotations

import pytest
import trio

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.policy import Retention
from swarm.model.backups.targets import TargetConnection
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.plan.backups.operations import list_unfinished_operations
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing import volume_transfer
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World, run_world
from swarm.wire.messages.backup_jobs import BACKUP_JOBS_ACTOR_NAME, FollowBackupOperation
from swarm.wire.messages.backups import BACKUP_API_ACTOR_NAME, AddBackupTarget, BackUpVolume, SetBackupPolicy
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.volumes import SetVolumeReplication
from tests.sim.scenario_helpers import change_node
from tests.sim.test_volumes import find_writer

URL = "s3:https://s3.example.com/shop"
CONNECTION = TargetConnection(URL, {"AWS_ACCESS_KEY_ID": "access-key", "AWS_SECRET_ACCESS_KEY": "secret-key"})
UPLOAD_S = 20.0


async def start_cluster(world: World, managers: int = 1) -> SimVolumes:
    """Run a database on one of two workers, with a policy that keeps only the latest backup of its volume `data`."""
    hooks = EngineHooks()
    world.executors = make_sharing_executors(world, hooks)
    volumes = SimVolumes(world, hooks, SeededEntropy(world.seed))
    world.on_machine = volumes.attach_disk
    await world.boot(managers, 2)
    for number in range(1, managers + 1):
        await change_node(world, f"m{number}", availability=Availability.DRAIN)
    task = TaskSpec(ContainerSpec("db", mounts=(Mount("/data", "data"),)))
    await world.ask("m1", CreateService(ServiceSpec("db", task)))
    await world.converge(60, stays_s=1)
    await world.ask("m1", AddBackupTarget("offsite", CONNECTION, "p" * 32), to=BACKUP_API_ACTOR_NAME)
    await world.ask("m1", SetBackupPolicy("data", "offsite", "", Retention(last=1)), to=BACKUP_API_ACTOR_NAME)
    return volumes


async def request_backup(world: World) -> str:
    (operation,) = await world.ask("m1", BackUpVolume("data"), to=BACKUP_API_ACTOR_NAME)
    return operation.id


async def wait_for_end(world: World, id: str, through: str = "m1") -> BackupOperation:
    """Follow an operation until it has finished, reopening the stream like the command does."""
    with trio.fail_after(300):
        while True:
            try:
                async with world.stream(through, FollowBackupOperation(id), to=BACKUP_JOBS_ACTOR_NAME) as statuses:
                    return [status async for status in statuses][-1].operation
            except SwarmError:
                await trio.sleep(1)


async def wait_for_call(world: World, method: str) -> str:
    """Wait until a restic has been running `method` for a few seconds, and return its host."""
    world.backup_storage.get_target(URL).delay_s = UPLOAD_S
    with trio.fail_after(120):
        while not (calls := [it for it in world.backup_storage.list_running_calls() if it.method == method]):
            await trio.sleep(0.5)
    await trio.sleep(3)
    world.backup_storage.get_target(URL).delay_s = 0.0
    return calls[0].host


async def assert_settled(world: World, *, has_locks: bool = False) -> None:
    """Wait until no operation is left, and compare the catalog with the repositories."""
    with trio.fail_after(120):
        await trio.sleep(2)
        while list_unfinished_operations(world.checkers.store):
            await trio.sleep(2)
    backups = world.checkers.store.backups
    for repository in backups.list_repositories():
        stored = world.backup_storage.find_repository(URL, repository.path)
        assert {backup.snapshot for backup in backups.list_backups(repository.id)} == set(stored.snapshots)
        assert has_locks or not stored.locks
    assert world.backup_storage.overlaps == []


def test_holder_uploads_and_its_job_survives_a_restart_of_its_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_transfer, "ROUNDS_PER_LONG_PAUSE", 10**9)  # no round is abandoned

    async def story(world: World) -> None:
        volumes = await start_cluster(world)
        await world.ask("m1", SetVolumeReplication("data", 1, 3600.0))
        await trio.sleep(10)
        first = await wait_for_end(world, await request_backup(world))
        assert first.phase is OperationPhase.DONE and first.replica
        id = await request_backup(world)
        holder = await wait_for_call(world, "back_up")
        assert holder != find_writer(volumes)
        await world.crash(holder)
        world.start(holder)
        second = await wait_for_end(world, id)
        assert second.phase is OperationPhase.DONE and second.replica != first.replica
        await assert_settled(world)
        assert [it.snapshot for it in world.checkers.store.backups.list_backups(first.repository)] == [second.snapshot]

    assert run_world("holder", story).violations == []


@pytest.mark.parametrize("method", ["back_up", "back_up_bytes"])
def test_new_leader_completes_a_running_backup(method: str) -> None:
    async def story(world: World) -> None:
        await start_cluster(world, managers=3)
        await assert_settled(world)
        # A group's first backup runs beside one of the cluster, so the crash would interrupt both.
        await wait_for_end(world, await request_backup(world))
        await assert_settled(world)
        id = await request_backup(world)
        await wait_for_call(world, method)
        if method == "back_up_bytes":
            unfinished = list_unfinished_operations(world.checkers.store)
            (id,) = [it.id for it in unfinished if it.kind is OperationKind.BACK_UP_CLUSTER]
        leader = world.leader.name
        await world.crash(leader)
        operation = await wait_for_end(world, id, through="m2" if leader == "m1" else "m1")
        assert operation.phase is OperationPhase.DONE
        # The lock of the former leader's restic expires only after half an hour.
        await assert_settled(world, has_locks=method == "back_up_bytes")
        assert bool(world.checkers.store.backups.get_repository("offsite/cluster").unlock_at) is (
            method == "back_up_bytes"
        )

    assert run_world("leader", story).violations == []


def test_lost_node_fails_its_backup() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        id = await request_backup(world)
        node = await wait_for_call(world, "back_up")
        await world.crash(node, power=True)
        operation = await wait_for_end(world, id)
        assert operation.error == f"node {node} is down"
        await assert_settled(world, has_locks=True)
        assert world.checkers.store.backups.get_repository(operation.repository).unlock_at

    assert run_world("lost", story).violations == []


def test_drain_during_an_upload_ends_in_a_complete_backup() -> None:
    async def story(world: World) -> None:
        volumes = await start_cluster(world)
        id = await request_backup(world)
        node = await wait_for_call(world, "back_up")
        await change_node(world, node, availability=Availability.DRAIN)
        next_id = await request_backup(world)
        for operation in (await wait_for_end(world, id), await wait_for_end(world, next_id)):
            assert operation.phase is OperationPhase.DONE, operation.error
        assert world.nodes[find_writer(volumes)].node_id == operation.node_id != world.nodes[node].node_id
        await assert_settled(world)

    assert run_world("drain", story).violations == []
