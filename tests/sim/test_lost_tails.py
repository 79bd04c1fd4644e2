"""Tests managers whose disks lose the tail of their logs: acknowledged writes survive, and every manager rejoins."""

from __future__ import annotations

import pytest
import trio

from swarm.ports.storage.raft_log.store import LogGap
from swarm.testing.sim_node import map_running_tasks
from swarm.testing.world import World
from swarm.wire.messages.control import GetService
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.scenario_helpers import (
    assert_linearizable,
    assert_no_violations,
    boot_with_web_service,
    get_leader_name,
    make_web_spec,
    update_web_service,
)


async def assert_three_healthy_managers(world: World) -> None:
    """Wait for convergence, and assert that all three managers are reachable voting members."""
    await world.converge(120)
    status = await world.ask(get_leader_name(world), GetNodeStatus(), to="node")
    assert [(member.reachable, member.learner, member.problem) for member in status.members] == [(True, False, "")] * 3


@pytest.mark.parametrize("first", ["m2", "m3"])
def test_write_survives_when_one_of_its_two_disks_loses_it(first: str) -> None:
    """Regression test: the third manager had missed the write and formed a majority with the truncated log, which lost
    32 of 50 acknowledged writes.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        await world.crash("m3", power=True)
        for replicas in range(2, 8):
            await update_web_service(world, make_web_spec(replicas))
        await world.crash("m1", power=True)
        await world.crash("m2", power=True)
        world.nodes["m2"].machine.log.lose_entries(10)
        world.start(first)
        world.start("m3" if first == "m2" else "m2")
        await trio.sleep(20)
        assert world.leader is None, "what only m1 still has would be lost"
        notes = " ".join((await world.ask("m2", GetNodeStatus(), to="node")).notes)
        assert "waiting for m1" in notes and "--force-new-cluster" in notes
        world.start("m1")
        await assert_three_healthy_managers(world)
        assert (await world.ask("m3", GetService("web"))).service.spec == make_web_spec(7)

    assert_no_violations(f"lost tail {first}", story)


def test_manager_that_lost_writes_rejoins_the_running_majority() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        await world.crash("m2", power=True)
        world.nodes["m2"].machine.log.lose_entries(5)
        await update_web_service(world, make_web_spec(3))
        world.start("m2")
        await assert_three_healthy_managers(world)

    assert_no_violations("others go on", story)


def test_torn_last_write_on_all_managers_needs_no_operator() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        await update_web_service(world, make_web_spec(3))
        for name in ("m1", "m2", "m3"):
            await world.crash(name, power=True)
            world.nodes[name].machine.log.gap = LogGap.POSSIBLE
        for name in ("m1", "m2", "m3"):
            world.start(name)
        await assert_three_healthy_managers(world)

    assert_no_violations("all torn", story)


def test_single_manager_continues_after_torn_write_with_a_warning() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 1)
        await world.crash("m1", power=True)
        world.nodes["m1"].machine.log.gap = LogGap.POSSIBLE
        world.start("m1")
        await world.converge(60)
        notes = (await world.ask("m1", GetNodeStatus(), to="node")).notes
        assert any("may have lost writes" in note for note in notes)

    assert_no_violations("one torn", story)


def test_single_manager_that_lost_writes_waits_for_an_operator() -> None:
    """Regression test: it continued with 16 of 40 configs, and killed the tasks of the services that it no longer knew."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 3)
        running = map_running_tasks(world.nodes.values())
        await world.crash("m1")
        world.nodes["m1"].machine.log.lose_entries(4)
        world.start("m1")
        await trio.sleep(30)
        assert world.leader is None
        status = await world.ask("m1", GetNodeStatus(), to="node")
        assert "has lost writes that it had acknowledged" in status.state
        assert any("swarm restore" in note for note in status.notes)
        assert map_running_tasks(world.nodes.values()) == running

    assert_no_violations("one lost", story)


@pytest.mark.parametrize("seed", range(3))
def test_repeated_log_tail_loss_on_one_disk_stays_linearizable(seed: int) -> None:
    """Managers lose power at random, together or separately, and one of them loses writes. Results returned to clients
    must remain valid.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        draw, names = world.entropy.integer, ("m1", "m2", "m3")
        for number in range(5):
            await update_web_service(world, make_web_spec(1 + number % 3, str(number)))
            down = [name for name in names if draw(0, 2)] or ["m1"]
            for name in down:
                await world.crash(name, power=True, keep_write=bool(draw(0, 1)))
                await trio.sleep(world.entropy.uniform(0.0, 3.0))
            world.nodes[down[draw(0, len(down) - 1)]].machine.log.lose_entries(draw(1, 12), LogGap(draw(1, 2)))
            for name in down:
                world.start(name)
                await trio.sleep(world.entropy.uniform(0.0, 3.0))
            await assert_three_healthy_managers(world)

    assert_linearizable(f"again and again {seed}", story)
