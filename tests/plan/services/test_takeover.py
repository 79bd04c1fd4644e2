"""Tests the cost of updating a routed service. `tests/sim/test_safe_releases.py` tests what visitors see."""

import pytest
from attrs import evolve

from swarm.model.changes import Advance
from swarm.model.objects import TaskStatus
from swarm.model.readiness import Readiness
from swarm.model.specs import ContainerSpec, Replicated, Route, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import Availability, TaskState, UpdateOrder
from swarm.model.store.service_index import ServiceSlots, ServiceTasks
from tests.plan.world import World

REPLICAS = 100
ALL_AT_ONCE = UpdateConfig(parallelism=0, order=UpdateOrder.START_FIRST, is_order_automatic=True)


def make_site(image):
    routes = (Route("shop.test", 80),)
    return ServiceSpec("web", TaskSpec(ContainerSpec(image)), Replicated(REPLICAS), update=ALL_AT_ONCE, routes=routes)


@pytest.mark.parametrize(
    ("revision", "status"),
    [(1, TaskStatus(TaskState.FAILED, exit_code=1)), (2, TaskStatus(TaskState.PENDING, error="no room"))],
    ids=["old tasks crash", "new tasks find no node"],
)
def test_service_is_not_scanned_for_each_slot(monkeypatch, revision, status):
    world = World("a")
    world.create(make_site("web:1"))
    world.run()
    world.declare(make_site("web:2"))
    world.settle()
    scans = []
    for collection, name in ((ServiceTasks, "__iter__"), (ServiceSlots, "values")):
        scan = getattr(collection, name)
        monkeypatch.setattr(collection, name, lambda self, scan=scan: scans.append(self) or scan(self))
    tasks = [task for task in world.tasks() if task.revision == revision]
    world.commit(*(Advance(task.id, status=evolve(status, at=world.now)) for task in tasks))
    world.settle()
    assert len(tasks) == REPLICAS and len(scans) < REPLICAS / 2


def test_restarted_old_task_is_replaced_once_if_the_order_changes_during_a_drain():
    world = World("a")
    world.create(evolve(make_site("web:1"), mode=Replicated(1)))
    world.run()
    (old,) = world.live()
    world.commit(Advance(old.id, status=evolve(old.status, readiness=Readiness(world.now, was_ready=True))))
    world.hanging = {"web:2"}
    world.declare(evolve(make_site("web:2"), mode=Replicated(1)))
    world.run()
    world.report(old.id, TaskState.FAILED, readiness=Readiness(world.now, was_ready=True))
    world.pass_time(6)
    assert [world.program(task) for task in world.live()] == ["web:2", "web:1"]
    world.set_node("a", availability=Availability.DRAIN)
    world.declare(evolve(world.service().spec, update=UpdateConfig(order=UpdateOrder.STOP_FIRST)))
    world.settle()
    assert len(world.tasks()) <= 5
