"""Tests failing updates: what counts as a failure, and whether the service pauses, continues or rolls back."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Delete, Kind, Update
from swarm.model.specs import (
    ClusterSettings,
    RestartPolicy,
    UpdateConfig,
)
from swarm.model.states import (
    Availability,
    FailureAction,
    NodeState,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from swarm.plan.services.restart import NODE_LOSS_STATES
from tests.plan.world import World, list_remaining_changes, make_running_world, spec


def test_update_pauses_at_the_first_failure_and_a_new_update_proceeds() -> None:
    world = make_running_world(3)
    world.broken = {"2"}
    world.declare(spec(replicas=3, version="2"))
    world.pass_time(60)
    assert world.update_state() is UpdateState.PAUSED
    assert world.programs() == ["1", "1"]
    status = world.service().update_status
    assert status is not None and "exit code 1" in status.message
    world.touch()
    world.new_leader()
    world.pass_time(60)
    assert world.programs() == ["1", "1"]
    world.broken = {"3"}
    world.declare(spec(replicas=3, version="3", update=UpdateConfig(failure_action=FailureAction.CONTINUE)))
    world.pass_time(60)
    assert world.running() == []
    assert {world.program(task) for task in world.live()} == {"3"}


def test_rollback_returns_to_the_previous_spec_as_a_new_revision() -> None:
    world = make_running_world(3)
    world.broken = {"2"}
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)
    world.declare(spec(replicas=3, version="2", update=update))
    world.pass_time(60)
    service = world.service()
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert world.programs() == ["1"] * 3
    assert (service.revision, service.previous) == (3, None)
    revision = world.store.revision(service.id, service.revision)
    assert revision is not None and "automatic rollback to revision 1" in revision.note
    assert not list_remaining_changes(world)


def test_the_failure_ratio_is_strict_and_counted_over_the_slots_at_the_start() -> None:
    """As in SwarmKit's updater tests: with four slots and a ratio of 0.4, the sequence fail, succeed, fail starts the
    rollback at the third.
    """
    world = make_running_world(4)
    world.broken = {"2"}
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1, max_failure_ratio=0.25)
    world.declare(spec(replicas=4, version="2", update=update, restart=RestartPolicy(delay_s=100)))
    world.run()
    assert world.update_state() is UpdateState.ROLLBACK_STARTED
    failed = [task for task in world.tasks() if task.status.state is TaskState.FAILED]
    assert len(failed) == 2


@pytest.mark.parametrize(
    ("action", "end"),
    [
        (FailureAction.PAUSE, UpdateState.ROLLBACK_PAUSED),
        (FailureAction.ROLLBACK, UpdateState.ROLLBACK_PAUSED),
        (FailureAction.CONTINUE, UpdateState.ROLLBACK_COMPLETED),
    ],
)
def test_a_rollback_that_fails_too_never_flip_flops(action: FailureAction, end: UpdateState) -> None:
    """In SwarmKit, a rollback with the failure action rollback went to COMPLETED, then to a new update, and back again."""
    rollback = UpdateConfig(failure_action=action, monitor_s=1)
    world = make_running_world(3, rollback=rollback)
    world.broken = {"1", "2"}
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)
    world.declare(spec(replicas=3, version="2", update=update, rollback=rollback))
    world.pass_time(30)
    assert world.update_state() is end
    revision = world.service().revision
    for _ in range(3):
        world.pass_time(60)
        world.new_leader()
        assert world.update_state() is end
        assert world.service().revision == revision == 3


def test_a_rollback_without_an_earlier_revision_pauses_and_says_so() -> None:
    world = make_running_world(2)
    world.broken = {"2"}
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK)
    world.declare(spec(replicas=2, version="2", update=update))
    service = world.service()
    world.commit(Update(evolve(service, previous=None)))
    world.pass_time(1)
    assert world.update_state() is UpdateState.PAUSED
    status = world.service().update_status
    assert status is not None and "no earlier revision" in status.message


def test_update_pauses_if_its_rollback_target_has_lost_a_secret() -> None:
    """The secret is removed before the update starts, when nothing shows yet that it might be needed."""
    world = World("a")
    world.create(spec(files=(world.write_secret(),)))
    world.run()
    world.broken = {"2"}
    world.declare(spec(version="2", update=UpdateConfig(failure_action=FailureAction.ROLLBACK)))
    world.commit(Delete(Kind.FILE, "secret/key.1"))
    world.pass_time(20)
    status = world.service().update_status
    assert status is not None and status.state is UpdateState.PAUSED
    assert "no earlier revision to roll back to: version 1 of secret key was removed" in status.message
    assert not list_remaining_changes(world)


def test_rollback_restores_the_previous_secret_version() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=1, revision_history_limit=1))
    rollback = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=5)
    world.create(spec(update=rollback, files=(world.write_secret(),)))
    world.run()
    world.rotate()
    world.run()
    assert world.update_state() is UpdateState.UPDATING
    [task] = world.running()
    world.report(task.id, TaskState.FAILED, error="exit code 1")
    world.pass_time(20)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    [task] = world.running()
    found = world.store.spec_of(task)
    assert found is not None and [use.number for use in found.task.files] == [1]


def test_manual_rollback_uses_the_rollback_config() -> None:
    world = make_running_world(2, rollback=UpdateConfig(parallelism=0, monitor_s=1))
    world.declare(spec(replicas=2, version="2", rollback=UpdateConfig(parallelism=0, monitor_s=1)))
    world.pass_time(20)
    world.roll_back()
    world.pass_time(5)
    assert world.programs() == ["1", "1"]
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED


def test_failure_after_the_monitor_period_does_not_count() -> None:
    world = make_running_world(3)
    world.declare(spec(replicas=3, version="2", update=UpdateConfig(delay_s=20, monitor_s=5)))
    world.pass_time(6)
    first = next(task for task in world.running() if world.program(task) == "2")
    world.report(first.id, TaskState.FAILED)
    world.pass_time(1)
    assert world.update_state() is UpdateState.UPDATING
    world.pass_time(200)
    assert world.update_state() is UpdateState.COMPLETED


def test_failure_within_the_monitor_period_counts_across_leader_changes() -> None:
    world = make_running_world(3)
    world.declare(spec(replicas=3, version="2", update=UpdateConfig(delay_s=20, monitor_s=10, max_failure_ratio=0.5)))
    for seconds in (6, 22):
        world.pass_time(seconds)
        newest = max((t for t in world.running() if world.program(t) == "2"), key=lambda task: task.created_at)
        world.report(newest.id, TaskState.FAILED)
        world.new_leader()
        world.run()
        world.new_leader()
    assert world.update_state() is UpdateState.PAUSED


@pytest.mark.parametrize("end", NODE_LOSS_STATES)
def test_task_lost_with_its_node_is_not_an_update_failure(end: TaskState) -> None:
    world = make_running_world(2, nodes="a b c")
    world.declare(spec(replicas=2, version="2", update=UpdateConfig(delay_s=5)))
    world.run()
    new = next(task for task in world.running() if world.program(task) == "2")
    world.remove_node(new.node_id, end)
    world.pass_time(60)
    assert world.update_state() is UpdateState.COMPLETED
    assert world.programs() == ["2", "2"]


def test_start_first_keeps_the_old_task_when_the_new_one_dies() -> None:
    world = make_running_world(2)
    world.broken = {"2"}
    world.declare(spec(replicas=2, version="2", update=UpdateConfig(order=UpdateOrder.START_FIRST)))
    world.pass_time(100)
    assert world.update_state() is UpdateState.PAUSED
    assert world.programs() == ["1", "1"]


@pytest.mark.parametrize(("attempts", "kept"), [(1, 5), (6, 5), (1, 1)])
def test_start_first_update_is_not_retried_after_max_attempts(attempts: int, kept: int) -> None:
    """This also holds when restarts have pushed the update's own task out of the task history."""
    world = make_running_world(2)
    settings = world.store.cluster
    assert settings is not None
    world.commit(Update(evolve(settings, settings=ClusterSettings(task_history_limit=kept))))
    world.broken = {"2"}
    update = UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.CONTINUE)
    world.declare(spec(replicas=2, version="2", update=update, restart=RestartPolicy(delay_s=0, max_attempts=attempts)))
    world.pass_time(1000)
    assert world.programs() == ["1", "1"]
    assert world.update_state() is UpdateState.COMPLETED
    count = len(world.tasks())
    world.touch()
    world.new_leader()
    world.pass_time(1000)
    assert len(world.tasks()) == count
    world.broken.clear()
    world.declare(spec(replicas=2, version="3", update=update))
    world.pass_time(100)
    assert world.programs() == ["3", "3"]


@pytest.mark.parametrize("drained", [False, True])
def test_start_first_task_lost_with_its_node_before_running_is_recreated(drained: bool) -> None:
    """Regression test for simulation seed 20766: the old task was treated as serving the slot, so the update completed
    while it still ran.
    """
    world = make_running_world(2, nodes="a b")
    world.full = {"a", "b"}  # type: ignore[arg-type]
    world.add_node("c")
    world.silent = {"c"}  # type: ignore[arg-type]
    world.declare(spec(replicas=2, version="2", update=UpdateConfig(parallelism=0, order=UpdateOrder.START_FIRST)))
    world.run()
    assert [task.node_id for task in world.live() if world.program(task) == "2"] == ["c", "c"]
    world.full.clear()
    if drained:
        world.set_node("c", availability=Availability.DRAIN)
    else:
        world.set_node("c", state=NodeState.DOWN)
    world.pass_time(1000)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.COMPLETED
    assert not list_remaining_changes(world)
