"""What operators do with the managers' lock, and what becomes of it: keys come, change, go and are lost."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import manager, remove
from swarm.testing.world import World
from swarm.wire.messages.control import GetCluster, UpdateClusterSettings
from swarm.wire.messages.locks import GetUnlockKey
from tests.sim.scenario_helpers import until_done

STORIES = 4
"""In one random story of so many, managers are locked at times."""
CHANGES_S = 30.0
LOST_S = 60.0
"""For which an operator tries to remove a manager whose key is lost. Then the key is found."""


async def set_autolock(world: World, *, on: bool) -> None:
    """`swarm cluster update --autolock`, or --no-autolock."""

    async def act() -> None:
        name = manager(world)
        cluster = await world.ask(name, GetCluster())
        if cluster.settings.autolock != on:
            settings = evolve(cluster.settings, autolock=on)
            await world.ask(name, UpdateClusterSettings(cluster.version, settings))

    await until_done(world, act)


async def rotate(world: World) -> None:
    """`swarm unlock-key --rotate`."""

    async def act() -> None:
        await world.ask(manager(world), GetUnlockKey(rotate=True))

    await until_done(world, act)


async def lose_key(world: World, name: str) -> None:
    """A locked manager restarts, and nobody has its key: the others remove it, and its machine joins anew."""
    node = world.nodes[name]
    if not node.is_up or node.raft is None:
        return
    machine, id, open_it = node.machine, node.node_id, node.on_locked
    node.on_locked = lambda node: None
    try:
        await world.crash(name)
        world.start(name)
        with trio.move_on_after(LOST_S):
            await remove(world, id)
            await world.crash(name, power=True)
            if node.machine is machine:
                world.replace(name)
            world.start(name)
            world.checkers.probe("manager without a key replaced")
    finally:
        node.on_locked = open_it
        open_it(node)


def is_drawn(world: World) -> bool:
    """Whether this is a story with locks. It is drawn from a seed of its own, so that the other stories are what they were."""
    return SeededEntropy(f"locks {world.seed}").integer(1, STORIES) == 1


async def operate(world: World) -> None:
    """One change after another until it is cancelled."""
    entropy = SeededEntropy(f"changes of locks {world.seed}")
    world.checkers.probe("managers locked at times")
    while True:
        try:
            cluster = await world.ask(manager(world), GetCluster())
            match entropy.integer(0, 4) if cluster.settings.autolock else 0:
                case 0:
                    settings = evolve(cluster.settings, autolock=not cluster.settings.autolock)
                    await world.ask(manager(world), UpdateClusterSettings(cluster.version, settings))
                case 1:
                    await lose_key(world, manager(world))
                case _:
                    await world.ask(manager(world), GetUnlockKey(rotate=True))
        except SwarmError as error:
            world.checkers.probe(f"lock {error.code.value}")
        await trio.sleep(entropy.uniform(0.1, CHANGES_S))
