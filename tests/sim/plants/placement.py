"""Planted bugs in what goes where: reservations, ports, limits, and the runs of jobs. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.plan.scheduler.place as place
import swarm.plan.scheduler.pools as pools
import swarm.plan.services.jobs as jobs
from swarm.model.placement import generic_resources as generic
from swarm.model.specs import Placement, ProcessSpec, Replicated, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.states import Availability, TaskState
from swarm.model.store.usage_totals import NodeTasks
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.services.context import NodeCondition
from swarm.testing.executor import Script
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import change, change_node

Patch = tuple[Any, Any, Any]


def reservations_forgotten() -> list[Patch]:
    """What a task reserves is free again as soon as it is placed."""
    return [(NodeTasks, name, lambda self, demand, generic: None) for name in ("hold", "release")]


def item_given_twice() -> list[Patch]:
    """Named items are taken from the front, whoever has them."""
    original = generic.free

    def free(advertised: Any, held_amounts: Any, held_items: Any) -> Any:
        left = original(advertised, held_amounts, held_items)
        names = {one.kind: one.items for one in advertised if one.items}
        return {kind: names[kind][: len(found)] if kind in names else found for kind, found in left.items()}  # type: ignore[arg-type]

    return [(generic, "free", free)]


def host_port_given_twice() -> list[Patch]:
    """Who holds a host port is asked of the last plan only."""
    original = place.Room.load

    def load(self: Any, node: Any, usage: Any) -> None:
        original(self, node, usage)
        self.ports = frozenset()

    return [(place.Room, "load", load)]


def limit_per_node_ignored() -> list[Patch]:
    """One replica more than allowed fits on a node."""
    original = place.room_failure

    def failure(demand: Any, room: Any, replicas: int) -> Any:
        return original(demand, room, replicas - 1)

    return [(module, "room_failure", failure) for module in (place, pools)]


def freed_room_unnoticed() -> list[Patch]:
    """What waits for room is not looked at again when a task ends."""
    return [(SchedulerMemory, "_freed", lambda self, node_id: ())]


def failed_counts_as_done() -> list[Patch]:
    """A job's task that ended has completed."""
    original = jobs.progress_of

    def progress(slot: Any) -> Any:
        over = any(task.status.state is TaskState.FAILED for task in slot.tasks)
        return jobs.SlotProgress.DONE if over else original(slot)

    return [(jobs, "progress_of", progress)]


def job_runs_all_at_once() -> list[Patch]:
    """A job's limit of tasks at a time is not kept when a task failed."""
    original = jobs._fill

    def fill(ctx: Any, mode: Any, active: Any, number: int) -> int:
        failed = any(task.status.state is TaskState.FAILED for task in _run_of(ctx))
        return original(ctx, evolve(mode, max_concurrent=mode.max_concurrent + failed), active, number)

    return [(jobs, "_fill", fill)]


def done_is_run_again() -> list[Patch]:
    """A job's slot that was completed on a node that is drained now is free."""
    original = jobs._fill

    def fill(ctx: Any, mode: Any, active: Any, number: int) -> int:
        for task in _run_of(ctx):
            if task.status.state is TaskState.COMPLETE and ctx.place(task.node_id) is not NodeCondition.FINE:
                slot = jobs.slot_of(ctx.service.id, str(task.slot), ())
                ctx.draft.spend(jobs.new_task(ctx, slot, task.reason))
                break
        return original(ctx, mode, active, number)

    return [(jobs, "_fill", fill)]


def _run_of(ctx: Any) -> list[Any]:
    iteration = ctx.service.job_iteration
    return [task for task in ctx.view.tasks_of_service(ctx.service.id) if task.job_iteration == iteration]


async def drained(world: World) -> None:
    """A node on which slots of a job have completed is drained before the last ones begin."""
    world.script = lambda workload: Script(runs_s=2.0)
    await world.boot(1, 2)
    job = ServiceSpec("job", TaskSpec(ProcessSpec(("work",))), ReplicatedJob(3, 12))
    await world.ask("m1", CreateService(job))
    await trio.sleep(5.0)
    await change_node(world, "w1", availability=Availability.DRAIN)
    await world.converge(60)


async def crowded(world: World) -> None:
    """More is wanted than there is room for: first as many tasks as fit, then more of them."""
    await world.boot(1, 2)
    task = TaskSpec(ProcessSpec(("work",)), placement=Placement(max_replicas=2))
    await world.ask("m1", CreateService(ServiceSpec("web", task, Replicated(3))))
    await trio.sleep(5.0)
    await change(world, ServiceSpec("web", task, Replicated(9)))
    await trio.sleep(5.0)


PLANTS = (
    reservations_forgotten, item_given_twice, host_port_given_twice, limit_per_node_ignored, freed_room_unnoticed,
    failed_counts_as_done, job_runs_all_at_once, done_is_run_again,
)  # fmt: skip
