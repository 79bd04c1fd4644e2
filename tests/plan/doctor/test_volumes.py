"""Tests the findings of `swarm doctor` about volumes and the tasks that wait for them."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.specs import Placement
from swarm.model.states import Availability, TaskState, VolumeMovePhase
from swarm.plan.conditions.task_volumes import VOLUME_WAIT_GRACE_S
from swarm.plan.doctor.facts import Finding
from swarm.plan.volumes.failover import apply_failover_report, apply_quarantine_report
from swarm.plan.volumes.migration import apply_copy_pass_report
from tests.plan.conditions.findings import list_findings
from tests.plan.volumes.csi import world as drivers
from tests.plan.volumes.replication_world import ReplicationWorld, make_replicating_world
from tests.plan.volumes.world import database
from tests.plan.world import World


def findings(world: World) -> list[Finding]:
    return list_findings(world, "volume")


def problems(world: World) -> list[str]:
    return [finding.text for finding in findings(world) if not finding.is_suggestion]


def world_with_database_on_w1() -> ReplicationWorld:
    world = ReplicationWorld("w1")
    world.create(database())
    world.run()
    assert findings(world) == []
    return world


@pytest.mark.parametrize(
    ("node", "volume", "source", "text"),
    [
        ({"driver": ""}, {}, "data", "no node has the driver disk"),
        ({}, {"availability": Availability.PAUSE}, "data", "volume data is paused"),
        ({}, {}, "other", "there is no volume other"),
        ({}, {}, "group:pg", "there is no volume in group pg"),
    ],
)
def test_volume_unavailable_on_every_node_is_reported(node: dict, volume: dict, source: str, text: str) -> None:
    world = drivers.World()
    world.add_node("w1", **node)
    world.make(**volume)
    assert findings(world) == [], "nobody needs it"
    world.create(drivers.database(source=source))
    world.run()
    (finding,) = findings(world)
    assert finding.text.startswith(f"db.1 is waiting: {text}")
    assert (finding.remedy, finding.is_suggestion) == ("swarm svc why db", False)


def test_unresponsive_csi_plugin_is_reported() -> None:
    """The node is still assigned the task, and its error repeats what the managers know about the volume."""
    world = drivers.World()
    world.add_node("w1", problem="it says UNAVAILABLE")
    world.make()
    world.create(drivers.database())
    world.run()
    world.report(world.live("db")[0].id, TaskState.PREPARING, error="volume data is made with its first task")
    assert problems(world) == [
        "volume data is not created yet: the controller plugin of driver disk on w1 is not working: it says UNAVAILABLE"
    ]


@pytest.mark.parametrize("call", ["CreateVolume", "ControllerPublishVolume", "ControllerUnpublishVolume"])
def test_csi_plugin_error_is_reported_immediately(call: str) -> None:
    world = drivers.World("w1")
    world.fault = lambda method: "refuse" if method.endswith(call) else ""
    world.make()
    world.create(drivers.database())
    world.run()
    if world.running("db"):
        world.scale(0, "db")
        world.run()
    (text,) = problems(world)
    assert "disk says RESOURCE_EXHAUSTED: no more" in text
    world.fault = drivers.no_fault
    world.pass_time(60)
    assert findings(world) == []


@pytest.mark.parametrize(("is_removed", "text"), [(False, "has been lost for"), (True, "left the cluster")])
def test_lost_or_removed_primary_node_is_reported(is_removed: bool, text: str) -> None:
    world = world_with_database_on_w1()
    world.add_node("w2")
    world.remove_node("w1") if is_removed else world.lose("w1")
    world.pass_time(10)
    lost, found = problems(world)
    assert lost == "volume data is on w1, which the cluster has lost"
    assert found.startswith(f"db.1 is waiting: volume data is on w1, which {text}")


def test_possibly_transient_wait_starts_as_a_suggestion() -> None:
    world = world_with_database_on_w1()
    world.set_node("w1", availability=Availability.DRAIN)
    world.run()
    assert [finding.is_suggestion for finding in findings(world)] == [True]
    world.pass_time(VOLUME_WAIT_GRACE_S)
    (text,) = problems(world)
    assert text.startswith("db.1 is waiting: volume data is on w1, which is drained")


def test_failed_volume_move_is_reported_but_slow_one_is_not() -> None:
    world = world_with_database_on_w1()
    world.add_node("w2")
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(600)
    volume = world.volume()
    assert volume.move is not None and findings(world) == []
    world.commit(
        Update(apply_copy_pass_report(volume, volume.move.ticket, VolumeMovePhase.COPYING, world.now, "no room"))
    )
    assert problems(world) == ["volume data cannot be moved to w2: no room"]
    world.finish()
    assert findings(world) == []


def test_replica_that_fails_or_has_no_node_is_reported() -> None:
    world = world_with_database_on_w1()
    world.rule("data", "unused")
    (text,) = problems(world)
    assert text.startswith("volume data is not being copied: no other node can keep a copy")
    world.add_node("w2")
    world.pass_time(1)
    assert world.keep() and findings(world) == []
    world.tell_copies(error="no room")
    assert problems(world) == ["volume data cannot be copied to w2: no room"]


def test_failed_failover_and_failed_quarantine_are_reported() -> None:
    world, home, other = make_replicating_world()
    world.keep()
    world.tell_copies()
    world.lose(home)
    world.fence(home)
    world.pass_time(60)
    recovery = world.volume().copies.recovery
    assert recovery is not None and problems(world) == []
    world.commit_all(apply_failover_report(world.store, recovery.moment, NodeId(other), world.now, "read-only"))
    assert problems(world) == [f"volume data is lost, and failover to its copy on {other} failed: read-only"]
    world.go_on()
    world.commit_all(apply_quarantine_report(world.store, "data", NodeId(home), "", "in use"))
    assert f"volume data has stale data on {home} that could not be set aside: in use" in problems(world)


def test_failed_unmount_is_reported() -> None:
    world = drivers.World("w1")
    world.make()
    world.create(drivers.database())
    world.run()
    volume = world.volume()
    world.commit(Update(evolve(volume, claims=(evolve(volume.claims[0], error="target is busy"),))))
    assert problems(world) == ["volume data is on w1: target is busy"]


@pytest.mark.parametrize("error", ["cannot pull offen/docker-volume-backup", "cannot pull postgres"])
def test_error_that_only_mentions_a_volume_is_no_wait_for_one(error: str) -> None:
    world = ReplicationWorld("w1")
    world.create(database())
    world.settle()
    world.report(world.live("db")[0].id, TaskState.PREPARING, error=error)
    assert [(it.check, it.is_suggestion) for it in list_findings(world, "volume", "service")] == [("service", False)]


def test_unmet_constraint_is_no_wait_for_a_volume() -> None:
    world, spec = ReplicationWorld("w1"), database()
    world.create(evolve(spec, task=evolve(spec.task, placement=Placement(constraints=("node.labels.volume==ssd",)))))
    world.run()
    assert [it.check for it in list_findings(world, "volume", "service")] == ["service"]
