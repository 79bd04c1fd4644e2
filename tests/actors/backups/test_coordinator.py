"""Tests the leader's `backup-jobs` actor on a local store, with the test in the role of the node w1."""

from __future__ import annotations

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from swarm.actors.backups import leader_operations
from swarm.actors.backups.coordinator import UNCLAIMED_JOB_TIMEOUT_S, BackupCoordinator
from swarm.actors.backups.job_lists import build_jobs_by_node, build_operation_status
from swarm.actors.running_backups import RunningOperations
from swarm.actors.store.messages import ProposeChanges
from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.targets import CLUSTER_REPOSITORY
from swarm.model.changes import Update
from swarm.plan.backups.operations import cancel_operation
from swarm.runtime import open_scope
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.testing.doubles.restic import MemoryRestic, ResticHost
from swarm.wire.messages import backup_jobs as api
from tests.actors.volumes.test_leader_requests import Raft
from tests.plan.backups.planner_world import make_planner_world
from tests.plan.backups.world import PASSWORD, TARGET


@asynccontextmanager
async def run_coordinator(world, restic=None, node_id="w1"):
    """Run the actor on the world's store, and yield it with the store actor. The planners do not run meanwhile."""
    async with open_scope("manager") as scope:
        store = await scope.start("store", lambda: LocalStoreActor(world.store))
        ports = SimpleNamespace(make_restic=lambda state: restic)
        context = SimpleNamespace(
            store=store,
            raft=await scope.start("raft", Raft),
            view=lambda: world.store,
            node_id=node_id,
            clock=SimpleNamespace(now=lambda: world.now, monotonic=trio.current_time),
            router=SimpleNamespace(report_bug=None),
            node=SimpleNamespace(
                ports=ports, state=None, backup_operations=RunningOperations(), file=SimpleNamespace(hostname="m1")
            ),
        )
        yield await scope.start("backup-jobs", lambda: BackupCoordinator(context)), store


def start(kind=OperationKind.BACK_UP_VOLUMES):
    """Return a world with the backup 0000000a and a running operation, and the operation's ID."""
    world = make_planner_world()
    world.add_backup("0000000a", world.now)
    id = world.queue(kind)
    world.run()
    return world, id


async def test_job_progress_and_result_are_passed_on_without_delay(autojump_clock):
    world, id = start()
    async with (
        run_coordinator(world) as (actor, _),
        actor.stream(api.FollowBackupJobs()) as lists,
        actor.stream(api.FollowBackupOperation(id)) as statuses,
    ):
        with trio.fail_after(0.001):
            (job,) = (await lists.receive()).jobs
            assert (job.volumes, job.generations) == (("data",), (world.volume().homes[0].generation,))
            assert job.access.password not in ("", PASSWORD)
            assert (await statuses.receive()).node == "w1"
            version = world.store.version
            await actor.ask(api.ReportJobProgress(id, api.JobProgress("up\x1bloading", -1, 9)), timeout_s=1)
            assert (await statuses.receive()).progress == api.JobProgress("up loading", 0, 9)
            assert world.store.version == version
            await actor.ask(api.ReportJobResult(id, api.BackupJobResult(snapshot="0000000b")), timeout_s=1)
            assert [status.operation.snapshot async for status in statuses] == ["0000000b"]
            assert await lists.receive() == api.BackupJobs(snapshot_volumes=("data",))


async def test_other_node_gets_no_job_and_cannot_report(autojump_clock):
    world, id = start()
    async with run_coordinator(world, node_id="w2") as (actor, _), actor.stream(api.FollowBackupJobs()) as lists:
        assert await lists.receive() == api.BackupJobs()
        await actor.ask(api.ReportJobResult(id, api.BackupJobResult(snapshot="0000000b")), timeout_s=1)
    assert world.operation(id).phase is OperationPhase.RUNNING


async def test_slow_command_still_gets_the_final_status(autojump_clock):
    world, id = start()
    async with run_coordinator(world) as (actor, _), actor.stream(api.FollowBackupOperation(id), window=1) as statuses:
        for done_bytes in range(5):
            await actor.ask(api.ReportJobProgress(id, api.JobProgress("uploading", done_bytes)), timeout_s=1)
            await trio.sleep(1)
        await actor.ask(api.ReportJobResult(id, api.BackupJobResult("disk\nfull")), timeout_s=1)
        assert [status.operation.error async for status in statuses][-1] == "disk full"


async def test_unknown_operation_is_not_found(autojump_clock):
    async with (
        run_coordinator(make_planner_world()) as (actor, _),
        actor.stream(api.FollowBackupOperation("x")) as statuses,
    ):
        with pytest.raises(SwarmError, match="no such backup operation"):
            await statuses.receive()


@pytest.mark.parametrize(("node_id", "error"), [("w1", ""), ("w2", "node w1 does not accept backup jobs")])
async def test_job_fails_if_its_node_never_subscribes(node_id, error, autojump_clock):
    world, id = start()
    async with run_coordinator(world, node_id=node_id) as (actor, _), actor.stream(api.FollowBackupJobs()):
        await trio.sleep(2 * UNCLAIMED_JOB_TIMEOUT_S)
    assert world.operation(id).error.partition(":")[0] == error


def test_primary_keeps_a_local_snapshot_only_while_no_holder_uploads():
    world = make_planner_world()
    assert build_jobs_by_node(world.store) == {"w1": api.BackupJobs(snapshot_volumes=("data",))}
    world.replicate()
    assert build_jobs_by_node(world.store) == {}


def test_status_says_what_a_queued_operation_waits_for():
    world, _ = start(OperationKind.CHECK)
    operation = world.operation(world.queue())
    assert "(check)" in build_operation_status(world.store, operation, api.JobProgress()).progress.step
    world.held.add("last")
    world.move("w2")
    assert build_operation_status(world.store, operation, api.JobProgress()).progress.step == "volume data is moving"


async def run_on_leader(world, host):
    async with run_coordinator(world, MemoryRestic("m1", host)):
        await trio.sleep(100)


def list_snapshots(world):
    return {backup.snapshot: backup for backup in world.store.backups.list_backups(world.repository().id)}


async def fill_repository(world, host, count):
    """Save snapshots that the catalog does not have, and return their IDs."""
    restic, access = MemoryRestic("w1", host), world.store.backups.get_target(TARGET).grant_access
    path, tags = world.repository().path, {"images": "sha256:a sha256:b"}
    return [(await restic.back_up_bytes(access(path), "f", b"12345", 1.0, tags)).snapshot for _ in range(count)]


async def test_sync_adds_complete_snapshots_and_drops_missing_ones(autojump_clock):
    (world, _), host = start(OperationKind.SYNC), ResticHost()
    complete, partial = await fill_repository(world, host, 2)
    (target,) = host.storage.targets.values()
    stored = target.repositories[world.repository().path].snapshots
    stored[partial] = evolve(stored[partial], is_complete=False)
    await run_on_leader(world, host)
    (backup,) = list_snapshots(world).values()
    assert (backup.snapshot, backup.size_bytes, backup.images) == (complete, 5, ("sha256:a", "sha256:b"))
    assert "remove_stale_locks" in [call.method for call in host.storage.calls]


async def test_large_sync_of_a_read_only_target_continues_and_writes_nothing(monkeypatch, autojump_clock):
    monkeypatch.setattr(leader_operations, "SYNC_CHANGES_MAX", 2)
    (world, _), host = start(OperationKind.SYNC), ResticHost()
    await fill_repository(world, host, 3)
    world.change_target(is_read_only=True)
    host.storage.calls.clear()
    await run_on_leader(world, host)
    assert len(list_snapshots(world)) == 2 and world.repository().needs_sync
    assert {call.method for call in host.storage.calls} == {"list_snapshots", "is_complete"}


@pytest.mark.parametrize("is_target_empty", [False, True])
async def test_missing_repository_empties_the_catalog_unless_the_whole_target_is_empty(is_target_empty, autojump_clock):
    (world, id), host = start(OperationKind.SYNC), ResticHost()
    if not is_target_empty:
        access = world.store.backups.get_target(TARGET).grant_access(CLUSTER_REPOSITORY)
        await MemoryRestic("m1", host).ensure_repository(access)
    await run_on_leader(world, host)
    assert bool(list_snapshots(world)) is bool(world.operation(id).error) is is_target_empty


@pytest.mark.parametrize("has_backup", [False, True])
async def test_prune_of_a_missing_repository_fails_only_if_it_should_have_backups(has_backup, autojump_clock):
    world, host = make_planner_world(), ResticHost()
    if has_backup:
        world.add_backup("0000000a", world.now)
    world.queue(OperationKind.SYNC)
    world.drain()
    id = world.queue(OperationKind.PRUNE)
    world.run()
    await run_on_leader(world, host)
    assert world.operation(id).phase is (OperationPhase.FAILED if has_backup else OperationPhase.DONE)


async def test_missing_restic_is_reported_with_the_leaders_name(autojump_clock):
    world, id = start(OperationKind.CHECK)
    await run_on_leader(world, ResticHost(is_installed=False))
    assert world.operation(id).error.startswith("the leader m1 cannot run restic") and world.repository().check_failure


async def test_canceled_operation_stops_restic_before_the_next_one_runs(autojump_clock):
    (world, id), host = start(OperationKind.PRUNE), ResticHost()
    await fill_repository(world, host, 1)
    check = evolve(world.operation(world.queue(OperationKind.CHECK)), phase=OperationPhase.RUNNING)
    (target,) = host.storage.targets.values()
    target.delay_s = 1000.0
    async with run_coordinator(world, MemoryRestic("m1", host)) as (_, store):
        await trio.sleep(10)
        changes = (*cancel_operation(world.operation(id), "canceled", world.now), Update(check))
        await store.ask(ProposeChanges((changes,)), timeout_s=1)
        await trio.sleep(10)
        assert [call.method for call in host.storage.list_running_calls()] == ["check"]
    assert host.storage.overlaps == []
