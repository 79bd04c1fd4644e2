"""A database whose node is lost for good, or nearly, and planted bugs in how a copy takes its place. See `plants.py`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import trio
from attrs import evolve

import swarm.actors.volumes.orders as volume_moves
import swarm.plan.schedule.by_volume as placing
import swarm.plan.volumes.failover as loss
from swarm.model.copies import OnLoss
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState
from swarm.plan.nodes.leases import Leases
from swarm.plan.volumes import placement as homes
from swarm.runtime.errors import SwarmError
from swarm.testing.executor import SimulatedTask
from swarm.testing.faults import heal
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, FenceNode
from swarm.wire.messages.volumes import MoveVolume, SetCopies
from tests.sim.plants.volumes import Disks, Images, Patch, database, moving
from tests.sim.plots import change, manager_of, until_done

CASES = 6
"""Losses in one story."""


def silence_counts_as_off() -> list[Patch]:
    """A node that is not heard from needs no operator's word, and its tasks no end."""
    return [(loss, "_is_free", lambda *_: True)]


def copy_starts_before_the_lease_ends() -> list[Patch]:
    """The leader forgets that a cut-off node keeps its tasks for as long as its lease lasts."""
    return [(Leases, "left_s", lambda self, node_id, now: 0.0)]


def returned_data_are_not_kept() -> list[Patch]:
    """A node that comes back is not told to set aside what it has."""
    return [(volume_moves, "returned", lambda *_: ())]


def tasks_start_beside_their_copy() -> list[Patch]:
    """The scheduler does not wait until the copy is in place."""
    original = homes.stay_of

    def stay(*arguments: Any) -> Any:
        found = original(*arguments)
        return None if found is not None and "takes its place" in found.text else found

    return [(placing, "stay_of", stay)]


PLANTS = (copy_starts_before_the_lease_ends, returned_data_are_not_kept, tasks_start_beside_their_copy)
WITH_A_WORD = (silence_counts_as_off,)


class CopiedDisks(Disks):
    """Also has the copies that nodes keep. A copy in the place of the volume is all that the next task must find."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.copies: dict[tuple[str, str], frozenset[str]] = {}
        """By machine and moment."""
        self.in_place: dict[str, frozenset[str]] = {}
        """Machines whose copy has become the volume, until somebody writes elsewhere."""
        self.aside: defaultdict[str, frozenset[str]] = defaultdict(frozenset)
        self.everything: frozenset[str] = frozenset()
        self.recovered = 0

    def started(self, machine: str, task: SimulatedTask) -> None:
        """As before, but for a database that starts from its copy."""
        if self.in_place.get(machine) == self.content[machine] != self.written:
            self.written = self.content[machine]
            self.recovered += 1
        self.in_place.clear()
        super().started(machine, task)
        self.everything |= self.written

    def check(self) -> None:
        """Nothing that was written is gone from all disks."""
        left = frozenset[str]().union(*self.content.values(), *self.copies.values(), *self.aside.values())
        if self.everything - left:
            self.world.checkers.fail(f"{len(self.everything - left)} writes are on no disk any more")


class CopyingImages(Images):
    """Makes and uses copies, too."""

    disks: CopiedDisks

    async def move(self, do: str, **order: Any) -> dict[str, Any]:
        """See `NodeImages`."""
        disks, me = self.disks, self.machine
        if do == "give-copy":
            return {}
        if do == "take-copy":
            source = self.source(order["source"])
            if disks.world.network.is_blocked(me, source) or not disks.world.nodes[source].is_up:
                return {"error": "connection refused", "kind": "later"}
            data = disks.content[source]
            await trio.sleep(disks.world.entropy.uniform(0.1, 5))
            disks.copies[me, order["ticket"]] = data
            return {"age_s": 0.0, "paused_s": 0.1}
        if do in ("use-copy", "set-aside") and disks.running(me):
            return {"error": "it is used", "kind": "used"}
        if do == "use-copy":
            await trio.sleep(disks.world.entropy.uniform(0.1, 5))
            if (me, order["moment"]) in disks.copies:
                disks.aside[me] |= disks.content[me]
                disks.content[me] = disks.in_place[me] = disks.copies.pop((me, order["moment"]))
            elif disks.in_place.get(me) is None:
                return {"error": "the copy is not there any more", "kind": "later"}
            return {}
        if do == "set-aside":
            disks.aside[me] |= disks.content[me]
            disks.content[me] = frozenset()
            return {"name": order["name"]}
        return await super().move(do, **order)


def once(image: str) -> ServiceSpec:
    return evolve(database(image), at_most_one=True)


async def _begin(world: World, spec: Callable[[str], ServiceSpec], on_loss: OnLoss) -> None:
    await world.boot(3, 3)
    await world.ask("m1", CreateService(spec("1")))
    await world.converge(60, stays_s=1)
    await until_done(world, lambda: world.ask(manager_of(world), SetCopies("data", 1, 10.0, on_loss)))


def _home(world: World) -> str:
    """The machine that has the database's data, as the managers know it."""
    volume = world.checkers.store.volumes.named("data")
    node = None if volume is None else world.checkers.store.node(volume.homes[0].node_id)
    return "w1" if node is None else node.description.hostname


async def lost_by_itself(world: World) -> None:
    """The database's machine is cut off, frozen or without power, again and again, for long or short. It starts from its copy."""
    disks = CopiedDisks(world)
    uniform, draw = world.entropy.uniform, world.entropy.integer
    with moving(disks, CopyingImages):
        await _begin(world, once, OnLoss.COPY)
        for case in range(CASES):
            await trio.sleep(uniform(2, 25))
            name, for_s = _home(world), uniform(5, 90)
            others = [other for other in world.nodes if other != name]
            match draw(0, 3):
                case 0 | 1:
                    ways = [way for other in others for way in ((name, other), (other, name))]
                    for way in ways:
                        world.network.block(*way)
                    await trio.sleep(for_s)
                    for way in ways:
                        world.network.unblock(*way)
                case 2 if world.nodes[name].is_up:
                    await world.crash(name, power=bool(draw(0, 1)))
                    await trio.sleep(for_s)
                    world.start(name)
                case _:
                    await change(world, once(str(case + 2)))
                    former = [other for other in others if disks.content[other]] or others
                    with suppress(SwarmError):  # it may be lost
                        await world.ask(manager_of(world), MoveVolume("data", former[0]))
            if draw(0, 2) == 0 and (leader := world.leader):
                await world.crash(leader.name)
                await trio.sleep(uniform(0, 12))
                world.start(leader.name)
        await heal(world)
        await world.converge(240, stays_s=1)
        disks.check()
        world.checkers.probes["copies in place"] = disks.recovered


async def lost_with_a_word(world: World) -> None:
    """The database runs without leases. Its machine is cut off, or off, as an operator says only then."""
    disks = CopiedDisks(world)
    uniform, draw = world.entropy.uniform, world.entropy.integer
    with moving(disks, CopyingImages):
        await _begin(world, database, OnLoss.WAIT)
        for _ in range(CASES // 2):
            await trio.sleep(uniform(2, 25))
            name = _home(world)
            others = [other for other in world.nodes if other != name]
            ways = [way for other in others for way in ((name, other), (other, name))]
            has_power = bool(draw(0, 1))
            if has_power:
                for way in ways:
                    world.network.block(*way)
            elif world.nodes[name].is_up:
                await world.crash(name, power=True)
            await trio.sleep(uniform(20, 60))
            if not has_power and _is_down(world, name):
                id = next(node.id for node in world.checkers.store.nodes() if node.description.hostname == name)
                await until_done(world, lambda id=id: world.ask(manager_of(world), FenceNode(id)))  # type: ignore[misc]
                await trio.sleep(uniform(0, 30))
            for way in ways if has_power else ():
                world.network.unblock(*way)
            if not world.nodes[name].is_up:
                world.start(name)
        await heal(world)
        await world.converge(240, stays_s=1)
        disks.check()
        world.checkers.probes["copies in place"] = disks.recovered


def _is_down(world: World, name: str) -> bool:
    nodes = world.checkers.store.nodes()
    return any(node.description.hostname == name and node.status.state is NodeState.DOWN for node in nodes)
