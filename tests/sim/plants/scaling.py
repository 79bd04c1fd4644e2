"""Planted bugs in services that scale by themselves, and the story that finds them. See `plants.py`."""

from __future__ import annotations

from math import inf
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.specs import Autoscale, Measure, Replicated, ScaleMetric
from swarm.plan import autoscale, usage
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import leader_of, spec_of

Patch = tuple[Any, Any, Any]
ANSWERED_S = 20.0
LOWEST, HIGHEST = 2, 12
DAY = Autoscale(LOWEST, HIGHEST, (ScaleMetric(Measure.CPU, 70),))


def idle_tasks_go_at_once() -> list[Patch]:
    """Nobody waits for five minutes before there are fewer tasks."""
    return [(autoscale, "LOWER_AFTER_S", 60.0)]


def silence_counts_as_idle() -> list[Patch]:
    """Tasks that are not measured are taken to do nothing."""
    original = usage._figure

    def figure(*args: Any) -> Any:
        return original(*args) or autoscale.Figure(0.0, inf)

    return [(usage, "_figure", figure)]


def new_leader_lowers_at_once() -> list[Patch]:
    """A leader without a history takes the first figures for those of the last five minutes."""
    original = autoscale.decide

    def decide(rules: Any, replicas: int, figures: Any, known: Any, now: float) -> Any:
        if known is None and not any(figure for metric in figures for figure in metric):
            return autoscale.Decision(replicas, "nothing is measured yet", None)  # type: ignore[arg-type]  # asks again
        return original(rules, replicas, figures, known or autoscale.ScaleHistory(replicas, ()), now)

    from swarm.actors.manager import scaler

    return [(scaler, "decide", decide)]


def load_is_not_answered() -> list[Patch]:
    """The number of tasks only falls."""
    return [(autoscale, "_is_real", lambda looks, lasting: False)]


PLANTS = (idle_tasks_go_at_once, silence_counts_as_idle, new_leader_lowers_at_once, load_is_not_answered)


async def scaled_by_load(world: World) -> None:
    """A load rises tenfold, measurements fail, and the leader is lost while the load is gone."""
    demand = 1.0

    def running() -> int:
        return sum(len(node.machine.tasks.running()) for node in world.nodes.values())

    def cores(workload: Workload) -> float:
        return min(1.0, demand / max(1, running()))

    async def stays(number: int, for_s: float, why: str) -> None:
        for _ in range(int(for_s / 5)):
            await trio.sleep(5)
            (service,) = world.checkers.store.services()
            if service.spec.mode != Replicated(number):
                world.checkers.fail(f"web has {service.spec.mode} instead of {number} tasks, although {why}")
                return

    world.cores = cores
    await world.boot(managers=3, workers=2)
    await world.ask("m1", CreateService(evolve(spec_of(LOWEST), autoscale=DAY)))
    await stays(LOWEST, 70, "they are half idle")
    demand = 10.0
    await trio.sleep(ANSWERED_S)
    if running() <= LOWEST:
        world.checkers.fail(f"{ANSWERED_S:g} s after the load has risen tenfold, no more tasks run")
    await trio.sleep(120)
    await stays(HIGHEST, 10, "all are busy")
    for node in world.nodes.values():
        node.machine.tasks.loads.is_silent = True
    demand = 0.1
    await stays(HIGHEST, 400, "nothing is measured")
    for node in world.nodes.values():
        node.machine.tasks.loads.is_silent = False
    await trio.sleep(100)
    await world.crash(leader_of(world))
    await trio.sleep(15)
    await stays(HIGHEST, 270, "the new leader knows too little")
    await trio.sleep(90)
    await stays(LOWEST, 10, "the load is long gone")
