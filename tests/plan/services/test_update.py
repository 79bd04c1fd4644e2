"""Rolling updates and rollbacks of replicated services."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Advance, Update
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.specs import (
    ContainerSpec,
    Global,
    Mount,
    Placement,
    Port,
    Replicated,
    RestartPolicy,
    ServiceMode,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import (
    FailureAction,
    MountType,
    RestartCondition,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from swarm.model.users import User, UserRole
from swarm.plan.scheduler.explain import explain_pending_task
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.replicated import ReplicatedPlanner, SlotScan
from tests.plan.world import CountingIds, World, list_remaining_changes, make_running_world, planners, spec

NEVER_AGAIN = RestartPolicy(RestartCondition.NONE)


def watch_extremes(world: World) -> dict[str, int]:
    """Track the minimum number of running tasks and the maximum number of live tasks from now on."""
    seen = {"running_min": len(world.running()), "live_max": len(world.live()), "step_max": 0}

    def look(world: World, event: Event) -> None:
        if isinstance(event.object, Task):
            seen["running_min"] = min(seen["running_min"], len(world.running()))
            seen["live_max"] = max(seen["live_max"], len(world.live()))

    world.checks.append(look)
    return seen


@pytest.mark.parametrize("parallelism", [1, 2, 0])
@pytest.mark.parametrize("order", list(UpdateOrder))
def test_an_update_replaces_every_slot_within_its_limits(parallelism: int, order: UpdateOrder) -> None:
    world = make_running_world()
    seen = watch_extremes(world)
    config = UpdateConfig(parallelism=parallelism, order=order, monitor_s=1)
    world.declare(spec(replicas=4, version="2", update=config))
    world.pass_time(5)
    assert world.programs() == ["2"] * 4
    assert world.update_state() is UpdateState.COMPLETED
    width = parallelism or 4
    if order is UpdateOrder.STOP_FIRST:
        assert seen["running_min"] == 4 - width and seen["live_max"] == 4
    else:
        assert seen["running_min"] == 4 and seen["live_max"] == 4 + width
    assert not list_remaining_changes(world)


def test_the_delay_separates_the_steps_and_the_monitor_ends_the_update() -> None:
    world = make_running_world(3)
    world.declare(spec(replicas=3, version="2", update=UpdateConfig(delay_s=10, monitor_s=5)))
    world.pass_time(0)
    assert sorted(world.programs()) == ["1", "1", "2"]
    world.pass_time(9)
    assert sorted(world.programs()) == ["1", "1", "2"]
    world.pass_time(1)
    assert sorted(world.programs()) == ["1", "2", "2"]
    world.pass_time(10)
    assert world.programs() == ["2"] * 3
    assert world.update_state() is UpdateState.UPDATING
    world.pass_time(10)
    assert world.update_state() is UpdateState.COMPLETED


def test_a_new_leader_continues_an_update_with_its_delays() -> None:
    world = make_running_world(3)
    world.declare(spec(replicas=3, version="2", update=UpdateConfig(delay_s=10)))
    world.pass_time(5)
    world.new_leader()
    world.pass_time(4)
    assert sorted(world.programs()) == ["1", "1", "2"]
    world.pass_time(1)
    assert sorted(world.programs()) == ["1", "2", "2"]


def test_stop_first_waits_for_the_old_task_after_a_leader_change_too() -> None:
    """In SwarmKit, the new leader promoted the new task immediately, so both tasks could run at the same time."""
    world = make_running_world(1)
    world.stubborn = {"t1"}  # type: ignore[arg-type]
    world.declare(spec(version="2"))
    world.run()
    assert world.task("t2").status.state is TaskState.READY
    world.new_leader()
    world.pass_time(30)
    assert world.task("t2").status.state is TaskState.READY
    world.new_leader()
    world.pass_time(31)
    assert world.task("t2").status.state is TaskState.RUNNING


def test_update_waits_for_a_long_stop_grace_period() -> None:
    world = World("a")
    slow = spec()
    world.create(evolve(slow, task=evolve(slow.task, runtime=evolve(slow.task.runtime, stop_grace_s=300.0))))
    world.run()
    world.stubborn = {"t1"}  # type: ignore[arg-type]
    world.declare(spec(version="2"))
    world.pass_time(329)
    assert not world.running()
    world.pass_time(1)
    assert world.programs() == ["2"]


# --- what is dirty -------------------------------------------------------------------------------------------------
def test_changing_labels_or_update_settings_replaces_no_tasks() -> None:
    world = make_running_world(2)
    world.declare(evolve(spec(replicas=2, update=UpdateConfig(parallelism=7)), labels={"a": "b"}))
    world.run()
    assert world.by_slot() == {1: ["t1"], 2: ["t2"]}
    assert world.update_state() is None


def test_scaling_a_service_with_pending_tasks_is_not_an_update() -> None:
    """A task without a node satisfies no placement, but its spec is still the current one."""
    world = World("a")
    world.full = {NodeId("a")}
    world.create(spec(replicas=2))
    world.run()
    world.scale(3)
    world.run()
    assert world.by_slot() == {1: ["t1"], 2: ["t2"], 3: ["t3"]}
    assert world.update_state() is None


def test_placement_change_that_the_node_satisfies_replaces_no_tasks() -> None:
    world = make_running_world(2, nodes="a")
    world.declare(spec(replicas=2, placement=Placement(constraints=("node.hostname == a",))))
    world.run()
    assert world.by_slot() == {1: ["t1"], 2: ["t2"]}
    world.declare(spec(replicas=2, placement=Placement(constraints=("node.hostname == b",))))
    world.run()
    assert world.update_state() is UpdateState.UPDATING
    assert {task.id for task in world.live()} != {"t1", "t2"}


def test_spec_with_the_same_canonical_form_replaces_no_tasks() -> None:
    """This must hold regardless of what ran in between and of which manager version wrote the spec."""
    world = World("a")
    container = spec()
    container = evolve(container, task=TaskSpec(ContainerSpec("web", env=("A=1", "B=2"), cap_add=("NET_ADMIN",))))
    world.create(container)
    world.settle()
    world.place()
    world.agents()
    respelled = ContainerSpec("docker.io/library/web:latest", env=("B=2", "A=1"), cap_add=("CAP_NET_ADMIN",))
    world.declare(evolve(container, task=TaskSpec(respelled)))
    world.settle()
    assert world.by_slot() == {1: ["t1"]}
    world.declare(evolve(container, task=TaskSpec(evolve(respelled, env=("A=1",)))))
    world.settle()
    assert world.by_slot() != {1: ["t1"]}


def test_changing_placement_and_program_replaces_tasks_on_any_node() -> None:
    world = make_running_world(1, nodes="a")
    world.declare(spec(version="2", placement=Placement(constraints=("node.hostname == a",))))
    world.run()
    assert world.programs() == ["2"]


def test_new_registry_credentials_replace_only_tasks_that_have_not_pulled() -> None:
    world = World("a")
    container = spec()
    container = evolve(container, task=TaskSpec(ContainerSpec("web:1", registry_auth="old")))
    world.create(container)
    world.settle()
    world.place()
    world.agents()
    world.report("t1", TaskState.RUNNING)
    world.declare(evolve(container, mode=Replicated(2), task=TaskSpec(ContainerSpec("web:1", registry_auth="new"))))
    world.settle()
    assert world.by_slot() == {1: ["t1"], 2: ["t2"]}
    world.place()
    world.report("t2", TaskState.PREPARING)
    world.declare(evolve(container, mode=Replicated(2), task=TaskSpec(ContainerSpec("web:1", registry_auth="third"))))
    world.settle()
    assert world.by_slot() == {1: ["t1"], 2: ["t3"]}


def test_force_update_replaces_every_task() -> None:
    world = make_running_world(2)
    world.declare(spec(replicas=2, force_update=1))
    world.pass_time(10)
    assert {task.id for task in world.running()} == {"t3", "t4"}


# --- interruptions -------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("mode", [Replicated(2), Global()])
def test_blocked_start_first_update_suggests_stop_first_and_resumes_with_it(mode: ServiceMode) -> None:
    """Both tasks of a slot need the same host port. A new update order used to be ignored by steps already in progress."""
    world = World("a b", all=[*planners(), Scheduler()])
    ports = (Port(80, 80),)
    world.create(evolve(spec(mode=mode), ports=ports))
    world.run()
    update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=1)
    world.declare(evolve(spec(mode=mode, version="2", update=update), ports=ports))
    world.pass_time(100)
    assert world.programs() == ["1", "1"]
    (waiting,) = [task for task in world.live() if world.program(task) == "2"]
    explanation = explain_pending_task(world.store, waiting)
    assert explanation is not None
    assert "run `swarm svc update web --update-order stop-first`" in explanation.change
    world.declare(evolve(world.service().spec, update=evolve(update, order=UpdateOrder.STOP_FIRST)))
    world.pass_time(100)
    assert world.programs() == ["2", "2"]
    assert world.update_state() is UpdateState.COMPLETED


@pytest.mark.parametrize("end", [TaskState.FAILED, TaskState.SHUTDOWN, TaskState.ORPHANED])
def test_replacement_of_a_start_first_step_obeys_a_later_stop_first_order(end: TaskState) -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    world.create(spec(mode=Replicated(1)))
    world.pass_time(10)
    update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=1, failure_action=FailureAction.CONTINUE)
    world.declare(spec(mode=Replicated(1), version="2", update=update))
    world.settle()
    old, step = world.live()
    world.report(step.id, TaskState.STARTING)
    world.declare(evolve(world.service().spec, update=evolve(update, order=UpdateOrder.STOP_FIRST)))
    world.report(step.id, end)
    world.settle()
    # A task that may run could be placed and started before the next plan stops it.
    assert all(task.desired is not TaskState.RUNNING for task in world.tasks() if task.id != old.id)
    assert len(world.tasks()) == 3
    world.stubborn.add(old.id)
    world.pass_time(30)
    assert world.task(old.id).status.state is TaskState.RUNNING
    assert [task.status.state for task in world.live()] == [TaskState.READY]
    world.stubborn.clear()
    world.pass_time(30)
    assert world.programs() == ["2"] and world.update_state() is UpdateState.COMPLETED


def test_paused_update_keeps_the_old_task_after_a_change_to_stop_first() -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    world.create(spec(mode=Replicated(1)))
    world.pass_time(10)
    update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=1, failure_action=FailureAction.PAUSE)
    world.declare(spec(mode=Replicated(1), version="2", update=update))
    world.settle()
    old, step = world.live()
    world.report(step.id, TaskState.STARTING)
    world.declare(evolve(world.service().spec, update=evolve(update, order=UpdateOrder.STOP_FIRST)))
    world.report(step.id, TaskState.FAILED)
    world.broken.add("2")
    world.pass_time(300)
    assert world.update_state() is UpdateState.PAUSED
    assert world.programs() == ["1"] and world.task(old.id).desired is TaskState.RUNNING
    world.roll_back()
    world.pass_time(30)
    assert [task.id for task in world.live()] == [old.id]


@pytest.mark.parametrize("parallelism", [1, 2, 0])
@pytest.mark.parametrize(("nodes", "replicas"), [("a", 2), ("a", 4), ("a b", 3), ("a b c", 7)])
def test_unplaceable_replicas_do_not_block_an_update(nodes: str, replicas: int, parallelism: int) -> None:
    """A pending replica with the old spec used to take the port of the slot being updated, whose new task then waited
    forever.
    """
    world = World(nodes, all=[*planners(), Scheduler()])
    ports = (Port(80, 80),)
    world.create(evolve(spec(replicas=replicas), ports=ports))
    world.run()
    places = len(nodes.split())
    update = UpdateConfig(parallelism=parallelism, delay_s=1, monitor_s=1)
    for version in ("2", "3"):
        world.declare(evolve(spec(replicas=replicas, version=version, update=update), ports=ports))
        world.pass_time(3)
        world.new_leader()
        world.pass_time(60)
        assert world.programs() == [version] * places
        assert {world.program(task) for task in world.live()} == {version}
        assert world.update_state() is UpdateState.COMPLETED
    assert not list_remaining_changes(world)


def test_node_without_capacity_does_not_block_a_global_service_update() -> None:
    world = World("a b", all=[*planners(), Scheduler()])
    ports = (Port(80, 80),)
    world.create(evolve(spec("other", placement=Placement(constraints=("node.hostname == a",))), ports=ports))
    world.run()
    world.create(evolve(spec(mode=Global()), ports=ports))
    world.run()
    world.declare(evolve(spec(mode=Global(), version="2"), ports=ports))
    world.pass_time(60)
    assert world.programs() == ["2"]
    assert world.update_state() is UpdateState.COMPLETED


def test_update_that_fits_no_node_leaves_the_other_slots_alone() -> None:
    world = World("a b c", all=[*planners(), Scheduler()])
    world.create(spec(replicas=3))
    world.run()
    world.declare(spec(replicas=3, version="2", placement=Placement(constraints=("node.hostname == d",))))
    world.pass_time(600)
    assert world.programs() == ["1", "1"]
    assert world.update_state() is UpdateState.UPDATING
    world.declare(spec(replicas=3, version="3"))
    world.pass_time(600)
    assert world.programs() == ["3"] * 3


def test_paused_update_leaves_pending_tasks_unchanged() -> None:
    world = World("a", all=[*planners(), Scheduler()])
    ports = (Port(80, 80),)
    world.create(evolve(spec(replicas=2), ports=ports))
    world.run()
    world.broken = {"2"}
    world.declare(evolve(spec(replicas=2, version="2"), ports=ports))
    world.pass_time(100)
    assert world.update_state() is UpdateState.PAUSED
    assert not list_remaining_changes(world)


def test_a_later_update_takes_over_half_done_slots() -> None:
    world = make_running_world(3)
    world.full = {"a", "b"}  # type: ignore[arg-type]
    world.declare(spec(replicas=3, version="2"))
    world.pass_time(30)
    assert world.programs() == ["1", "1"]
    world.full.clear()
    world.declare(spec(replicas=3, version="3"))
    world.pass_time(60)
    assert world.programs() == ["3"] * 3
    assert not [task for task in world.live() if world.program(task) == "2"]


def test_update_continues_after_scaling() -> None:
    world = make_running_world(4)
    update = UpdateConfig(delay_s=5, monitor_s=1)
    world.declare(spec(replicas=4, version="2", update=update))
    world.pass_time(6)
    done = {task.id for task in world.running() if world.program(task) == "2"}
    assert len(done) == 2
    world.scale(6)
    world.pass_time(60)
    assert world.programs() == ["2"] * 6
    assert done <= {task.id for task in world.running()}
    assert world.update_state() is UpdateState.COMPLETED


def test_scaling_during_a_bad_update_keeps_the_rollback_target() -> None:
    """The rollback target used to be the revision before the scaling, which was the bad update itself. The rollback
    then "completed" with the bad spec.
    """
    world = make_running_world(4)
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, delay_s=20, monitor_s=10)
    world.declare(spec(replicas=4, version="2", update=update))
    world.pass_time(1)
    world.scale(6)
    world.broken = {"2"}
    world.pass_time(200)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert world.programs() == ["1"] * 6, "and it keeps the replicas that were asked for since"


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_scaling_keeps_update_monitoring_and_its_failure_count(action: FailureAction) -> None:
    world = make_running_world(1)
    world.declare(spec(version="2", update=UpdateConfig(failure_action=action, monitor_s=10)))
    world.pass_time(5)
    (new,) = world.running()
    world.scale(2)
    world.run()
    world.report(new.id, TaskState.FAILED)
    world.pass_time(100)
    paused = action is FailureAction.PAUSE
    assert world.update_state() is (UpdateState.PAUSED if paused else UpdateState.ROLLBACK_COMPLETED)
    assert world.programs() == ["2" if paused else "1"] * 2


def test_scaling_before_a_bad_update_starts_keeps_the_rollback_target() -> None:
    """A script or a leader change can cause this order of events. The bad update used to become its own rollback target."""
    world = World("a b")
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)
    world.create(spec(replicas=2, update=update))
    world.run()
    world.declare(spec(replicas=2, version="2", update=update))
    world.scale(3)
    world.scale(4)
    world.broken = {"2"}
    world.pass_time(100)
    assert world.programs() == ["1"] * 4
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED


def test_update_at_zero_replicas_can_be_rolled_back() -> None:
    world = World("a b")
    world.create(spec(replicas=2))
    world.run()
    world.scale(0)
    world.run()
    world.declare(spec(replicas=0, version="2"))
    world.run()
    world.scale(2)
    world.pass_time(100)
    assert world.programs() == ["2"] * 2
    world.roll_back()
    world.pass_time(100)
    assert world.programs() == ["1"] * 2


def test_rollback_remains_a_rollback_after_scaling() -> None:
    """The rollback used to continue as an update, which could itself be rolled back."""
    world = make_running_world(3)
    world.broken = {"2"}
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=1)
    world.declare(spec(replicas=3, version="2", update=update, rollback=UpdateConfig(delay_s=10)))
    world.run()
    assert world.update_state() is UpdateState.ROLLBACK_STARTED
    world.scale(4)
    assert world.update_state() is UpdateState.ROLLBACK_STARTED
    world.pass_time(100)
    assert world.update_state() is UpdateState.ROLLBACK_COMPLETED
    assert world.programs() == ["1"] * 4


def test_scale_up_uses_the_new_spec_and_is_not_monitored() -> None:
    world = make_running_world(1)
    world.broken = {"2"}
    world.declare(spec(replicas=2, version="2", update=UpdateConfig(delay_s=1000)))
    world.run()
    assert world.update_state() is UpdateState.PAUSED  # by the replaced slot
    world = make_running_world(1)
    world.declare(spec(replicas=3, version="2", update=UpdateConfig(delay_s=1000)))
    world.run()
    assert world.programs() == ["2"] * 3


def test_an_unplaceable_step_stalls_the_update_and_a_scale_up_does_not() -> None:
    world = make_running_world(3)
    world.full = {"a", "b"}  # type: ignore[arg-type]
    world.declare(spec(replicas=3, version="2"))
    world.pass_time(500)
    assert world.programs() == ["1", "1"]
    assert world.update_state() is UpdateState.UPDATING


def test_an_update_of_finished_slots_runs_them_again() -> None:
    world = make_running_world(2, restart=NEVER_AGAIN)
    for task in world.running():
        world.report(task.id, TaskState.COMPLETE)
    world.run()
    assert not world.running()
    world.declare(spec(replicas=2, version="2", restart=NEVER_AGAIN))
    world.pass_time(20)
    assert world.programs() == ["2", "2"]


def test_a_step_waits_for_a_task_that_was_placed_while_the_step_was_planned() -> None:
    """Seed 50007: the scheduler places a task while the update, planned from a stale view, replaces it as if it had
    never been placed.
    """
    world = World("a b")
    world.full = {NodeId("a"), NodeId("b")}
    world.create(spec())
    world.run()
    world.declare(spec(version="2"))
    planner = ReplicatedPlanner()
    memory, keys = planner.start(world.store)
    plan = planner.plan(world.store, list(keys), memory, world.now, CountingIds("x"))
    world.full.clear()
    world.place()
    assert world.task("t1").status.state is TaskState.ASSIGNED
    for group in plan.groups:
        world.commit(*group)
    (new,) = world.live()
    assert new.desired is TaskState.READY, "t1 may be starting on its node"
    world.run()
    assert world.programs() == ["2"]


def test_update_of_pending_tasks_takes_linear_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every batch of 250 tasks used to trigger a rescan of all tasks, which took quadratic time."""
    replicas, looks = 2_000, 0
    original = SlotScan.examine

    def counted(self: SlotScan, *args: Any) -> None:
        nonlocal looks
        looks += 1
        original(self, *args)

    monkeypatch.setattr(SlotScan, "examine", counted)
    world = World()
    world.create(spec(replicas=replicas))
    world.settle()
    for change in (
        lambda: world.declare(spec(replicas=replicas, version="2")),
        lambda: world.declare(spec(replicas=replicas)),
    ):
        looks = 0
        change()
        world.settle()
        assert all(task.revision == world.service().revision for task in world.tasks() if task.is_live)
        assert looks <= 4 * replicas


def test_a_start_first_step_that_is_withdrawn_before_it_runs_is_repeated() -> None:
    """The volume planner stops a task that is on the wrong node. The update then used to complete with the old task
    still in place.
    """
    world = make_running_world()
    world.declare(spec(version="2", update=UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=1)))
    world.settle()
    world.place()
    (step,) = [task for task in world.live() if world.program(task) == "2"]
    world.commit(Advance(step.id, TaskState.SHUTDOWN))
    world.pass_time(100)
    assert set(world.programs()) == {"2"}
    assert world.update_state() is UpdateState.COMPLETED


@pytest.mark.parametrize(
    ("stacks", "is_removed", "state"),
    [
        (("web",), True, UpdateState.PAUSED),
        (("web",), False, UpdateState.ROLLBACK_COMPLETED),
        (("blog",), True, UpdateState.ROLLBACK_COMPLETED),
    ],
)
def test_automatic_rollback_does_not_restore_what_a_deployer_may_not_add(stacks, is_removed, state) -> None:
    def build(version, *mounts):
        update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=3600)
        return evolve(spec(replicas=1, update=update), task=TaskSpec(ContainerSpec(version, mounts=mounts)))

    bind, world = Mount("/h", "/srv", MountType.BIND), World("a")
    people = (User("anna", UserRole.DEPLOYER, stacks),)
    world.commit(Update(evolve(world.store.cluster, people=people)))
    world.create(build("1", bind))
    world.run()
    world.declare(build("2") if is_removed else build("2", bind))
    world.run()
    (task,) = world.running()
    world.report(task.id, TaskState.FAILED)  # The deployer kills the process through exec.
    world.run()
    if state is UpdateState.PAUSED:
        assert "only an admin may roll back to revision 1" in world.service().update_status.message
        world.pass_time(60)
        assert [world.store.spec_of(task).task.runtime.mounts for task in world.live()] == [()]
    else:
        world.pass_time(60)
    assert world.update_state() is state


def test_paused_start_first_rollback_keeps_the_task_that_works() -> None:
    """Once a rollback has paused, the update's order applies again, which is stop-first here."""
    rollback = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_s=5)
    world = World("a b", all=[*planners(), Scheduler()])
    world.create(evolve(spec(mode=Replicated(1)), rollback=rollback))
    world.pass_time(10)
    world.declare(evolve(spec(mode=Replicated(1), version="2"), rollback=rollback))
    world.pass_time(30)
    world.broken.add("1")
    world.roll_back()
    world.pass_time(30)
    assert world.programs() == ["2"] and world.update_state() is UpdateState.ROLLBACK_PAUSED
    world.broken.clear()
    world.pass_time(120)
    assert world.programs() == ["1"]
