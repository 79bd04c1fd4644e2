"""Simulates operator actions on manager autolock: unlock keys are created, rotated, removed and lost."""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import pick_manager, remove_lost_node
from swarm.testing.world import World
from swarm.wire.messages.control import GetCluster, UpdateClusterSettings
from swarm.wire.messages.locks import GetUnlockKey
from tests.sim.scenario_helpers import retry_until_done

STORIES = 4
"""One in this many random scenarios uses autolock."""
CHANGES_S = 30.0
LOST_S = 60.0
"""Seconds for which an operator tries to remove a manager whose key is lost. After that, the key is found again."""


async def set_autolock(world: World, *, on: bool) -> None:
    """Run `swarm cluster update` with `--autolock` or `--no-autolock`."""

    async def act() -> None:
        name = pick_manager(world)
        cluster = await world.ask(name, GetCluster())
        if cluster.settings.autolock != on:
            settings = evolve(cluster.settings, autolock=on)
            await world.ask(name, UpdateClusterSettings(cluster.version, settings))

    await retry_until_done(world, act)


async def rotate_unlock_key(world: World) -> None:
    """Run `swarm unlock-key --rotate`."""

    async def act() -> None:
        await world.ask(pick_manager(world), GetUnlockKey(rotate=True))

    await retry_until_done(world, act)


async def lose_key(world: World, name: str) -> None:
    """Restart a locked manager whose key nobody has. The other managers remove it, and its machine joins as a new node."""
    node = world.nodes[name]
    if not node.is_up or node.raft is None:
        return
    machine, id, open_it = node.machine, node.node_id, node.on_locked
    node.on_locked = lambda node: None
    try:
        await world.crash(name)
        world.start(name)
        with trio.move_on_after(LOST_S):
            await remove_lost_node(world, id)
            await world.crash(name, power=True)
            if node.machine is machine:
                world.replace(name)
            world.start(name)
            world.checkers.probe("manager without a key replaced")
    finally:
        node.on_locked = open_it
        open_it(node)


def uses_autolock(world: World) -> bool:
    """Return True if this scenario uses autolock. The choice has its own random stream, so that other scenarios are
    unaffected.
    """
    return SeededEntropy(f"locks {world.seed}").integer(1, STORIES) == 1


async def make_random_lock_changes(world: World) -> None:
    """Make random changes to the lock until canceled."""
    entropy = SeededEntropy(f"changes of locks {world.seed}")
    world.checkers.probe("managers locked at times")
    while True:
        try:
            cluster = await world.ask(pick_manager(world), GetCluster())
            match entropy.integer(0, 4) if cluster.settings.autolock else 0:
                case 0:
                    settings = evolve(cluster.settings, autolock=not cluster.settings.autolock)
                    await world.ask(pick_manager(world), UpdateClusterSettings(cluster.version, settings))
                case 1:
                    await lose_key(world, pick_manager(world))
                case _:
                    await world.ask(pick_manager(world), GetUnlockKey(rotate=True))
        except SwarmError as error:
            world.checkers.probe(f"lock {error.code.value}")
        await trio.sleep(entropy.uniform(0.1, CHANGES_S))
