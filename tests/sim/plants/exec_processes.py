"""Defines planted bugs in where exec processes run and when they exit, and the scenario that exposes them. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

import swarm.actors.exec.exec as finding
import swarm.actors.exec.running as running
from swarm.actors.store.messages import ReadBarrier
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from tests.sim import test_exec_processes
from tests.sim.scenario_helpers import boot_with_web_service, get_leader_name

Patch = tuple[Any, Any, Any]


def program_outlives_operator() -> list[Patch]:
    """An exec process is not terminated when its connection closes."""

    async def skipped(*_: Any) -> None:
        pass

    return [(running, "run_shielded", skipped)]


def program_runs_in_any_slot() -> list[Patch]:
    """The name `web.2` resolves to any task of `web`."""
    original = finding.resolve_exec_task
    return [(finding, "resolve_exec_task", lambda view, who, here: original(view, who.partition(".")[0], here))]


def program_needs_a_leader() -> list[Patch]:
    """Exec fails on a manager that cannot get the latest state from a leader."""

    async def task(self: Any, manager: Any, request: Any, caller: Any) -> Any:
        view = await manager.store.ask(ReadBarrier(), timeout_s=finding.READ_BARRIER_TIMEOUT_S)
        return finding.resolve_exec_task(view, request.who, self._node.node_id)

    return [(finding.ExecRelay, "_find_task", task)]


PLANTS = (program_outlives_operator, program_runs_in_any_slot, program_needs_a_leader)


async def exec_in_each_slot(world: World) -> None:
    """Run an exec process in each slot, then run one more through a manager that has lost all other managers."""
    await boot_with_web_service(world, 3, 1, 4)
    manager = get_leader_name(world)
    for slot in range(1, 5):
        await _exec_in_slot(world, manager, slot)
    (own,) = world.nodes[manager].machine.tasks.list_running()
    for name in ("m1", "m2", "m3"):
        if name != manager:
            await world.stop(name)
    await trio.sleep(10)
    await _exec_in_slot(world, manager, own.slot)


async def _exec_in_slot(world: World, manager: str, slot: int) -> None:
    before = len(_list_exec_events(world, slot))
    try:
        async with test_exec_processes.run_cat(world, manager, f"web.{slot}") as (_, _, output):
            await output.receive()
    except SwarmError as error:
        world.checkers.fail(f"no program runs in web.{slot}: {error.text}")
    await trio.sleep(1)
    if (noted := _list_exec_events(world, slot)[before:]) != ["entered", "left"]:
        world.checkers.fail(f"a program was to enter web.{slot} and leave it, but the task saw {noted}")


def _list_exec_events(world: World, slot: int) -> list[str]:
    """Return the exec events that the tasks of this slot have recorded."""
    return [
        what
        for node in world.nodes.values()
        for _, what, id in node.machine.tasks.history
        if what in ("entered", "left") and node.machine.tasks.tasks[id].workload.slot == slot
    ]
