"""Defines election scenarios, in which the managers repeatedly lose their leader, both when idle and at the worst
possible time.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.model.changes import Delete, Kind
from swarm.model.ids import Version
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.testing.world import World
from tests.sim.scenario_helpers import change_node, get_leader_name
from tests.sim.storm import limits
from tests.sim.storm.registers import Registers

MANAGERS = 5
ELECTIONS = 40
LED_S = 3.0
"""Seconds within which a lost leader is usually replaced."""
WORST = 30
"""The number of leaders that are killed at the worst possible time."""
ASKS_S = 0.03
"""The maximum number of seconds between two writes or two reads through the same manager."""
LOOKS_S = 0.0005
NOTHING = ProposeChanges(((Delete(Kind.NETWORK, "none", Version(1)),),))


async def elections(world: World) -> None:
    """Repeatedly kill the leader, wait for an election, and restart the killed manager. Some terms have two candidates."""
    await world.boot(MANAGERS, workers=0)
    for _ in range(ELECTIONS):
        if world.leader is None:
            await trio.sleep(LED_S)
            continue
        name = world.leader.name
        await world.crash(name)
        await trio.sleep(world.entropy.uniform(0.5, LED_S))
        world.start(name)
        await trio.sleep(world.entropy.uniform(0.0, LED_S))


async def kill_leader_after_commit(world: World) -> None:
    """Write and read continuously through all managers, and kill the leader when it has committed entries that the
    others do not know are committed.
    """
    with limits.limit_raft_appends(world):
        await world.boot(3, workers=0)
        await world.converge(60, stays_s=1)
        async with trio.open_nursery() as nursery:
            for name in world.nodes:
                nursery.start_soon(_send_repeatedly, world, name, NOTHING)
                nursery.start_soon(_send_repeatedly, world, name, ReadBarrier())
            for _ in range(WORST):
                name = await _wait_for_leader_ahead(world)
                await world.crash(name)
                await trio.sleep(world.entropy.uniform(0.5, LED_S))
                world.start(name)
            nursery.cancel_scope.cancel()


async def elect_with_stale_follower(world: World) -> None:
    """Repeatedly hold an election between a manager that has missed a write and one that has it."""
    await world.boot(3, workers=0)
    for number in range(10):
        await world.converge(60, stays_s=1)
        leader = get_leader_name(world)
        stale, current = [name for name in world.nodes if name != leader]
        await world.crash(stale)
        await change_node(world, leader, labels={"round": str(number)})
        await world.crash(leader)
        await world.crash(current)
        world.start(stale)
        world.start(current)
        await trio.sleep(2 * LED_S)
        world.start(leader)


async def read_from_deposed_leader(world: World) -> None:
    """Partition the leader while clients read and write through all managers. Their history must be linearizable."""
    await world.boot(3, workers=0)
    await world.converge(60, stays_s=1)
    leader, registers = get_leader_name(world), Registers()
    for other in world.nodes:
        if other != leader:
            world.network.block(leader, other)
            world.network.block(other, leader)
    with trio.move_on_after(60):
        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(registers.client, world, f"c{number}")
    registers.judge(world)


async def _wait_for_leader_ahead(world: World) -> str:
    """Wait until the leader's commit index is ahead of every follower's, and return its name. A follower may have just
    started.
    """
    while True:
        await trio.sleep(LOOKS_S)
        commits = {node.name: node.raft._state.log.commit for node in world.nodes.values() if node.raft is not None}
        leader = world.leader
        if leader is not None and len(commits) == len(world.nodes):
            own = commits.pop(leader.name)
            if own > max(commits.values()):
                return leader.name


async def _send_repeatedly(world: World, name: str, request: Request[object]) -> None:
    while True:
        await trio.sleep(world.entropy.uniform(0.0, ASKS_S))
        store = world.nodes[name].find_actor("node/manager/store")
        if store is not None:
            with suppress(SwarmError):
                await store.ref.ask(request, timeout_s=LED_S)
