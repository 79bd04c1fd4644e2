"""Defines planted bugs in the recovery of a manager whose disk lost the tail of its log, and the scenarios that expose
them. See `plants.py`.
"""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.manager.recovery as returning
from swarm.raft.core import Raft
from swarm.raft.recovery import RecoveryConditions
from swarm.raft.rules import election, membership, replication
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import make_web_spec, update_web_service

Patch = tuple[Any, Any, Any]
ALONE_S = 20.0
"""Seconds for which two managers are left alone. They must not make progress without the third."""


def lost_tail_not_noticed() -> list[Patch]:
    """A truncated log is treated as complete."""
    original = MemoryLogStore.open

    async def careless(self: Any) -> Any:
        return evolve(await original(self), gap=0)

    return [(MemoryLogStore, "open", careless)]


def lossy_member_votes() -> list[Patch]:
    """A member that has lost acknowledged entries votes immediately."""
    original = Raft.__init__
    return [(Raft, "__init__", lambda self, *args, is_recovering=False, **named: original(self, *args, **named))]


def comes_back_without_asking_all() -> list[Patch]:
    """A recovering member rejoins based on its own log, without waiting for all other members to respond."""

    def hasty(own: Any, others: Any) -> RecoveryConditions:
        return RecoveryConditions(own.term, own.last_term, own.last_index)

    return [(returning, "evaluate_recovery", hasty)]


async def lose_log_tail(world: World) -> None:
    """Make one of the two up-to-date managers lose the newest writes, then start it with only the manager that never
    had them.
    """
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(make_web_spec(1)))
    await world.crash("m3", power=True)
    for replicas in range(2, 6):
        await update_web_service(world, make_web_spec(replicas))
    for name in ("m1", "m2"):
        await world.crash(name, power=True)
    world.nodes["m2"].machine.log.lose_entries(8)
    for name in ("m2", "m3"):
        world.start(name)
    await trio.sleep(ALONE_S)
    world.start("m1")
    await world.converge(120)


def leader_is_not_believed() -> list[Patch]:
    """A member carries on although its leader knows of an entry that the member acknowledged and no longer has."""

    def careless(state: Any, message: Any) -> bool:
        state.follow_leader(message.sender)
        membership.advance_commit_index(state, min(message.commit, state.log.last_index))
        return True

    return [(replication, "_accept_commit_index", careless)]


def starts_without_asking_all() -> list[Patch]:
    """A manager that has just started becomes leader with a simple majority, regardless of what the other managers have."""
    return [(election, "STARTUP_GUARD_TIMEOUTS", 0)]


async def restart_all_with_stale_disk(world: World) -> None:
    """Start all managers, of which one has an old disk image and another has missed the writes made since that image."""
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(make_web_spec(1)))
    await world.converge(60, stays_s=1)
    await world.crash("m3")
    image = world.nodes["m2"].machine.snapshot_disk()
    for replicas in range(2, 6):
        await update_web_service(world, make_web_spec(replicas), through="m1")
    for name in ("m1", "m2"):
        await world.crash(name, power=True)
    world.nodes["m2"].machine.restore_disk(image)
    for name in ("m1", "m2", "m3"):
        world.start(name)
        await trio.sleep(world.entropy.uniform(0.0, 0.5))
    await world.converge(120)


async def roll_back_manager_disk(world: World) -> None:
    """Restart one of the two up-to-date managers from an old disk image, including its high-water mark.

    Right after it hears from the other up-to-date manager, it is left alone with the third, which never had the newest
    writes.
    """
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(make_web_spec(1)))
    await world.converge(60, stays_s=1)
    await world.crash("m3")
    m2 = world.nodes["m2"]
    image = m2.machine.snapshot_disk()
    for replicas in range(2, 6):
        await update_web_service(world, make_web_spec(replicas), through="m1")
    await world.crash("m2")
    m2.machine.restore_disk(image)
    world.start("m2")
    while m2.raft is None or not (m2.raft.is_recovering or (m2.raft.leader and m2.raft.uncommitted == 0)):
        await trio.sleep(0.001)
    await world.crash("m1", power=True)
    world.start("m3")
    await trio.sleep(ALONE_S)
    world.start("m1")
    await world.converge(120)


PLANTS = (
    lost_tail_not_noticed, lossy_member_votes, comes_back_without_asking_all, leader_is_not_believed,
    starts_without_asking_all,
)  # fmt: skip
