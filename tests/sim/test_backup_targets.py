"""Tests the requests about backup targets and policies in a simulated cluster, and that no secret leaves the store."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.policy import KEEP_ALL
from swarm.model.backups.targets import TargetConnection
from swarm.model.ids import Instant
from swarm.ports.backups.restic import ResticSnapshot
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.restic import MemoryRepository, StoredSnapshot
from swarm.testing.world import World, run_world
from swarm.wire.codec import encode_reply, get_declaration
from swarm.wire.messages.audit import ReadAudit
from swarm.wire.messages.backup_jobs import BACKUP_JOBS_ACTOR_NAME, FollowBackupOperation
from swarm.wire.messages.backups import (
    BACKUP_API_ACTOR_NAME,
    AddBackupTarget,
    ListBackupTargets,
    ListVolumeBackups,
    RemoveBackupTarget,
    SetBackupPolicy,
    StartTargetOperations,
    UpdateBackupTarget,
)
from swarm.wire.messages.control import CreateService, RollbackService, UpdateService
from swarm.wire.messages.events import FollowEvents
from tests.plan.backups.test_health import make_service
from tests.sim.scenario_helpers import assert_no_violations, find_live_manager, get_leader_name

URL = "s3:https://s3.example/shop"
KEYS = {"AWS_ACCESS_KEY_ID": "canary-id", "AWS_SECRET_ACCESS_KEY": "canary-key"}
ADD = AddBackupTarget("offsite", TargetConnection(URL, KEYS), "canary-password")


async def ask(world: World, request: Any) -> Any:
    return await world.ask(find_live_manager(world), request, to=BACKUP_API_ACTOR_NAME, timeout_s=120)


async def refuse(world: World, request: Any) -> str:
    with pytest.raises(SwarmError) as refusal:
        await ask(world, request)
    assert "canary" not in f"{refusal.value.text} {refusal.value.details}"
    return refusal.value.text


async def follow(world: World, operation: BackupOperation) -> BackupOperation:
    request = FollowBackupOperation(operation.id)
    async with world.stream(find_live_manager(world), request, to=BACKUP_JOBS_ACTOR_NAME) as statuses:
        return [status.operation async for status in statuses][-1]


def test_target_is_stored_only_after_it_has_passed_its_test() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        storage, restic = world.backup_storage.get_target(URL), world.nodes["m1"].machine.restic
        restic.is_installed = False
        assert "m1 cannot test the target: restic is not installed" in await refuse(world, ADD)
        restic.is_installed, storage.is_down = True, True
        assert "no response within" in await refuse(world, ADD)
        storage.is_down, storage.refuses_credentials = False, True
        assert "Access Denied" in await refuse(world, ADD)
        storage.refuses_credentials = False
        assert "has no backups" in await refuse(world, evolve(ADD, is_read_only=True))
        await ask(world, evolve(ADD, password="", plan_only=True))
        assert not storage.repositories and not await ask(world, ListBackupTargets())

        await ask(world, ADD)
        await ask(world, SetBackupPolicy("data", "offsite", may_create=True))
        assert await ask(world, ListVolumeBackups("data")) == ()
        assert "there is no volume" in await refuse(world, ListVolumeBackups("dta"))
        assert "used by volume data" in await refuse(world, RemoveBackupTarget("offsite"))
        await ask(world, SetBackupPolicy("data", ""))
        await trio.sleep(30)
        await ask(world, RemoveBackupTarget("offsite"))
        await trio.sleep(5)
        snapshots = set(storage.repositories["cluster"].snapshots)
        assert snapshots and not world.checkers.store.backups.list_repositories()

        assert "needs its password" in await refuse(world, evolve(ADD, password="", plan_only=True))
        assert "does not open" in await refuse(world, evolve(ADD, password="canary-of-another"))
        await ask(world, evolve(ADD, cluster_keep=KEEP_ALL))  # the backups there are this cluster's own
        await trio.sleep(30)
        assert snapshots <= {it.snapshot for it in world.checkers.store.backups.list_backups("offsite/cluster")}

    assert_no_violations("add", story)


def test_location_of_another_cluster_is_written_to_only_by_force() -> None:
    async def story(world: World) -> None:
        await world.boot(1, 0)
        foreign = StoredSnapshot(ResticSnapshot("aaaaaaaa", Instant(1.0), {"cluster": "other", "entries": "1"}))
        repository = MemoryRepository(ADD.password, {"aaaaaaaa": foreign})
        world.backup_storage.get_target(URL).repositories["cluster"] = repository
        assert "another cluster writes" in await refuse(world, ADD)
        await ask(world, evolve(ADD, is_read_only=True))
        (scan,) = await ask(world, StartTargetOperations("offsite", OperationKind.SYNC))
        assert (await follow(world, scan)).phase is OperationPhase.DONE
        await ask(world, UpdateBackupTarget("offsite", environment={**KEYS, "AWS_DEFAULT_REGION": "eu"}))
        assert "another cluster writes" in await refuse(world, UpdateBackupTarget("offsite", is_read_only=False))
        assert {call.method for call in world.backup_storage.calls} == {"list_snapshots", "is_complete"}
        await ask(world, UpdateBackupTarget("offsite", is_read_only=False, force=True))
        await trio.sleep(30)
        assert len(repository.snapshots) == 2

    assert_no_violations("foreign", story)


def test_rotated_credentials_survive_a_leader_change_and_appear_nowhere(capsys: pytest.CaptureFixture[str]) -> None:
    new_keys = dict.fromkeys(KEYS, "canary-new")

    async def story(world: World) -> None:
        await world.boot(3, 0)
        await ask(world, ADD)
        await trio.sleep(20)
        storage = world.backup_storage.get_target(URL)
        assert "has no backups" in await refuse(world, UpdateBackupTarget("offsite", f"{URL}-empty"))
        assert "credentials" in await refuse(world, UpdateBackupTarget("offsite", "s3:https://a:canary@host/b"))
        await refuse(world, evolve(ADD, name="s3:https://a:canary@host/b"))
        storage.required_environment = new_keys
        (failing,) = await ask(world, StartTargetOperations("offsite", OperationKind.BACK_UP_CLUSTER))
        assert (await follow(world, failing)).error == "offsite says: Access Denied"
        wrong_keys = dict.fromkeys(KEYS, "canary-wrong")
        assert "Access Denied" in await refuse(world, UpdateBackupTarget("offsite", environment=wrong_keys))
        await ask(world, UpdateBackupTarget("offsite", environment=new_keys))
        (check,) = await ask(world, StartTargetOperations("offsite", OperationKind.CHECK))
        await trio.sleep(2)
        outputs = [await read_stream(world, FollowEvents(since=Instant(1.0)))]
        await world.crash(get_leader_name(world))
        await trio.sleep(60)
        assert (await follow(world, check)).phase is OperationPhase.DONE

        outputs += [await read_stream(world, ReadAudit()), repr(world.checkers.store.backups.dump()).encode()]
        outputs.append(encode_reply(get_declaration(ListBackupTargets()), await ask(world, ListBackupTargets())))
        assert all(b"offsite" in output and b"canary" not in output for output in outputs)
        assert b"backup-target.update" in outputs[1] and b"credentials changed" in outputs[1]

    assert run_world("rotate", story, log=True).violations == []
    debug_log = capsys.readouterr().err
    assert "offsite" in debug_log and "canary" not in debug_log


async def read_stream(world: World, request: Any) -> bytes:
    """Return the encoded items that a stream delivers within a second."""
    declaration, received = get_declaration(request), b""
    with trio.move_on_after(1):
        async with world.stream(find_live_manager(world), request, to=declaration.to) as items:
            async for item in items:
                received += encode_reply(declaration, item)
    return received


def test_service_change_names_the_volumes_whose_backups_end() -> None:
    async def story(world: World) -> None:
        async def write(request: Any) -> tuple[Any, list[str]]:
            result = await world.ask(find_live_manager(world), request)
            return result.service, [text.split()[1] for text in result.warnings if "no longer be backed up" in text]

        await world.boot(1, 0)
        await ask(world, ADD)
        for name, target in [("data", "offsite"), ("logs", ""), ("tmp", "")]:
            await ask(world, SetBackupPolicy(name, target, may_create=True))
        service, _ = await write(CreateService(make_service("data", "logs", replicas=0)))
        for volumes, expected in [
            (["data", "logs", "tmp"], []),
            (["logs", "tmp"], ["logs", "tmp"]),
            (["data", "logs", "tmp"], []),
        ]:
            spec = make_service(*volumes, replicas=0)
            service, names = await write(UpdateService(service.id, service.version, spec))
            assert names == expected
        plan = UpdateService(service.id, service.version, make_service("logs", replicas=0), plan_only=True)
        assert (await write(plan))[1] == ["logs", "tmp"]
        assert (await write(RollbackService("db")))[1] == ["logs", "tmp"]

    assert_no_violations("split", story)
