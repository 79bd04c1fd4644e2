"""Where a node without rules of its own passes its clients on to."""

from __future__ import annotations

from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.published_ports.elements import content_of_port
from swarm.plan.published_ports.entries import Backend, PortMapping
from swarm.plan.published_ports.relay_targets import relayed

ME = NodeNumber(1)
HOSTS = {ME: "10.0.0.1", NodeNumber(2): "10.0.0.2", NodeNumber(3): "10.0.0.3"}


def test_clients_are_passed_on_to_the_nodes_that_run_tasks() -> None:
    way = PortMapping(8080, 80)
    tasks = [Backend(id, ServiceId("s"), NodeNumber(node), "", (way,)) for id, node in (("a", 2), ("b", 2), ("c", 3))]
    content = content_of_port(ME, (Protocol.TCP, 8080), tasks)
    assert relayed(ME, HOSTS, content) == {("tcp", 8080): ["10.0.0.2:8080", "10.0.0.3:8080"]}
    assert relayed(ME, {}, content) == {}, "their addresses are not known yet"
