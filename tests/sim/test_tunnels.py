"""Tests encrypted tunnels: a receiver accepts everything that a node sends, whatever happens to their keys.

The checkers compare the keys at both ends after each change to a device.
"""

from __future__ import annotations

import pytest
import trio

from swarm.testing.faults import draw_faults, heal
from swarm.testing.tunnels import enable_tunnels, make_tunnel_faults
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.plants.tunnels import EVERYWHERE, rotate_tunnel_keys
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_networks import boot, make_networked_spec


def test_all_keys_are_rotated_while_frames_flow() -> None:
    assert_no_violations("keys", rotate_tunnel_keys)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_no_frame_is_rejected_during_key_rotation_with_message_loss(seed: str) -> None:
    async def story(world: World) -> None:
        wire = enable_tunnels(world)
        await boot(world, 3, 2, EVERYWHERE)
        await world.ask("m1", CreateService(make_networked_spec("web", 5)))
        await world.converge(90, stays_s=1)
        with trio.move_on_after(120):
            await draw_faults(world, make_tunnel_faults(wire))
        await heal(world)
        await world.converge(240, stays_s=1)

    assert_no_violations(f"tunnels-{seed}", story)
