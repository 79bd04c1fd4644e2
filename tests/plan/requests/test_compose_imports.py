"""Tests which nodes `swarm import compose` may use, and the commit of its copies."""

import pytest
from attrs import evolve

from swarm.model.access.privileges import Privilege
from swarm.model.changes import Update
from swarm.model.compose_projects import ComposeProject
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.states import Availability, NodeState, Role
from swarm.plan.requests.compose_imports import (
    add_node_details,
    commit_copy,
    grant_copy,
    is_copy_committed,
    require_searchable_node,
)
from tests.plan.volumes.marker_world import MarkerWorld, make_running_marker_world


def assert_refused(world, node, reason, code=ErrorCode.PRECONDITION):
    with pytest.raises(SwarmError) as refused:
        require_searchable_node(world.store, node)
    assert refused.value.code is code and reason in str(refused.value)


def test_older_worker_excludes_itself_but_older_manager_excludes_all_nodes():
    world = MarkerWorld()
    world.add_node("old", version=Feature.COMPOSE_IMPORTS - 1)
    assert_refused(world, "old", "older version")
    require_searchable_node(world.store, "w1")
    world.add_node("m1", version=Feature.COMPOSE_IMPORTS - 1, role=Role.MANAGER)
    assert_refused(world, "w1", "m1 must be upgraded")


def test_rehearsal_cannot_import():
    world = MarkerWorld()
    world.commit(Update(evolve(world.store.cluster, is_rehearsal=True)))
    assert_refused(world, "w1", "rehearsal")


def test_disconnected_node_is_refused_temporarily():
    world = MarkerWorld()
    world.set_node("w1", state=NodeState.DISCONNECTED)
    assert_refused(world, "w1", "not ready", ErrorCode.UNAVAILABLE)


@pytest.mark.parametrize("part", ["spec", "description"])
def test_node_that_refuses_binds_is_not_searched(part):
    world = MarkerWorld()
    node = world.store.node("w1")
    world.commit(Update(evolve(node, **{part: evolve(getattr(node, part), refuses=(Privilege.BINDS,))})))
    assert_refused(world, "w1", "refuses access to its files")


@pytest.mark.parametrize("availability", [Availability.ACTIVE, Availability.PAUSE, Availability.DRAIN])
def test_leader_overwrites_the_node_details_of_a_report(availability):
    world = MarkerWorld()
    world.set_node("w1", availability=availability)
    report = ComposeProject("shop", (), node_id="w2", hostname="w2", obstacle="stale")
    project = add_node_details(world.store, world.store.node("w1"), report)
    assert (project.node_id, project.hostname) == ("w1", "w1")
    assert bool(project.obstacle) == (availability is not Availability.ACTIVE)


def test_copy_is_committed_once_and_on_its_node():
    world = MarkerWorld()
    grant = grant_copy(world.store, "w2", "data", "copy1")
    assert not is_copy_committed(world.store, "data", "copy1")
    world.apply(commit_copy(world.store, "w2", grant, world.now, world.ids))
    assert world.homes() == ["w2"] and is_copy_committed(world.store, "data", "copy1")
    assert not is_copy_committed(world.store, "data", "copy2")
    assert commit_copy(world.store, "w2", grant, world.now, world.ids) == ()


def test_volume_must_be_unused_both_before_and_after_the_copy():
    world = make_running_marker_world()
    with pytest.raises(SwarmError, match="in use by db"):
        grant_copy(world.store, "w1", "data", "copy1")
    world.scale(0, "db")
    world.pass_time(30)
    grant = grant_copy(world.store, "w1", "data", "copy1")
    world.scale(1, "db")
    world.pass_time(30)
    with pytest.raises(SwarmError, match="in use by db"):
        commit_copy(world.store, "w1", grant, world.now, world.ids)
