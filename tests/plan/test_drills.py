"""What speaks against a drill, and what one measures."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus
from swarm.model.specs import ReplicatedJob
from swarm.model.states import NodeState
from swarm.plan.drills import Course, ServiceCourse, obstacles, why_no_quorum
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import World, planners, spec


def cluster(nodes: str = "m1 m2 m3 w1") -> World:
    world = World(all=[*planners(), Scheduler()])
    for name in nodes.split():
        world.add_node(name)
    for number, name in enumerate(("m1", "m2", "m3"), 1):
        if (node := world.store.node(NodeId(name))) is not None:
            world.commit(Update(evolve(node, manager=ManagerStatus(RaftId(number), f"{name}:1"))))
    return world


def test_a_drill_waits_until_nothing_is_missing() -> None:
    world = cluster()
    world.create(spec("web", 2))
    world.settle()
    assert obstacles(world.store) == ["2 of the tasks of web do not run"]
    world.run()
    world.create(spec("job", mode=ReplicatedJob(1)))
    assert obstacles(world.store) == [], "a job that has begun is no obstacle"
    node = world.store.node(NodeId("w1"))
    assert node is not None
    world.commit(Update(evolve(node, status=evolve(node.status, state=NodeState.DOWN))))
    assert obstacles(world.store)[0] == "node w1 is down"


def test_only_a_few_of_many_obstacles_are_named() -> None:
    world = cluster()
    for number in range(8):
        world.create(spec(f"web{number}"))
    world.settle()
    assert obstacles(world.store)[-1] == "3 more" and len(obstacles(world.store)) == 6


def test_the_managers_keep_a_majority() -> None:
    three, two = cluster(), cluster("m1 m2 w1")
    for world, name, is_refused in ((three, "m1", False), (three, "w1", False), (two, "m1", True), (two, "w1", False)):
        node = world.store.node(NodeId(name))
        assert node is not None
        assert ("no majority" in why_no_quorum(world.store, node)) is is_refused


def test_gaps_are_measured_until_a_successor_runs() -> None:
    world = cluster("w1 w2")
    world.create(spec("one", 1))
    world.create(spec("four", 4))
    world.run()
    [task] = world.tasks("one")
    lost = task.node_id
    course = Course.of(world.store, lost, 100.0)
    course.observe(world.store, 103.0)
    assert {(it.name, it.gap_s, it.whole_s) for it in course.report(103.0).services} == {
        ("one", 3.0, None),
        ("four", 0.0, None),
    }
    world.set_node(lost, state=NodeState.DOWN)
    world.pass_time(600)
    course.observe(world.store, 110.0)
    course.end(130.0)
    report = course.report(130.0, back_s=2.0, is_over=True)
    assert report.noticed_s == 10.0 and report.stood_still_s == 30.0 and report.back_s == 2.0
    moved = {it.name: it.moved for it in report.services}
    assert report.services == (ServiceCourse("one", 1, 10.0, 10.0), ServiceCourse("four", moved["four"], 0.0, 10.0))


def test_a_gap_that_lasts_ends_with_the_drill() -> None:
    world = cluster("w1")
    world.create(spec("one"))
    world.run()
    course = Course.of(world.store, NodeId("w1"), 0.0)
    course.end(40.0)
    assert course.report(50.0).services == (ServiceCourse("one", 1, 40.0, None),)


def test_an_update_is_an_obstacle() -> None:
    world = cluster()
    world.create(spec("web", 2))
    world.run()
    world.declare(spec("web", 2, version="2"))
    world.settle()
    assert obstacles(world.store) == ["web is being updated"]
