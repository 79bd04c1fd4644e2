"""Defines planted bugs in rebalancing tasks onto nodes that joined late, and the scenario that finds them. See `plants.py`."""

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
from swarm.wire.messages.rebalance import StartTaskMove
from tests.sim.scenario_helpers import find_live_manager, get_leader_name, make_web_spec

Patch = tuple[Any, Any, Any]
REPLICAS: Final = 8
ALONE: Final = 4
"""The number of tasks of a second service, which is at-most-one."""
MOVES_MAX: Final = 10
"""The maximum number of moves. Four would suffice, but a move that is interrupted by the loss of the leader may be
requested again.
"""


def moves_without_end() -> list[Patch]:
    """Tasks are moved even if the move does not improve the balance."""
    return [(rebalance, "_improves_balance", lambda source, target, *paths: source != target)]


def old_one_stops_first() -> list[Patch]:
    """A task is stopped before its replacement is running."""
    original = moves.move_task

    def move(*args: Any, stop_immediately: bool) -> None:
        original(*args, stop_immediately=True)

    return [(moves, "move_task", move)]


def moves_what_must_stay() -> list[Patch]:
    """At-most-one tasks are moved although the operator did not name their service."""
    original = rebalance.can_rebalance

    def may_move(service: Any, *, is_named: bool) -> bool:
        return bool(original(service, is_named=True))

    return [(rebalance, "can_rebalance", may_move)]


PLANTS = (moves_without_end, old_one_stops_first, moves_what_must_stay)


async def rebalance_onto_late_node(world: World) -> None:
    """Restart a node after the services have started, and kill the leader while tasks are moving to that node."""
    await world.boot(managers=3, workers=1)
    await world.crash("w1", power=True)
    await trio.sleep(25)  # wait until the managers notice
    await world.ask("m1", CreateService(evolve(make_web_spec(ALONE), name="once", at_most_one=True)))
    await world.ask("m1", CreateService(make_web_spec(REPLICAS)))
    store = world.checkers.store
    while sum(task.status.state is TaskState.RUNNING for task in store.tasks()) < REPLICAS + ALONE:
        await trio.sleep(0.5)
    world.start("w1")
    await world.nodes["w1"].ready.wait()
    await trio.sleep(5)

    def running() -> Counter[str]:
        """Count the running tasks of `web` by node."""
        tasks = [work for node in world.nodes.values() for work in node.machine.tasks.list_running()]
        return Counter(str(work.node_id) for work in tasks if work.spec.name == "web")

    for number in range(MOVES_MAX + 1):
        try:
            move = await world.ask(find_live_manager(world), StartTaskMove(), to="rebalancer")
        except SwarmError:  # there is no leader right now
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
            await world.crash(get_leader_name(world))
        for _ in range(2_000):
            if running().total() < REPLICAS:
                world.checkers.fail(f"only {running().total()} tasks of web run while {move.task_name} moves")
                return
            task = store.task(move.task_id)
            if task is None or (not task.is_live and task.status.state is not TaskState.RUNNING):
                break
            await trio.sleep(0.02)
