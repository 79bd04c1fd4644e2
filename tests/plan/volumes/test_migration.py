"""Volumes that move with their service: nothing that was written is lost, and nobody writes to two copies."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Advance, Update
from swarm.model.ids import NodeId
from swarm.model.objects import Move, Volume
from swarm.model.specs import ContainerSpec, Mount, Replicated, ResourceRequirements, Resources, ServiceSpec
from swarm.model.states import Availability, MoveStep, NodeState, TaskState
from swarm.model.versions import VOLUME_HOMES
from swarm.plan.quarantine import Stumbled
from swarm.plan.requests.volume_directories import set_homes
from swarm.plan.requests.volumes import move_volume
from swarm.plan.volumes.migration import Step, apply_pass_report, find_drain_moves, plan_step
from swarm.plan.volumes.migration_planner import MovesPlanner
from swarm.plan.volumes.targets import MoveTargets
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.world import database
from tests.plan.world import nothing_to_do

ACTIVE, PAUSE, DRAIN = Availability


def running(nodes: str = "w1 w2") -> tuple[MovingWorld, str]:
    """A world whose database runs, and where."""
    world = MovingWorld(nodes)
    world.create(database())
    world.run()
    (home,) = world.where()
    return world, home


def step(world: MovingWorld, name: str = "data") -> MoveStep | None:
    volume = world.store.volumes.named(name)
    assert volume is not None
    return None if volume.move is None else volume.move.step


def test_a_drain_takes_the_data_along_and_stops_the_service_once() -> None:
    world, home = running()
    world.set_node(home, availability=DRAIN)
    world.pass_time(10)
    assert step(world) is MoveStep.COPYING and world.where() == [home], "it runs while the data are copied"
    assert world.copy()
    world.tell()
    world.pass_time(60)
    assert step(world) is MoveStep.LAST and world.where() == []
    assert world.error() == f"volume data is moving from {home} to {'w2' if home == 'w1' else 'w1'}"
    assert world.copy()
    world.tell()
    world.pass_time(10)
    assert step(world) is None and world.where() == world.homes() != [home]
    assert not world.problems and nothing_to_do(world, [MovesPlanner()]) == []


def test_a_drain_that_is_over_leaves_the_service_alone() -> None:
    world, home = running()
    world.set_node(home, availability=DRAIN)
    world.pass_time(10)
    assert step(world) is MoveStep.COPYING
    world.set_node(home, availability=ACTIVE)
    world.finish()
    assert step(world) is None and world.where() == [home] == list(world.wrote["db"]) and len(world.tasks("db")) == 2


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
    assert (step(world), step(world, "log")) == (MoveStep.COPIED, MoveStep.COPYING) and world.where() == [home]
    world.finish()
    assert world.where() != [home] and world.homes() == world.homes("log") == world.where() and not world.problems


def with_volumes(name: str, *volumes: str) -> ServiceSpec:
    spec = database(name)
    container = ContainerSpec("1", mounts=tuple([Mount(f"/{one}", one) for one in volumes]))
    return evolve(spec, task=evolve(spec.task, runtime=container))


def half_arrived() -> tuple[MovingWorld, str, str]:
    """A world in which the last pass of `data` is told and that of `log` is not; the source, and the target."""
    world = MovingWorld("w1 w2")
    world.create(with_volumes("db", "data", "log"))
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
def test_a_node_that_is_lost_between_two_last_passes_leaves_both_volumes_where_they_were(lost: str) -> None:
    world, home, other = half_arrived()
    world.set_node(home if lost == "source" else other, state=NodeState.DOWN)
    world.pass_time(10)
    assert world.homes() == world.homes("log") == [home]
    world.set_node(home, state=NodeState.READY)
    world.pass_time(100)
    assert world.where() == [home] and not world.problems


def test_the_last_volume_that_arrives_brings_the_others_along() -> None:
    world, _, other = half_arrived()
    world.copy()
    world.tell()
    world.run()
    assert world.homes() == world.homes("log") == [other] and step(world) is step(world, "log") is None


def test_a_move_that_is_ended_while_the_service_stands_ends_for_all_of_its_volumes() -> None:
    world, home, _ = half_arrived()
    world.commit(*move_volume(world.store, "log", home, world.now, world.ids))
    world.finish()
    assert world.where() == world.homes() == world.homes("log") == [home] and not world.problems


def test_a_volume_waits_for_no_other_that_was_put_in_its_place_by_hand() -> None:
    world, _, other = half_arrived()
    world.commit(*set_homes(world.store, "log", [other], world.now, world.ids))
    world.pass_time(10)
    assert world.where() == world.homes() == [other]


@pytest.mark.parametrize("how", ["by hand", "by a drain"])
@pytest.mark.parametrize("dumps", [0, 1])
def test_volumes_that_services_join_move_together_also_those_without_a_task(how: str, dumps: int) -> None:
    """Else no node would have all volumes of the second service."""
    world = MovingWorld("w1 w2 w3")
    world.create(with_volumes("db", "data", "log"))
    world.run()
    world.create(with_volumes("dump", "data", "dumps"))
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
@pytest.mark.parametrize("when", [MoveStep.COPYING, MoveStep.LAST])
def test_a_move_whose_node_is_lost_has_changed_nothing(lost: str, when: MoveStep) -> None:
    world, home = running()
    other = "w2" if home == "w1" else "w1"
    world.move("data", other)
    world.pass_time(10)
    if when is MoveStep.LAST:
        world.copy()
        world.tell()
        world.pass_time(60)
    assert step(world) is when
    world.copy()
    world.set_node(home if lost == "source" else other, state=NodeState.DOWN)
    world.pass_time(10)
    world.tell()
    assert step(world) is None and world.homes() == [home]
    world.set_node(home, state=NodeState.READY)
    world.pass_time(100)
    assert world.where() == [home] and not world.problems


def test_a_service_stays_where_no_other_node_can_take_it() -> None:
    world = MovingWorld("w1")
    world.add_node("old", version=VOLUME_HOMES - 1)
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


def with_memory(spec: ServiceSpec, memory_bytes: int) -> ServiceSpec:
    resources = ResourceRequirements(reservations=Resources(memory_bytes=memory_bytes))
    return evolve(spec, task=evolve(spec.task, resources=resources))


def give_memory(world: MovingWorld, name: str, memory_bytes: int) -> None:
    node = world.store.node(NodeId(name))
    assert node is not None
    description = evolve(node.description, resources=Resources(memory_bytes=memory_bytes))
    world.commit(Update(evolve(node, description=description)))


def full_node(databases: int) -> MovingWorld:
    """A world whose databases all run on w1, with nodes that each have room for one."""
    world = MovingWorld("w1")
    give_memory(world, "w1", 10)
    for number in range(databases):
        world.create(with_memory(database(f"db{number}", f"data{number}"), 2))
    world.run()
    for number in range(databases):
        world.add_node(f"w{number + 2}")
        give_memory(world, f"w{number + 2}", 3)
    return world


def test_databases_that_leave_one_node_go_where_each_has_room() -> None:
    world = full_node(3)
    world.set_node("w1", availability=DRAIN)
    world.finish()
    assert sorted(node for number in range(3) for node in world.where(f"db{number}")) == ["w2", "w3", "w4"]


def test_a_database_does_not_follow_another_one_that_moves_by_hand_to_the_last_room() -> None:
    world = full_node(2)
    world.move("data0", "w2")
    world.pass_time(10)
    world.set_node("w1", availability=DRAIN)
    world.finish()
    assert (world.where("db0"), world.where("db1")) == (["w2"], ["w3"])


def test_a_database_leaves_a_drained_node_once_another_task_has_made_room() -> None:
    world = full_node(1)
    world.create(with_memory(database("other", "log"), 2))
    world.set_node("w1", availability=PAUSE)
    world.run()
    assert world.where("other") == ["w2"]
    world.set_node("w1", availability=DRAIN)
    world.finish()
    assert world.where("db0") == ["w1"]
    world.scale(0, "other")
    world.finish()
    assert world.where("db0") == ["w2"]


def test_a_service_that_the_planner_fails_on_keeps_no_other_data_back(monkeypatch: pytest.MonkeyPatch) -> None:
    world = full_node(2)
    choose = MoveTargets.choose

    def buggy(targets, volumes):
        assert volumes[0].name != "data0"
        return choose(targets, volumes)

    monkeypatch.setattr(MoveTargets, "choose", buggy)
    world.set_node("w1", availability=DRAIN)
    with pytest.raises(Stumbled) as met:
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
def test_whatever_happens_a_database_starts_with_all_that_was_written(steps: list[tuple[str, object, object]]) -> None:
    world, _ = running("w1 w2 w3")
    for what, one, other in steps:
        match what:
            case "set":
                world.set_node(str(one), availability=other)  # type: ignore[arg-type]
            case "state":
                world.set_node(str(one), state=other)  # type: ignore[arg-type]
            case "move" if step(world) is None and world.homes() != [one]:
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
    assert world.problems == [] and len(world.where()) == 1 and step(world) is None


def test_a_service_that_never_runs_twice_runs_on_while_its_data_are_copied() -> None:
    world = MovingWorld("w1 w2")
    world.create(evolve(database(), at_most_one=True))
    world.run()
    (home,) = world.where()
    world.set_node(home, availability=DRAIN)
    world.pass_time(30)
    assert step(world) is MoveStep.COPYING and world.where() == [home]
    world.finish()
    assert world.where() != [home] and not world.problems and len(world.wrote["db"]) == 2
    assert nothing_to_do(world, [MovesPlanner()]) == []


def stored(world: MovingWorld, name: str = "data") -> Volume:
    volume = world.store.volumes.named(name)
    assert volume is not None
    return volume


def moving(step: MoveStep, *, is_whole: bool = False) -> tuple[MovingWorld, Volume]:
    """A world whose database still runs, and its volume as if the move with the ticket `t` were at this step."""
    world, home = running()
    move = Move(NodeId(home), NodeId("w2" if home == "w1" else "w1"), "t", step, world.now, is_whole=is_whole)
    world.commit(Update(evolve(stored(world), move=move)))
    return world, stored(world)


def test_a_volume_that_does_not_move_takes_no_step() -> None:
    world, _ = running()
    assert plan_step(world.store, stored(world), world.now) == Step()


@pytest.mark.parametrize("is_whole", [False, True])
def test_final_pass_is_repeated_if_a_task_without_admission_may_have_written(is_whole: bool) -> None:
    world, volume = moving(MoveStep.LAST, is_whole=is_whole)
    stop, update = plan_step(world.store, volume, world.now).changes
    assert isinstance(stop, Advance) and (stop.task_id, stop.desired) == (world.running("db")[0].id, TaskState.SHUTDOWN)
    assert (update.object.move.step, update.object.move.is_whole) == (MoveStep.STOPPING, False)


def test_an_error_is_kept_until_the_same_step_succeeds() -> None:
    world, volume = moving(MoveStep.COPYING)
    failed = apply_pass_report(volume, "t", MoveStep.COPYING, world.now, "the disk is full")
    assert (failed.move.step, failed.move.error) == (MoveStep.COPYING, "the disk is full")
    after = apply_pass_report(failed, "t", MoveStep.COPYING, world.now)
    assert (after.move.step, after.move.error) == (MoveStep.COPIED, "")


@pytest.mark.parametrize(("step", "ticket"), [(MoveStep.COPIED, "t"), (MoveStep.STOPPING, "t"), (MoveStep.LAST, "old")])
def test_report_of_another_move_or_of_a_step_without_a_pass_changes_nothing(step: MoveStep, ticket: str) -> None:
    world, volume = moving(step)
    assert apply_pass_report(volume, ticket, step, world.now) is volume
