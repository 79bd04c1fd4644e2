"""Tests that a rehearsal restores the data, and neither writes to its target nor reaches anything else."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.backups.cluster_backup import read_cluster_backup
from swarm.model.backups.operations import OperationKind
from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess, TargetConnection
from swarm.model.specs import ContainerSpec, CronSchedule, ReplicatedJob, Route, ServiceSpec, TaskSpec
from swarm.model.states import Role
from swarm.model.text.rehearsals import END_REHEARSAL_HINT
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.plan.certificates import steps
from swarm.plan.conditions.catalog import assess_object, list_objects
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.volumes import WriteBranch
from swarm.testing.doubles.restic import MemoryRestic, ResticHost
from swarm.testing.world import ClusterBackup, World, run_world
from swarm.wire.messages.alerts import AddWebhook
from swarm.wire.messages.backups import (
    BACKUP_API_ACTOR_NAME,
    AddBackupTarget,
    BackUpVolume,
    StartTargetOperations,
    UpdateBackupTarget,
)
from swarm.wire.messages.control import CreateService
from tests.sim.test_recovery import OLD, PASSWORD, back_up_volume, run_application

READS = {"list_snapshots", "is_complete", "read_file", "measure_restore", "restore"}


class Outside:
    """The webhook's receiver and the internet, which record every contact."""

    def __init__(self) -> None:
        self.contacts: list[str] = []

    async def post(self, url: str, request: object) -> WebhookResponse:
        self.contacts.append("webhook")
        return WebhookResponse(200)

    async def resolve(self, host: str) -> tuple[str, ...]:
        self.contacts.append("lookup")
        return ()

    async def send(self, request: object) -> None:
        self.contacts.append("request")
        await trio.sleep_forever()


def list_runs(world: World) -> list[object]:
    return [run for service in world.checkers.store.services() for run in service.runs]


@pytest.mark.parametrize("is_rehearsal", [True, False])
def test_only_a_real_recovery_has_effects_outside_its_machine(is_rehearsal: bool) -> None:
    async def story(world: World) -> None:
        volumes, outside, task = await run_application(world), Outside(), TaskSpec(ContainerSpec("app"))
        await world.ask("m1", AddWebhook("https://chat.example.com/hook"), to="alerts")
        await world.ask("m1", CreateService(ServiceSpec("web", task, routes=(Route("shop.example.com", 80),))))
        await world.ask(
            "m1", CreateService(ServiceSpec("bill", task, mode=ReplicatedJob(), schedule=CronSchedule("*/5 * * * *")))
        )
        writes = await back_up_volume(world)
        await trio.sleep(70)
        original = world.checkers.store.cluster
        original_id = world.checkers.store.volumes.get_by_name("data").homes[0].generation.volume_id
        for name in [*world.nodes]:
            await world.crash(name, power=True)
            world.replace(name)
        await trio.sleep(600)  # the job has missed a run

        calls_before = len(world.backup_storage.calls)
        restic = MemoryRestic("n1", ResticHost(world.backup_storage))
        stored = await read_cluster_backup(restic, RepositoryAccess(OLD, CLUSTER_REPOSITORY, PASSWORD))
        machine = world.add("n1", Role.MANAGER).machine
        machine.post_webhook, machine.internet = outside.post, outside
        options = RecoveryOptions(stored.target, OLD, is_rehearsal=is_rehearsal)
        await world.restore("n1", ClusterBackup(stored.body, stored.header.index), options)
        for name, branches in (("data", [WriteBranch(writes, 0)]), ("scratch", [WriteBranch(frozenset({-1}), 0)])):
            history = volumes.rules.get_history(name)
            history.branches, history.restore, history.may_conflict = branches, None, False
        store = world.checkers.store
        runs = list_runs(world)
        world.start("n1")
        await trio.sleep(100)
        await world.crash("n1", power=True)
        world.start("n1")
        await trio.sleep(320)

        (writer,) = volumes.rules.list_writers()
        assert writes < writer.tree.writes
        effects = {
            "target": bool({call.method for call in world.backup_storage.calls[calls_before:]} - READS),
            "webhook": "webhook" in outside.contacts,
            "certificates": bool({*outside.contacts} - {"webhook"}),
            "schedule": list_runs(world) != runs,
            "trust": store.cluster.trusted_roots == original.trusted_roots,
            "tokens": store.cluster.tokens == original.tokens,
            "data": store.volumes.get_by_name("data").homes[0].generation.volume_id == original_id,
        }
        assert effects == dict.fromkeys(effects, not is_rehearsal)
        now = machine.clock.now()
        kinds = {it.kind for key in list_objects(store) for it in assess_object(store, key, now)[0].conditions}
        assert ("rehearsal" in kinds) == is_rehearsal
        if is_rehearsal:
            assert "rehearsal" in steps.get_record(store, "shop.example.com").problem
            for request, actor in (
                (UpdateBackupTarget("offsite", is_read_only=False, force=True), BACKUP_API_ACTOR_NAME),
                (AddBackupTarget("new", TargetConnection("/new"), PASSWORD), BACKUP_API_ACTOR_NAME),
                (BackUpVolume("data"), BACKUP_API_ACTOR_NAME),
                (StartTargetOperations("offsite", OperationKind.CHECK), BACKUP_API_ACTOR_NAME),
                (AddWebhook("https://chat.example.com/hook"), "alerts"),
            ):
                with pytest.raises(SwarmError, match="is a rehearsal") as refusal:
                    await world.ask("n1", request, to=actor)
                assert refusal.value.details["hint"] == END_REHEARSAL_HINT
            assert {call.method for call in world.backup_storage.calls[calls_before:]} <= READS

    assert run_world(f"rehearsal {is_rehearsal}", story).violations == []
