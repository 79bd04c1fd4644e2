"""Tests the alert and the advice of a simulated cluster that has lost its quorum."""

from __future__ import annotations

import pytest
import trio

from swarm.model.quorum_advice import NO_LEADER_ADVICE
from swarm.plan.alerts.no_leader import TURN_S
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.messages.alerts import AddWebhook
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.node import GetNodeStatus
from swarm.wire.messages.users import WriteUser
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_alerts import Receiver, boot_with_webhooks


def list_statuses(receiver: Receiver) -> list[str]:
    return [status for _, kind, status in receiver.entries if kind == "no-leader"]


def count_ids(receiver: Receiver) -> int:
    return len({alert_id for alert_id, kind, _ in receiver.entries if kind == "no-leader"})


async def lose_quorum(world: World, managers: int, *lost: str) -> Receiver:
    receiver = await boot_with_webhooks(world, managers)
    # A manager stores its commit index only with the next entry, so one that restarts alone may lack the last change.
    await world.ask("m1", WriteUser("anna"), to="people")
    await world.converge(within_s=60)
    for name in lost:
        await world.crash(name, power=True)
    return receiver


def test_one_of_two_survivors_alerts_first_and_both_resolve() -> None:
    async def story(world: World) -> None:
        receiver = await lose_quorum(world, 5, "m1", "m2", "m3")
        await trio.sleep(25)
        assert list_statuses(receiver) == []
        await trio.sleep(60)
        assert list_statuses(receiver) == ["firing"]
        await trio.sleep(TURN_S)
        world.start("m1")
        await trio.sleep(40)
        assert (list_statuses(receiver), count_ids(receiver)) == (["firing", "firing", "resolved", "resolved"], 2)

    assert_no_violations("1", story)


def test_restarted_survivor_alerts_and_resolves_after_forcing_a_new_cluster() -> None:
    async def story(world: World) -> None:
        receiver = await lose_quorum(world, 3, "m1", "m2", "m3")
        world.start("m3")
        await trio.sleep(60)
        assert list_statuses(receiver) == ["firing"]
        await world.stop("m3")
        world.start("m3", force_new_cluster=True)
        await trio.sleep(40)
        assert (list_statuses(receiver), count_ids(receiver)) == (["firing", "resolved"], 1)

    assert_no_violations("1", story)


def test_rolling_reboot_and_a_manager_that_misses_only_the_leader_raise_no_alert() -> None:
    async def story(world: World) -> None:
        receiver = await lose_quorum(world, 3)
        for name in ("m1", "m2", "m3"):
            await world.crash(name, power=True)
            await trio.sleep(50)
            world.start(name)
            await trio.sleep(10)
        assert world.leader is not None
        leader, follower = world.leader.name, next(it for it in ("m1", "m2") if it != world.leader.name)
        world.network.block(leader, follower)
        world.network.block(follower, leader)
        await trio.sleep(90)
        assert list_statuses(receiver) == []

    assert_no_violations("1", story)


def test_status_and_refused_requests_name_the_way_out() -> None:
    async def story(world: World) -> None:
        await lose_quorum(world, 3)
        assert (await world.ask("m3", GetNodeStatus(), to="node")).notes == ()
        await world.crash("m1")
        await world.crash("m2")
        await trio.sleep(20)
        assert NO_LEADER_ADVICE in (await world.ask("m3", GetNodeStatus(), to="node")).notes[-1]
        for request, actor in ((ListNodes(), "control"), (AddWebhook("https://late.test"), "alerts")):
            with pytest.raises(SwarmError) as refused:
                await world.ask("m3", request, to=actor)
            assert refused.value.details["hint"] == NO_LEADER_ADVICE

    assert_no_violations("1", story)
