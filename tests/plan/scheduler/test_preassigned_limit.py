"""Tests that preassigned tasks count toward the per-node replica limit within a single plan."""

from attrs import evolve

from swarm.model.changes import Assign, Create
from swarm.model.objects import TaskStatus
from swarm.model.specs import Global, Placement
from swarm.model.states import TaskState
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import CountingIds, World, spec


def test_one_plan_confirms_no_more_tasks_than_the_limit_per_node() -> None:
    """Overlapping runs of a global job create two tasks for a node that joins."""
    world, service, scheduler = World("a"), spec(mode=Global()), Scheduler()
    world.create(evolve(service, task=evolve(service.task, placement=Placement(max_replicas=1))))
    world.settle()
    (task,) = world.live()
    assert task.status.state <= TaskState.PENDING
    world.commit(Create(evolve(task, id="second", status=TaskStatus(TaskState.NEW))))
    memory, keys = scheduler.start(world.store)
    plan = scheduler.plan(world.store, list(keys), memory, world.now, CountingIds("new"))
    assert sum(isinstance(change, Assign) for group in plan.groups for change in group) == 1
