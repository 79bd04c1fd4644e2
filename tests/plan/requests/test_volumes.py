"""What requests for volumes change and show, decided on a real store without any actor."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.volumes.node_requests import tasks_by_node
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.objects import Home, Volume
from swarm.model.specs import ContainerSpec, Mount, TaskSpec
from swarm.model.states import Availability, MoveStep, NodeState, TaskState
from swarm.model.store.volume_table import VolumeTable
from swarm.model.versions import VOLUME_HOMES
from swarm.plan.requests.volume_directories import set_homes
from swarm.plan.requests.volumes import move_volume, remove_volumes, volume_views
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import ArrivalTask
from tests.plan.requests.world import NOW, CountingIds, World, web


def database(source: str = "pgdata") -> World:
    """A service that runs on w1."""
    world = World()
    for name in ("w1", "w2"):
        world.node(name)
    for id in ("w1", "w2"):
        _set(world, id, NodeState.READY)
    service = world.service(web(task=TaskSpec(ContainerSpec("pg", mounts=(Mount("/data", source),)))))
    world.status(world.task(service, 1, node_id=_id(world, "w1")), TaskState.RUNNING)
    return world


def _id(world: World, name: str) -> NodeId:
    return next(node.id for node in world.store.nodes() if node.description.hostname == name)


def _set(world: World, name: str, state: NodeState, availability: Availability = Availability.ACTIVE) -> None:
    node = world.store.node(_id(world, name))
    assert node is not None
    status, spec = evolve(node.status, state=state), evolve(node.spec, availability=availability)
    world.apply((Update(evolve(node, status=status, spec=spec)),))


@pytest.mark.parametrize("source", ["pgdata", "pg{{.Service.Name}}"])
def test_a_volume_is_listed_with_its_node_and_services(source: str) -> None:
    world = database(source)
    name = source.replace("{{.Service.Name}}", "web")
    world.apply((Create(Volume(name, (Home(_id(world, "w1"), "w1"), Home(NodeId("gone"), "w9")), NOW)),))
    (found,) = volume_views(world.store)
    assert (found.volume.name, found.homes, found.services) == (name, ("w1", "w9 (left the cluster)"), ("web",))
    _set(world, "w1", NodeState.READY, Availability.DRAIN)
    assert volume_views(world.store)[0].homes[0] == "w1 (drained)"
    _set(world, "w1", NodeState.DOWN)
    assert volume_views(world.store)[0].homes[0] == "w1 (down)"


def test_a_volume_that_a_task_writes_to_is_not_said_to_be_elsewhere() -> None:
    world = database()
    with pytest.raises(SwarmError, match="service web uses volume pgdata on w1") as refused:
        set_homes(world.store, "pgdata", ["w2"], NOW, CountingIds())
    assert refused.value.code is ErrorCode.PRECONDITION
    world.apply(set_homes(world.store, "pgdata", ["w1", "w2", "w1"], NOW, CountingIds()))
    _set(world, "w1", NodeState.DOWN)
    world.apply(set_homes(world.store, "pgdata", ["w2"], NOW, CountingIds()))
    assert volume_views(world.store)[0].homes == ("w2",)


@pytest.mark.parametrize(("name", "nodes"), [("pgdata", []), ("a/b", ["w1"]), ("", ["w1"])])
def test_what_no_engine_takes_is_refused(name: str, nodes: list[str]) -> None:
    with pytest.raises(SwarmError) as refused:
        set_homes(database().store, name, nodes, NOW, CountingIds())
    assert refused.value.code is ErrorCode.INVALID


def test_a_volume_is_forgotten_once_no_service_uses_it() -> None:
    world = database()
    world.apply((Create(Volume("pgdata", (Home(_id(world, "w1"), "w1"),), NOW)),))
    with pytest.raises(SwarmError, match="volume pgdata is used by web"):
        remove_volumes(world.store, ["pgdata"])
    with pytest.raises(SwarmError, match="there is no volume 'else'"):
        remove_volumes(world.store, ["else"])
    service = world.store.service_named("web")
    assert service is not None
    world.apply((Delete(Kind.SERVICE, service.id),))
    removed, group = remove_volumes(world.store, ["pgdata", "pgdata"])
    assert [one.volume.name for one in removed] == ["pgdata"]
    world.apply(group)
    assert volume_views(world.store) == ()


def movable() -> World:
    """As `database`, on nodes with engines, and the volume is known."""
    world = database()
    for name in ("w1", "w2"):
        node = world.store.node(_id(world, name))
        assert node is not None
        described = evolve(node.description, executors=("docker",), version=VOLUME_HOMES)
        world.apply((Update(evolve(node, description=described)),))
    world.apply((Create(Volume("pgdata", (Home(_id(world, "w1"), "w1"),), NOW)),))
    return world


def test_a_volume_moves_and_moving_it_home_ends_that() -> None:
    world = movable()
    world.apply(move_volume(world.store, "pgdata", "w2", NOW, CountingIds()))
    (view,) = volume_views(world.store)
    assert (view.move, view.homes) == ("to w2: copying", ("w1",))
    assert move_volume(world.store, "pgdata", "w2", NOW, CountingIds()) == ()
    tasks = tasks_by_node(world.store)
    assert [(task.volume, task.source) for task in tasks[_id(world, "w1")].tasks] == [("pgdata", "")]
    assert _id(world, "w2") not in tasks, "others cannot connect to w1 yet"
    node = world.store.node(_id(world, "w1"))
    assert node is not None
    status, description = evolve(node.status, address="10.0.0.1"), evolve(node.description, images_port=4243)
    world.apply((Update(evolve(node, status=status, description=description)),))
    assert [task.source for task in tasks_by_node(world.store)[_id(world, "w2")].tasks] == ["10.0.0.1:4243"]
    volume = world.store.volumes.named("pgdata")
    assert volume is not None and volume.move is not None
    world.apply((Update(evolve(volume, move=evolve(volume.move, step=MoveStep.STOPPING))),))
    waiting = tasks_by_node(world.store)[_id(world, "w2")]
    assert not waiting.tasks and waiting.arrivals == (ArrivalTask("pgdata"),), "it keeps what it has got"
    world.apply(move_volume(world.store, "pgdata", "w1", NOW, CountingIds()))
    assert volume_views(world.store)[0].move == "" and tasks_by_node(world.store) == {}


def test_what_keeps_a_volume_from_moving_is_named() -> None:
    world = movable()
    _set(world, "w2", NodeState.DOWN)
    with pytest.raises(SwarmError, match="node w2 cannot move volumes: it is down"):
        move_volume(world.store, "pgdata", "w2", NOW, CountingIds())
    _set(world, "w2", NodeState.READY)
    _set(world, "w1", NodeState.DOWN)
    with pytest.raises(SwarmError, match="volume pgdata is on w1, which is down"):
        move_volume(world.store, "pgdata", "w2", NOW, CountingIds())


def test_the_list_does_not_go_through_all_mounts_for_each_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 2,000 volumes, that stopped the leader for a second."""
    world = database()
    world.apply((Create(Volume("pgdata", (), NOW)),))

    def sources(table: VolumeTable) -> None:
        raise AssertionError("all mounts are looked at")

    monkeypatch.setattr(VolumeTable, "sources", sources)
    assert [view.services for view in volume_views(world.store)] == [("web",)]
