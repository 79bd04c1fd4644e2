"""Planted bugs in encrypted tunnels. See `plants.py`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarm.actors.node import actor_table
from swarm.actors.tunnel import keys
from swarm.actors.tunnel.messages import Underlay
from swarm.model.objects import Network
from swarm.testing.tunnels import encrypt, replace_keys
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.test_networks import boot, on_network

Patch = tuple[Any, Any, Any]


def old_key_withdrawn_early() -> list[Patch]:
    """A node deletes its former key as soon as it has the next one, although others still send to it."""

    def is_replaced(own: Sequence[Any], *_: object) -> bool:
        return len(own) > 1

    return [(keys, "is_replaced", is_replaced)]


def tunnels_end_with_a_restart() -> list[Patch]:
    """A new daemon removes the tunnels that no subsystem has asked for yet."""
    return [(actor_table, "Underlay", lambda *, is_complete: Underlay())]


EVERYWHERE = Network("backend", 1, "10.64.0.0/16", is_attachable=True)
"""A network that each node is on all the time, so that frames flow between any two."""
PLANTS = (old_key_withdrawn_early, tunnels_end_with_a_restart)


async def keys_are_replaced(world: World) -> None:
    """All nodes replace their keys, twice, while frames flow between them. Then all daemons are started again."""
    encrypt(world)
    await boot(world, 3, 2, EVERYWHERE)
    await world.ask("m1", CreateService(on_network("web", 5)))
    await world.converge(60, stays_s=1)
    for _ in range(2):
        before = generations(world)
        await replace_keys(world)
        await world.converge(120, stays_s=15)
        assert generations(world) == [generation + 1 for generation in before]
    for name in world.nodes:
        await world.stop(name)
        world.start(name)
        await world.converge(60, stays_s=1)


def generations(world: World) -> list[int]:
    """The newest key of each node."""
    return [node.description.tunnel_keys[-1].generation for node in world.checkers.store.nodes()]
