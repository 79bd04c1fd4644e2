"""Planted bugs in encrypted tunnels. See `plants.py`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from swarm.actors.node import actor_table
from swarm.actors.tunnel import keys
from swarm.actors.tunnel.messages import Underlay
from swarm.model.objects import Network
from swarm.testing.tunnels import enable_tunnels
from swarm.testing.tunnels import rotate_tunnel_keys as replace_keys
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.test_networks import boot, make_networked_spec

Patch = tuple[Any, Any, Any]


def old_key_withdrawn_early() -> list[Patch]:
    """A node deletes its previous key as soon as it has a new one, although other nodes still encrypt to the previous key."""

    def is_replaced(own: Sequence[Any], *_: object) -> bool:
        return len(own) > 1

    return [(keys, "can_retire_old_key", is_replaced)]


def tunnels_end_with_a_restart() -> list[Patch]:
    """A restarted daemon removes the tunnels that no subsystem has requested yet."""
    return [(actor_table, "Underlay", lambda *, is_complete: Underlay())]


EVERYWHERE = Network("backend", 1, "10.64.0.0/16", is_attachable=True)
"""A network that every node is always attached to, so that frames flow between every pair of nodes."""
PLANTS = (old_key_withdrawn_early, tunnels_end_with_a_restart)


async def rotate_tunnel_keys(world: World) -> None:
    """Rotate the keys of all nodes twice while frames flow between them, then restart all daemons."""
    enable_tunnels(world)
    await boot(world, 3, 2, EVERYWHERE)
    await world.ask("m1", CreateService(make_networked_spec("web", 5)))
    await world.converge(60, stays_s=1)
    for _ in range(2):
        before = list_key_generations(world)
        await replace_keys(world)
        await world.converge(120, stays_s=15)
        assert list_key_generations(world) == [generation + 1 for generation in before]
    for name in world.nodes:
        await world.stop(name)
        world.start(name)
        await world.converge(60, stays_s=1)


def list_key_generations(world: World) -> list[int]:
    """Return the generation of each node's newest key."""
    return [node.description.tunnel_keys[-1].generation for node in world.checkers.store.nodes()]
