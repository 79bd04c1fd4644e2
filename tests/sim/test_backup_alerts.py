"""Tests that a failing backup target is reported everywhere, from a deploy with `x-backup` to the webhook."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.model.backups.policy import Retention
from swarm.model.ids import Instant
from swarm.model.stacks import VolumeBackup
from swarm.model.users import UserRole
from swarm.plan.conditions.backups import BACKUP_GRACE_S
from swarm.testing.world import World, run_world
from swarm.wire.messages.alerts import AddWebhook
from swarm.wire.messages.backups import BACKUP_API_ACTOR_NAME, BackUpVolume
from swarm.wire.messages.doctor import ExamineCluster
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.stacks import DeployStack
from swarm.wire.messages.volumes import InspectVolume
from tests.actors.engine_api.users.laptops import log_in
from tests.plan.stacks.test_backups import database
from tests.sim.test_alerts import GOOD_URL, Receiver
from tests.sim.test_backup_operations import URL, request_backup, start_cluster, wait_for_end


async def back_up(world: World) -> str:
    """Back up the stack's volume, and return the error."""
    (operation,) = await world.ask("m1", BackUpVolume("shop_data"), to=BACKUP_API_ACTOR_NAME)
    return (await wait_for_end(world, operation.id)).error


def test_failing_target_reaches_the_webhook_and_is_resolved() -> None:
    async def story(world: World) -> None:
        await start_cluster(world)
        receiver = Receiver()
        world.nodes["m1"].machine.post_webhook = receiver.receive
        await world.ask("m1", AddWebhook(GOOD_URL, "ops", is_immediate=True), to="alerts")
        laptop = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        rule = VolumeBackup("shop_data", "offsite", keep=Retention(daily=7))
        async with laptop.link("m1") as link:
            refused = await link.ask(DeployStack(database(evolve(rule, name="data"))), timeout_s=30)
            assert [problem.code for problem in refused.problems] == ["denied"]
            assert (await link.ask(DeployStack(database(rule)), timeout_s=30)).problems == ()
        await world.converge(60, stays_s=5)
        await wait_for_end(world, await request_backup(world))
        assert await back_up(world) == ""

        target = world.backup_storage.get_target(URL)
        target.refuses_credentials = True
        error = await back_up(world)
        assert error.startswith("offsite says: ")
        async with world.stream("m1", ExamineCluster(), to="doctor") as items:
            texts = [
                it.text async for item in items for it in item.findings if it.text.startswith("shop_data: the last")
            ]
        assert len(texts) == 1 and texts[0].endswith(f" old; {error}")
        with trio.fail_after(BACKUP_GRACE_S + 60):
            while (alert := world.checkers.store.alerts.get_firing("backup-failed", "shop_data")) is None:
                await trio.sleep(5)
        async with laptop.link("m1") as link:
            (status,) = (await link.ask(InspectVolume("shop_data"), timeout_s=30)).backups
        assert status.problem_kinds[0] == "failed" and error in status.problems[0] and error in alert.text

        target.refuses_credentials = False
        assert await back_up(world) == ""
        await trio.sleep(25)
        assert [status for id, _, status in receiver.entries if id == alert.id] == ["firing", "resolved"]
        async with world.stream("m1", FollowEvents(since=Instant(1.0))) as batches:
            events = (await batches.receive()).events
        assert {it.name for it in events if it.subject.startswith("backup")} >= {"offsite", "data", "offsite/cluster"}
        assert "secret-key" not in repr(events)
        async with laptop.link("m1") as link, link.stream(FollowEvents(since=Instant(1.0))) as batches:
            own = [it for it in (await batches.receive()).events if it.subject.startswith("backup")]
        assert {(it.name, it.action) for it in own} >= {("shop_data", "complete"), ("shop_data", "fail")}
        assert {it.name for it in own} == {"shop_data"}

    assert run_world("alerts", story).violations == []
