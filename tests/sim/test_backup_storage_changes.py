"""Tests how a cluster responds when its backup storage changes behind its back: another writer, damage, and deletions."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import CLUSTER_REPOSITORY, TargetConnection, build_volume_repository_path
from swarm.model.ids import Instant
from swarm.plan.backups.health import assess_all_backups
from swarm.plan.backups.operations import list_unfinished_operations
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.restic import MemoryRepository
from swarm.testing.world import World, run_world
from swarm.wire.messages.backups import (
    BACKUP_API_ACTOR_NAME,
    AddBackupTarget,
    SetBackupPolicy,
    StartTargetOperations,
    UpdateBackupTarget,
)
from swarm.wire.messages.volume_restores import RestoreVolume
from tests.sim.command_line import CommandLine
from tests.sim.test_backup_operations import URL, request_backup, start_cluster, wait_for_end

DATA = build_volume_repository_path(["data"])


async def ask(world: World, request: object):
    return await world.ask("m1", request, to=BACKUP_API_ACTOR_NAME)


async def settle(world: World) -> None:
    with trio.fail_after(300):
        await trio.sleep(2)
        while list_unfinished_operations(world.checkers.store):
            await trio.sleep(2)


async def back_up(world: World) -> str:
    operation = await wait_for_end(world, await request_backup(world))
    assert not operation.error
    await settle(world)
    return operation.snapshot


async def check(world: World) -> BackupOperation:
    (queued,) = await ask(world, StartTargetOperations("offsite", OperationKind.CHECK, ("data",)))
    operation = await wait_for_end(world, queued.id)
    await settle(world)
    return operation


def get_stored(world: World, path: str = DATA) -> MemoryRepository:
    return world.backup_storage.find_repository(URL, path)


def list_catalog(world: World) -> list[Backup]:
    return world.checkers.store.backups.list_backups(f"offsite/{DATA}")


def read_clock(world: World) -> Instant:
    """Return about the time of the latest operation."""
    return max(operation.finished_at for operation in world.checkers.store.backups.list_operations())


def list_problems(world: World) -> set[str]:
    return {
        it.kind.value
        for health in assess_all_backups(world.checkers.store, read_clock(world))
        for it in health.problems
    }


def count_calls(world: World, *methods: str) -> int:
    return sum(call.method in methods for call in world.backup_storage.calls)


def add_snapshot(world: World, path: str, id: str, **tags: str | None) -> None:
    """Copy a repository's newest snapshot as if it was made just now, with other tags. None removes a tag."""
    repository = get_stored(world, path)
    newest = max(repository.snapshots.values(), key=lambda it: it.header.at)
    merged = {name: value for name, value in {**newest.header.tags, **tags}.items() if value is not None}
    snapshot = repository.snapshots[id] = evolve(
        newest, header=evolve(newest.header, id=id, at=read_clock(world), tags=merged)
    )
    assert snapshot.is_complete


@pytest.mark.parametrize(
    ("path", "tags"),
    [(DATA, {"writer": "twin", "upload": "x"}), (DATA, {"upload": "clone"}), (CLUSTER_REPOSITORY, {"upload": "clone"})],
    ids=["twin", "clone", "clone-of-the-state"],
)
def test_nothing_is_deleted_from_when_another_writer_appears_until_the_operator_takes_over(path, tags) -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await ask(world, SetBackupPolicy("data", keep=Retention(last=2)))
        own = [await back_up(world), await back_up(world)]
        assert list_problems(world) == set()
        # No backup follows, so only the look before the deletion can find it.
        add_snapshot(world, path, "0000beef", **tags)
        deletions = count_calls(world, "forget", "prune")
        await ask(world, SetBackupPolicy("data", keep=Retention(last=1)))
        await settle(world)
        assert list_problems(world) == {"other-writer"}
        own.append(await back_up(world))
        with pytest.raises(SwarmError, match="another cluster writes to offsite"):
            await ask(world, StartTargetOperations("offsite", OperationKind.PRUNE))
        assert count_calls(world, "forget", "prune") == deletions

        await ask(world, UpdateBackupTarget("offsite", is_read_only=False, force=True))
        await settle(world)
        assert list_problems(world) == set()
        assert set(get_stored(world).snapshots) - {"0000beef"} == {own[-1]}
        assert "0000beef" in get_stored(world, path).snapshots

    assert run_world("other writer", story).violations == []


def test_manager_that_continues_alone_accepts_the_backups_that_its_log_lacks() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        first = await back_up(world)
        await world.crash("m1")
        # This is what the lost managers have done after this one's last entry.
        add_snapshot(world, DATA, "0000beef", upload="lost")
        get_stored(world).lose_snapshot(first)
        world.start("m1", force_new_cluster=True)
        await trio.sleep(20)
        newest = await back_up(world)
        assert list_problems(world) == set() and set(get_stored(world).snapshots) == {newest}

    assert run_world("forced", story).violations == []


def test_untagged_snapshot_of_an_older_node_is_no_other_writer() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await back_up(world)
        for path in DATA, CLUSTER_REPOSITORY:
            add_snapshot(world, path, "0000beef", writer=None, upload=None, lineage=None)
        newest = await back_up(world)
        assert list_problems(world) == set() and set(get_stored(world).snapshots) == {newest}

    assert run_world("older node", story).violations == []


@pytest.mark.parametrize("discovery", ["check", "restore"])
def test_backup_after_damage_can_be_restored_and_the_damaged_ones_wait_for_the_operator(discovery: str) -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await ask(world, SetBackupPolicy("data", keep=Retention(last=2)))
        good, bad = await back_up(world), await back_up(world)
        stored = get_stored(world)
        stored.snapshots[bad].directories["data"]["deleted-since"] = b"rows"
        if discovery == "check":
            stored.lost_blobs.add(b"rows")
            assert "1 backup cannot be restored" in (await check(world)).error
        else:
            stored.corrupted_blobs.add(b"rows")
            view = await world.ask("m1", RestoreVolume("data", new_name="copy"), to="restore-api")
            assert (await wait_for_end(world, view.operation.id)).error
            await settle(world)
        assert [(it.snapshot, it.is_damaged) for it in list_catalog(world)] == [(bad, True), (good, False)]
        view = await world.ask("m1", RestoreVolume("data", new_name="second"), to="restore-api")
        assert view.operation.snapshot == good and bad in view.notice

        later = [await back_up(world), await back_up(world)]
        assert all(map(stored.has_data, later)) and set(stored.snapshots) == {good, bad, *later}
        assert list_problems(world) == {"damaged", "check-failed"}
        healths = assess_all_backups(world.checkers.store, read_clock(world))
        assert "swarm backup-target check offsite" in {it.remedy for health in healths for it in health.problems}

        assert count_calls(world, "repair") == 1
        await ask(world, StartTargetOperations("offsite", OperationKind.FORGET, selects_damaged=True))
        await settle(world)
        assert list_problems(world) == set() and set(stored.snapshots) == set(later)
        assert count_calls(world, "repair") == 2

    assert run_world("damage", story).violations == []


@pytest.mark.parametrize("is_other_lost", [False, True])
def test_forgetting_the_damaged_backups_keeps_one_whose_data_is_readable(is_other_lost: bool) -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await ask(world, SetBackupPolicy("data", schedule="0 0 1 1 *", keep=Retention()))
        first, second, stored = await back_up(world), await back_up(world), get_stored(world)
        for snapshot in (first, second):
            stored.snapshots[snapshot].directories["data"]["deleted-since"] = snapshot.encode()
            stored.lost_blobs.add(snapshot.encode())
        assert "2 backups cannot be restored" in (await check(world)).error
        stored.unindexed_blobs -= {first.encode()} if is_other_lost else {first.encode(), second.encode()}

        shell, results = CommandLine(world), []
        await shell.host(lambda: results.append(shell.run(["backup-target", "forget", "offsite", "--damaged", "-y"])))
        await settle(world)

        assert first in stored.snapshots and (second in stored.snapshots) != is_other_lost
        assert {it.snapshot for it in list_catalog(world) if not it.is_damaged} == set(stored.snapshots)
        ((code, text),) = results
        assert code == 0 and "can be restored again" in text and list_problems(world) == set()

    assert run_world("intact", story).violations == []


def test_next_backup_heals_those_made_before_and_after_the_loss() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await ask(world, SetBackupPolicy("data", schedule="0 0 1 1 *", keep=Retention()))
        first, stored = await back_up(world), get_stored(world)
        stored.lose_pack(first)
        assert not stored.has_data(await back_up(world))
        assert "2 backups cannot be restored" in (await check(world)).error
        assert len(stored.snapshots) == 3 and all(map(stored.has_data, stored.snapshots))
        assert list_problems(world) == set() and count_calls(world, "repair") == 1

    assert run_world("healing", story).violations == []


def test_unreachable_target_causes_no_repair() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await back_up(world)
        world.backup_storage.get_target(URL).refuses_credentials = True
        assert (await check(world)).error
        world.backup_storage.get_target(URL).refuses_credentials = False
        await back_up(world)
        assert not (await check(world)).error
        assert list_problems(world) == set() and count_calls(world, "repair") == 0

    assert run_world("transient", story).violations == []


@pytest.mark.parametrize("is_wiped", [False, True])
def test_vanished_backups_are_reported_until_the_operator_dismisses_them(is_wiped: bool) -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await ask(world, SetBackupPolicy("data", keep=Retention()))
        first = await back_up(world)
        world.backup_storage.get_target(URL).wipe_repository(DATA) if is_wiped else get_stored(world).lose_snapshot(
            first
        )
        second = await back_up(world)
        assert list_problems(world) == {"vanished"} and [it.snapshot for it in list_catalog(world)] == [second]
        assert "has deleted 1 backup" in (await check(world)).error and list_problems(world) == {"vanished"}
        await ask(world, StartTargetOperations("offsite", OperationKind.FORGET, selects_vanished=True))
        assert not (await check(world)).error
        assert list_problems(world) == set()

    assert run_world("vanished", story).violations == []


def test_wiped_directory_is_written_again_only_after_the_operator_has_confirmed_it() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        await ask(world, AddBackupTarget("local", TargetConnection("/mnt/backups"), "p" * 32))
        await settle(world)
        repositories = world.backup_storage.get_target("/mnt/backups").repositories
        repositories.clear()
        await ask(world, UpdateBackupTarget("local", is_read_only=False, force=True))
        (failed,) = await ask(world, StartTargetOperations("local", OperationKind.BACK_UP_CLUSTER))
        assert "--url /mnt/backups --force" in (await wait_for_end(world, failed.id)).error and not repositories

        await ask(world, UpdateBackupTarget("local", "/mnt/backups", force=True))
        (queued,) = await ask(world, StartTargetOperations("local", OperationKind.BACK_UP_CLUSTER))
        assert not (await wait_for_end(world, queued.id)).error
        await settle(world)
        assert list_problems(world) == {"vanished"}

    assert run_world("wiped directory", story).violations == []
