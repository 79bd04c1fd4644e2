"""Programs that operators run in tasks, and planted bugs in where they run and when they end. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

import swarm.actors.exec.exec as finding
import swarm.actors.exec.running as running
from swarm.actors.store.messages import ReadBarrier
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from tests.sim import test_exec_processes
from tests.sim.scenario_helpers import begun, leader_of

Patch = tuple[Any, Any, Any]


def program_outlives_operator() -> list[Patch]:
    """Nobody ends the program when its connection ends."""

    async def skipped(*_: Any) -> None:
        pass

    return [(running, "to_the_end", skipped)]


def program_runs_in_any_slot() -> list[Patch]:
    """`web.2` means any task of `web`."""
    original = finding.task_named
    return [(finding, "task_named", lambda view, who, here: original(view, who.partition(".")[0], here))]


def program_needs_a_leader() -> list[Patch]:
    """A manager that cannot learn the newest state gives up."""

    async def task(self: Any, manager: Any, request: Any, caller: Any) -> Any:
        view = await manager.store.ask(ReadBarrier(), timeout_s=finding.NEWEST_S)
        return finding.task_named(view, request.who, self._node.node_id)

    return [(finding.Exec, "_find_task", task)]


PLANTS = (program_outlives_operator, program_runs_in_any_slot, program_needs_a_leader)


async def entered(world: World) -> None:
    """An operator enters each slot and leaves, then once more at a manager that has lost all others."""
    await begun(world, 3, 1, 4)
    manager = leader_of(world)
    for slot in range(1, 5):
        await _enter(world, manager, slot)
    (own,) = world.nodes[manager].machine.tasks.running()
    for name in ("m1", "m2", "m3"):
        if name != manager:
            await world.stop(name)
    await trio.sleep(10)
    await _enter(world, manager, own.slot)


async def _enter(world: World, manager: str, slot: int) -> None:
    before = len(_noted(world, slot))
    try:
        async with test_exec_processes.running(world, manager, f"web.{slot}") as (_, _, output):
            await output.receive()
    except SwarmError as error:
        world.checkers.fail(f"no program runs in web.{slot}: {error.text}")
    await trio.sleep(1)
    if (noted := _noted(world, slot)[before:]) != ["entered", "left"]:
        world.checkers.fail(f"a program was to enter web.{slot} and leave it, but the task saw {noted}")


def _noted(world: World, slot: int) -> list[str]:
    """What programs did in the tasks of this slot."""
    return [
        what
        for node in world.nodes.values()
        for _, what, id in node.machine.tasks.history
        if what in ("entered", "left") and node.machine.tasks.tasks[id].workload.slot == slot
    ]
