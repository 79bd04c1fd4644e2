"""Defines planted bugs in autoscaling, and the scenario that finds them. See `plants.py`."""

from __future__ import annotations

from math import inf
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.model.specs import Autoscale, MetricKind, Replicated, ScaleMetric
from swarm.plan import autoscale, usage
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import get_leader_name, make_web_spec

Patch = tuple[Any, Any, Any]
ANSWERED_S = 20.0
LOWEST, HIGHEST = 2, 12
DAY = Autoscale(LOWEST, HIGHEST, (ScaleMetric(MetricKind.CPU, 70),))


def idle_tasks_go_at_once() -> list[Patch]:
    """The autoscaler does not wait five minutes before scaling down."""
    return [(autoscale, "SCALE_DOWN_WINDOW_S", 60.0)]


def silence_counts_as_idle() -> list[Patch]:
    """Tasks without metric samples are treated as idle."""
    original = usage._get_metric_sample

    def figure(*args: Any) -> Any:
        return original(*args) or autoscale.MetricSample(0.0, inf)

    return [(usage, "_get_metric_sample", figure)]


def new_leader_lowers_at_once() -> list[Patch]:
    """A new leader without history treats its first samples as if they covered the last five minutes."""
    original = autoscale.decide_replicas

    def decide(rules: Any, replicas: int, figures: Any, known: Any, now: float) -> Any:
        if known is None and not any(figure for metric in figures for figure in metric):
            return autoscale.ScaleDecision(replicas, "nothing is measured yet", None)  # type: ignore[arg-type]  # asks again
        return original(rules, replicas, figures, known or autoscale.ScaleHistory(replicas, ()), now)

    from swarm.actors.manager import scaler

    return [(scaler, "decide_replicas", decide)]


def load_is_not_answered() -> list[Patch]:
    """The autoscaler only scales down, never up."""
    return [(autoscale, "_is_sustained_increase", lambda looks, lasting: False)]


PLANTS = (idle_tasks_go_at_once, silence_counts_as_idle, new_leader_lowers_at_once, load_is_not_answered)


async def autoscale_under_faults(world: World) -> None:
    """Raise the load tenfold, make the measurements fail, and kill the leader after the load has dropped."""
    demand = 1.0

    def running() -> int:
        return sum(len(node.machine.tasks.list_running()) for node in world.nodes.values())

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
    await world.ask("m1", CreateService(evolve(make_web_spec(LOWEST), autoscale=DAY)))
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
    await world.crash(get_leader_name(world))
    await trio.sleep(15)
    await stays(HIGHEST, 270, "the new leader knows too little")
    await trio.sleep(90)
    await stays(LOWEST, 10, "the load is long gone")
