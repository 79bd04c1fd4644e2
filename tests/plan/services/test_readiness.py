"""Tests that an update stops no healthy task before its successor's image is available and its dependencies are met."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Advance, Kind, Update
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.placement_reasons import ReasonCode
from swarm.model.prefetch import PrefetchState
from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import (
    ClusterSettings,
    ContainerSpec,
    Dependency,
    Global,
    HostedImage,
    Mount,
    Placement,
    Port,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceSpec,
    StartCondition,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import (
    Availability,
    FailureAction,
    MountType,
    NodeState,
    PublishMode,
    RestartCondition,
    Role,
    TaskOrigin,
    TaskState,
    UpdateOrder,
    UpdateState,
)
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.prefetch import can_prefetch
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.updates import EarlyStopChecker
from tests.plan.members import RAFT_MEMBER
from tests.plan.world import (
    FAST,
    CountingIds,
    World,
    list_remaining_changes,
    planners,
    preview,
    service_progress,
    spec,
)

GIB = 1 << 30
AFTER_MIGRATE = (Dependency("migrate", StartCondition.COMPLETED),)
SHAPES: dict[str, dict[str, Any]] = {
    "plain": {},
    "global": {"mode": Global()},
    "host port": {"ports": (Port(80, 80, mode=PublishMode.HOST),)},
    "full node": {"resources": ResourceRequirements(reservations=Resources(memory_bytes=GIB))},
    "one per node": {"placement": Placement(max_replicas=1)},
    "volume": {"mounts": (Mount(source="data", target="/data", type=MountType.VOLUME),), "mode": Replicated(1)},
    "at most one": {"at_most_one": True, "update": UpdateConfig(order=UpdateOrder.START_FIRST)},
}


def make_web(image: str, **fields: Any) -> ServiceSpec:
    task = {name: fields.pop(name) for name in ("resources", "placement") if name in fields}
    runtime = ContainerSpec(image, mounts=fields.pop("mounts", ()))
    return ServiceSpec("web", TaskSpec(runtime, restart=FAST, **task), **{"mode": Replicated(2), **fields})


def make_migration(version: str) -> ServiceSpec:
    return spec("migrate", version=version, mode=ReplicatedJob(1, 1), restart=RestartPolicy(RestartCondition.NONE))


def start_world(settings: ClusterSettings | None = None, **fields: Any) -> World:
    """Return three nodes on which the job `migrate` has completed and `web` runs the image `v1`."""
    world, checker = World(settings=settings, all=[*planners(), Scheduler()]), EarlyStopChecker()

    def check_event(world: World, event: Event) -> None:
        assert not checker.check_event(world.store, event)

    world.checks.append(check_event)
    for name in "abc":
        world.add_node(name, executors=("docker", "process"), resources=Resources(memory_bytes=GIB))
    world.create(make_migration("m1"))
    world.create(make_web("v1", **fields))
    world.pass_time(60)
    assert world.running()
    return world


def get_progress(world: World) -> ServiceProgress:
    return service_progress(world.store, world.service().id, world.now)


def list_running_ids(world: World) -> list[str]:
    return sorted(task.id for task in world.running())


def describe_node(world: World, name: str, **fields: Any) -> None:
    node = world.store.node(NodeId(name))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, **fields))))


# --- images --------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("shape", SHAPES)
def test_old_task_runs_until_its_node_has_the_image_and_the_successor_starts_there(shape: str) -> None:
    world = start_world(**SHAPES[shape])
    before, nodes = list_running_ids(world), {(task.slot, task.node_id) for task in world.running()}
    world.slow.add("v2")
    world.declare(make_web("v2", **SHAPES[shape]))
    world.pass_time(300)
    world.new_leader()
    world.pass_time(300)
    assert list_running_ids(world) == before
    assert get_progress(world).blocked[0].startswith("pulling v2 on ")
    world.slow.clear()
    world.pass_time(60)
    assert world.programs() == ["v2"] * len(before) and world.update_state() is UpdateState.COMPLETED
    assert {(task.slot, task.node_id) for task in world.running()} == nodes
    assert not list_remaining_changes(world)


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize(
    ("action", "state"),
    [
        (FailureAction.PAUSE, UpdateState.PAUSED),
        (FailureAction.ROLLBACK, UpdateState.ROLLBACK_COMPLETED),
        (FailureAction.CONTINUE, UpdateState.COMPLETED),
    ],
)
def test_failed_pull_triggers_the_failure_action_and_stops_nothing(
    shape: str, action: FailureAction, state: UpdateState
) -> None:
    world = start_world(**SHAPES[shape])
    before = list_running_ids(world)
    world.refused.add("v2")
    world.declare(make_web("v2", **{**SHAPES[shape], "update": UpdateConfig(failure_action=action)}))
    world.pass_time(600)
    assert list_running_ids(world) == before and world.update_state() is state
    progress = get_progress(world)
    assert progress.failed and progress.last_error == "was rejected (no such image)"
    assert not list_remaining_changes(world)


def test_update_that_tolerates_failures_finishes_when_a_later_pull_succeeds() -> None:
    world = start_world()
    world.refused.add("v2")
    world.declare(make_web("v2", update=UpdateConfig(failure_action=FailureAction.CONTINUE)))
    world.pass_time(60)
    world.report(world.running()[0].id, TaskState.FAILED, exit_code=1)  # its replacement must keep trying
    world.pass_time(60)
    assert world.programs() == ["v1", "v1"]
    world.refused.clear()
    for task in world.running():
        world.answer_prefetch(task.id)
    world.pass_time(60)
    assert world.programs() == ["v2", "v2"] and get_progress(world).converged


def fail_pull_during_a_move() -> World:
    """Return a world in which the pull of `v2` has failed for a draining task whose replacement is still starting."""
    world = start_world(mode=Replicated(1))
    world.hanging.add("v1")
    world.set_node(world.running()[0].node_id, availability=Availability.DRAIN)
    world.run()
    world.refused.add("v2")
    world.declare(make_web("v2", mode=Replicated(1), update=UpdateConfig(failure_action=FailureAction.CONTINUE)))
    world.pass_time(5)
    assert [world.program(task) for task in world.live()] == ["v1", "v1"]
    return world


def test_slot_that_was_moving_when_its_pull_failed_is_updated_when_a_later_pull_succeeds() -> None:
    world = fail_pull_during_a_move()
    world.hanging.clear()
    world.pass_time(60)
    assert world.programs() == ["v1"]
    world.refused.clear()
    world.answer_prefetch(world.running()[0].id)
    world.pass_time(60)
    assert world.programs() == ["v2"] and get_progress(world).converged


def test_pull_that_succeeds_on_only_the_new_node_of_a_moving_slot_is_not_rejected_again() -> None:
    world = fail_pull_during_a_move()
    world.refused.clear()
    world.answer_prefetch(world.live()[-1].id)
    world.pass_time(5)
    assert sum(task.status.state is TaskState.REJECTED for task in world.tasks()) == 1
    world.hanging.clear()
    world.pass_time(60)
    assert world.programs() == ["v2"] and get_progress(world).converged


def test_resumed_update_pulls_again() -> None:
    world = start_world()
    world.refused.add("v2")
    world.declare(make_web("v2"))
    world.pass_time(60)
    world.refused.clear()
    world.declare(make_web("v2"))
    world.pass_time(60)
    assert world.programs() == ["v2", "v2"]


def test_old_revision_restarts_and_moves_after_a_failed_pull() -> None:
    world = start_world()
    world.refused.add("v2")
    world.declare(make_web("v2"))
    world.pass_time(60)
    first, second = world.running()
    world.report(second.id, TaskState.FAILED, exit_code=1)
    world.set_node(first.node_id, availability=Availability.DRAIN)
    world.pass_time(60)
    assert world.programs() == ["v1", "v1"] and first.node_id not in {task.node_id for task in world.running()}


@pytest.mark.parametrize("shape", ["plain", "global"])
def test_slot_that_was_stopped_for_another_reason_returns_with_the_old_revision(shape: str) -> None:
    world = start_world(**SHAPES[shape])
    before = world.programs()
    world.refused.add("v2")
    world.declare(make_web("v2", **SHAPES[shape]))
    world.pass_time(60)
    world.commit(*(Advance(task.id, desired=TaskState.SHUTDOWN) for task in world.running()))  # as a volume move does
    world.agents()
    world.pass_time(60)
    assert world.programs() == before


def test_changing_a_blocked_start_first_update_to_stop_first_waits_for_the_image() -> None:
    fields = {**SHAPES["host port"], "mode": Global()}
    world = start_world(**fields)
    world.slow.add("v2")
    for order in (UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST):
        world.declare(make_web("v2", update=UpdateConfig(order=order), **fields))
        world.pass_time(60)
        assert world.programs() == ["v1"] * 3
    world.slow.clear()
    world.pass_time(60)
    assert world.programs() == ["v2"] * 3


def test_checker_detects_a_stop_before_the_pull(monkeypatch: pytest.MonkeyPatch) -> None:
    world = start_world()
    monkeypatch.setattr("swarm.plan.services.update.await_image", lambda ctx, leaving: None)
    world.declare(make_web("v2"))
    with pytest.raises(AssertionError, match="before its node had image v2"):
        world.run()


@pytest.mark.parametrize("is_same_node", [True, False])
def test_checker_pairs_a_stopped_global_task_only_with_a_step_on_its_node(is_same_node: bool) -> None:
    world, checker = start_world(mode=Global()), EarlyStopChecker()
    old, other = world.running()[:2]
    world.declare(make_web("v2", mode=Global()))
    node = (old if is_same_node else other).node_id
    step = evolve(old, id="step", node_id=node, origin=TaskOrigin.UPDATE, revision=old.revision + 1)
    checker.check_event(world.store, Event(Kind.TASK, old, evolve(old, desired=TaskState.SHUTDOWN)))
    assert bool(checker.check_event(world.store, Event(Kind.TASK, None, step))) == is_same_node


def test_checker_detects_a_stop_before_a_dependency_is_met(monkeypatch: pytest.MonkeyPatch) -> None:
    world = start_world()
    world.create(evolve(spec("db"), after=(Dependency("missing"),)))
    world.pass_time(1)
    monkeypatch.setattr("swarm.plan.services.context.ServiceContext.awaits_dependencies", False)
    world.declare(make_web("v1", after=(Dependency("db"),), at_most_one=True))
    with pytest.raises(AssertionError, match="before its dependency db was met"):
        world.run()


def test_old_revision_does_not_restart_against_a_new_constraint() -> None:
    world = start_world(mode=Replicated(1))
    world.declare(make_web("v2", mode=Replicated(1), after=(Dependency("db"),), placement=Placement(("node.id==a",))))
    world.run()
    world.report(world.running()[0].id, TaskState.FAILED, exit_code=1)
    world.pass_time(60)
    assert [(world.program(task), task.node_id) for task in world.live()] == [("v2", "a")]


def test_rollback_waits_for_its_image_too() -> None:
    world = start_world()
    world.declare(make_web("v2"))
    world.pass_time(60)
    world.refused.add("v1")
    world.roll_back()
    world.pass_time(60)
    assert world.programs() == ["v2", "v2"] and world.update_state() is UpdateState.ROLLBACK_PAUSED


def test_update_continues_when_the_pulling_node_is_lost() -> None:
    world = start_world()
    world.slow.add("v2")
    world.declare(make_web("v2"))
    world.run()
    (pulling,) = [task for task in world.running() if task.prefetch]
    world.set_node(pulling.node_id, state=NodeState.DOWN)
    world.slow.clear()
    world.pass_time(120)
    assert world.programs() == ["v2", "v2"] and world.update_state() is UpdateState.COMPLETED


@pytest.mark.parametrize("shape", ["plain", "volume"])
def test_daemon_restart_during_a_pull_stops_no_task(shape: str) -> None:
    world = start_world(**SHAPES[shape])
    before = list_running_ids(world)
    world.slow.add("v2")
    world.declare(make_web("v2", **SHAPES[shape]))
    world.run()
    (pulling,) = [task for task in world.running() if task.prefetch]
    for state in (NodeState.DISCONNECTED, NodeState.READY):
        world.set_node(pulling.node_id, state=state)
        world.pass_time(2)
    assert list_running_ids(world) == before
    world.slow.clear()
    world.pass_time(60)
    assert world.programs() == ["v2"] * len(before)


def test_update_after_a_restore_ignores_the_answer_to_a_lost_revision_with_the_same_number() -> None:
    lost = start_world(mode=Replicated(1))
    lost.refused.add("bad")
    lost.declare(make_web("bad", mode=Replicated(1)))
    lost.run()
    answer = lost.running()[0].status.prefetch
    assert answer is not None and answer.state is PrefetchState.FAILED

    restored = start_world(mode=Replicated(1))
    restored.pass_time(600)
    (old,) = restored.running()
    restored.commit(Advance(old.id, status=evolve(old.status, prefetch=answer)))  # the node still remembers it
    restored.declare(make_web("v2", mode=Replicated(1)))
    restored.pass_time(60)
    assert restored.programs() == ["v2"] and restored.update_state() is UpdateState.COMPLETED


def test_update_does_not_wait_for_a_pull_by_an_engine_that_is_down() -> None:
    world = start_world(mode=Replicated(1))
    world.slow.add("v2")
    world.declare(make_web("v2", mode=Replicated(1)))
    world.run()
    (pulling,) = world.running()
    describe_node(world, pulling.node_id, executors=("process",), silent=("docker",))
    world.pass_time(60)
    assert world.programs() == ["v2"] and world.running()[0].node_id != pulling.node_id


@pytest.mark.parametrize("case", ["older nodes", "older manager", "other node", "start first", "same image"])
def test_no_prefetch_is_requested_where_it_cannot_help(case: str) -> None:
    world, new = start_world(mode=Replicated(1)), make_web("v2", mode=Replicated(1))
    (old,) = world.running()
    if case == "older nodes":
        describe_node(world, old.node_id, version=Feature.PREFETCH - 1)
    elif case == "older manager":
        world.add_node("m", version=Feature.PREFETCH - 1)
        manager = world.store.node(NodeId("m"))
        assert manager is not None
        world.commit(Update(evolve(manager, role=Role.MANAGER, manager=RAFT_MEMBER)))
    elif case == "other node":
        new = make_web("v2", mode=Replicated(1), placement=Placement((f"node.hostname!={old.node_id}",)))
    elif case == "start first":
        new = evolve(new, update=UpdateConfig(order=UpdateOrder.START_FIRST))
    else:
        new = evolve(new, task=evolve(make_web("v1").task, force_update=1))
    assert can_prefetch(world.store, old, new) is (case in ("start first", "same image"))
    world.declare(new)
    world.pass_time(60)
    assert world.task(old.id).prefetch is None and get_progress(world).converged


def test_rollback_to_an_image_that_no_node_has_is_refused() -> None:
    world, digest = start_world(), "sha256:" + "1" * 64
    describe_node(world, "a", images=(HostedImage(digest, "app:1", 1),))
    for image in (f"app:1@{digest}", "nginx:1@sha256:" + "2" * 64):
        world.declare(make_web(image))
        world.pass_time(60)
    world.roll_back()  # a node still has the build
    describe_node(world, "a", images=())
    world.roll_back()  # no node ever offered this image, so a registry may have it
    with pytest.raises(SwarmError, match="no node has image app:1@sha256:111111111111 anymore"):
        world.roll_back()


# --- dependencies --------------------------------------------------------------------------------------------------
def fail_migration(world: World) -> None:
    world.broken.add("m2")
    world.declare(make_migration("m2"))


@pytest.mark.parametrize("shape", SHAPES)
def test_failed_migration_stops_nothing_and_its_repair_resumes_the_update_at_once(shape: str) -> None:
    fields = {**SHAPES[shape], "after": AFTER_MIGRATE}
    world = start_world(**fields)
    before = list_running_ids(world)
    fail_migration(world)
    world.declare(make_web("v2", **fields))
    world.pass_time(600)
    world.new_leader()
    world.pass_time(600)
    assert sorted(task.id for task in world.tasks()) == before == list_running_ids(world)
    progress = get_progress(world)
    assert progress.failed and progress.failed_job == "migrate" and progress.can_return
    assert progress.failed_task == world.tasks("migrate")[-1].id
    assert world.update_state() is UpdateState.PAUSED, "Docker's clients wait until an update has paused or completed"
    world.declare(make_migration("m3"))
    world.run()
    assert world.programs() == ["v2"] * len(before)


@pytest.mark.parametrize(
    ("config", "state"),
    [
        (UpdateConfig(), UpdateState.PAUSED),
        (UpdateConfig(failure_action=FailureAction.ROLLBACK), UpdateState.ROLLBACK_COMPLETED),
        (UpdateConfig(failure_action=FailureAction.CONTINUE), UpdateState.UPDATING),
        (UpdateConfig(failure_action=FailureAction.ROLLBACK, max_failure_ratio=1), UpdateState.UPDATING),
    ],
)
def test_failed_migration_triggers_the_failure_action(config: UpdateConfig, state: UpdateState) -> None:
    world = start_world(after=AFTER_MIGRATE)
    before = list_running_ids(world)
    fail_migration(world)
    world.declare(make_web("v2", after=AFTER_MIGRATE, update=config))
    world.run()
    assert get_progress(world).failed is (state is not UpdateState.ROLLBACK_COMPLETED)
    assert not get_progress(world).hopeless or get_progress(world).failed
    world.pass_time(600)
    assert world.update_state() is state and list_running_ids(world) == before
    progress = get_progress(world)
    assert progress.failed and "a dependency cannot be met: migrate failed (exit code 1)" in progress.text
    assert not list_remaining_changes(world)


def test_deploy_that_updates_a_service_just_before_its_failed_job_is_not_rolled_back() -> None:
    world = start_world(after=AFTER_MIGRATE)
    fail_migration(world)
    world.run()
    world.declare(make_web("v2", after=AFTER_MIGRATE, update=UpdateConfig(failure_action=FailureAction.ROLLBACK)))
    world.pass_time(1)
    world.declare(make_migration("m3"))
    world.pass_time(60)
    assert world.programs() == ["v2", "v2"]


def test_old_revision_restarts_and_scales_while_a_failed_job_has_paused_the_update() -> None:
    world = start_world(after=AFTER_MIGRATE)
    fail_migration(world)
    world.declare(make_web("v2", after=AFTER_MIGRATE))
    world.pass_time(60)
    world.scale(1)
    world.pass_time(60)
    world.report(world.running()[0].id, TaskState.FAILED, exit_code=1)
    world.pass_time(60)
    assert world.programs() == ["v1"] and world.update_state() is UpdateState.PAUSED
    world.declare(make_migration("m3"))
    world.pass_time(60)
    assert world.programs() == ["v2"] and world.update_state() is UpdateState.COMPLETED


@pytest.mark.parametrize("is_web_updated", [False, True])
@pytest.mark.parametrize("history", [1, 5])
def test_old_revision_restarts_after_a_newer_migration_has_failed(is_web_updated: bool, history: int) -> None:
    world = start_world(ClusterSettings(task_history_limit=history), after=AFTER_MIGRATE, mode=Replicated(1))
    fail_migration(world)
    if is_web_updated:
        world.declare(make_web("v2", after=AFTER_MIGRATE, mode=Replicated(1)))
    world.run()
    for _ in range(3):
        world.report(world.running()[0].id, TaskState.FAILED, exit_code=1)
        world.pass_time(FAST.delay_s)
        assert world.programs() == ["v1"]
    assert not list_remaining_changes(world)


def test_update_halts_when_a_dependency_goes_down_halfway() -> None:
    fields: dict[str, Any] = {"after": (Dependency("db"),), "update": UpdateConfig(delay_s=30)}
    world = start_world()
    world.create(spec("db"))
    world.declare(make_web("v2", **fields))
    world.run()
    world.scale(0, "db")
    world.pass_time(600)
    assert world.programs() == ["v2", "v1"]
    world.scale(1, "db")
    world.run()
    assert world.programs() == ["v2", "v2"]


def test_suggested_rollback_works_after_a_failed_migration() -> None:
    world = start_world(after=AFTER_MIGRATE)
    before = list_running_ids(world)
    fail_migration(world)
    world.declare(make_web("v2", after=AFTER_MIGRATE))
    world.run()
    world.roll_back()
    world.pass_time(60)
    assert list_running_ids(world) == before and get_progress(world).converged


def test_update_that_waits_for_a_missing_service_is_reported_as_stalled() -> None:
    world = start_world()
    new = make_web("v2", after=(Dependency("db"),))
    assert len(preview(world.store, new, world.now, CountingIds("p"))) == 4, "a preview shows the eventual steps"
    world.declare(new)
    world.run()
    assert get_progress(world).hopeless.startswith("the update is waiting for db: there is no such service")
    world.create(spec("db"))
    world.run()
    assert world.programs() == ["v2", "v2"]


def test_task_that_waits_for_a_failed_job_earns_no_restart_delay() -> None:
    world = start_world()
    fail_migration(world)
    world.create(evolve(spec("worker"), after=AFTER_MIGRATE))
    world.pass_time(3600)
    (task,) = world.tasks("worker")
    assert task.wait_text == "waiting for migrate: 0 of 1 completed, and the run failed"
    world.declare(make_migration("m3"))
    world.run()
    assert [running.id for running in world.running("worker")] == [task.id]


# --- restart delays ------------------------------------------------------------------------------------------------
def test_corrected_revision_inherits_no_restart_delay() -> None:
    world = World("a b c")
    world.broken.add("1")
    world.create(spec(mode=Global()))
    world.pass_time(200)
    world.declare(spec(mode=Global(), version="2"))
    for task in world.live():
        world.report(task.id, TaskState.FAILED, exit_code=1)
    world.run()
    assert world.programs() == ["2"] * 3


EVENTS = ["bad image", "good image", "bad job", "good job", "rollback", "leader", "step", "time", "scale"]


@given(st.sampled_from(sorted(SHAPES)), st.lists(st.sampled_from(EVENTS), max_size=12))
def test_service_loses_no_task_to_deploys_that_cannot_start(shape: str, events: list[str]) -> None:
    fields = {**SHAPES[shape], "after": AFTER_MIGRATE}
    world = start_world(**fields)
    count = len(world.running())
    for number, event in enumerate(events):
        name = f"x{number}"
        if event.endswith("image"):
            world.refused.update([name] if event == "bad image" else [])
            world.declare(make_web(name, **fields))
        elif event.endswith("job"):
            world.broken.update([name] if event == "bad job" else [])
            world.declare(make_migration(name))
        elif event == "rollback" and world.service().previous is not None:
            world.run()
            world.roll_back()
        elif event == "leader":
            world.new_leader()
        elif event == "scale":
            world.declare(evolve(world.service().spec, labels={"n": name}))
        elif event == "step":
            world.settle()
            world.agents()
        if event not in ("step", "leader"):
            world.pass_time(10)
            assert len(world.running()) == count
    assert not any(task.has_reason(ReasonCode.RESTARTED) for task in world.tasks())


def test_bad_image_stops_no_task_on_a_node_that_accepts_no_new_tasks() -> None:
    world = start_world(mode=Replicated(1))
    (old,) = world.running()
    node = world.store.node(old.node_id)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))  # as with a full disk
    world.refused.add("bad")
    world.declare(make_web("bad", mode=Replicated(1)))
    world.pass_time(60)
    assert [task.id for task in world.running()] == [old.id]


@pytest.mark.parametrize(("accepts_tasks", "state"), [(False, UpdateState.COMPLETED), (True, UpdateState.PAUSED)])
def test_lack_of_space_for_the_image_pauses_an_update_only_if_the_node_accepts_tasks(accepts_tasks, state) -> None:
    world = start_world(mode=Replicated(1))
    (old,) = world.running()
    node = world.store.node(old.node_id)
    world.full.add(node.id)
    if not accepts_tasks:
        world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    world.declare(make_web("new", mode=Replicated(1)))
    world.pass_time(60)
    (running,) = world.running()
    assert world.update_state() is state
    assert (running.id == old.id) is accepts_tasks


@pytest.mark.parametrize("obstacle", ["global", "volume", "constraint", "all nodes are full"])
def test_lack_of_space_stops_no_task_whose_successor_cannot_run_elsewhere(obstacle: str) -> None:
    shapes = SHAPES | {"constraint": {"placement": Placement(("node.id==a",))}}
    fields = {"mode": Replicated(1)} | shapes.get(obstacle, {})
    world = start_world(**fields)
    old = world.running()[0]
    for node in list(world.store.nodes()):
        if node.id == old.node_id or obstacle not in shapes:
            world.full.add(node.id)
            world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    world.declare(make_web("new", **fields))
    world.pass_time(60)
    assert old.id in [task.id for task in world.running()]
    assert world.update_state() is UpdateState.PAUSED


@pytest.mark.parametrize("shape", ["host port", "full node", "one per node"])
@pytest.mark.parametrize(("replicas", "state"), [(2, UpdateState.COMPLETED), (3, UpdateState.PAUSED)])
def test_lack_of_space_stops_a_task_only_if_another_node_has_free_capacity(shape, replicas, state) -> None:
    fields = SHAPES[shape] | {"mode": Replicated(replicas)}
    world = start_world(**fields)
    node = world.store.node(world.running()[0].node_id)
    world.full.add(node.id)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    world.declare(make_web("new", **fields))
    world.pass_time(120)
    assert (len(world.running()), world.update_state()) == (replicas, state)


@pytest.mark.parametrize("shape", ["plain", "host port", "full node", "one per node"])
def test_tasks_on_two_full_nodes_do_not_count_on_the_same_free_capacity(shape: str) -> None:
    fields = SHAPES[shape] | {"update": UpdateConfig(parallelism=2)}
    world = start_world(**fields)
    for task in world.running():
        node = world.store.node(task.node_id)
        world.full.add(node.id)
        world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    world.declare(make_web("new", **fields))
    world.pass_time(120)
    state = UpdateState.COMPLETED if shape == "plain" else UpdateState.PAUSED
    assert (len(world.running()), world.update_state()) == (2, state)
