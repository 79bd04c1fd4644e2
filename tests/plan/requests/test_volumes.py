"""Tests what volume requests change and return, using a real store and no actors."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.volumes.node_requests import build_requests_by_node
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.specs import ContainerSpec, Mount, TaskSpec
from swarm.model.states import Availability, NodeState, TaskState, VolumeMovePhase
from swarm.model.store.volume_table import VolumeTable
from swarm.plan.requests.volume_directories import set_primary_nodes
from swarm.plan.requests.volumes import list_volume_views, move_volume, remove_volumes
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import IncomingVolume
from tests.plan.requests.world import NOW, CountingIds, World, web


def database(source: str = "pgdata") -> World:
    """Return a world with a service that runs on w1."""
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
    world.apply(
        (Create(Volume(name, (VolumePrimary(_id(world, "w1"), "w1"), VolumePrimary(NodeId("gone"), "w9")), NOW)),)
    )
    (found,) = list_volume_views(world.store)
    assert (found.volume.name, found.homes, found.services) == (name, ("w1", "w9 (left the cluster)"), ("web",))
    _set(world, "w1", NodeState.READY, Availability.DRAIN)
    assert list_volume_views(world.store)[0].homes[0] == "w1 (drained)"
    _set(world, "w1", NodeState.DOWN)
    assert list_volume_views(world.store)[0].homes[0] == "w1 (down)"


def test_primary_cannot_be_changed_while_a_task_writes_to_the_volume() -> None:
    world = database()
    with pytest.raises(SwarmError, match="service web uses volume pgdata on w1") as refused:
        set_primary_nodes(world.store, "pgdata", ["w2"], NOW, CountingIds())
    assert refused.value.code is ErrorCode.PRECONDITION
    world.apply(set_primary_nodes(world.store, "pgdata", ["w1", "w2", "w1"], NOW, CountingIds()))
    _set(world, "w1", NodeState.DOWN)
    world.apply(set_primary_nodes(world.store, "pgdata", ["w2"], NOW, CountingIds()))
    assert list_volume_views(world.store)[0].homes == ("w2",)


@pytest.mark.parametrize(("name", "nodes"), [("pgdata", []), ("a/b", ["w1"]), ("", ["w1"])])
def test_invalid_volume_name_or_empty_node_list_is_rejected(name: str, nodes: list[str]) -> None:
    with pytest.raises(SwarmError) as refused:
        set_primary_nodes(database().store, name, nodes, NOW, CountingIds())
    assert refused.value.code is ErrorCode.INVALID


def test_volume_can_be_removed_once_no_service_uses_it() -> None:
    world = database()
    world.apply((Create(Volume("pgdata", (VolumePrimary(_id(world, "w1"), "w1"),), NOW)),))
    with pytest.raises(SwarmError, match="volume pgdata is used by web"):
        remove_volumes(world.store, ["pgdata"], now=NOW)
    with pytest.raises(SwarmError, match="there is no volume 'else'"):
        remove_volumes(world.store, ["else"], now=NOW)
    service = world.store.get_service_by_name("web")
    assert service is not None
    world.apply((Delete(Kind.SERVICE, service.id),))
    removed, group = remove_volumes(world.store, ["pgdata", "pgdata"], now=NOW)
    assert [one.volume.name for one in removed] == ["pgdata"]
    world.apply(group)
    assert list_volume_views(world.store) == ()


def world_with_movable_volume() -> World:
    """Return the world of `database`, with Docker Engines on its nodes and the volume recorded in the store."""
    world = database()
    for name in ("w1", "w2"):
        node = world.store.node(_id(world, name))
        assert node is not None
        described = evolve(node.description, executors=("docker",), version=Feature.VOLUME_AFFINITY)
        world.apply((Update(evolve(node, description=described)),))
    world.apply((Create(Volume("pgdata", (VolumePrimary(_id(world, "w1"), "w1"),), NOW)),))
    return world


def test_volume_move_is_canceled_by_moving_back_to_the_primary_node() -> None:
    world = world_with_movable_volume()
    world.apply(move_volume(world.store, "pgdata", "w2", NOW, CountingIds()))
    (view,) = list_volume_views(world.store)
    assert (view.move, view.homes) == ("to w2: copying", ("w1",))
    assert move_volume(world.store, "pgdata", "w2", NOW, CountingIds()) == ()
    tasks = build_requests_by_node(world.store)
    assert [(task.volume, task.source) for task in tasks[_id(world, "w1")].tasks] == [("pgdata", "")]
    assert not tasks[_id(world, "w2")].tasks, "others cannot connect to w1 yet"
    node = world.store.node(_id(world, "w1"))
    assert node is not None
    status, description = evolve(node.status, address="10.0.0.1"), evolve(node.description, images_port=4243)
    world.apply((Update(evolve(node, status=status, description=description)),))
    assert [task.source for task in build_requests_by_node(world.store)[_id(world, "w2")].tasks] == ["10.0.0.1:4243"]
    volume = world.store.volumes.get_by_name("pgdata")
    assert volume is not None and volume.move is not None
    world.apply((Update(evolve(volume, move=evolve(volume.move, step=VolumeMovePhase.STOPPING))),))
    waiting = build_requests_by_node(world.store)[_id(world, "w2")]
    assert not waiting.tasks and waiting.arrivals == (IncomingVolume("pgdata"),), "it keeps what it has got"
    world.apply(move_volume(world.store, "pgdata", "w1", NOW, CountingIds()))
    assert list_volume_views(world.store)[0].move == "" and build_requests_by_node(world.store) == {}


def test_rejected_volume_move_names_the_node_that_is_down() -> None:
    world = world_with_movable_volume()
    _set(world, "w2", NodeState.DOWN)
    with pytest.raises(SwarmError, match="node w2 cannot move volumes: the node is down"):
        move_volume(world.store, "pgdata", "w2", NOW, CountingIds())
    _set(world, "w2", NodeState.READY)
    _set(world, "w1", NodeState.DOWN)
    with pytest.raises(SwarmError, match="volume pgdata is on w1, which is down"):
        move_volume(world.store, "pgdata", "w2", NOW, CountingIds())


def test_volume_list_does_not_scan_all_mounts_for_each_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: with 2,000 volumes, the scans blocked the leader for a second."""
    world = database()
    world.apply((Create(Volume("pgdata", (), NOW)),))

    def sources(table: VolumeTable) -> None:
        raise AssertionError("all mounts are looked at")

    monkeypatch.setattr(VolumeTable, "get_sources", sources)
    assert [view.services for view in list_volume_views(world.store)] == [("web",)]
