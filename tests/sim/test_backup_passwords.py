"""Tests the change of a target's password, and the test of writing, in a simulated cluster."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.targets import (
    TargetConnection,
    build_volume_repository_path,
    derive_repository_password,
)
from swarm.testing.doubles.restic import MemoryRepository, MemoryTarget
from swarm.testing.world import World
from swarm.wire.messages.audit import ReadAudit
from swarm.wire.messages.backups import ListBackupTargets, StartTargetOperations, UpdateBackupTarget
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name
from tests.sim.test_backup_targets import ADD, KEYS, URL, ask, follow, read_stream, refuse

OLD, NEW = ADD.password, "canary-new-password"
CHANGE = UpdateBackupTarget("offsite", new_password=NEW)


def add_repository(storage: MemoryTarget, path: str, password: str = OLD) -> None:
    storage.repositories[path] = MemoryRepository(derive_repository_password(password, path))


def list_opened_paths(storage: MemoryTarget, password: str) -> set[str]:
    repositories = storage.repositories.items()
    return {path for path, it in repositories if derive_repository_password(password, path) in it.passwords}


async def start_cluster(world: World, managers: int = 1) -> MemoryTarget:
    await world.boot(managers, 0)
    await ask(world, ADD)
    storage = world.backup_storage.get_target(URL)
    add_repository(storage, "images")
    await trio.sleep(20)
    return storage


@pytest.mark.parametrize(("fault", "delay_s"), [("leader", 2.0), ("leader", 4.5), ("storage", 0.1)])
def test_change_finishes_by_itself_after_an_interruption(fault: str, delay_s: float) -> None:
    async def story(world: World) -> None:
        storage = await start_cluster(world, 3)
        await ask(world, CHANGE)
        await trio.sleep(delay_s)
        if fault == "leader":
            await world.crash(leader := get_leader_name(world))
            await trio.sleep(20)
            world.start(leader)
            for repository in storage.repositories.values():  # saves the half hour until the lost leader's locks expire
                repository.locks = [lock for lock in repository.locks if lock.owner.is_running]
        else:
            storage.is_down = True
            await trio.sleep(100)
            assert (await ask(world, ListBackupTargets()))[0].old_password_paths == ("cluster", "images")
            storage.is_down = False
        with trio.fail_after(2400):
            while old := list_opened_paths(storage, OLD):
                assert "cluster" not in old or old == {"cluster", "images"}
                await trio.sleep(0.5)
        assert list_opened_paths(storage, NEW) == {"cluster", "images"}

    assert_no_violations("interrupted", story)


def test_repository_outside_the_catalog_is_changed_when_it_turns_up() -> None:
    async def story(world: World) -> None:
        storage, path = await start_cluster(world), build_volume_repository_path(["data"])
        add_repository(storage, path)
        await ask(world, CHANGE)
        await ask(world, UpdateBackupTarget("offsite", new_password="canary-third-password"))
        await ask(world, CHANGE)
        while operations := await ask(world, StartTargetOperations("offsite", OperationKind.CHANGE_PASSWORD)):
            assert [(await follow(world, it)).phase for it in operations] == [OperationPhase.DONE] * len(operations)
        assert list_opened_paths(storage, OLD) == {path} and not list_opened_paths(storage, "canary-third-password")

        await ask(world, StartTargetOperations("offsite", OperationKind.SYNC, ("data",)))
        await trio.sleep(20)

        assert list_opened_paths(storage, NEW) == {*storage.repositories} and not list_opened_paths(storage, OLD)
        audit = await read_stream(world, ReadAudit())
        assert b"password changed" in audit and b"canary" not in audit

    assert_no_violations("unlisted", story)


def test_outdated_stored_password_is_replaced_only_by_one_that_opens_the_target() -> None:
    async def story(world: World) -> None:
        storage = await start_cluster(world)
        assert "does not open" in await refuse(world, UpdateBackupTarget("offsite", password=NEW))
        await ask(world, UpdateBackupTarget("offsite", is_read_only=True))
        assert "is read-only" in await refuse(world, CHANGE)
        add_repository(storage, "cluster", NEW)
        assert "stored password does not open" in await refuse(world, UpdateBackupTarget("offsite", is_read_only=False))

        await ask(world, UpdateBackupTarget("offsite", password=NEW))
        await trio.sleep(60)
        assert list_opened_paths(storage, OLD) == {"images"}

        await ask(world, UpdateBackupTarget("offsite", is_read_only=False))
        await trio.sleep(60)
        assert not list_opened_paths(storage, OLD)

    assert_no_violations("outdated", story)


def test_writable_target_is_tested_for_writing() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        storage, rotation = world.backup_storage.get_target(URL), {**KEYS, "AWS_DEFAULT_REGION": "eu"}
        virtual_host = TargetConnection("s3:https://shop.s3.amazonaws.com/a", KEYS)
        assert "s3.amazonaws.com/shop/a" in await refuse(world, evolve(ADD, connection=virtual_host))
        add_repository(storage, "cluster")
        storage.refuses_writes = True
        assert "cannot write to" in await refuse(world, ADD)
        await ask(world, evolve(ADD, plan_only=True))
        await ask(world, evolve(ADD, is_read_only=True))
        assert "cannot write to" in await refuse(world, UpdateBackupTarget("offsite", is_read_only=False))

        storage.refuses_writes, storage.refuses_deletions = False, True
        world.nodes["m1"].machine.restic.version = (0, 12)
        outdated, locks = (await ask(world, UpdateBackupTarget("offsite", is_read_only=False))).warnings
        assert "restic 0.12" in outdated and "locks cannot be deleted" in locks
        assert "cannot be changed" in await refuse(world, CHANGE)

        storage.refuses_writes = True
        assert "cannot write to" in await refuse(world, UpdateBackupTarget("offsite", environment=rotation))
        await ask(world, evolve(CHANGE, plan_only=True))
        assert world.checkers.store.backups.get_target("offsite").password == OLD

    assert_no_violations("writing", story)
