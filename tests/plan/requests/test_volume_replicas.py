"""Tests operator requests that configure volume replication."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.volumes.node_requests import build_requests_by_node
from swarm.model.changes import Update
from swarm.model.objects import Volume, VolumeMove
from swarm.model.states import NodeState
from swarm.model.volumes.replicas import (
    FailoverPolicy,
    LostVolumeData,
    ReplicationPolicy,
    ReplicationRound,
    ReplicationState,
    VolumeFailover,
)
from swarm.plan.requests.nodes import remove_node
from swarm.plan.requests.volumes import list_volume_views, set_replication_rule
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volumes import SetVolumeReplication
from tests.plan.requests.test_volumes import _id, _set, world_with_movable_volume
from tests.plan.requests.world import NOW, World


def request_replication(world: World, name: str = "pgdata", **wanted: Any) -> Volume:
    world.apply(set_replication_rule(world.store, SetVolumeReplication(name, **wanted), NOW))
    found = world.store.volumes.get_by_name(name)
    assert found is not None
    return found


def test_unspecified_settings_are_kept() -> None:
    world = world_with_movable_volume()
    assert request_replication(world, count=1).copies.rule == ReplicationPolicy(1, 300)
    assert request_replication(world, every_s=60).copies.rule == ReplicationPolicy(1, 60)
    assert request_replication(world, count=2).copies.rule == ReplicationPolicy(2, 60)
    assert set_replication_rule(world.store, SetVolumeReplication("pgdata", 2), NOW) == ()
    assert request_replication(world, count=0).copies.rule == ReplicationPolicy()


def test_replication_can_be_configured_before_the_volume_exists() -> None:
    world = world_with_movable_volume()
    with pytest.raises(SwarmError, match="there is no volume 'new'"):
        request_replication(world, "new", count=1)
    made = request_replication(world, "new", count=1, may_create=True)
    assert made.homes == () and made.copies.rule.count == 1
    assert [view.trouble for view in list_volume_views(world.store)] == ["", "volume new has no data yet"]


@pytest.mark.parametrize(
    ("wanted", "words"),
    [
        ({"count": 4}, "0 to 3 copies, not 4"),
        ({"count": -1}, "0 to 3 copies"),
        ({"count": 1, "every_s": 1.0}, "too often"),
        ({"count": 1, "every_s": float("nan")}, "too often"),
        ({"every_s": 60.0}, "has no copies, and this setting"),
        ({"count": 0, "on_loss": FailoverPolicy.COPY}, "has no copies, and this setting"),
        ({"name": "a/b", "count": 1, "may_create": True}, "a/b"),
    ],
)
def test_invalid_replication_settings_are_rejected(wanted: dict[str, Any], words: str) -> None:
    with pytest.raises(SwarmError, match=words):
        request_replication(world_with_movable_volume(), **wanted)


def test_automatic_failover_requires_an_at_most_one_service() -> None:
    with pytest.raises(SwarmError, match="service web would keep running") as refused:
        request_replication(world_with_movable_volume(), count=1, on_loss=FailoverPolicy.COPY)
    assert refused.value.code is ErrorCode.PRECONDITION and "--at-most-one" in refused.value.details["hint"]


def test_source_and_target_nodes_both_receive_the_replication_request() -> None:
    world = world_with_movable_volume()
    here, there = _id(world, "w1"), _id(world, "w2")
    volume = request_replication(world, count=1)
    round = ReplicationRound(here, there, "ticket", "before")
    world.apply((Update(evolve(volume, copies=evolve(volume.copies, round=round))),))
    (task,) = build_requests_by_node(world.store)[here].copies
    assert (task.volumes, task.target, task.base, task.source) == (("pgdata",), there, "before", "")
    assert there not in build_requests_by_node(world.store), "others cannot connect to w1 yet"
    node = world.store.node(here)
    assert node is not None
    status, description = evolve(node.status, address="10.0.0.1"), evolve(node.description, images_port=4243)
    world.apply((Update(evolve(node, status=status, description=description)),))
    assert build_requests_by_node(world.store)[there].copies == (evolve(task, source="10.0.0.1:4243"),)


def test_removing_node_with_the_only_data_of_a_used_volume_requires_force() -> None:
    world = world_with_movable_volume()
    _set(world, "w1", NodeState.DOWN)
    with pytest.raises(SwarmError, match="node w1 has the only copy of volume pgdata") as refused:
        remove_node(world.store, "w1", False, NOW, is_raft_member=False)
    assert "--force" in refused.value.details["hint"]
    _, group = remove_node(world.store, "w1", True, NOW, is_raft_member=False)
    world.apply(group)
    volume = world.store.volumes.get_by_name("pgdata")
    assert volume is not None and volume.homes[0].is_given_up


def test_nodes_receive_failover_and_quarantine_requests_after_a_loss() -> None:
    world = world_with_movable_volume()
    here, there = _id(world, "w1"), _id(world, "w2")
    volume = request_replication(world, count=1)
    lost, recovery = LostVolumeData(here, "w1", "pgdata.lost-2026-12-24"), VolumeFailover(there, "m", NOW)
    moves = VolumeMove(there, here, "ticket")
    world.apply((Update(evolve(volume, move=moves, copies=ReplicationState(lost=(lost,), recovery=recovery))),))
    tasks = build_requests_by_node(world.store)
    assert [(use.volumes, use.moment) for use in tasks[there].uses] == [(("pgdata",), "m")]
    assert [aside.name for aside in tasks[here].asides] == ["pgdata.lost-2026-12-24"]
    assert not tasks[here].tasks, "nothing comes to w1 before it has kept what it has"
