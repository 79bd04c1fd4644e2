"""Stories about encrypted tunnels: what a node sends, its receiver accepts, whatever happens to their keys.

The checkers compare the keys at both ends after each change of a device.
"""

from __future__ import annotations

import pytest
import trio

from swarm.testing.faults import draw_faults, heal
from swarm.testing.tunnels import encrypt, tunnel_faults
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.plants.tunnels import EVERYWHERE, keys_are_replaced
from tests.sim.scenario_helpers import holds
from tests.sim.test_networks import boot, on_network


def test_all_keys_are_replaced_while_frames_flow() -> None:
    holds("keys", keys_are_replaced)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_no_frame_is_refused_while_keys_are_replaced_and_messages_are_lost(seed: str) -> None:
    async def story(world: World) -> None:
        wire = encrypt(world)
        await boot(world, 3, 2, EVERYWHERE)
        await world.ask("m1", CreateService(on_network("web", 5)))
        await world.converge(90, stays_s=1)
        with trio.move_on_after(120):
            await draw_faults(world, tunnel_faults(wire))
        await heal(world)
        await world.converge(240, stays_s=1)

    holds(f"tunnels-{seed}", story)
