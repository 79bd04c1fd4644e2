"""Tests for volume replicas: when they are created, on which nodes, and which ones are valid."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import Availability, NodeState
from swarm.plan.volumes.replication import REPLICA_NODE_GRACE_S, find_replication_error
from swarm.plan.volumes.replication_planner import ReplicationPlanner
from tests.plan.volumes.replication_world import ReplicationWorld, make_replicating_world
from tests.plan.volumes.world import database
from tests.plan.world import list_remaining_changes


def test_volume_is_replicated_immediately_and_then_at_its_interval() -> None:
    world, home, other = make_replicating_world()
    round = world.volume().copies.round
    assert round is not None and (round.source, round.target, round.base) == (home, other, "")
    assert world.keep()
    world.pass_time(2)
    world.tell_copies()
    assert world.copies() == [(other, 2.0)] and world.volume().copies.round is None
    assert list_remaining_changes(world, [ReplicationPlanner()]) == []
    world.pass_time(290)
    assert not world.keep(), "it is not due yet"
    world.pass_time(10)
    again = world.volume().copies.round
    assert again is not None and again.base == round.ticket != again.ticket, "only what has changed is sent"
    assert world.where() == [home], "the service runs on"


def test_late_or_duplicate_report_changes_nothing() -> None:
    world, _, other = make_replicating_world()
    world.keep()
    world.tell_copies(keep=True)
    world.new_leader()
    world.pass_time(400)
    assert world.volume().copies.round is not None
    world.tell_copies()
    assert world.copies() == [(other, 400.0)] and world.volume().copies.round is not None


def test_error_is_kept_until_the_replica_is_complete() -> None:
    world, _, other = make_replicating_world()
    world.keep()
    world.tell_copies(keep=True, error="no space left on device")
    assert find_replication_error(world.store, world.volume()) == "no space left on device" and world.copies() == []
    world.tell_copies()
    assert find_replication_error(world.store, world.volume()) == "" and world.copies() == [(other, 0.0)]


def test_all_volumes_of_a_service_are_replicated_together() -> None:
    world = ReplicationWorld("w1 w2 w3")
    spec = database()
    container = spec.task.runtime
    assert isinstance(container, ContainerSpec)
    mounts = (*container.mounts, Mount("/log", "log"))
    world.create(evolve(spec, task=evolve(spec.task, runtime=evolve(container, mounts=mounts))))
    world.create(database("dump", "log"))
    world.create(database("else", "other"))
    world.run()
    world.rule("log")
    world.pass_time(1)
    assert world.volume().copies.round == world.volume("log").copies.round is not None
    assert world.volume("other").copies.round is None
    world.keep()
    world.tell_copies()
    assert world.volume().copies.kept == world.volume("log").copies.kept != ()
    assert list_remaining_changes(world, [ReplicationPlanner()]) == []


@pytest.mark.parametrize("what", ["source", "target", "rule", "move"])
def test_round_that_cannot_complete_is_canceled(what: str) -> None:
    world, home, other = make_replicating_world("w1 w2 w3")
    round = world.volume().copies.round
    assert round is not None
    if what == "rule":
        world.rule(count=0)
    elif what == "move":
        world.move("data", other)
    else:
        world.set_node(home if what == "source" else round.target, state=NodeState.DOWN)
    world.pass_time(1)
    after = world.volume().copies.round
    assert after is None or after.target not in (round.target, home), "another node gets it"
    world.made.clear()
    world.tell_copies()
    assert world.copies() == []


def test_replica_on_a_down_node_is_replaced_only_after_a_grace_period() -> None:
    world, home, _ = make_replicating_world("w1 w2 w3")
    world.keep()
    world.tell_copies()
    ((first, _),) = world.copies()
    world.set_node(first, state=NodeState.DOWN)
    world.pass_time(300 + REPLICA_NODE_GRACE_S - 1)
    assert not world.keep(), "it has most of the data, and may come back"
    world.pass_time(2)
    assert world.keep()
    world.tell_copies()
    ((second, _),) = world.copies()
    assert {home, first, second} == {"w1", "w2", "w3"}


def test_two_replicas_are_refreshed_one_at_a_time() -> None:
    world, home, _ = make_replicating_world("w1 w2 w3", count=2)
    for _ in range(2):
        assert world.keep()
        world.tell_copies()
        world.pass_time(10)
    assert sorted([home, *(name for name, _ in world.copies())]) == ["w1", "w2", "w3"]
    world.pass_time(295)
    assert world.keep()
    world.tell_copies()
    assert sorted(age for _, age in world.copies()) == [0.0, 305.0]


def test_replica_goes_to_a_node_that_can_run_the_service() -> None:
    world = ReplicationWorld("w1")
    world.add_node("old", version=Feature.VOLUME_AFFINITY - 1)
    world.create(database())
    world.run()
    world.rule()
    world.pass_time(1)
    assert "no other node can keep a copy" in find_replication_error(world.store, world.volume())
    for name in ("paused", "drained", "w4"):
        world.add_node(name)
    world.set_node("paused", availability=Availability.PAUSE)
    world.set_node("drained", availability=Availability.DRAIN)
    world.rule(count=0)
    world.rule()
    world.pass_time(1)
    round = world.volume().copies.round
    assert round is not None and round.target == "w4"


def test_reason_is_reported_when_a_volume_cannot_be_replicated() -> None:
    world = ReplicationWorld("w1 w2")
    world.rule()
    assert find_replication_error(world.store, world.volume()) == "volume data has no data yet"
    world.create(database())
    world.split_protected_volume()
    assert find_replication_error(world.store, world.volume()) == "volume data has separate data on 2 nodes"
    world.rule(count=0)
    assert find_replication_error(world.store, world.volume()) == ""


def test_volumes_of_one_service_on_different_nodes_cannot_be_replicated() -> None:
    world, home, other = make_replicating_world()
    world.keep()
    world.tell_copies()
    spec = database()
    container = spec.task.runtime
    assert isinstance(container, ContainerSpec)
    world.create(database("log", "log"))
    world.run()
    log = world.volume("log")
    world.commit_all([_make_primary_update(log, other)])
    world.declare(
        evolve(
            spec, task=evolve(spec.task, runtime=evolve(container, mounts=(*container.mounts, Mount("/log", "log"))))
        )
    )
    assert f"data on {home}, log on {other}" in find_replication_error(world.store, world.volume())
    world.set_node(home, state=NodeState.DOWN)
    world.commit_all([_make_primary_update(world.volume("log"), home)])
    assert f"node {home} cannot give it" in find_replication_error(world.store, world.volume())


def _make_primary_update(volume: Volume, node: str) -> Update:
    return Update(evolve(volume, homes=(VolumePrimary(NodeId(node), node),)))
