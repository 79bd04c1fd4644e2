"""Tests that a drain stops a healthy task only for a successor that can start, and always says what it waits for."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Create, Delete, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import EXTERNAL_VOLUME_OPTION, Dependency, Placement, RestartPolicy
from swarm.model.states import Availability, RestartCondition, TaskState
from swarm.plan.progress.drain import compute_drain_progress, find_interrupted_slots
from tests.plan.volumes.replication_world import ReplicationWorld
from tests.plan.volumes.test_left_behind import W1, make_cluster
from tests.plan.volumes.world import database
from tests.plan.world import World, spec


def start_drain(world: World, *, stops_pinned: bool = False) -> None:
    world.set_node("w1", availability=Availability.DRAIN, stops_stuck=stops_pinned)
    world.run()


def list_waits(world: ReplicationWorld) -> tuple[str, ...]:
    progress = compute_drain_progress(world.store, W1)
    assert not progress.converged
    return progress.blocked


def test_drain_waits_until_the_moved_service_runs() -> None:
    world = make_cluster(database())
    (old,) = world.running("db")
    world.refused = {"1"}
    start_drain(world)
    assert list_waits(world) == ("volume data is moving to w2",)
    for _ in range(2):
        world.copy()
        world.tell()
        world.run()
    assert list_waits(world) == ("1 of db cannot start on w2: no such image",)
    known = find_interrupted_slots(world.store, W1)
    world.commit(Delete(Kind.TASK, old.id, world.task(old.id).version))
    assert find_interrupted_slots(world.store, W1, known) == known
    world.refused.clear()
    world.finish()
    assert not find_interrupted_slots(world.store, W1, known)
    assert compute_drain_progress(world.store, W1).converged


def test_pinned_service_is_named_and_does_not_hold_a_forced_drain() -> None:
    db = database()
    world = make_cluster(evolve(db, task=evolve(db.task, placement=Placement(("node.id==w1",)))))
    start_drain(world)
    assert "service db cannot run on w2" in list_waits(world)[0]
    start_drain(world, stops_pinned=True)
    assert compute_drain_progress(world.store, W1).converged


def test_external_volume_is_named_with_its_service_and_the_remedy() -> None:
    world = make_cluster(database(options=(EXTERNAL_VOLUME_OPTION,)))
    world.silent.add(NodeId("w2"))
    start_drain(world)
    assert list_waits(world) == ("1 of db starting on w2",)
    world.report(world.live("db")[-1].id, TaskState.REJECTED, error="external volume data does not exist on this node")
    world.run()
    (text,) = list_waits(world)
    assert "of db" in text and "`swarm volume create data --home w1`" in text


@pytest.mark.parametrize("is_full", [True, False])
def test_move_stops_nothing_if_its_target_became_unusable_during_the_copy(is_full: bool) -> None:
    world = make_cluster(database())
    (old,) = world.running("db")
    start_drain(world)
    (target,) = [node for node in world.store.nodes() if node.id != W1]
    if is_full:
        world.commit(Update(evolve(target, description=evolve(target.description, executors=()))))
    else:
        world.set_node("w2", availability=Availability.PAUSE)
    world.finish()
    assert world.task(old.id).is_up
    assert "w2" in list_waits(world)[0]
    (changed,) = [node for node in world.store.nodes() if node.id != W1]
    world.commit(Update(evolve(target, version=changed.version)))
    world.finish()
    assert [task.node_id for task in world.running("db")] == ["w2"]


def test_forced_drain_ends_with_a_warning_if_the_replacement_cannot_start() -> None:
    world = make_cluster(database())
    world.refused = {"1"}
    start_drain(world)
    for _ in range(2):
        world.copy()
        world.tell()
        world.run()
    start_drain(world, stops_pinned=True)
    progress = compute_drain_progress(world.store, W1)
    assert progress.converged
    assert progress.left_behind == ("db.1 is down: cannot start on w2: no such image",)


def test_drain_does_not_wait_for_a_service_that_a_constraint_evicted_earlier() -> None:
    world = World("w1")
    world.create(spec(replicas=1))
    world.run()
    (old,) = world.running("web")
    world.full = {W1}
    reason = TaskReason(ReasonCode.CONSTRAINT, "a label was removed")
    world.commit(Advance(old.id, desired=TaskState.SHUTDOWN, reason=reason))
    world.run()
    start_drain(world)
    assert world.live("web") and not world.running("web")
    assert compute_drain_progress(world.store, W1).converged


def test_drain_does_not_wait_for_a_service_that_was_never_healthy() -> None:
    world = World("w1")
    world.silent.add(W1)
    world.create(spec(replicas=1))
    world.run()
    (old,) = world.live("web")
    world.report(old.id, TaskState.STARTING)
    start_drain(world)
    world.report(old.id, TaskState.SHUTDOWN, exit_code=143)
    world.run()
    assert world.live("web") and not world.running("web")
    assert compute_drain_progress(world.store, W1).converged


def test_forced_drain_does_not_wait_for_a_dependency_of_the_replacement() -> None:
    world = World("w1")
    world.create(evolve(spec(replicas=1), name="db"))
    world.create(evolve(spec(replicas=1), after=(Dependency("db"),)))
    world.run()
    start_drain(world, stops_pinned=True)
    world.add_node("w2")
    (new,) = world.live("web")
    world.commit(Delete(Kind.TASK, new.id, new.version))
    status = evolve(new.status, state=TaskState.READY, error="")
    world.commit(Create(evolve(new, node_id=NodeId("w2"), status=status, desired=TaskState.RUNNING, waits_for="db")))
    progress = compute_drain_progress(world.store, W1)
    assert progress.converged and "waiting for db" in progress.left_behind[0]


@pytest.mark.parametrize(("state", "is_down"), [(TaskState.COMPLETE, False), (TaskState.FAILED, True)])
def test_replacement_that_completes_is_not_called_down(state: TaskState, is_down: bool) -> None:
    world = World("w1 w2")
    world.set_node("w2", availability=Availability.PAUSE)
    world.create(spec(restart=RestartPolicy(RestartCondition.ON_FAILURE, max_attempts=1)))
    world.run()
    (old,) = world.running()
    world.set_node("w2", availability=Availability.ACTIVE)
    start_drain(world)
    while world.running():
        world.report(world.running()[0].id, state)
        world.pass_time(10)
    progress = compute_drain_progress(world.store, old.node_id, [(old.service_id, old.slot)])
    assert progress.converged and bool(progress.left_behind) is is_down
