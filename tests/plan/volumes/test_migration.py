"""Tests for volumes that move with their service. No written data may be lost, and only one copy may receive writes."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Advance, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Volume, VolumeMove
from swarm.model.specs import ContainerSpec, Mount, Replicated, ResourceRequirements, Resources, ServiceSpec
from swarm.model.states import Availability, NodeState, TaskState, VolumeMovePhase
from swarm.plan.quarantine import PlanningError
from swarm.plan.requests.volume_directories import set_primary_nodes
from swarm.plan.requests.volumes import move_volume
from swarm.plan.volumes.migration import MoveStepPlan, apply_copy_pass_report, find_drain_moves, plan_move_step
from swarm.plan.volumes.migration_planner import MovesPlanner
from swarm.plan.volumes.targets import MoveTargets
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.world import database
from tests.plan.world import list_remaining_changes

ACTIVE, PAUSE, DRAIN = Availability


def start_database(nodes: str = "w1 w2") -> tuple[MovingWorld, str]:
    """Return a world with a running database, and the database's node."""
    world = MovingWorld(nodes)
    world.create(database())
    world.run()
    (home,) = world.where()
    return world, home


def get_move_step(world: MovingWorld, name: str = "data") -> VolumeMovePhase | None:
    volume = world.store.volumes.get_by_name(name)
    assert volume is not None
    return None if volume.move is None else volume.move.step


def test_drain_moves_the_data_and_stops_the_service_once() -> None:
    world, home = start_database()
    world.set_node(home, availability=DRAIN)
    world.pass_time(10)
    assert get_move_step(world) is VolumeMovePhase.COPYING and world.where() == [home], (
        "it runs while the data are copied"
    )
    assert world.copy()
    world.tell()
    world.pass_time(60)
    assert get_move_step(world) is VolumeMovePhase.LAST and world.where() == []
    assert world.error() == f"volume data is moving from {home} to {'w2' if home == 'w1' else 'w1'}"
    assert world.copy()
    world.tell()
    world.pass_time(10)
    assert get_move_step(world) is None and world.where() == world.homes() != [home]
    assert not world.problems and list_remaining_changes(world, [MovesPlanner()]) == []


def test_canceled_drain_leaves_the_service_in_place() -> None:
    world, home = start_database()
    world.set_node(home, availability=DRAIN)
    world.pass_time(10)
    assert get_move_step(world) is VolumeMovePhase.COPYING
    world.set_node(home, availability=ACTIVE)
    world.finish()
    assert (
        get_move_step(world) is None
        and world.where() == [home] == list(world.wrote["db"])
        and len(world.tasks("db")) == 2
    )


def test_volumes_of_one_service_move_together() -> None:
    world = MovingWorld("w1 w2")
    spec = database()
    container = spec.task.runtime
    assert isinstance(container, ContainerSpec)
    mounts = (*container.mounts, Mount("/log", "log"))
    world.create(evolve(spec, task=evolve(spec.task, runtime=evolve(container, mounts=mounts))))
    world.run()
    (home,) = world.where()
    world.set_node(home, availability=DRAIN)
    world.pass_time(10)
    world.copy()
    world.passes = [one for one in world.passes if one.volume == "data"]
    world.tell()
    world.pass_time(60)
    assert (get_move_step(world), get_move_step(world, "log")) == (
        VolumeMovePhase.COPIED,
        VolumeMovePhase.COPYING,
    ) and world.where() == [home]
    world.finish()
    assert world.where() != [home] and world.homes() == world.homes("log") == world.where() and not world.problems


def make_spec_with_volumes(name: str, *volumes: str) -> ServiceSpec:
    spec = database(name)
    container = ContainerSpec("1", mounts=tuple([Mount(f"/{one}", one) for one in volumes]))
    return evolve(spec, task=evolve(spec.task, runtime=container))


def make_half_finished_move() -> tuple[MovingWorld, str, str]:
    """Return a world in which the last pass of `data` has been reported but that of `log` has not, along with the
    source and target nodes.
    """
    world = MovingWorld("w1 w2")
    world.create(make_spec_with_volumes("db", "data", "log"))
    world.run()
    (home,) = world.where()
    other = "w2" if home == "w1" else "w1"
    world.commit(*move_volume(world.store, "data", other, world.now, world.ids))
    world.copy()
    world.tell()
    world.pass_time(60)
    world.copy()
    world.passes = [one for one in world.passes if one.volume == "data"]
    world.tell()
    world.pass_time(1)
    return world, home, other


@pytest.mark.parametrize("lost", ["source", "target"])
def test_node_loss_between_two_last_passes_leaves_both_volumes_at_the_source(lost: str) -> None:
    world, home, other = make_half_finished_move()
    world.set_node(home if lost == "source" else other, state=NodeState.DOWN)
    world.pass_time(10)
    assert world.homes() == world.homes("log") == [home]
    world.set_node(home, state=NodeState.READY)
    world.pass_time(100)
    assert world.where() == [home] and not world.problems


def test_move_completes_for_all_volumes_when_the_last_one_arrives() -> None:
    world, _, other = make_half_finished_move()
    world.copy()
    world.tell()
    world.run()
    assert (
        world.homes() == world.homes("log") == [other] and get_move_step(world) is get_move_step(world, "log") is None
    )


def test_canceling_a_move_while_the_service_is_stopped_cancels_all_its_volumes() -> None:
    world, home, _ = make_half_finished_move()
    world.commit(*move_volume(world.store, "log", home, world.now, world.ids))
    world.finish()
    assert world.where() == world.homes() == world.homes("log") == [home] and not world.problems


def test_move_does_not_wait_for_a_volume_that_was_reassigned_manually() -> None:
    world, _, other = make_half_finished_move()
    world.commit(*set_primary_nodes(world.store, "log", [other], world.now, world.ids))
    world.pass_time(10)
    assert world.where() == world.homes() == [other]


@pytest.mark.parametrize("how", ["by hand", "by a drain"])
@pytest.mark.parametrize("dumps", [0, 1])
def test_volumes_linked_by_services_move_together_even_without_tasks(how: str, dumps: int) -> None:
    """Otherwise no node would have all volumes of the second service."""
    world = MovingWorld("w1 w2 w3")
    world.create(make_spec_with_volumes("db", "data", "log"))
    world.run()
    world.create(make_spec_with_volumes("dump", "data", "dumps"))
    world.run()
    world.scale(dumps, "dump")
    world.pass_time(60)
    (home,) = world.where()
    if how == "by hand":
        world.scale(0, "db")
        world.pass_time(60)
        world.commit(*move_volume(world.store, "log", "w2" if home == "w1" else "w1", world.now, world.ids))
    else:
        world.set_node(home, availability=DRAIN)
    world.finish()
    assert world.homes() == world.homes("log") == world.homes("dumps") != [home] and not world.problems


@pytest.mark.parametrize("lost", ["source", "target"])
@pytest.mark.parametrize("when", [VolumeMovePhase.COPYING, VolumeMovePhase.LAST])
def test_move_is_aborted_without_effect_if_either_node_is_lost(lost: str, when: VolumeMovePhase) -> None:
    world, home = start_database()
    other = "w2" if home == "w1" else "w1"
    world.move("data", other)
    world.pass_time(10)
    if when is VolumeMovePhase.LAST:
        world.copy()
        world.tell()
        world.pass_time(60)
    assert get_move_step(world) is when
    world.copy()
    world.set_node(home if lost == "source" else other, state=NodeState.DOWN)
    world.pass_time(10)
    world.tell()
    assert get_move_step(world) is None and world.homes() == [home]
    world.set_node(home, state=NodeState.READY)
    world.pass_time(100)
    assert world.where() == [home] and not world.problems


def test_service_stays_on_a_drained_node_until_another_node_is_eligible() -> None:
    world = MovingWorld("w1")
    world.add_node("old", version=Feature.VOLUME_AFFINITY - 1)
    world.set_node("old", availability=PAUSE)
    world.create(database())
    world.run()
    world.set_node("old", availability=ACTIVE)
    world.set_node("w1", availability=DRAIN)
    world.pass_time(60)
    assert find_drain_moves(world.store) == [] and world.where() == ["w1"]
    world.add_node("w2")
    world.finish()
    assert world.where() == ["w2"] and not world.problems


def reserve_memory(spec: ServiceSpec, memory_bytes: int) -> ServiceSpec:
    resources = ResourceRequirements(reservations=Resources(memory_bytes=memory_bytes))
    return evolve(spec, task=evolve(spec.task, resources=resources))


def set_node_memory(world: MovingWorld, name: str, memory_bytes: int) -> None:
    node = world.store.node(NodeId(name))
    assert node is not None
    description = evolve(node.description, resources=Resources(memory_bytes=memory_bytes))
    world.commit(Update(evolve(node, description=description)))


def make_world_with_full_node(databases: int) -> MovingWorld:
    """Return a world whose databases all run on w1, plus nodes that each have capacity for one database."""
    world = MovingWorld("w1")
    set_node_memory(world, "w1", 10)
    for number in range(databases):
        world.create(reserve_memory(database(f"db{number}", f"data{number}"), 2))
    world.run()
    for number in range(databases):
        world.add_node(f"w{number + 2}")
        set_node_memory(world, f"w{number + 2}", 3)
    return world


def test_drained_databases_spread_over_nodes_with_free_capacity() -> None:
    world = make_world_with_full_node(3)
    world.set_node("w1", availability=DRAIN)
    world.finish()
    assert sorted(node for number in range(3) for node in world.where(f"db{number}")) == ["w2", "w3", "w4"]


def test_drain_accounts_for_capacity_claimed_by_a_manual_move() -> None:
    world = make_world_with_full_node(2)
    world.move("data0", "w2")
    world.pass_time(10)
    world.set_node("w1", availability=DRAIN)
    world.finish()
    assert (world.where("db0"), world.where("db1")) == (["w2"], ["w3"])


def test_database_leaves_a_drained_node_once_capacity_is_freed() -> None:
    world = make_world_with_full_node(1)
    world.create(reserve_memory(database("other", "log"), 2))
    world.set_node("w1", availability=PAUSE)
    world.run()
    assert world.where("other") == ["w2"]
    world.set_node("w1", availability=DRAIN)
    world.finish()
    assert world.where("db0") == ["w1"]
    world.scale(0, "other")
    world.finish()
    assert world.where("db0") == ["w2"]


def test_planner_error_on_one_volume_does_not_block_other_moves(monkeypatch: pytest.MonkeyPatch) -> None:
    world = make_world_with_full_node(2)
    choose = MoveTargets.choose

    def buggy(targets, volumes):
        assert volumes[0].name != "data0"
        return choose(targets, volumes)

    monkeypatch.setattr(MoveTargets, "choose", buggy)
    world.set_node("w1", availability=DRAIN)
    with pytest.raises(PlanningError) as met:
        find_drain_moves(world.store)
    assert met.value.ids == ("data0",)
    assert [move.volumes[0].name for move in find_drain_moves(world.store, met.value.ids)] == ["data1"]


NODES = ("w1", "w2", "w3")
STEPS = (
    *(("set", node, availability) for node in NODES for availability in (ACTIVE, DRAIN)),
    *(("state", node, state) for node in NODES for state in (NodeState.READY, NodeState.DOWN)),
    *(("move", node, None) for node in NODES),
    *(("image", image, None) for image in "12"),
    *(("scale", replicas, None) for replicas in (0, 1)),
    *(("tell", keep, None) for keep in (True, False)),
    *(("pass", seconds, None) for seconds in (0, 1, 30)),
    *(("go on", seconds, None) for seconds in (0, 1, 1, 5, 30, 30)),
    *((what, None, None) for what in ("leader", "copy", "copy", "lose")),
)


@settings(max_examples=150, deadline=None)
@given(st.lists(st.sampled_from(STEPS), min_size=5, max_size=25))
def test_database_starts_with_all_written_data_after_any_event_sequence(
    steps: list[tuple[str, object, object]],
) -> None:
    world, _ = start_database("w1 w2 w3")
    for what, one, other in steps:
        match what:
            case "set":
                world.set_node(str(one), availability=other)  # type: ignore[arg-type]
            case "state":
                world.set_node(str(one), state=other)  # type: ignore[arg-type]
            case "move" if get_move_step(world) is None and world.homes() != [one]:
                world.move("data", str(one))
            case "image":
                world.declare(evolve(database(image=str(one)), mode=world.service("db").spec.mode))
            case "scale":
                world.declare(evolve(world.service("db").spec, mode=Replicated(int(str(one)))))
            case "leader":
                world.new_leader()
            case "copy":
                world.copy()
            case "tell":
                world.tell(keep=bool(one))
            case "lose":
                world.passes.clear()
            case "pass":
                world.pass_time(float(str(one)))
            case "go on":
                world.copy()
                world.tell()
                world.pass_time(float(str(one)))
    for node in NODES:
        world.set_node(node, state=NodeState.READY)
        world.set_node(node, availability=ACTIVE)
    world.scale(1, "db")
    world.finish()
    assert world.problems == [] and len(world.where()) == 1 and get_move_step(world) is None


def test_at_most_one_service_keeps_running_while_its_data_is_copied() -> None:
    world = MovingWorld("w1 w2")
    world.create(evolve(database(), at_most_one=True))
    world.run()
    (home,) = world.where()
    world.set_node(home, availability=DRAIN)
    world.pass_time(30)
    assert get_move_step(world) is VolumeMovePhase.COPYING and world.where() == [home]
    world.finish()
    assert world.where() != [home] and not world.problems and len(world.wrote["db"]) == 2
    assert list_remaining_changes(world, [MovesPlanner()]) == []


def get_stored_volume(world: MovingWorld, name: str = "data") -> Volume:
    volume = world.store.volumes.get_by_name(name)
    assert volume is not None
    return volume


def make_world_at_move_step(step: VolumeMovePhase, *, is_whole: bool = False) -> tuple[MovingWorld, Volume]:
    """Return a world whose database is still running, and its volume with a move at this step. The move's transfer
    token is `t`.
    """
    world, home = start_database()
    move = VolumeMove(NodeId(home), NodeId("w2" if home == "w1" else "w1"), "t", step, world.now, is_whole=is_whole)
    world.commit(Update(evolve(get_stored_volume(world), move=move)))
    return world, get_stored_volume(world)


def test_volume_without_a_move_plans_no_step() -> None:
    world, _ = start_database()
    assert plan_move_step(world.store, get_stored_volume(world), world.now) == MoveStepPlan()


@pytest.mark.parametrize("is_whole", [False, True])
def test_final_pass_is_repeated_if_a_task_without_admission_may_have_written(is_whole: bool) -> None:
    world, volume = make_world_at_move_step(VolumeMovePhase.LAST, is_whole=is_whole)
    stop, update = plan_move_step(world.store, volume, world.now).changes
    assert isinstance(stop, Advance) and (stop.task_id, stop.desired) == (world.running("db")[0].id, TaskState.SHUTDOWN)
    assert (update.object.move.step, update.object.move.is_whole) == (VolumeMovePhase.STOPPING, False)


def test_an_error_is_kept_until_the_same_step_succeeds() -> None:
    world, volume = make_world_at_move_step(VolumeMovePhase.COPYING)
    failed = apply_copy_pass_report(volume, "t", VolumeMovePhase.COPYING, world.now, "the disk is full")
    assert (failed.move.step, failed.move.error) == (VolumeMovePhase.COPYING, "the disk is full")
    after = apply_copy_pass_report(failed, "t", VolumeMovePhase.COPYING, world.now)
    assert (after.move.step, after.move.error) == (VolumeMovePhase.COPIED, "")


@pytest.mark.parametrize(
    ("step", "ticket"), [(VolumeMovePhase.COPIED, "t"), (VolumeMovePhase.STOPPING, "t"), (VolumeMovePhase.LAST, "old")]
)
def test_report_of_another_move_or_of_a_step_without_a_pass_changes_nothing(step: VolumeMovePhase, ticket: str) -> None:
    world, volume = make_world_at_move_step(step)
    assert apply_copy_pass_report(volume, ticket, step, world.now) is volume
