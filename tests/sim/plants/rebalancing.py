"""Planted bugs in moves to nodes that came late, and the story that finds them. See `plants.py`."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

import trio
from attrs import evolve

from swarm.model.states import TaskState
from swarm.plan import rebalance
from swarm.plan.services import moves
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.rebalance import BeginMove
from tests.sim.scenario_helpers import leader_of, manager_of, spec_of

Patch = tuple[Any, Any, Any]
REPLICAS: Final = 8
ALONE: Final = 4
"""Tasks of another service, which must never run twice."""
MOVES_MAX: Final = 10
"""Four are enough: a task whose move the leader's loss interrupts may be asked for again."""


def moves_without_end() -> list[Patch]:
    """Tasks move although the nodes are as full as before."""
    return [(rebalance, "_lowers", lambda source, target, *paths: source != target)]


def old_one_stops_first() -> list[Patch]:
    """A task stops before its replacement runs."""
    original = moves.move

    def move(*args: Any, at_once: bool) -> None:
        original(*args, at_once=True)

    return [(moves, "move", move)]


def moves_what_must_stay() -> list[Patch]:
    """Nobody named the tasks that must never run twice, and they move."""
    original = rebalance.may_move

    def may_move(service: Any, *, is_named: bool) -> bool:
        return bool(original(service, is_named=True))

    return [(rebalance, "may_move", may_move)]


PLANTS = (moves_without_end, old_one_stops_first, moves_what_must_stay)


async def joined_late(world: World) -> None:
    """A machine comes back after the services began. The leader is lost while tasks move there."""
    await world.boot(managers=3, workers=1)
    await world.crash("w1", power=True)
    await trio.sleep(25)  # until the managers have noticed it
    await world.ask("m1", CreateService(evolve(spec_of(ALONE), name="once", at_most_one=True)))
    await world.ask("m1", CreateService(spec_of(REPLICAS)))
    store = world.checkers.store
    while sum(task.status.state is TaskState.RUNNING for task in store.tasks()) < REPLICAS + ALONE:
        await trio.sleep(0.5)
    world.start("w1")
    await world.nodes["w1"].ready.wait()
    await trio.sleep(5)

    def running() -> Counter[str]:
        """The running tasks of `web` by node."""
        tasks = [work for node in world.nodes.values() for work in node.machine.tasks.running()]
        return Counter(str(work.node_id) for work in tasks if work.spec.name == "web")

    for number in range(MOVES_MAX + 1):
        try:
            move = await world.ask(manager_of(world), BeginMove(), to="rebalancer")
        except SwarmError:  # nobody leads at this moment
            await trio.sleep(1)
            continue
        if move is None:
            break
        service = store.service(move.service_id)
        if service is not None and service.spec.at_most_one:
            world.checkers.fail(f"{move.task_name}, which must never run twice, moves, and nobody named it")
            return
        if number == MOVES_MAX:
            world.checkers.fail(f"after {MOVES_MAX} moves, {move.task_name} is to move again")
            return
        if number == 1:
            await world.crash(leader_of(world))
        for _ in range(2_000):
            if running().total() < REPLICAS:
                world.checkers.fail(f"only {running().total()} tasks of web run while {move.task_name} moves")
                return
            task = store.task(move.task_id)
            if task is None or (not task.is_live and task.status.state is not TaskState.RUNNING):
                break
            await trio.sleep(0.02)
