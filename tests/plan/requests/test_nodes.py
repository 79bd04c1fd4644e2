"""Tests what node requests change, using a real store and no actors."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import Instant, Version
from swarm.model.objects import NodeStatus
from swarm.model.specs import (
    NodeSpec,
)
from swarm.model.states import Availability, NodeState, Role, TaskState
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.requests import lookup
from swarm.plan.requests import nodes as node_requests
from swarm.plan.requests.lookup import find_node, find_task
from swarm.plan.requests.transactions import find_commit_error
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import NOW, World, web


@pytest.fixture
def world() -> World:
    return World()


def test_removing_a_ready_node_needs_force_and_a_manager_must_also_be_down(world: World) -> None:
    ready = world.node("r", status=NodeStatus(NodeState.READY))
    manager, spec = NodeSpec(desired_role=Role.MANAGER), NodeStatus(NodeState.DOWN)
    live = world.node("m", role=Role.MANAGER, spec=manager, status=NodeStatus(NodeState.READY))
    lost = world.node("l", role=Role.MANAGER, spec=manager, status=spec)
    for node, force, member, words in (
        (ready, False, False, "is ready"),
        (live, True, True, "is a manager"),
        (lost, False, True, "is a manager"),
    ):
        with pytest.raises(SwarmError) as error:
            node_requests.remove_node(world.store, node, force, NOW, is_raft_member=member)
        assert error.value.code is ErrorCode.PRECONDITION and words in error.value.text
        assert ("was just lost" in str(error.value.details)) is (node == live), "how to go on when it was lost just now"
    for node, force, member in ((ready, True, False), (lost, True, True)):
        _, group = node_requests.remove_node(world.store, node, force, NOW, is_raft_member=member)
        world.apply(group)
        assert world.store.node(node) is None


def test_last_desired_manager_cannot_be_demoted(world: World) -> None:
    only = world.node("m", role=Role.MANAGER, spec=NodeSpec(desired_role=Role.MANAGER))
    world.node("w")
    version = world.store.node(only).version
    with pytest.raises(SwarmError, match="only manager"):
        node_requests.update_node(world.store, only, version, NodeSpec())
    other = world.node("n", spec=NodeSpec(desired_role=Role.MANAGER))
    assert node_requests.update_node(world.store, only, version, NodeSpec())
    assert node_requests.update_node(world.store, other, world.store.node(other).version, NodeSpec())


def test_stop_stuck_setting_applies_only_to_the_current_drain(world: World) -> None:
    """The node may be reactivated by a Docker API client, which does not know about this setting."""
    id = world.node("w")
    for availability, stops in ((Availability.DRAIN, True), (Availability.ACTIVE, False), (Availability.PAUSE, False)):
        spec = NodeSpec(availability=availability, stops_stuck=True)
        world.apply(node_requests.update_node(world.store, id, world.store.node(id).version, spec))
        assert world.store.node(id).spec.stops_stuck is stops


def test_concurrent_demotion_of_two_managers_leaves_one(world: World) -> None:
    """Each request sees the other node as the remaining manager."""
    spec = NodeSpec(desired_role=Role.MANAGER)
    first, second = world.node("a", spec=spec), world.node("b", spec=spec)
    groups = [
        node_requests.update_node(world.store, id, world.store.node(id).version, NodeSpec()) for id in (first, second)
    ]
    results, _ = world.store.apply(groups, Version(world.store.version + 1))
    assert find_commit_error(results[:1]) is None
    refusal = find_commit_error(results)
    assert refusal is not None and refusal.code is ErrorCode.OUT_OF_DATE
    assert [node.id for node in world.store.nodes() if node.spec.desired_role is Role.MANAGER] == [second]


def test_removed_node_is_denylisted_and_its_tasks_are_orphaned(world: World) -> None:
    id = world.service(web())
    node = world.node("down", status=NodeStatus(NodeState.DOWN), certificate_expires_at=Instant(5000.0))
    task = world.task(id, 1, node_id=node)
    world.status(task, TaskState.RUNNING)
    _, group = node_requests.remove_node(world.store, "down", False, Instant(1_000_000.0), is_raft_member=False)
    world.apply(group)
    orphan = find_task(world.store, task)
    assert orphan.status.state is TaskState.ORPHANED and "down" in orphan.status.error
    cluster = lookup.require_cluster(world.store)
    assert cluster.removed_nodes == {node: 5000.0, "without-expiry": 0.0}


def test_removed_node_is_denylisted_until_a_week_after_its_certificate_expires(world: World) -> None:
    """The extra week allows for clock skew. Expired entries are pruned when the next node is removed."""
    week = 7 * 86400.0
    first = world.node("first", certificate_expires_at=Instant(5000.0))
    names = [world.node(name, certificate_expires_at=Instant(9e9)) for name in ("second", "third")]
    for name, now in (("first", 1000.0), ("second", 5000.0 + week), ("third", 5001.0 + week)):
        _, group = node_requests.remove_node(world.store, name, False, Instant(now), is_raft_member=False)
        world.apply(group)
        assert (first in lookup.require_cluster(world.store).removed_nodes) is (name != "third")
    assert lookup.require_cluster(world.store).removed_nodes.keys() >= set(names)


def test_node_update_with_a_stale_version_is_rejected(world: World) -> None:
    id = world.node("a")
    node = find_node(world.store, "a")
    drained = evolve(node.spec, availability=Availability.DRAIN)
    world.apply(node_requests.update_node(world.store, id, node.version, drained))
    assert find_node(world.store, "a").spec.availability is Availability.DRAIN
    with pytest.raises(SwarmError) as error:
        node_requests.update_node(world.store, id, node.version, drained)
    assert error.value.code is ErrorCode.OUT_OF_DATE


@pytest.mark.parametrize(("state", "hint"), [(NodeState.READY, "drain"), (NodeState.DISCONNECTED, "try again")])
def test_only_a_down_node_can_be_fenced(world: World, state: NodeState, hint: str) -> None:
    id = world.node("w1", status=NodeStatus(state, since=NOW))
    with pytest.raises(SwarmError, match="can be fenced") as error:
        node_requests.fence_node(world.store, "w1", NOW)
    assert hint in error.value.details["hint"]
    node = world.store.node(id)
    assert node is not None
    world.apply((Update(evolve(node, status=NodeStatus(NodeState.DOWN, since=NOW))),))
    _, group = node_requests.fence_node(world.store, "w1", NOW)
    world.apply(group)
    after = world.store.node(id)
    assert after is not None and is_fenced(after)
