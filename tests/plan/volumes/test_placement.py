"""Tests that tasks with local volumes are placed where their data is, and never start on an empty volume elsewhere."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Advance, Create, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    Global,
    Placement,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
)
from swarm.model.states import Availability, FailureAction, NodeState, Role, TaskState, UpdateOrder
from swarm.plan.scheduler import by_volume
from swarm.plan.scheduler.explain import explain_pending_task
from swarm.plan.scheduler.memory import RETRY_BLOCKED_GROUPS_KEY
from swarm.plan.scheduler.planner import Scheduler
from tests.plan.volumes.world import World, database, make_node_description, spread
from tests.plan.world import list_remaining_changes

ACTIVE, PAUSE, DRAIN = Availability


def test_database_on_a_drained_node_keeps_running_with_a_reason() -> None:
    world = World("w1 w2")
    world.create(database())
    world.run()
    (home,) = world.where()
    assert world.homes() == [home]
    world.set_node(home, availability=DRAIN)
    world.pass_time(60)
    assert world.where() == [home]
    assert world.error() == f"volume data is on {home}, which is drained"
    task = world.live("db")[-1]
    explained = explain_pending_task(world.store, task)
    assert explained is not None and explained.change == f"node {home} is drained: run `swarm node activate {home}`"
    world.set_node(home, availability=ACTIVE)
    world.pass_time(60)
    assert world.where() == [home]


def test_database_waits_for_its_lost_node_to_return() -> None:
    world = World("w1 w2 w3")
    world.create(database())
    world.run()
    (home,) = world.where()
    world.set_node(home, state=NodeState.DOWN)
    world.pass_time(600)
    world.new_leader()
    world.pass_time(600)
    assert list(world.wrote["db"]) == [home] and world.error() == f"volume data is on {home}, which is down"
    world.set_node(home, state=NodeState.READY)
    world.pass_time(60)
    assert world.where() == [home]


def test_database_of_a_departed_node_reports_it_and_starts_nowhere_else() -> None:
    world = World("w1 w2")
    world.create(database())
    world.run()
    (home,) = world.where()
    world.remove_node(home)
    world.pass_time(60)
    assert world.error() == f"volume data is on {home}, which left the cluster"
    explained = explain_pending_task(world.store, world.live("db")[-1])
    other = "w2" if home == "w1" else "w1"
    assert (
        explained is not None
        and f"run `swarm volume update data --home {other}` if that node has the data" in explained.change
    )
    world.commit(
        Create(Node(NodeId("new"), description=make_node_description(home), status=NodeStatus(NodeState.READY)))
    )
    world.pass_time(60)
    assert world.where() == [], "a hostname does not prove that it is the same disk"
    world.remove_node("new")
    old_release = make_node_description(home, Feature.VOLUME_AFFINITY)
    world.commit(Create(Node(NodeId("old"), description=old_release, status=NodeStatus(NodeState.READY))))
    world.pass_time(60)
    assert world.where() == ["old"] == world.homes(), "a node without markers is still recognized by its name"


def test_scale_up_adds_primaries_and_scale_down_keeps_the_original() -> None:
    world = World("w1 w2 w3 w4")
    world.create(spread(database(mode=Replicated(3))))
    world.run()
    first = world.where()
    assert len(set(first)) == 3 and world.homes() == first
    world.set_node(first[0], availability=DRAIN)
    world.pass_time(60)
    assert set(world.where()) == set(first[1:]), "no fourth copy"
    world.set_node(first[0], availability=Availability.ACTIVE)
    world.scale(1, "db")
    world.pass_time(60)
    assert first[0] in world.homes(), "the original data is never forgotten"
    world.scale(0, "db")
    world.pass_time(60)
    world.scale(1, "db")
    world.pass_time(60)
    assert world.homes() == world.where() == first[:1] and len(world.homes()) == 1
    world.scale(0, "db")
    world.pass_time(60)
    home = world.homes()
    world.scale(1, "db")
    world.pass_time(60)
    assert world.where() == home


@pytest.mark.parametrize("mode", [Replicated(1), ReplicatedJob(2, 4)])
def test_services_sharing_a_volume_are_colocated_in_any_order(mode: ServiceMode) -> None:
    world = World("w1 w2 w3")
    for service in (database(), database("backup", mode=mode), database("other", "else")):
        world.create(service)
    world.run()
    assert len({*world.wrote["db"], *world.wrote["backup"]}) == 1


def test_each_slot_has_a_volume_of_its_own() -> None:
    world = World("w1 w2 w3")
    world.create(database(source="data-{{.Task.Slot}}", mode=Replicated(2)))
    world.run()
    before = {task.slot: task.node_id for task in world.running("db")}
    assert {slot: world.homes(f"data-{slot}") for slot in (1, 2)} == {slot: [node] for slot, node in before.items()}
    world.set_node(before[1], availability=DRAIN)
    world.pass_time(60)
    assert {task.slot: task.node_id for task in world.running("db")} == before
    assert world.error() == f"volume data-1 is on {before[1]}, which is drained"


@pytest.mark.parametrize(
    "service",
    [
        database(options=(ANYWHERE_VOLUME_OPTION,)),
        database(options=(EXTERNAL_VOLUME_OPTION,)),
        database(driver="nfs"),
        database(driver_options={"type": "nfs"}),
        database(source=""),
        database(source="data-{{.Node.Hostname}}"),
        database(source="data-{{.Task.ID}}"),
    ],
)
def test_untracked_volumes_do_not_constrain_placement(service: object) -> None:
    world = World("w1 w2")
    world.store.node(NodeId("w1"))
    world.create(service)  # type: ignore[arg-type]
    for node in (NodeId("w1"), NodeId("w2")):
        stored = world.store.node(node)
        assert stored is not None
        plugins = evolve(stored.description, plugins=(("Volume", "nfs"),))
        world.commit(Update(evolve(stored, description=plugins)))
    world.run()
    (home,) = world.where()
    world.set_node(home, availability=DRAIN)
    world.pass_time(60)
    assert len(world.where()) == 1 and world.where() != [home] and not world.store.volumes.all()


def test_global_service_uses_the_local_volume_of_each_node() -> None:
    world = World("w1 w2")
    world.create(database(mode=Global()))
    world.run()
    assert world.where() == ["w1", "w2"] and world.homes() == []


def test_volume_is_not_bound_to_a_node_where_no_task_started() -> None:
    world = World("w1 w2")
    world.refused.add("1")
    world.create(database())
    world.pass_time(20)
    assert world.homes() == []
    (task,) = world.live("db")
    world.refused.clear()
    world.set_node(task.node_id or "w1", availability=DRAIN)
    world.pass_time(60)
    assert len(world.where()) == 1


def test_upgraded_cluster_derives_primary_nodes_from_its_tasks() -> None:
    world = World("w1 w2")
    world.add_node("m1", version=Feature.VOLUME_AFFINITY - 1, role=Role.MANAGER)
    world.set_node("m1", availability=DRAIN)
    world.create(database())
    world.pass_time(200)
    (home,) = world.where()
    assert world.homes() == []
    manager = world.store.node(NodeId("m1"))
    assert manager is not None
    world.commit(Update(evolve(manager, description=evolve(manager.description, version=Feature.VOLUME_AFFINITY))))
    world.set_node(home, availability=DRAIN)
    world.new_leader()
    world.pass_time(200)
    assert world.homes() == [home] == world.where()


def test_error_names_the_constraint_that_excludes_the_primary_node() -> None:
    world = World("w1 w2")
    world.create(database())
    world.run()
    (home,) = world.where()
    other = "w2" if home == "w1" else "w1"
    service = world.service("db").spec
    placed = evolve(service.task, placement=Placement((f"node.hostname=={other}",)))
    world.declare(evolve(service, task=placed))
    world.pass_time(60)
    assert world.error() == f"volume data is on {home}, which needs node.hostname == {other}"


STEPS = st.one_of(
    st.tuples(st.just("set"), st.sampled_from(["w1", "w2", "w3"]), st.sampled_from([ACTIVE, PAUSE, DRAIN])),
    st.tuples(
        st.just("state"), st.sampled_from(["w1", "w2", "w3"]), st.sampled_from([NodeState.READY, NodeState.DOWN])
    ),
    st.tuples(st.just("image"), st.sampled_from("123"), st.none()),
    st.tuples(st.just("scale"), st.sampled_from([0, 1]), st.none()),
    st.tuples(st.just("leader"), st.none(), st.none()),
    st.tuples(st.just("pass"), st.sampled_from([1, 10, 100]), st.none()),
)


@settings(max_examples=60, deadline=None)
@given(st.lists(STEPS, max_size=15))
def test_database_never_runs_on_a_second_node_after_any_event_sequence(steps: list[tuple[str, object, object]]) -> None:
    world = World("w1 w2 w3")
    world.create(database())
    world.run()
    for step, one, other in steps:
        match step:
            case "set":
                world.set_node(str(one), availability=other)  # type: ignore[arg-type]
            case "state":
                world.set_node(str(one), state=other)  # type: ignore[arg-type]
            case "image":
                world.declare(evolve(database(image=str(one)), mode=world.service("db").spec.mode))
            case "scale":
                world.scale(int(str(one)), "db")
            case "leader":
                world.new_leader()
            case "pass":
                world.pass_time(float(str(one)))
    assert len(world.wrote["db"]) == 1
    for node in ("w1", "w2", "w3"):
        world.set_node(node, availability=ACTIVE)
        world.set_node(node, state=NodeState.READY)
    world.scale(1, "db")
    world.pass_time(600)
    assert world.where() == list(world.wrote["db"])
    assert list_remaining_changes(world) == []


@pytest.mark.parametrize("limit", ["turn.NODES_PER_PLAN_MAX", "turn.PLACEMENTS_PER_PLAN_MAX"])
def test_slots_that_wait_for_their_volumes_do_not_starve_later_slots(monkeypatch, limit: str) -> None:
    world = World("w1 w2 w3")
    world.create(database(source="data-{{.Task.Slot}}", mode=Replicated(3)))
    world.run()
    nodes = {task.slot: task.node_id for task in world.running("db")}
    world.scale(0, "db")
    world.pass_time(60)
    world.set_node(nodes[1], availability=PAUSE)
    world.set_node(nodes[2], availability=PAUSE)
    monkeypatch.setattr(f"swarm.plan.scheduler.{limit}", 1)
    monkeypatch.setattr("swarm.plan.scheduler.memory.CACHED_REQUIREMENTS_MAX", 1)
    world.scale(3, "db")
    world.pass_time(60)
    assert world.where() == [nodes[3]]


def test_an_update_continues_when_a_lost_node_returns_with_the_old_task() -> None:
    """The replacement had the new spec, so it used to wait for the old task's volume while the old task waited for the
    replacement to run.
    """
    world = World("w1 w2")
    world.create(database())
    world.run()
    (home,) = world.where()
    world.silent.add(home)
    world.set_node(home, state=NodeState.DOWN)
    world.rehearsal.now += 600
    world.declare(database(image="2"))
    world.pass_time(60)
    world.silent.clear()
    world.set_node(home, state=NodeState.READY)
    world.pass_time(60)
    assert world.programs("db") == ["2"] and world.where() == [home]


def test_a_failed_start_first_step_is_restarted_beside_the_old_task() -> None:
    def declare(image: str) -> ServiceSpec:
        spec, update = (
            database(image=image),
            UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.CONTINUE),
        )
        return evolve(spec, update=update, task=evolve(spec.task, restart=RestartPolicy(delay_s=0)))

    world = World("w1")
    world.checks.clear()  # start-first lets two tasks write
    world.create(declare("1"))
    world.run()
    world.declare(declare("2"))
    world.settle()
    (step,) = [task for task in world.live("db") if world.program(task) == "2"]
    world.report(step.id, TaskState.FAILED, exit_code=1)
    world.pass_time(60)
    assert world.programs("db") == ["2"]


def make_start_first_spec(image: str, **settings) -> ServiceSpec:
    return evolve(database(image=image), update=UpdateConfig(order=UpdateOrder.START_FIRST, **settings))


def begin_start_first_update(**settings) -> tuple[World, Task]:
    """Return a world with one node, and the update's new task, which is assigned alongside the old task."""
    world = World("w1")
    world.checks.clear()  # start-first lets two tasks write
    world.create(make_start_first_spec("1", **settings))
    world.run()
    world.declare(make_start_first_spec("2", **settings))
    world.settle()
    (step,) = [task for task in world.live("db") if world.program(task) == "2"]
    return world, step


def test_a_start_first_update_continues_after_an_outage_during_its_step() -> None:
    world, _ = begin_start_first_update()
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(600)
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(60)
    assert world.programs("db") == ["2"]


def test_a_misplaced_step_that_fails_while_it_stops_is_repeated() -> None:
    world, step = begin_start_first_update(delay_s=10)
    world.commit(
        Advance(step.id, TaskState.SHUTDOWN, reason=TaskReason(ReasonCode.CONSTRAINT, "its data is elsewhere"))
    )
    world.settle()
    world.report(step.id, TaskState.FAILED, exit_code=1)
    world.pass_time(60)
    assert world.programs("db") == ["2"]


def test_a_plan_examines_a_limited_number_of_blocked_slots(monkeypatch) -> None:
    monkeypatch.setattr("swarm.plan.scheduler.turn.PLACEMENTS_PER_PLAN_MAX", 5)
    world, examined = World("w1"), []
    world.set_node("w1", availability=PAUSE)
    world.create(database(source="data-{{.Task.Slot}}", mode=Replicated(20)))
    world.pass_time(10)
    plan, stay_of = Scheduler.plan, by_volume.compute_volume_affinity
    monkeypatch.setattr(Scheduler, "plan", lambda *arguments: examined.append([]) or plan(*arguments))
    monkeypatch.setattr(
        by_volume,
        "compute_volume_affinity",
        lambda *arguments: examined[-1].append(arguments[3]) or stay_of(*arguments),
    )
    world.label_node("w1", zone="a")
    world.settle()
    assert max(map(len, examined)) == 5
    assert sorted(slot for slots in examined for slot in slots) == list(range(1, 21))


def test_restart_of_a_failed_step_is_replaced_after_an_outage() -> None:
    """The update does not try the slot again, so the replacement must stay."""
    world, step = begin_start_first_update(failure_action=FailureAction.CONTINUE)
    world.report(step.id, TaskState.FAILED, exit_code=1)
    world.settle()
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(600)
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(60)
    assert world.programs("db") == ["2"]


def test_scan_that_outlasts_its_own_retry_timer_terminates(monkeypatch) -> None:
    world, scheduler = World("w1"), Scheduler()
    world.set_node("w1", availability=PAUSE)
    world.create(database(source="data-{{.Task.Slot}}", mode=Replicated(30)))
    world.pass_time(10)
    monkeypatch.setattr("swarm.plan.scheduler.turn.PLACEMENTS_PER_PLAN_MAX", 5)
    (memory, keys), wakes = scheduler.start(world.store), {}
    for number in range(60):
        now = world.now + 0.3 * number
        keys = [
            *keys,
            *([RETRY_BLOCKED_GROUPS_KEY] if number == 2 else []),
            *(key for key in list(wakes) if wakes[key] <= now),
        ]
        if keys:
            plan = scheduler.plan(world.store, keys, memory, now, world.ids)
            keys, wakes = plan.again, {key: at for key, at in wakes.items() if key not in keys} | dict(plan.wake)
    assert not keys and not wakes
