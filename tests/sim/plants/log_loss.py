"""Planted bugs in what a manager does whose disk lost the end of its log, and the story that needs it. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.manager.recovery as returning
from swarm.raft.core import Raft
from swarm.raft.recovery import Return
from swarm.raft.rules import election, membership, replication
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import change, spec_of

Patch = tuple[Any, Any, Any]
ALONE_S = 20.0
"""For the two managers that must not go on by themselves."""


def lost_tail_not_noticed() -> list[Patch]:
    """A log that became shorter is taken for whole."""
    original = MemoryLogStore.open

    async def careless(self: Any) -> Any:
        return evolve(await original(self), gap=0)

    return [(MemoryLogStore, "open", careless)]


def lossy_member_votes() -> list[Patch]:
    """A member that has lost what it had acknowledged takes part at once."""
    original = Raft.__init__
    return [(Raft, "__init__", lambda self, *args, is_recovering=False, **named: original(self, *args, **named))]


def comes_back_without_asking_all() -> list[Patch]:
    """It takes part again by its own log, whoever does not answer."""

    def hasty(own: Any, others: Any) -> Return:
        return Return(own.term, own.last_term, own.last_index)

    return [(returning, "way_back", hasty)]


async def lost_tail(world: World) -> None:
    """Of the two managers that have the newest writes one loses them, and meets the one that never had them."""
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(spec_of(1)))
    await world.crash("m3", power=True)
    for replicas in range(2, 6):
        await change(world, spec_of(replicas))
    for name in ("m1", "m2"):
        await world.crash(name, power=True)
    world.nodes["m2"].machine.log.lose(8)
    for name in ("m2", "m3"):
        world.start(name)
    await trio.sleep(ALONE_S)
    world.start("m1")
    await world.converge(120)


def leader_is_not_believed() -> list[Patch]:
    """A member goes on although its leader knows of an entry that it had acknowledged and lacks."""

    def careless(state: Any, message: Any) -> bool:
        state.follow(message.sender)
        membership.commit_to(state, min(message.commit, state.log.last_index))
        return True

    return [(replication, "_take_commit", careless)]


def starts_without_asking_all() -> list[Patch]:
    """A manager that has just started leads with a majority, whatever the others have."""
    return [(election, "WARY_TIMEOUTS", 0)]


async def all_start(world: World) -> None:
    """All managers start. One has an older disk, and one missed what was written since."""
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(spec_of(1)))
    await world.converge(60, stays_s=1)
    await world.crash("m3")
    image = world.nodes["m2"].machine.image()
    for replicas in range(2, 6):
        await change(world, spec_of(replicas), through="m1")
    for name in ("m1", "m2"):
        await world.crash(name, power=True)
    world.nodes["m2"].machine.set_back(image)
    for name in ("m1", "m2", "m3"):
        world.start(name)
        await trio.sleep(world.entropy.uniform(0.0, 0.5))
    await world.converge(120)


async def set_back(world: World) -> None:
    """One of the two managers that have the newest writes returns with an older disk, mark and all. It has just heard the
    other one when it is left alone with the third, which never had those writes."""
    await world.boot(managers=3, workers=1)
    await world.ask("m1", CreateService(spec_of(1)))
    await world.converge(60, stays_s=1)
    await world.crash("m3")
    m2 = world.nodes["m2"]
    image = m2.machine.image()
    for replicas in range(2, 6):
        await change(world, spec_of(replicas), through="m1")
    await world.crash("m2")
    m2.machine.set_back(image)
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
