"""Nodes as programs see them."""

from __future__ import annotations

import pytest

from swarm.docker_api.node_json import node_json
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node, NodeStatus


@pytest.mark.parametrize(
    ("manager", "seen", "shown"),
    [
        (ManagerStatus(RaftId(1), "10.0.0.1:4242"), "", "10.0.0.1"),  # no connection shows a leader its own address
        (None, "10.0.0.2", "10.0.0.2"),
    ],
)
def test_a_node_has_an_address_for_programs_that_connect_to_it(
    manager: ManagerStatus | None, seen: str, shown: str
) -> None:
    node = Node(NodeId("n"), status=NodeStatus(address=seen), manager=manager)
    assert node_json(node, {}, leader=False, reachable=None)["Status"]["Addr"] == shown
