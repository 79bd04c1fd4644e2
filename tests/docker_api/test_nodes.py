"""Tests how nodes are shown to Docker API clients."""

from __future__ import annotations

import pytest

from swarm.docker_api.node_json import render_node
from swarm.model.ids import NodeId, RaftId
from swarm.model.objects import ManagerStatus, Node, NodeStatus


@pytest.mark.parametrize(
    ("manager", "seen", "shown"),
    [
        # the leader has no connection to learn its own address from
        (ManagerStatus(RaftId(1), "10.0.0.1:4242"), "", "10.0.0.1"),
        (None, "10.0.0.2", "10.0.0.2"),
    ],
)
def test_node_status_has_an_address_for_leader_and_worker(manager: ManagerStatus | None, seen: str, shown: str) -> None:
    node = Node(NodeId("n"), status=NodeStatus(address=seen), manager=manager)
    assert render_node(node, {}, is_leader=False, is_reachable=None)["Status"]["Addr"] == shown
