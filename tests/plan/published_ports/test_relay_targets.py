"""Tests where a node that has no packet rules of its own relays its clients."""

from __future__ import annotations

from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.states import PortProtocol
from swarm.plan.published_ports.elements import build_port_elements
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.relay_targets import compute_relay_targets

ME = NodeNumber(1)
HOSTS = {ME: "10.0.0.1", NodeNumber(2): "10.0.0.2", NodeNumber(3): "10.0.0.3"}


def test_clients_are_relayed_to_the_nodes_that_run_tasks() -> None:
    way = PortMapping(8080, 80)
    tasks = [Backend(id, ServiceId("s"), NodeNumber(node), "", (way,)) for id, node in (("a", 2), ("b", 2), ("c", 3))]
    content = build_port_elements(ME, (PortProtocol.TCP, 8080), tasks)
    assert compute_relay_targets(ME, HOSTS, content) == {("tcp", 8080): ["10.0.0.2:8080", "10.0.0.3:8080"]}
    assert compute_relay_targets(ME, {}, content) == {}, "their addresses are not known yet"
