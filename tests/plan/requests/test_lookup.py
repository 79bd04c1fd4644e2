"""Tests the lookup of objects by the ID, name or prefix that an operator typed."""

from __future__ import annotations

import pytest

from swarm.model.changes import Create
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.specs import (
    NodeDescription,
)
from swarm.model.states import TaskState
from swarm.plan.requests.lookup import find_node, find_service, find_task
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import World, web


@pytest.fixture
def world() -> World:
    return World()


def test_lookup_by_id_name_or_prefix_lists_candidates_if_ambiguous(world: World) -> None:
    first, second = world.service(web()), world.service(web(name="db"))
    assert find_service(world.store, first).spec.name == "web"
    assert find_service(world.store, "db").id == second
    with pytest.raises(SwarmError) as error:
        find_service(world.store, "id0")
    assert error.value.code is ErrorCode.INVALID and first in error.value.text and second in error.value.text
    for unknown in ("x", "", "webb"):
        with pytest.raises(SwarmError) as error:
            find_service(world.store, unknown)
        assert error.value.code is ErrorCode.NOT_FOUND


def test_nodes_with_the_same_hostname_are_distinguished_by_id(world: World) -> None:
    a, b = world.node("twin"), NodeId("other" + "0" * 20)
    world.apply((Create(Node(b, description=NodeDescription(hostname="twin"))),))
    with pytest.raises(SwarmError) as error:
        find_node(world.store, "twin")
    assert error.value.code is ErrorCode.INVALID
    assert find_node(world.store, a).id == a
    assert find_node(world.store, "oth").id == b


def test_hostname_that_matches_another_nodes_id_is_ambiguous(world: World) -> None:
    """Otherwise an operator could accidentally promote an impersonating node to manager."""
    shown = "5ce1d90k7x2m"
    honest = Node(NodeId(shown + "0" * 13), description=NodeDescription(hostname="db"))
    liar = Node(NodeId("1" * 25), description=NodeDescription(hostname=shown))
    world.apply((Create(honest), Create(liar)))
    with pytest.raises(SwarmError) as error:
        find_node(world.store, shown)
    assert error.value.code is ErrorCode.INVALID and honest.id in error.value.text and liar.id in error.value.text
    assert find_node(world.store, honest.id).id == find_node(world.store, shown + "0").id == honest.id


def test_task_lookup_by_service_and_slot_prefers_the_live_task(world: World) -> None:
    id = world.service(web())
    old = world.task(id, 1, desired=TaskState.SHUTDOWN)
    new = world.task(id, 1)
    assert find_task(world.store, "web.1").id == new
    assert find_task(world.store, f"web.1.{old}").id == old
    with pytest.raises(SwarmError):
        find_task(world.store, "web.2")
