"""Defines planted bugs in task placement: reservations, host ports, per-node limits, and job runs. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.plan.scheduler.place as place
import swarm.plan.scheduler.pools as pools
import swarm.plan.services.jobs as jobs
from swarm.model.placement import generic_resources as generic
from swarm.model.specs import (
    GenericResource,
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import Availability, PublishMode, TaskState
from swarm.model.store.usage_totals import NodeTaskTotals
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.services.context import NodeCondition
from swarm.testing.executor import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import boot_with_web_service, change_node, update_web_service

Patch = tuple[Any, Any, Any]


def reservations_forgotten() -> list[Patch]:
    """A task's reservations are released as soon as the task is placed."""
    return [(NodeTaskTotals, name, lambda self, demand, generic: None) for name in ("hold", "release")]


def item_given_twice() -> list[Patch]:
    """Named generic resources are assigned from the start of the list, even if another task holds them."""
    original = generic.compute_free_resources

    def free(advertised: Any, held_amounts: Any, held_items: Any) -> Any:
        left = original(advertised, held_amounts, held_items)
        names = {one.kind: one.items for one in advertised if one.items}
        return {kind: names[kind][: len(found)] if kind in names else found for kind, found in left.items()}  # type: ignore[arg-type]

    return [(generic, "compute_free_resources", free)]


def host_port_given_twice() -> list[Patch]:
    """The scheduler considers only the host ports that were assigned in the latest plan."""
    original = place.NodeCapacity.load

    def load(self: Any, node: Any, usage: Any) -> None:
        original(self, node, usage)
        self.ports = frozenset()

    return [(place.NodeCapacity, "load", load)]


def limit_per_node_ignored() -> list[Patch]:
    """A node accepts one more replica than its limit allows."""
    original = place.find_capacity_failure

    def failure(demand: Any, room: Any, replicas: int) -> Any:
        return original(demand, room, replicas - 1)

    return [(module, "find_capacity_failure", failure) for module in (place, pools)]


def freed_room_unnoticed() -> list[Patch]:
    """Tasks that are waiting for capacity are not reconsidered when another task finishes."""
    return [(SchedulerMemory, "_handle_capacity_freed", lambda self, node_id: ())]


def failed_counts_as_done() -> list[Patch]:
    """A failed job task is counted as completed."""
    original = jobs.get_slot_progress

    def progress(slot: Any) -> Any:
        over = any(task.status.state is TaskState.FAILED for task in slot.tasks)
        return jobs.SlotProgress.DONE if over else original(slot)

    return [(jobs, "get_slot_progress", progress)]


def job_runs_all_at_once() -> list[Patch]:
    """A job exceeds its concurrency limit after a task has failed."""
    original = jobs._fill_free_slots

    def fill(ctx: Any, mode: Any, active: Any, number: int) -> int:
        failed = any(task.status.state is TaskState.FAILED for task in _list_current_run_tasks(ctx))
        return original(ctx, evolve(mode, max_concurrent=mode.max_concurrent + failed), active, number)

    return [(jobs, "_fill_free_slots", fill)]


def done_is_run_again() -> list[Patch]:
    """A job's completed slot runs again when its node is drained."""
    original = jobs._fill_free_slots

    def fill(ctx: Any, mode: Any, active: Any, number: int) -> int:
        for task in _list_current_run_tasks(ctx):
            if (
                task.status.state is TaskState.COMPLETE
                and ctx.get_node_condition(task.node_id) is not NodeCondition.FINE
            ):
                slot = jobs.build_slot(ctx.service.id, str(task.slot), ())
                ctx.draft.add_slot_changes(jobs.make_task_creation_change(ctx, slot, task.reason))
                break
        return original(ctx, mode, active, number)

    return [(jobs, "_fill_free_slots", fill)]


def _list_current_run_tasks(ctx: Any) -> list[Any]:
    iteration = ctx.service.job_iteration
    return [task for task in ctx.view.tasks_of_service(ctx.service.id) if task.job_iteration == iteration]


async def drain_during_job(world: World) -> None:
    """Drain a node on which some of a job's slots have completed, before the last slots start."""
    world.script = lambda workload: TaskScript(runs_s=2.0)
    await world.boot(1, 2)
    job = ServiceSpec("job", TaskSpec(ProcessSpec(("work",))), ReplicatedJob(3, 12))
    await world.ask("m1", CreateService(job))
    await trio.sleep(5.0)
    await change_node(world, "w1", availability=Availability.DRAIN)
    await world.converge(60)


async def fail_job_task(world: World) -> None:
    """Run a job whose first task fails while most slots are still waiting for their turn."""
    failures = [TaskScript(runs_s=1.0, exit_code=1)]
    world.script = lambda workload: failures.pop() if failures else TaskScript(runs_s=3.0)
    await world.boot(1, 0)
    await world.ask("m1", CreateService(ServiceSpec("job", TaskSpec(ProcessSpec(("work",))), ReplicatedJob(2, 12))))
    await world.converge(60)


async def pause_busy_node(world: World) -> None:
    """Pause a node that runs tasks, and wait long enough for them to be replaced, which must not happen."""
    await boot_with_web_service(world, managers=1, workers=2, replicas=3)
    await change_node(world, "w1", availability=Availability.PAUSE)
    await trio.sleep(15.0)


async def scale_beyond_node_limit(world: World) -> None:
    """Create a service whose tasks fit, then scale it beyond what the per-node limit allows."""
    await world.boot(1, 2)
    task = TaskSpec(ProcessSpec(("work",)), placement=Placement(max_replicas=2))
    await world.ask("m1", CreateService(ServiceSpec("web", task, Replicated(3))))
    await trio.sleep(5.0)
    await update_web_service(world, ServiceSpec("web", task, Replicated(9)))
    await trio.sleep(5.0)


async def scale_service_with_named_resource(world: World) -> None:
    """Add a second task that needs one of the node's two named resources, while the first task holds the other."""
    world.generic = ("gpu=card-0", "gpu=card-1")
    resources = ResourceRequirements(reservations=Resources(generic=(GenericResource("gpu", 1),)))
    await _scale_after_node_change(world, ServiceSpec("web", TaskSpec(ProcessSpec(("work",)), resources=resources)))


async def scale_service_with_host_port(world: World) -> None:
    """Add a second task that needs the host port that the first task holds on the only node."""
    ports = (Port(8080, 8080, mode=PublishMode.HOST),)
    await _scale_after_node_change(world, ServiceSpec("web", TaskSpec(ProcessSpec(("work",))), ports=ports))


async def _scale_after_node_change(world: World, spec: ServiceSpec) -> None:
    """Scale a service from one task to two on a single node. The node is changed in between, so that the scheduler
    reloads its usage from the store instead of remembering its own claims.
    """
    await world.boot(1, 0)
    await world.ask("m1", CreateService(evolve(spec, mode=Replicated(1))))
    await trio.sleep(5.0)
    await change_node(world, "m1", labels={"rack": "a"})
    await update_web_service(world, evolve(spec, mode=Replicated(2)))
    await trio.sleep(5.0)


PLANTS = (
    reservations_forgotten, item_given_twice, host_port_given_twice, limit_per_node_ignored, freed_room_unnoticed,
    failed_counts_as_done, job_runs_all_at_once, done_is_run_again,
)  # fmt: skip
