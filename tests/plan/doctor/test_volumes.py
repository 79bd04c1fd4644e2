"""What `swarm doctor` says of volumes, and of tasks that wait for them."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.states import Availability, MoveStep, TaskState
from swarm.plan.doctor.facts import Finding
from swarm.plan.doctor.volume_findings import WAIT_S, volume_findings, wait_findings
from swarm.plan.volumes.failover import apply_failover_report, set_aside
from swarm.plan.volumes.migration import apply_pass_report
from tests.plan.volumes.csi import world as drivers
from tests.plan.volumes.replication_world import CopyingWorld, copying
from tests.plan.volumes.world import database
from tests.plan.world import World


def findings(world: World) -> list[Finding]:
    view = world.store
    own = {
        one.id: volume_findings(view, one, world.now) for one in (*view.volumes.all(), *view.volumes.of_drivers.all())
    }
    troubled = {name for name, found in own.items() if found}
    waits = [wait_findings(view, service, troubled, world.now) for service in view.services()]
    return [finding for found in (*own.values(), *waits) for finding in found]


def problems(world: World) -> list[str]:
    return [finding.text for finding in findings(world) if not finding.is_suggestion]


def on_w1() -> CopyingWorld:
    world = CopyingWorld("w1")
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
def test_a_volume_that_no_node_can_have(node: dict, volume: dict, source: str, text: str) -> None:
    world = drivers.World()
    world.add_node("w1", **node)
    world.make(**volume)
    assert findings(world) == [], "nobody needs it"
    world.create(drivers.database(source=source))
    world.run()
    (finding,) = findings(world)
    assert finding.text.startswith(f"db.1 waits: {text}")
    assert (finding.remedy, finding.is_suggestion) == ("swarm svc why db", False)


def test_a_driver_that_answers_no_longer() -> None:
    """Its node still gets the task, and says what the managers know of the volume."""
    world = drivers.World()
    world.add_node("w1", problem="it says UNAVAILABLE")
    world.make()
    world.create(drivers.database())
    world.run()
    world.report(world.live("db")[0].id, TaskState.PREPARING, error="volume data is made with its first task")
    assert problems(world) == [
        "db.1 waits: volume data is made with its first task; driver disk on w1: it says UNAVAILABLE"
    ]


@pytest.mark.parametrize("call", ["CreateVolume", "ControllerPublishVolume", "ControllerUnpublishVolume"])
def test_a_driver_that_refuses_is_named_at_once(call: str) -> None:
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
def test_a_home_that_is_gone(is_removed: bool, text: str) -> None:
    world = on_w1()
    world.add_node("w2")
    world.remove_node("w1") if is_removed else world.lose("w1")
    world.pass_time(10)
    (found,) = problems(world)
    assert found.startswith(f"db.1 waits: volume data is on w1, which {text}")


def test_a_wait_that_may_pass_is_a_suggestion_at_first() -> None:
    world = on_w1()
    world.set_node("w1", availability=Availability.DRAIN)
    world.run()
    assert [finding.is_suggestion for finding in findings(world)] == [True]
    world.pass_time(WAIT_S)
    (text,) = problems(world)
    assert text.startswith("db.1 waits: volume data is on w1, which is drained")


def test_a_move_may_take_long_but_not_fail() -> None:
    world = on_w1()
    world.add_node("w2")
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(600)
    volume = world.volume()
    assert volume.move is not None and findings(world) == []
    world.commit(Update(apply_pass_report(volume, volume.move.ticket, MoveStep.COPYING, world.now, "no room")))
    assert problems(world) == ["volume data does not move to w2: no room"]
    world.finish()
    assert findings(world) == []


def test_a_copy_that_fails_or_has_no_node() -> None:
    world = on_w1()
    world.rule("data", "unused")
    (text,) = problems(world)
    assert text.startswith("volume data is not copied: no other node can keep a copy")
    world.add_node("w2")
    world.pass_time(1)
    assert world.keep() and findings(world) == []
    world.tell_copies(error="no room")
    assert problems(world) == ["volume data is not copied to w2: no room"]


def test_a_copy_that_cannot_be_used_and_data_that_are_not_set_aside() -> None:
    world, home, other = copying()
    world.keep()
    world.tell_copies()
    world.lose(home)
    world.fence(home)
    world.pass_time(60)
    recovery = world.volume().copies.recovery
    assert recovery is not None and findings(world) == []
    world.commit_all(apply_failover_report(world.store, recovery.moment, NodeId(other), world.now, "read-only"))
    assert problems(world) == [f"volume data is lost, and its copy on {other} does not take its place: read-only"]
    world.go_on()
    world.commit_all(set_aside(world.store, "data", NodeId(home), "", "in use"))
    assert f"volume data has older data on {home}, which are not set aside: in use" in problems(world)


def test_a_node_that_does_not_unmount() -> None:
    world = drivers.World("w1")
    world.make()
    world.create(drivers.database())
    world.run()
    volume = world.volume()
    world.commit(Update(evolve(volume, claims=(evolve(volume.claims[0], error="target is busy"),))))
    assert problems(world) == ["volume data is on w1: target is busy"]
