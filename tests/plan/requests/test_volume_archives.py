"""Tests which exports, imports and copies of volumes are allowed, and the commit of an import."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.objects import Volume
from swarm.model.specs import CsiVolumeSpec, Global, Mount, Replicated
from swarm.model.states import MountType, NodeState, Role
from swarm.model.users import User, UserRole
from swarm.model.versions import compute_message_version
from swarm.model.volumes.archives import CONFIRMATION_DETAIL, ArchiveAction, ArchiveGrant, VolumeArchiveSpec
from swarm.plan.requests.csi_volumes import create_csi_volume
from swarm.plan.requests.volume_archives import authorize_archive, choose_archive_node, commit_import, split_volume_path
from swarm.plan.requests.volume_directories import set_primary_nodes
from swarm.wire.messages.exec import RunExec
from tests.plan.volumes.marker_world import MarkerWorld, make_running_marker_world
from tests.plan.volumes.world import database

EXPORT, IMPORT, STAT, COPY_OUT, COPY_IN = ArchiveAction
ANNA = User("anna", UserRole.DEPLOYER, ("shop",))


def choose(world, action, name="data", **fields):
    return choose_archive_node(world.store, name, VolumeArchiveSpec(action, **fields))[0]


def assert_all_refused(world, reason, name="data"):
    for action in ArchiveAction:
        with pytest.raises(SwarmError, match=reason):
            choose(world, action, name, is_confirmed=True)


def start_import(world, name="data", **fields):
    """Return a function that commits an import which starts now."""
    node, generation = choose_archive_node(world.store, name, VolumeArchiveSpec(IMPORT, **fields))
    grant, is_confirmed = ArchiveGrant(name, "import-1", generation), fields.get("is_confirmed", False)
    return lambda: commit_import(world.store, node, grant, world.now, world.ids, is_confirmed=is_confirmed)


def test_used_volume_can_be_exported_but_copied_only_once_its_task_has_stopped():
    world = make_running_marker_world()
    assert choose(world, EXPORT) == choose(world, EXPORT, node="w1") == "w1"
    with pytest.raises(SwarmError, match="is on w1, not on w2"):
        choose(world, EXPORT, node="w2")
    for action in (STAT, COPY_OUT, COPY_IN):
        with pytest.raises(SwarmError, match="in use by db") as refused:
            choose(world, action)
        assert "swarm svc scale db=0" in refused.value.details["hint"]
    world.scale(0, "db")
    world.pass_time(30)
    assert choose(world, COPY_IN, path="/a/../b") == "w1"


def test_copy_waits_for_the_task_of_a_removed_service():
    world = make_running_marker_world()
    world.commit(Delete(Kind.SERVICE, world.store.get_service_by_name("db").id))
    with pytest.raises(SwarmError, match="task of a removed service"):
        choose(world, COPY_IN)


def test_moving_and_blocked_volumes_are_refused():
    world = make_running_marker_world()
    world.held = {"tasks"}
    world.move("w2")
    assert_all_refused(world, "is moving to w2")
    world.move("w1")
    del world.disks["w1"]["data", ""]
    world.pass_time(10)
    assert_all_refused(world, "is missing on w1")


def test_volume_on_a_lost_node_can_only_be_imported_to_a_named_node():
    world = make_running_marker_world()
    world.fence("w1")
    assert_all_refused(world, "w1, which is down")
    with pytest.raises(SwarmError, match="replaces the data of volume data on w1"):
        choose(world, IMPORT, node="w2")
    assert choose(world, IMPORT, node="w2", is_confirmed=True) == "w2"


def test_older_node_or_manager_is_named():
    world = make_running_marker_world()
    node = world.store.node("w1")
    world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.BACKUPS - 1))))
    assert_all_refused(world, "w1, which runs an older version")
    world.add_node("m9", NodeState.READY, version=Feature.BACKUPS - 1, role=Role.MANAGER)
    assert_all_refused(world, "m9 must be upgraded")
    # An older manager that receives the request itself rejects its versioned tag, and says that it must be upgraded.
    assert compute_message_version(RunExec("data", VolumeArchiveSpec(EXPORT), "")) == Feature.BACKUPS


def test_csi_volumes_shares_and_per_node_volumes_are_refused_by_name():
    world = MarkerWorld()
    world.apply(create_csi_volume(world.store, CsiVolumeSpec("disk", "plugin"), world.now, world.ids))
    world.create(database("web", "share", driver_options={"type": "nfs", "device": ":/", "o": "addr=nas"}))
    world.create(database("agent", "logs", mode=Global()))
    assert_all_refused(world, "volume disk belongs to a CSI plugin", "disk")
    assert_all_refused(world, "volume share is a network share", "share")
    assert_all_refused(world, "volume logs has separate data on each node", "logs")


def test_volume_without_a_single_location_needs_a_node():
    world = MarkerWorld()
    with pytest.raises(SwarmError, match="there is no volume"):
        choose(world, EXPORT)
    world.commit(Create(Volume("data")))
    with pytest.raises(SwarmError, match="not on any node yet"):
        choose(world, COPY_IN)
    world.start_on("w1")
    world.spread(2)
    world.pass_time(30)
    assert_all_refused(world, "separate data on w1, w")
    assert choose(world, EXPORT, node=world.homes()[1]) == world.homes()[1]


def test_import_asks_before_it_replaces_data_and_never_swaps_twice():
    world = make_running_marker_world()
    with pytest.raises(SwarmError, match=r"kept as data\.lost-DATE, and restarts db") as refused:
        choose(world, IMPORT)
    assert CONFIRMATION_DETAIL in refused.value.details
    commit = start_import(world, is_confirmed=True)
    world.apply(commit())
    assert commit() == ()
    assert_all_refused(world, "being created or replaced")
    world.pass_time(30)
    assert world.where() == ["w1"] and world.volume().homes[0].generation.number == 2
    with pytest.raises(SwarmError, match="replaced while the archive"):
        commit()


def test_import_creates_a_volume_unless_it_gained_data_during_the_upload():
    world = MarkerWorld()
    for name in ("-x", "data.lost-2026-12-24"):
        with pytest.raises(SwarmError) as refused:
            choose(world, IMPORT, name)
        assert refused.value.code is ErrorCode.INVALID
    world.apply(start_import(world, "new", node="w3")())
    assert world.homes("new") == ["w3"]
    commit = start_import(world, node="w1")
    world.apply(set_primary_nodes(world.store, "data", ["w1"], world.now, world.ids))
    with pytest.raises(SwarmError, match="was created"):
        commit()


@pytest.mark.parametrize("mode", [Replicated(1), Global()])
def test_deployer_may_not_pause_or_change_the_service_of_another_stack(mode):
    world = MarkerWorld()
    world.start_on("w1", database("shop_db", "shop_data"))
    for action in ArchiveAction:
        authorize_archive(world.store, ANNA, "shop_data", action)
        with pytest.raises(SwarmError, match="anna may not"):
            authorize_archive(world.store, ANNA, "blog_data", action)
    world.create(database("dump", "shop_data", mode=mode))
    world.pass_time(30)
    for action in (EXPORT, IMPORT, COPY_IN):
        with pytest.raises(SwarmError, match="dump uses it and belongs to another stack"):
            authorize_archive(world.store, ANNA, "shop_data", action)


def test_deployer_may_not_write_the_files_of_a_service_with_host_privileges():
    world, spec = MarkerWorld(), database("shop_db", "shop_data")
    runtime = evolve(spec.task.runtime, mounts=(*spec.task.runtime.mounts, Mount("/host", "/", MountType.BIND)))
    world.start_on("w1", evolve(spec, task=evolve(spec.task, runtime=runtime)))
    authorize_archive(world.store, ANNA, "shop_data", EXPORT)
    authorize_archive(world.store, evolve(ANNA, has_power=True), "shop_data", IMPORT)
    with pytest.raises(SwarmError, match="host privileges"):
        authorize_archive(world.store, ANNA, "shop_data", IMPORT)


@given(st.lists(st.sampled_from(["", ".", "..", "a", "b", "\0"]), max_size=6).map("/".join))
def test_accepted_path_has_only_plain_names(path):
    try:
        assert set(split_volume_path(path)) <= {"a", "b"}
    except SwarmError:
        assert ".." in path or "\0" in path


def test_new_volume_is_imported_next_to_the_other_volumes_of_its_stack():
    world = make_running_marker_world()
    for stack, node in (("shop", "w1"), ("blog", "w2")):
        world.commit(*start_import(world, f"{stack}_postgres", node=node)())
    assert [choose(world, IMPORT, f"{stack}_uploads") for stack in ("shop", "blog")] == ["w1", "w2"]
    assert choose(world, IMPORT, "shop_uploads", node="w2") == "w2"
