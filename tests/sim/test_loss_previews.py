"""Tests that a simulated leader previews the losses that the change then causes."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.policy import KEEP_ALL, Retention
from swarm.model.specs import ContainerSpec, Mount, TaskSpec
from swarm.testing.world import World
from swarm.wire.messages.backups import SetBackupPolicy, StartTargetOperations, UpdateBackupTarget
from swarm.wire.messages.control import GetService, RollbackService, UpdateService
from swarm.wire.messages.losses import PreviewClusterRetention, PreviewServiceRollback, PreviewVolumeRetention
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_backup_operations import request_backup, start_cluster, wait_for_end
from tests.sim.test_backup_targets import ask


def test_shorter_retention_deletes_the_listed_backups() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await ask(world, SetBackupPolicy("data", keep=KEEP_ALL))
        await ask(world, UpdateBackupTarget("offsite", cluster_keep=KEEP_ALL))
        made = []
        for _ in range(3):
            (cluster,) = await ask(world, StartTargetOperations("offsite", OperationKind.BACK_UP_CLUSTER))
            made += [await wait_for_end(world, id) for id in (cluster.id, await request_backup(world))]
            await trio.sleep(30)  # the cluster backs up its state again after each backup of a volume
        newest = world.checkers.store.backups.find_latest_backup(cluster.repository)
        assert await world.ask("m1", PreviewVolumeRetention("data", None, Retention(last=3))) == ()
        keep = Retention(last=1)
        previews = PreviewVolumeRetention("data", None, keep), PreviewClusterRetention("offsite", keep)
        text = " ".join([loss.text for preview in previews for loss in await world.ask("m1", preview)])
        await ask(world, SetBackupPolicy("data", keep=keep))
        await ask(world, UpdateBackupTarget("offsite", cluster_keep=keep))
        await trio.sleep(60)
        left = {backup.snapshot for it in made for backup in world.checkers.store.backups.list_backups(it.repository)}
        assert [it for it in made if it.snapshot in text] == made[:5] and newest.snapshot not in text
        # The change itself is backed up, and that backup of the cluster displaces the one that was kept.
        assert [it for it in made if it.snapshot in left] == made[5:] and len(left) == 2

    assert_no_violations("retention previews", story)


def test_update_and_rollback_report_what_their_previews_did() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        await trio.sleep(120)
        service = (await world.ask("m1", GetService("db"))).service
        renamed = evolve(service.spec, task=TaskSpec(ContainerSpec("db", mounts=(Mount("/data", "other"),))))
        update = UpdateService(service.id, service.version, renamed)
        (loss,) = (await world.ask("m1", evolve(update, plan_only=True))).losses
        assert loss.needs_confirmation and loss.text in (await world.ask("m1", update)).warnings
        await trio.sleep(120)
        (loss,) = await world.ask("m1", PreviewServiceRollback("db"))
        assert loss.needs_confirmation and loss.text in (await world.ask("m1", RollbackService("db"))).warnings

    assert_no_violations("service previews", story)
