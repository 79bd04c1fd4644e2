"""Defines planted bugs in manager autolock, and the scenario that exposes them. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.manager.lock import DiskLock
from swarm.actors.node.role_states import RoleStateMachine
from swarm.model.states import Role
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.storage.vault import Vault
from swarm.testing.world import World
from tests.sim.scenario_helpers import boot_with_web_service, change_node
from tests.sim.storm.locking import rotate_unlock_key, set_autolock

Patch = tuple[Any, Any, Any]
SLOW_S = 0.2
"""The disk latency in seconds, which is long enough for a manager to crash while its log is being rekeyed."""
FOLLOW_S = 5.0
"""Seconds to wait for a manager to start rekeying its log."""


def data_key_forgotten_early() -> list[Patch]:
    """The old data key is dropped before the log has the new one."""
    original = StateDir.add_data_key

    def hasty(self: StateDir, entropy: Any) -> bytes:
        key = original(self, entropy)
        self.retire_data_keys(entropy)
        return key

    return [(StateDir, "add_data_key", hasty)]


def data_key_never_replaced() -> list[Patch]:
    """Rotating the unlock key does not replace the data key."""
    return [(Vault, "needs_new_data_key", property(lambda self: False))]


def new_lock_not_followed() -> list[Patch]:
    """A manager applies the first lock that it receives and ignores later ones."""
    original = DiskLock._plan_operation

    def once(self: DiskLock) -> Any:
        return original(self) if self._applied is None or not self._applied.generation else None

    return [(DiskLock, "_plan_operation", once)]


def demoted_keeps_its_lock() -> list[Patch]:
    """A demoted manager still requires the unlock key at startup."""
    return [(RoleStateMachine, "_remove_disk_lock", lambda self: None)]


async def rotate_unlock_key_under_crashes(world: World) -> None:
    """Rotate the unlock key while managers crash and a worker is temporarily promoted."""
    await boot_with_web_service(world, 3, 1, 2)
    await set_autolock(world, on=True)
    await change_node(world, "w1", desired_role=Role.MANAGER)
    await world.converge(60, stays_s=1)
    for name in ("m1", "m2", "m3"):
        machine = world.nodes[name].machine
        machine.log.latency_s = SLOW_S
        await rotate_unlock_key(world)
        with trio.move_on_after(FOLLOW_S):
            while len(machine.log.keys) < 2:  # the disk has no event to wait on, so poll
                await trio.sleep(SLOW_S / 10)
        await world.crash(name)
        machine.log.latency_s = 0.0005
        world.start(name)
    await change_node(world, "w1", desired_role=Role.WORKER)
    await world.converge(120)


PLANTS = (data_key_forgotten_early, data_key_never_replaced, new_lock_not_followed, demoted_keeps_its_lock)
