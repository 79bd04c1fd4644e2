"""Stories with a plot about leaders and the majority: restarted, cut off, stopped, without power."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.model.specs import UpdateConfig
from swarm.model.states import Availability, NodeState, TaskState, UpdateState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import GetNode, ListNodes, UpdateNode
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.scenario_helpers import (
    begun,
    change,
    change_node,
    holds,
    holds_for_clients,
    is_updated,
    leader_of,
    spec_of,
)

ORDERLY_WRITE_S_MAX = 0.25
"""A read and a write around a handover; an election takes longer."""
WRITE_PAUSE_S = 0.02
"""Between two writes: an election takes many times longer, so none goes unnoticed."""
STALE_READ_S_MAX = 0.1
"""Two ways over the simulated local socket."""


def test_managers_are_restarted_one_by_one_during_an_update() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 3, 6)
        await change(world, evolve(spec_of(6, "two"), update=UpdateConfig(1, 2, monitor_s=1)))
        for name in ("m1", "m2", "m3"):
            await trio.sleep(1)
            (service,) = world.checkers.store.services()
            assert service.update_status is not None and service.update_status.state is UpdateState.UPDATING
            await world.stop(name)
            await trio.sleep(1)
            world.start(name)
            await world.nodes[name].ready.wait()
        await world.converge(120)
        assert is_updated(world)

    holds_for_clients("rolling", story)


def test_no_write_fails_or_waits_for_an_election_while_managers_are_restarted_in_order() -> None:
    """Whoever stops hands the leadership over first, and answers. Here no other machine's load is part of what a write takes."""

    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        took_s: list[float] = []

        async def write(through: str) -> None:
            while True:
                began = trio.current_time()
                node = (await world.ask(through, GetNode("w1"))).node
                spec = evolve(node.spec, labels={"count": str(len(took_s))})
                try:
                    await world.ask(through, UpdateNode(node.id, node.version, spec))
                except SwarmError as error:
                    if error.code is not ErrorCode.OUT_OF_DATE:
                        raise
                took_s.append(trio.current_time() - began)
                await trio.sleep(WRITE_PAUSE_S)

        for name, other in (("m1", "m2"), ("m2", "m3"), ("m3", "m1")):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(write, other)
                await trio.sleep(1)
                await world.stop(name)
                await trio.sleep(1)
                nursery.cancel_scope.cancel()
            world.start(name)
            await world.nodes[name].ready.wait()
        assert max(took_s) < ORDERLY_WRITE_S_MAX

    for seed in ("restarted", "1", "2"):
        holds(seed, story)


def test_a_stale_read_waits_for_nobody_when_the_quorum_is_lost() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        for name in ("m2", "m3"):
            world.pause(name)
        for _ in range(2):  # before and after the one that is left has noticed
            began = trio.current_time()
            assert len(await world.ask("m1", ListNodes(stale=True))) == 4
            assert trio.current_time() - began < STALE_READ_S_MAX
            await trio.sleep(10)
        assert not world.nodes["m1"].raft.is_leader
        for name in ("m2", "m3"):
            world.resume(name)
        await world.converge(60)

    holds_for_clients("stale", story)


def test_a_node_is_drained_while_the_leader_dies() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 3, 6)
        await change_node(world, "w1", availability=Availability.DRAIN)
        name, drained = leader_of(world), world.nodes["w1"].machine.tasks
        assert drained.running(), "the leader dies before it is done"
        await world.crash(name)
        await trio.sleep(40)  # a replacement may have been placed on the machine that died
        assert not drained.running()
        world.start(name)
        await world.converge(120)

    holds_for_clients("drain", story)


def test_the_leader_is_cut_off_together_with_most_workers() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 5, 10)
        old = leader_of(world)
        here = {old, "w1", "w2", "w3", "w4"}
        pairs = [(one, other) for one in here for other in world.nodes if other not in here]
        for one, other in pairs:
            world.network.block(one, other)
            world.network.block(other, one)
        await trio.sleep(60)
        assert leader_of(world) != old
        there = {node.node_id for node in world.nodes.values() if node.name not in here}
        up = [task for task in world.checkers.store.tasks() if task.status.state is TaskState.RUNNING]
        assert {task.slot for task in up if task.node_id in there} == set(range(1, 11)), (
            "replaced where the majority is"
        )
        world.network.heal()
        await world.converge(120)

    holds_for_clients("cut off", story)


def test_a_service_is_scaled_up_and_down_while_leaders_die() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 3, 2)
        for replicas in (9, 1, 12, 4):
            await change(world, spec_of(replicas))
            name = leader_of(world)
            await world.crash(name, keep_write=replicas > 4)
            await trio.sleep(4)
            assert leader_of(world) != name
            world.start(name)
            await world.nodes[name].ready.wait()
        await world.converge(120)

    holds_for_clients("scale", story)


def test_some_nodes_are_clogged_one_by_one_and_freed_in_another_order() -> None:
    """Swizzle-clogging, as FoundationDB's simulator does it: connections stand and carry nothing."""

    async def story(world: World) -> None:
        await begun(world, 3, 4, 8)

        def every_way(name: str) -> list[tuple[str, str]]:
            others = [other for other in world.nodes if other != name]
            return [(name, other) for other in others] + [(other, name) for other in others]

        for round_number in range(4):
            clogged = [name for name in world.nodes if world.entropy.integer(0, 1)]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(change, world, spec_of(8, f"round {round_number}"))
                for name in clogged:
                    for source, target in every_way(name):
                        world.network.block(source, target)
                    await trio.sleep(world.entropy.uniform(0.1, 3.0))
                while clogged:
                    for source, target in every_way(clogged.pop(world.entropy.integer(0, len(clogged) - 1))):
                        world.network.unblock(source, target)
                    await trio.sleep(world.entropy.uniform(0.1, 3.0))
            assert not world.network.blocked
        await world.converge(120)
        assert is_updated(world)

    for seed in ("swizzle", "1", "2"):
        holds_for_clients(seed, story)


def test_a_paused_leader_finds_out_that_it_leads_no_more() -> None:
    """SIGSTOP: its timers stand still too, so that it wakes up in the belief to lead."""

    async def story(world: World) -> None:
        await begun(world, 3, 2, 4)
        old = leader_of(world)
        term = world.nodes[old].raft.term
        world.pause(old)
        await trio.sleep(20)
        assert leader_of(world) != old
        assert world.nodes[old].raft.is_leader, "its timers went on while it was stopped"
        await change(world, spec_of(6), through=next(name for name in ("m1", "m2", "m3") if name != old))
        world.resume(old)
        await world.converge(120)
        assert world.nodes[old].raft.term > term

    holds_for_clients("paused", story)


def test_a_manager_that_loses_its_power_takes_no_worker_with_it() -> None:
    """The workers that were registered through it stayed on its link, which stood, until some of them were DOWN."""

    async def story(world: World) -> None:
        await begun(world, 3, 6, 6)
        await world.crash("m1")  # which all had joined through
        await trio.sleep(5)
        world.start("m1")
        await world.converge(60, stays_s=1)
        leader = leader_of(world)
        through = {(await world.ask(f"w{n}", GetNodeStatus(), to="node")).registered_through for n in range(1, 7)}
        followers = [node for node in world.nodes.values() if node.node_id in through and node.name != leader]
        victim = followers[0].name
        await world.crash(victim, power=True)
        down: set[str] = set()
        for _ in range(60):
            await trio.sleep(0.5)
            nodes = await world.ask(leader, ListNodes())
            down |= {view.node.description.hostname for view in nodes if view.node.status.state is NodeState.DOWN}
        assert down == {victim}
        world.start(victim)
        await world.converge(60)

    holds("w", story)
