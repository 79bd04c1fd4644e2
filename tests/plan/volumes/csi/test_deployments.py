"""Tests the ways in which CSI plugins are deployed: split into controller and node plugins, or with disks on each node."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.specs import (
    ContainerSpec,
    CsiPluginDescription,
    CsiVolumeSpec,
    Global,
    Mount,
    Placement,
    Replicated,
    ServiceSpec,
    TaskSpec,
    Topology,
)
from swarm.model.states import Availability, CsiVolumePhase, MountType, NodeState, TaskState, VolumeScope, VolumeSharing
from swarm.model.versions import compute_message_version, compute_spec_version, compute_transaction_version
from swarm.model.volumes.csi import CsiVolume, may_initialize_mount
from swarm.plan.scheduler.explain import explain_pending_task
from swarm.plan.volumes.csi.node_affinity import format_volume_status
from swarm.plan.volumes.csi.planner import CsiVolumesPlanner
from swarm.plan.volumes.csi.steps import RESTART_HOLD_S
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from tests.plan.conditions.findings import list_findings
from tests.plan.volumes.csi.world import DRIVER, World, database
from tests.plan.world import list_remaining_changes

SHARED = {"scope": VolumeScope.MULTI, "sharing": VolumeSharing.ALL}


def pin_to_node(spec: ServiceSpec, node: str) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, placement=Placement(constraints=(f"node.hostname=={node}",))))


def delete_volume(world: World) -> None:
    world.remove("db")
    world.commit(Update(evolve(world.volume(), step=CsiVolumePhase.DELETING)))
    world.pass_time(60)


def list_doctor_texts(world: World) -> list[str]:
    findings = list_findings(world, "volume")
    return [finding.text for finding in findings if not finding.is_suggestion]


def make_split_world() -> World:
    world = World()
    world.add_node("m1", parts="controller")
    world.add_node("w1", parts="node", zone="a")
    world.add_node("w2", parts="node", zone="a")
    world.make()
    return world


def make_node_local_world(**volume: object) -> World:
    world = World()
    for name in ("m1", "w1", "w2"):
        world.add_node(name, is_local=True)
    world.make(**volume)
    return world


# --- split plugins -------------------------------------------------------------------------------------------------
def test_controller_without_a_node_plugin_serves_other_nodes() -> None:
    world = make_split_world()
    world.create(database())
    world.run()
    assert world.where() in (["w1"], ["w2"])
    delete_volume(world)
    assert {node for node, _ in world.calls} == {"m1"} and world.attached == {}


@pytest.mark.parametrize(
    ("parts", "cause", "advice"),
    [
        ("node", "no node runs the controller plugin of driver disk", "start the driver's controller plugin"),
        ("controller", "no node runs the node plugin of driver disk", "start the driver's node plugin"),
    ],
)
def test_missing_plugin_part_is_named(parts: str, cause: str, advice: str) -> None:
    world = World()
    world.add_node("w1", parts=parts)
    world.make()
    world.create(database())
    world.run()
    explanation = explain_pending_task(world.store, world.live("db")[0])
    assert cause in world.error() and explanation is not None and advice in explanation.change
    assert [cause in text for text in list_doctor_texts(world)] == [True]


def test_controller_on_a_down_node_is_named_while_a_detach_waits() -> None:
    world = make_split_world()
    world.create(database())
    world.run()
    (home,) = world.where()
    world.lose("m1")
    world.set_node(home, availability=Availability.DRAIN)
    world.pass_time(60)
    cause = "the controller plugin of driver disk is on m1, which is down"
    assert cause in world.error() and [cause in text for text in list_doctor_texts(world)] == [True]
    world.set_node("m1", state=NodeState.READY)
    world.pass_time(60)
    assert world.where() not in ([], [home]) and not list_doctor_texts(world)


def test_global_task_on_a_node_without_the_node_plugin_is_explained() -> None:
    world = make_split_world()
    world.make("shared", **SHARED)
    world.create(database(source="shared", mode=Global()))
    world.run()
    assert world.where() == ["w1", "w2"] and "m1 does not run the node plugin of driver disk" in world.error()


def report_plugins(world: World, node_id: str, *plugins: CsiPluginDescription) -> None:
    node = world.store.node(NodeId(node_id))
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, drivers=plugins))))


@pytest.mark.parametrize("change", ["drain", "deletion"])
def test_created_volume_waits_for_a_controller_that_its_node_plugins_do_not_advertise(change: str) -> None:
    world = make_split_world()
    for name in ("w1", "w2"):
        report_plugins(world, name, CsiPluginDescription(DRIVER, f"{name}.disk"))
    world.create(database())
    world.run()
    (home,) = world.where()
    report_plugins(world, "m1")  # as after a restart of its daemon
    if change == "drain":
        world.set_node(home, availability=Availability.DRAIN)
        world.pass_time(60)
    else:
        delete_volume(world)
    assert [claim.node_id for claim in world.volume().claims] == [home]
    assert "no node runs the controller plugin" in format_volume_status(world.store, world.volume())
    report_plugins(world, "m1", CsiPluginDescription(DRIVER, has_controller=True, creates=True, attaches=True))
    world.pass_time(60)
    other = "w1.disk" if home == "w2" else "w2.disk"
    assert world.attached == ({"swarm-vdata": {other}} if change == "drain" else {})


# --- node-local plugins --------------------------------------------------------------------------------------------
def test_node_local_volume_gets_all_its_calls_on_the_node_of_its_first_task() -> None:
    world = make_node_local_world()
    refusals = iter(["refuse", "", "refuse"])
    world.fault = lambda method: next(refusals, "")
    world.create(pin_to_node(database(), "w2"))
    world.pass_time(60)
    assert world.where() == ["w2"]
    delete_volume(world)
    assert {node for node, _ in world.calls} == {"w2"} and world.attached == {}


@pytest.mark.parametrize("other_parts", ["both", "node"])
def test_node_local_volume_is_not_deleted_elsewhere_while_its_node_is_down(other_parts: str) -> None:
    world = make_node_local_world()
    world.add_node("w3", parts=other_parts, is_local=True)
    world.create(pin_to_node(database(), "w2"))
    world.run()
    world.remove("db")
    world.run()
    world.lose("w2")
    world.commit(Update(evolve(world.volume(), step=CsiVolumePhase.DELETING)))
    world.pass_time(600)
    assert format_volume_status(world.store, world.volume()).endswith("is on w2, which is down")
    world.set_node("w2", state=NodeState.READY)
    world.run()
    assert world.attached == {} and not world.store.volumes.of_drivers.all()


def test_node_local_volume_of_a_removed_node_is_not_reported_as_deleted() -> None:
    world = make_node_local_world()
    world.create(pin_to_node(database(), "w2"))
    world.run()
    world.remove_node("w2")
    delete_volume(world)
    assert "no node in node=w2.disk runs the controller plugin" in format_volume_status(world.store, world.volume())


def test_node_local_volume_whose_create_reply_was_lost_is_deleted_on_its_node() -> None:
    world = make_node_local_world()
    world.fault = lambda method: "lose"
    world.create(pin_to_node(database(), "w2"))
    world.run()
    world.fault = lambda method: ""
    delete_volume(world)
    assert {node for node, _ in world.calls} == {"w2"} and world.attached == {}


@pytest.mark.parametrize("is_everywhere", [True, False], ids=["accessible everywhere", "accessible from its zone"])
def test_network_volume_fails_over_although_its_plugin_has_node_ids_in_its_topology(is_everywhere: bool) -> None:
    world = World("w1 w2")
    for name in ("w1", "w2"):
        topology = Topology({"zone": "a", "host": name})
        report_plugins(world, name, CsiPluginDescription(DRIVER, name, 0, topology, True, True, True))
    world.created_in = None if is_everywhere else Topology({"zone": "a"})
    world.make()
    world.create(database())
    world.run()
    (home,) = world.where()
    world.lose(home)
    world.pass_time(60)
    assert world.where() == ["w1" if home == "w2" else "w2"]


def test_replicas_of_a_new_volume_are_placed_in_one_topology() -> None:
    world = make_node_local_world(**SHARED)
    world.create(database(mode=Replicated(3)))
    world.run()
    assert len(world.where()) == 3 and len(set(world.where())) == 1 and len(world.store.tasks()) == 3


def test_global_tasks_outside_the_topology_stay_pending() -> None:
    world = make_node_local_world(**SHARED)
    world.create(database(mode=Global()))
    world.pass_time(60)
    (home,) = world.where()
    assert sorted(task.status.state for task in world.live("db")) == [*[TaskState.PENDING] * 2, TaskState.RUNNING]
    assert f"volume data is accessible only from node={home}.disk" in world.error()
    assert list_remaining_changes(world, [CsiVolumesPlanner()]) == []


def test_task_moves_if_its_volume_is_created_in_another_topology() -> None:
    world = World()
    world.add_node("w1", zone="a")
    world.make()
    world.created_in = Topology({"zone": "b"})
    world.create(database())
    world.pass_time(60)
    assert "volume data is accessible only from zone=b" in world.error()
    world.add_node("w2", zone="b")
    world.pass_time(60)
    assert world.where() == ["w2"] and world.attached == {"swarm-vdata": {"w2.disk"}}


# --- existing volumes ----------------------------------------------------------------------------------------------
@pytest.mark.parametrize("handle", ["theirs", ""], ids=["handle", "plugin without a controller"])
def test_existing_volume_keeps_its_options_and_topology(handle: str) -> None:
    world = World()
    for name, zone in (("w1", "a"), ("w2", "b")):
        world.add_node(name, zone=zone, attaches=bool(handle))
    world.attached["theirs"] = set()
    world.make(handle=handle, options={"server": "nas"}, required=(Topology({"zone": "b"}),))
    assert format_volume_status(world.store, world.volume()) == "ready for its first task"
    world.run()
    world.create(database())
    world.run()
    assert world.where() == ["w2"] and world.volume().context == {"server": "nas"}


def test_existing_volume_adopted_by_an_older_leader_gets_its_context() -> None:
    world = World("w1")
    world.make(handle="theirs", options={"server": "nas"})
    world.commit(Update(evolve(world.volume(), step=CsiVolumePhase.READY, handle="theirs")))
    world.run()
    assert world.volume().context == {"server": "nas"}


def test_existing_volume_is_not_deleted_after_its_plugin_gains_a_controller() -> None:
    world = World()
    world.add_node("w1", attaches=False)
    world.make()
    world.run()
    world.add_node("m1", parts="controller")
    world.commit(Update(evolve(world.volume(), step=CsiVolumePhase.DELETING)))
    world.pass_time(60)
    assert not world.calls and not world.store.volumes.of_drivers.all()


# --- restarts ------------------------------------------------------------------------------------------------------
def make_running_world(spec: ServiceSpec, nodes: str = "w1 w2") -> World:
    world = World(nodes)
    world.make()
    world.create(spec)
    world.run()
    world.calls.clear()
    return world


@pytest.mark.parametrize("spec", [database(), database(mode=Global())], ids=["replicated", "global"])
def test_restart_does_not_unmount_or_detach_the_volume(spec: ServiceSpec) -> None:
    world = make_running_world(spec, "w1")
    for _ in range(3):
        world.report(world.running("db")[0].id, TaskState.FAILED, error="crashed")
        # On a real leader, this planner may run before the orchestrator has created the replacement.
        assert list_remaining_changes(world, [CsiVolumesPlanner()]) == []
        world.pass_time(60)
    assert world.where() == ["w1"] and not world.calls and not world.releases


@pytest.mark.parametrize("change", ["drain", "constraint", "removal", "scale"])
def test_volume_is_detached_without_delay_if_no_task_returns(change: str) -> None:
    world = make_running_world(database())
    (home,) = world.where()
    if change == "drain":
        world.set_node(home, availability=Availability.DRAIN)
    elif change == "constraint":
        world.declare(pin_to_node(database(), "w1" if home == "w2" else "w2"))
    elif change == "removal":
        world.remove("db")
    else:
        world.declare(database(mode=Replicated(0)))
    world.pass_time(RESTART_HOLD_S / 5)
    assert f"{home}.disk" not in world.attached["swarm-vdata"]


def test_volume_of_a_task_that_is_never_replaced_is_detached() -> None:
    spec = database()
    world = make_running_world(evolve(spec, task=evolve(spec.task, restart=evolve(spec.task.restart, max_attempts=1))))
    for _ in range(2):
        world.report(world.running("db")[0].id, TaskState.FAILED, error="crashed")
        world.pass_time(RESTART_HOLD_S + 1)
    assert world.where() == [] and world.volume().claims == ()


# --- owners and subpaths -------------------------------------------------------------------------------------------
@pytest.mark.parametrize("mode", [Replicated(1), Global()], ids=["replicated", "global"])
def test_volume_with_an_owner_is_kept_from_older_nodes(mode: Replicated | Global) -> None:
    world = World("w1")
    (node,) = world.store.nodes()
    world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.CSI_DIRECTORIES - 1))))
    world.make(file_owner="472")
    world.create(database(mode=mode))
    world.run()
    assert "has an owner, which the version of swarm on w1 cannot set" in world.error()


def test_owners_and_subpaths_need_upgraded_managers() -> None:
    volume = CsiVolumeSpec("data", "disk", file_owner="472")
    container = ContainerSpec("app", mounts=(Mount("/d", "data", MountType.CLUSTER, subpath="a"),))
    versions = {
        compute_message_version(CreateCsiVolume(volume)),
        compute_transaction_version((Create(CsiVolume("1", volume)),)),
        compute_spec_version(ServiceSpec("db", TaskSpec(container))),
    }
    assert versions == {Feature.CSI_DIRECTORIES}


@pytest.mark.parametrize(
    ("handle", "owner", "subpath", "read_only", "expected"),
    [
        ("", "", "", False, True),
        ("", "472", "a", True, False),
        ("theirs", "", "", False, False),
        ("theirs", "472", "", False, True),
        ("theirs", "", "a", False, True),
        ("theirs", "", "./", False, False),
    ],
)
def test_root_of_an_existing_volume_keeps_its_owner(
    handle: str, owner: str, subpath: str, read_only: bool, expected: bool
) -> None:
    volume = CsiVolume("1", CsiVolumeSpec("data", "disk", handle=handle, file_owner=owner), handle=handle or "vol-1")
    assert may_initialize_mount(volume, Mount("/d", "data", MountType.CLUSTER, read_only, subpath=subpath)) is expected
