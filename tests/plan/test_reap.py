"""Tests for which records the reaper deletes and which it must keep."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Create, Delete, Kind, RefusalCode, Update
from swarm.model.ids import NodeId, RevisionNumber, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.specs import ClusterSettings, ContainerSpec, Global, RestartPolicy, TaskSpec
from swarm.model.states import NodeState, TaskOrigin, TaskState
from swarm.plan.reap import Reaper, ReaperMemory
from tests.plan.world import CountingIds, World, list_remaining_changes, spec

STATUSES = [state for state in TaskState if state is not TaskState.REMOVE]


def make_reaper_world(limit: int = 5, **fields: object) -> World:
    world = World("a", settings=ClusterSettings(task_history_limit=limit, **fields), all=[Reaper()])  # type: ignore[arg-type]
    world.create(spec())
    return world


def put_task(
    world: World,
    id: str,
    desired: TaskState,
    state: TaskState,
    node: str = "a",
    slot: Slot = Slot(1),  # noqa: B008  # a number
    **fields: object,
) -> None:
    service = world.service()
    task = Task(
        TaskId(id),
        service.id,
        RevisionNumber(1),
        slot,
        NodeId(node),
        desired,
        TaskStatus(state),
        created_at=world.now,
        **fields,  # type: ignore[arg-type]
    )
    world.commit(Create(task))


def list_remaining_task_ids(world: World) -> list[str]:
    return [task.id for task in world.tasks()]


@pytest.mark.parametrize("state", STATUSES)
def test_removed_task_is_deleted_only_if_it_cannot_be_running(state: TaskState) -> None:
    world = make_reaper_world()
    put_task(world, "t", TaskState.RUNNING, state)
    world.commit(Advance(TaskId("t"), desired=TaskState.REMOVE))
    world.settle()
    assert (list_remaining_task_ids(world) == []) == (state < TaskState.ASSIGNED or state.is_terminal)
    world.new_leader()
    world.settle()
    assert (list_remaining_task_ids(world) == []) == (state < TaskState.ASSIGNED or state.is_terminal)


@pytest.mark.parametrize("state", STATUSES)
@pytest.mark.parametrize("desired", [TaskState.RUNNING, TaskState.SHUTDOWN])
def test_limit_zero_deletes_only_shut_down_tasks_that_cannot_be_running(desired: TaskState, state: TaskState) -> None:
    """Live tasks are never deleted, even after they exit, because the orchestrator has not yet handled the exit."""
    world = make_reaper_world(limit=0)
    put_task(world, "old", desired, state)
    put_task(world, "new", TaskState.RUNNING, TaskState.RUNNING, origin=TaskOrigin.RESTART)
    world.settle()
    gone = desired is TaskState.SHUTDOWN and (state < TaskState.ASSIGNED or state.is_terminal)
    assert list_remaining_task_ids(world) == (["new"] if gone else ["old", "new"])


def test_the_limit_counts_all_tasks_of_a_slot_oldest_first() -> None:
    world = make_reaper_world(limit=3)
    for number in range(5):
        put_task(world, f"t{number}", TaskState.SHUTDOWN, TaskState.FAILED)
    put_task(world, "new", TaskState.RUNNING, TaskState.RUNNING, origin=TaskOrigin.RESTART)
    world.settle()
    assert list_remaining_task_ids(world) == ["t3", "t4", "new"]


def test_a_negative_limit_keeps_everything() -> None:
    world = make_reaper_world(limit=-1)
    for number in range(20):
        put_task(world, f"t{number}", TaskState.SHUTDOWN, TaskState.FAILED, origin=TaskOrigin.RESTART)
    world.new_leader()
    world.settle()
    assert len(list_remaining_task_ids(world)) == 20


def test_newest_task_is_kept_to_mark_its_slot_as_finished() -> None:
    world = make_reaper_world(limit=0)
    put_task(world, "a", TaskState.SHUTDOWN, TaskState.FAILED)
    put_task(world, "b", TaskState.SHUTDOWN, TaskState.FAILED, origin=TaskOrigin.RESTART)
    world.new_leader()
    world.settle()
    assert list_remaining_task_ids(world) == ["b"]


def test_failed_start_first_attempt_is_kept_to_prevent_a_retry() -> None:
    world = make_reaper_world(limit=1)
    put_task(world, "old", TaskState.RUNNING, TaskState.RUNNING)
    put_task(world, "try", TaskState.SHUTDOWN, TaskState.FAILED, origin=TaskOrigin.UPDATE)
    world.new_leader()
    world.settle()
    assert list_remaining_task_ids(world) == ["old", "try"]


def test_a_lower_limit_applies_at_once() -> None:
    world = make_reaper_world(limit=10)
    for number in range(5):
        put_task(world, f"t{number}", TaskState.SHUTDOWN, TaskState.FAILED)
    cluster = world.store.cluster
    assert cluster is not None
    world.commit(Update(evolve(cluster, settings=ClusterSettings(task_history_limit=2))))
    world.settle()
    assert list_remaining_task_ids(world) == ["t3", "t4"]


def test_a_window_keeps_the_restarts_that_it_counts() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=1))
    world.create(spec(restart=RestartPolicy(delay_s=0, max_attempts=3, window_s=1000)))
    world.run()
    for _ in range(6):
        for task in world.running():
            world.report(task.id, TaskState.FAILED)
        world.pass_time(1)
    assert not world.running()
    assert len(world.tasks()) == 4


def test_a_removed_task_on_a_down_node_does_not_linger() -> None:
    """In SwarmKit, the task stayed for 24 hours, and each new leader restarted that timer."""
    world = World("a")
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DOWN)
    world.remove()
    world.run()
    assert not list(world.store.tasks())


def test_removed_task_is_kept_while_its_node_is_disconnected_but_not_down() -> None:
    world = World("a")
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.remove()
    world.run()
    assert len(list(world.store.tasks())) == 1
    world.set_node("a", state=NodeState.DOWN)
    world.run()
    assert not list(world.store.tasks())


def test_global_service_history_is_kept_per_node() -> None:
    world = World("a b", settings=ClusterSettings(task_history_limit=2))
    for name in ("web", "log"):
        world.create(spec(name, mode=Global(), restart=RestartPolicy(delay_s=0)))
    world.run()
    for name in ("web", "log"):
        for _ in range(4):
            for task in world.running(name):
                world.report(task.id, TaskState.FAILED)
            world.run()
        assert sorted(task.node_id for task in world.tasks(name)) == ["a", "a", "b", "b"]
    assert len(world.tasks("web")) == 4, "the other service has a history of its own"


def test_old_revisions_are_deleted_unless_a_task_or_rollback_needs_them() -> None:
    world = World("a", settings=ClusterSettings(revision_history_limit=3))
    world.create(spec())
    world.run()
    world.set_node("a", state=NodeState.DISCONNECTED)
    for version in "2345678":
        world.declare(evolve(spec(), labels={"v": version}))
        world.run()
    numbers = [revision.number for revision in world.store.revisions_of(world.service().id)]
    assert numbers == [1, 7, 8]  # The task refers to revision 1, and revision 7 is the rollback target.
    world.set_node("a", state=NodeState.READY)
    world.declare(spec(version="9"))
    world.pass_time(100)
    for _ in range(3):
        world.declare(evolve(world.service().spec, labels={"v": str(world.service().revision)}))
        world.run()
    assert len(list(world.store.revisions_of(world.service().id))) <= 4


def test_nightly_redeploys_do_not_evict_other_revisions() -> None:
    """Each deploy has new registry credentials. Otherwise it would not create a revision at all."""
    world = World("a", settings=ClusterSettings(revision_history_limit=4), all=[Reaper()])
    nights = [
        evolve(spec(), task=TaskSpec(ContainerSpec(f"app:{version}", registry_auth=str(night))))
        for night, version in enumerate("1234444444")
    ]
    world.create(nights[0])
    for declared in nights[1:]:
        for _ in range(3):
            world.declare(declared)
        world.settle()
    found = [revision.spec.task.runtime for revision in world.store.revisions_of(world.service().id)]
    assert [one.image for one in found if isinstance(one, ContainerSpec)] == ["app:2", "app:3", "app:4", "app:4"]


def test_the_history_of_thousands_of_slots_is_deleted_in_slices() -> None:
    world = make_reaper_world(limit=1)
    for number in range(1, 2501):
        put_task(world, f"old{number}", TaskState.SHUTDOWN, TaskState.FAILED, slot=Slot(number))
        put_task(world, f"new{number}", TaskState.SHUTDOWN, TaskState.FAILED, slot=Slot(number))
    world.new_leader()
    world.settle()
    assert list_remaining_task_ids(world) == [f"new{number}" for number in range(1, 2501)]


def test_long_history_of_one_slot_is_deleted_in_slices() -> None:
    world = make_reaper_world(limit=1)
    for number in range(3000):
        put_task(world, f"t{number}", TaskState.SHUTDOWN, TaskState.FAILED)
    world.new_leader()
    world.settle()
    assert list_remaining_task_ids(world) == ["t2999"]


# --- secrets and configs -----------------------------------------------------------------------------------------------
def test_unreferenced_secret_versions_are_deleted_except_the_newest() -> None:
    world = World("a")
    for _ in range(3):
        world.write_secret()
    world.write_secret("other")
    world.settle()
    assert (world.secrets(), world.secrets("other")) == ([3], [1])


def test_old_secret_version_is_kept_while_a_revision_refers_to_it() -> None:
    world = World("a", settings=ClusterSettings(task_history_limit=1, revision_history_limit=3))
    world.create(spec(restart=RestartPolicy(delay_s=0)))
    for rotated in range(1, 7):
        world.rotate()
        world.pass_time(20)
        assert world.secrets() == [number for number in (rotated - 2, rotated - 1, rotated) if number > 0]
    world.remove()
    world.run()
    assert not list(world.store.tasks())
    assert world.secrets() == [6], (
        "the last records of the service took along its revisions, and these the old versions"
    )


def test_secret_version_of_a_running_task_is_kept() -> None:
    world = World("a", settings=ClusterSettings(revision_history_limit=1))
    world.create(spec())
    world.rotate()
    world.run()
    world.set_node("a", state=NodeState.DISCONNECTED)
    world.remove()
    world.write_secret()
    world.run()
    assert world.secrets() == [1, 2]
    world.set_node("a", state=NodeState.READY)
    world.run()
    assert world.secrets() == [2]


def test_new_leader_deletes_leftover_secret_versions() -> None:
    world = World("a")
    for name in ("a", "b"):
        for _ in range(2):
            world.write_secret(name)
    world.new_leader()
    world.settle()
    assert (world.secrets("a"), world.secrets("b")) == ([2], [2])


def test_secret_version_that_concurrently_gains_a_consumer_is_kept() -> None:
    """The store rejects the deletion, and the next pass finds nothing to do."""
    world = World("a")
    uses = [world.write_secret() for _ in range(2)]
    reaper = Reaper()
    memory, keys = reaper.start(world.store)
    late = reaper.plan(world.store, list(keys), memory, world.now, CountingIds()).groups
    world.create(spec(files=(uses[0],)))
    [refusal], _ = world.rehearsal.commit(late)
    assert refusal is not None and refusal.code == RefusalCode.IN_USE
    world.settle()
    assert world.secrets() == [1, 2]
    assert not list_remaining_changes(world)


def test_concurrently_recreated_secret_version_is_kept() -> None:
    world = World("a")
    for _ in range(2):
        world.write_secret()
    reaper = Reaper()
    memory, keys = reaper.start(world.store)
    late = reaper.plan(world.store, list(keys), memory, world.now, CountingIds()).groups
    world.commit(*(Delete(Kind.FILE, f"secret/key.{number}") for number in (1, 2)))
    world.write_secret()
    [refusal], _ = world.rehearsal.commit(late)
    assert refusal is not None and refusal.code == RefusalCode.OUT_OF_DATE
    assert world.secrets() == [1]


def test_only_events_that_can_free_a_secret_version_mark_it_dirty() -> None:
    world = World("a")
    world.create(spec())
    seen: list[str] = []
    world.checks.append(
        lambda _, event: seen.extend(key for key in Reaper().dirty(event, ReaperMemory()) if "%" in key)
    )
    world.rotate()
    assert seen == ["%secret/key"], "a new version"
    world.run()
    for task in world.running():
        world.report(task.id, TaskState.FAILED)
    world.pass_time(20)
    world.scale(3)
    world.run()
    assert seen == ["%secret/key"]
    world.remove()
    world.run()
    assert seen[1:] == ["%secret/key"] * 2, "each revision that named one"


def test_versions_of_thousands_of_secrets_are_deleted_in_slices() -> None:
    world = World("a")
    for number in range(2500):
        world.write_secret(f"s{number}")
        world.write_secret(f"s{number}")
    world.settle()
    assert len(list(world.store.files.all())) == 2500
