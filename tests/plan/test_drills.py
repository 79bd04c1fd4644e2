"""Tests for the preconditions of a drill and for its measurements."""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus
from swarm.model.specs import ReplicatedJob
from swarm.model.states import NodeState
from swarm.plan.drills import DrillTracker, ServiceImpact, describe_quorum_loss, list_drill_blockers
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.world import World, planners, spec


def make_cluster(nodes: str = "m1 m2 m3 w1") -> World:
    world = World(all=[*planners(), Scheduler()])
    for name in nodes.split():
        world.add_node(name)
    for number, name in enumerate(("m1", "m2", "m3"), 1):
        if (node := world.store.node(NodeId(name))) is not None:
            world.commit(Update(evolve(node, manager=ManagerStatus(RaftId(number), f"{name}:1"))))
    return world


def test_drill_is_blocked_by_missing_tasks_and_down_nodes() -> None:
    world = make_cluster()
    world.create(spec("web", 2))
    world.settle()
    assert list_drill_blockers(world.store) == ["2 tasks of service web are not running"]
    world.run()
    world.create(spec("job", mode=ReplicatedJob(1)))
    assert list_drill_blockers(world.store) == [], "a job that has begun is no obstacle"
    node = world.store.node(NodeId("w1"))
    assert node is not None
    world.commit(Update(evolve(node, status=evolve(node.status, state=NodeState.DOWN))))
    assert list_drill_blockers(world.store)[0] == "node w1 is down"


def test_long_list_of_obstacles_is_truncated() -> None:
    world = make_cluster()
    for number in range(8):
        world.create(spec(f"web{number}"))
    world.settle()
    assert list_drill_blockers(world.store)[-1] == "3 more" and len(list_drill_blockers(world.store)) == 6


def test_drill_is_refused_if_managers_would_lose_quorum() -> None:
    three, two = make_cluster(), make_cluster("m1 m2 w1")
    for world, name, is_refused in ((three, "m1", False), (three, "w1", False), (two, "m1", True), (two, "w1", False)):
        node = world.store.node(NodeId(name))
        assert node is not None
        assert ("not a majority" in describe_quorum_loss(world.store, node)) is is_refused


def test_outage_is_measured_until_a_replacement_runs() -> None:
    world = make_cluster("w1 w2")
    world.create(spec("one", 1))
    world.create(spec("four", 4))
    world.run()
    [task] = world.tasks("one")
    lost = task.node_id
    course = DrillTracker.start_tracking(world.store, lost, 100.0)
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
    assert report.services == (ServiceImpact("one", 1, 10.0, 10.0), ServiceImpact("four", moved["four"], 0.0, 10.0))


def test_ongoing_outage_is_measured_until_the_drill_ends() -> None:
    world = make_cluster("w1")
    world.create(spec("one"))
    world.run()
    course = DrillTracker.start_tracking(world.store, NodeId("w1"), 0.0)
    course.end(40.0)
    assert course.report(50.0).services == (ServiceImpact("one", 1, 40.0, None),)


def test_update_in_progress_blocks_a_drill() -> None:
    world = make_cluster()
    world.create(spec("web", 2))
    world.run()
    world.declare(spec("web", 2, version="2"))
    world.settle()
    assert list_drill_blockers(world.store) == ["web is being updated"]
