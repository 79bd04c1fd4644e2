"""Planted bugs in the lock of managers, and the story that needs it. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.manager.lock import DiskLock
from swarm.actors.node.role_states import Roles
from swarm.model.states import Role
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.vault import Vault
from swarm.testing.world import World
from tests.sim.scenario_helpers import begun, change_node
from tests.sim.storm.locking import rotate, set_autolock

Patch = tuple[Any, Any, Any]
SLOW_S = 0.2
"""Seconds that a disk needs, so that a manager can die while its log gets a new key."""
FOLLOW_S = 5.0
"""Seconds that a manager has to begin."""


def data_key_forgotten_early() -> list[Patch]:
    """The old data key is dropped before the log has the new one."""
    original = StateDir.add_data_key

    def hasty(self: StateDir, entropy: Any) -> bytes:
        key = original(self, entropy)
        self.retire_data_keys(entropy)
        return key

    return [(StateDir, "add_data_key", hasty)]


def data_key_never_replaced() -> list[Patch]:
    """A new unlock key leaves the data key as it was."""
    return [(Vault, "wants_data_key", property(lambda self: False))]


def new_lock_not_followed() -> list[Patch]:
    """A manager takes the first lock that it hears of, and no later one."""
    original = DiskLock._apply

    def once(self: DiskLock) -> Any:
        return original(self) if self._done is None or not self._done.generation else None

    return [(DiskLock, "_apply", once)]


def demoted_keeps_its_lock() -> list[Patch]:
    """A worker that was a manager still asks for the key when it starts."""
    return [(Roles, "_lift_lock", lambda self: None)]


async def locked(world: World) -> None:
    """Keys change while managers die and a worker is one for a time."""
    await begun(world, 3, 1, 2)
    await set_autolock(world, on=True)
    await change_node(world, "w1", desired_role=Role.MANAGER)
    await world.converge(60, stays_s=1)
    for name in ("m1", "m2", "m3"):
        machine = world.nodes[name].machine
        machine.log.latency_s = SLOW_S
        await rotate(world)
        with trio.move_on_after(FOLLOW_S):
            while len(machine.log.keys) < 2:  # a disk sends no event
                await trio.sleep(SLOW_S / 10)
        await world.crash(name)
        machine.log.latency_s = 0.0005
        world.start(name)
    await change_node(world, "w1", desired_role=Role.WORKER)
    await world.converge(120)


PLANTS = (data_key_forgotten_early, data_key_never_replaced, new_lock_not_followed, demoted_keeps_its_lock)
