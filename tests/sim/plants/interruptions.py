"""Defines planted bugs in shutdowns and stalled runtimes, and the scenarios that find them. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.agent.tasks import operations, shutdown
from swarm.model.specs import Dependency, Global, ProcessSpec, ServiceSpec, TaskSpec
from swarm.plan import stalls
from swarm.plan.nodes.runtimes import make_orphan_change
from swarm.plan.nodes.task_step import mark_exited
from swarm.testing.executor import TaskScript, scripts_by_service
from swarm.testing.reboots import reboot_host
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import boot_with_web_service

Patch = tuple[Any, Any, Any]


def shutdown_ignores_the_order() -> list[Patch]:
    """A shutdown stops a database together with the applications that depend on it."""
    return [(shutdown, "map_dependents", lambda specs: {})]


def interruption_is_completion() -> list[Patch]:
    """A task that was stopped from outside counts as completed."""
    return [(operations, "mark_interrupted", lambda status, code, detail, now: mark_exited(status, 0, "", now))]


def stalled_task_is_given_up() -> list[Patch]:
    """The tasks of a stalled runtime are orphaned, as those of a stopped one are."""

    def plan_task(draft: Any, vacancies: Any, node: Any, task: Any, spec: Any, since: Any) -> None:
        draft.add(make_orphan_change(task, node, draft.view, draft.now))

    return [(stalls, "_plan_task", plan_task)]


async def reboot_beside_a_leader(world: World) -> None:
    """Reboot one of three managers that each run a database, an application that depends on it, and a slow service.

    The slow service prolongs the shutdown, so the other managers react to the first two before it ends.
    """
    world.script = scripts_by_service({"web": TaskScript(stop_s=2), "slow": TaskScript(stop_s=9)})
    await world.boot(3, 0)
    for name, after in (("db", ()), ("web", (Dependency("db"),)), ("slow", ())):
        await world.ask("m1", CreateService(ServiceSpec(name, TaskSpec(ProcessSpec((name,))), Global(), after=after)))
    await world.converge(60, stays_s=1)
    await reboot_host(world)
    await world.converge(120, stays_s=1)


async def stall_the_only_runtime(world: World) -> None:
    """Stall the runtime of a cluster's only node, whose tasks can run nowhere else."""
    await boot_with_web_service(world, 1, 0, 2)
    world.nodes["m1"].machine.tasks.stalled_until = trio.current_time() + 90
    await trio.sleep(90)
    await world.converge(60, stays_s=1)


PLANTS = {
    shutdown_ignores_the_order: reboot_beside_a_leader,
    interruption_is_completion: reboot_beside_a_leader,
    stalled_task_is_given_up: stall_the_only_runtime,
}
