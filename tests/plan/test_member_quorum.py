"""Tests the rule that a working member stops only while all others are ready."""

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Advance
from swarm.model.readiness import MemberStatus, Readiness
from swarm.model.specs import Members
from swarm.model.states import NodeState, TaskState
from swarm.plan.members.quorum import REPORT_GRACE_S, build_stop_guard, find_stop_obstacle
from tests.plan.world import World, spec

STATUSES = {
    "ready": MemberStatus(is_ready=True, was_ready=True),
    "electing": MemberStatus(was_ready=True),
    "broken": MemberStatus(was_ready=True, is_overdue=True),
    "new": MemberStatus(),
}


def make_world(states=("ready",) * 3):
    world = World("w1 w2 w3")
    world.create(evolve(spec(replicas=len(states)), members=Members()))
    world.run()
    for task, state in zip(world.running(), states, strict=True):
        report(world, task, state)
    return world


def report(world, task, state):
    world.commit(Advance(task.id, status=evolve(task.status, member=STATUSES[state], applied_at=world.now)))


def build_stop(world, task):
    return (Advance(task.id, TaskState.SHUTDOWN), *build_stop_guard(world.store, task))


@given(st.lists(st.sampled_from(sorted(STATUSES)), min_size=3, max_size=5))
def test_only_a_working_member_waits_and_only_for_the_others(states):
    world = make_world(states)
    for index, task in enumerate(world.running()):
        others = states[:index] + states[index + 1 :]
        must_wait = states[index] in ("ready", "electing") and set(others) != {"ready"}
        assert bool(find_stop_obstacle(world.store, task, world.now)) == must_wait


def test_store_refuses_the_second_of_two_concurrent_stops():
    world = make_world()
    stops = [build_stop(world, task) for task in world.running()[:2]]
    assert [result is None for result in world.rehearsal.commit(stops)[0]] == [True, False]
    assert len(world.running()) == 2


def test_store_refuses_a_stop_after_another_member_has_failed():
    world = make_world()
    stop = build_stop(world, world.running()[0])
    report(world, world.running()[1], "electing")
    assert world.rehearsal.commit([stop])[0] != [None] and len(world.running()) == 3


def test_status_from_before_a_nodes_return_does_not_count_at_first():
    world = make_world()
    first, second, _ = world.running()
    world.set_node(second.node_id, state=NodeState.DISCONNECTED)
    assert "does not respond" in find_stop_obstacle(world.store, first, world.now)
    world.rehearsal.now += 1
    world.set_node(second.node_id, state=NodeState.READY)
    assert "has just returned" in find_stop_obstacle(world.store, first, world.now)
    assert find_stop_obstacle(world.store, first, world.now + REPORT_GRACE_S) == ""


def test_member_whose_routed_port_stays_closed_counts_as_broken():
    world = make_world(("ready", "ready", "new"))
    task = world.running()[0]
    closed = Readiness(closed_ports=(80,), was_ready=True, is_overdue=True)
    world.commit(Advance(task.id, status=evolve(task.status, readiness=closed)))
    assert find_stop_obstacle(world.store, world.task(task.id), world.now) == ""
