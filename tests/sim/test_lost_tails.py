"""Managers whose disks lose the end of their logs: what was acknowledged is there afterwards, and every manager takes part."""

from __future__ import annotations

import pytest
import trio

from swarm.ports.storage.raft_log.store import Gap
from swarm.testing.sim_node import running_on
from swarm.testing.world import World
from swarm.wire.messages.control import GetService
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.scenario_helpers import begun, change, holds, holds_for_clients, leader_of, spec_of


async def are_three(world: World) -> None:
    """Three managers take part, and all of them answer."""
    await world.converge(120)
    status = await world.ask(leader_of(world), GetNodeStatus(), to="node")
    assert [(member.reachable, member.learner, member.problem) for member in status.members] == [(True, False, "")] * 3


@pytest.mark.parametrize("first", ["m2", "m3"])
def test_one_of_the_two_disks_that_have_a_write_loses_it(first: str) -> None:
    """The third had missed it: with the shorter log it made a majority, and 32 of 50 acknowledged writes were gone."""

    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        await world.crash("m3", power=True)
        for replicas in range(2, 8):
            await change(world, spec_of(replicas))
        await world.crash("m1", power=True)
        await world.crash("m2", power=True)
        world.nodes["m2"].machine.log.lose(10)
        world.start(first)
        world.start("m3" if first == "m2" else "m2")
        await trio.sleep(20)
        assert world.leader is None, "what only m1 still has would be lost"
        notes = " ".join((await world.ask("m2", GetNodeStatus(), to="node")).notes)
        assert "it waits for m1" in notes and "--force-new-cluster" in notes
        world.start("m1")
        await are_three(world)
        assert (await world.ask("m3", GetService("web"))).service.spec == spec_of(7)

    holds(f"lost tail {first}", story)


def test_a_manager_that_lost_writes_while_the_others_go_on_joins_them_anew() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        await world.crash("m2", power=True)
        world.nodes["m2"].machine.log.lose(5)
        await change(world, spec_of(3))
        world.start("m2")
        await are_three(world)

    holds("others go on", story)


def test_a_loss_of_power_that_tears_every_managers_last_write_needs_no_operator() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        await change(world, spec_of(3))
        for name in ("m1", "m2", "m3"):
            await world.crash(name, power=True)
            world.nodes[name].machine.log.gap = Gap.POSSIBLE
        for name in ("m1", "m2", "m3"):
            world.start(name)
        await are_three(world)

    holds("all torn", story)


def test_a_lone_manager_goes_on_after_a_torn_write_and_says_so() -> None:
    async def story(world: World) -> None:
        await begun(world, 1, 1, 1)
        await world.crash("m1", power=True)
        world.nodes["m1"].machine.log.gap = Gap.POSSIBLE
        world.start("m1")
        await world.converge(60)
        notes = (await world.ask("m1", GetNodeStatus(), to="node")).notes
        assert any("may have lost writes" in note for note in notes)

    holds("one torn", story)


def test_a_lone_manager_that_lost_writes_waits_for_its_operator() -> None:
    """It went on with 16 of 40 configs, and killed the tasks of the services that it did not know any more."""

    async def story(world: World) -> None:
        await begun(world, 1, 1, 3)
        running = running_on(world.nodes.values())
        await world.crash("m1")
        world.nodes["m1"].machine.log.lose(4)
        world.start("m1")
        await trio.sleep(30)
        assert world.leader is None
        status = await world.ask("m1", GetNodeStatus(), to="node")
        assert "has lost writes that it had acknowledged" in status.state
        assert any("swarm restore" in note for note in status.notes)
        assert running_on(world.nodes.values()) == running

    holds("one lost", story)


@pytest.mark.parametrize("seed", range(3))
def test_any_one_disk_may_lose_its_newest_writes_again_and_again(seed: int) -> None:
    """All managers lose power at random, together or not, and one of them loses writes: what clients were told stays true."""

    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        draw, names = world.entropy.integer, ("m1", "m2", "m3")
        for number in range(5):
            await change(world, spec_of(1 + number % 3, str(number)))
            down = [name for name in names if draw(0, 2)] or ["m1"]
            for name in down:
                await world.crash(name, power=True, keep_write=bool(draw(0, 1)))
                await trio.sleep(world.entropy.uniform(0.0, 3.0))
            world.nodes[down[draw(0, len(down) - 1)]].machine.log.lose(draw(1, 12), Gap(draw(1, 2)))
            for name in down:
                world.start(name)
                await trio.sleep(world.entropy.uniform(0.0, 3.0))
            await are_three(world)

    holds_for_clients(f"again and again {seed}", story)
