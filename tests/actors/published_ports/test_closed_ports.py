"""Tests that the `mesh` actor reports the local tasks that do not listen at the port of a route."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio
from attrs import define, evolve, field

from swarm.actors.published_ports.closed_ports import REPORT_DELAY_S, RETRY_S_MAX, ClosedPortReport
from swarm.actors.published_ports.mesh import Mesh
from swarm.actors.published_ports.messages import PortsAssigned
from swarm.actors.tunnel.messages import Underlay
from swarm.model.addresses.published_ports import HIDDEN_FIRST
from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortMapping, PortPublisher
from swarm.runtime import Ref, open_scope
from swarm.testing.doubles.data_plane import MemoryDataPlane
from tests.actors.agent.world import Highest

NODES = (NetworkPeer(NodeId("n1"), "10.0.0.1", NodeNumber(1)), NetworkPeer(NodeId("n2"), "10.0.0.2", NodeNumber(2)))
HIDDEN, PUBLISHED = (PortMapping(HIDDEN_FIRST, 8000),), (PortMapping(HIDDEN_FIRST + 1, 80),)
LOCAL = Backend("a", ServiceId("s"), NodeNumber(1), "172.17.0.2", PUBLISHED, HIDDEN)
REMOTE = evolve(LOCAL, id="b", node=NodeNumber(2))


@define
class Node:
    plane: MemoryDataPlane = field(factory=MemoryDataPlane)
    reports: list[tuple[tuple[str, int], ...]] = field(factory=list)
    """The list of closed ports, recorded each time the actor notifies the managers."""
    mesh: Ref = field(init=False)


@asynccontextmanager
async def start_node_with_deaf_tasks() -> AsyncIterator[Node]:
    node, report = Node(), ClosedPortReport()
    node.plane.silent.add(LOCAL.address)

    async def resolve(host: str) -> str:
        await trio.lowlevel.checkpoint()
        return host

    def notify() -> None:
        node.reports.append(report.list_ports())

    async with open_scope("agent") as scope:
        node.mesh = await scope.start(
            "mesh", lambda: Mesh(NODES[0].id, node.plane, resolve, MeshTable(), Highest(), Underlay(), notify, report)
        )
        await node.mesh.tell(
            PortsAssigned(
                MeshChange(True, NODES, (PortPublisher("s", "web", PUBLISHED, hidden=HIDDEN),), (LOCAL, REMOTE))
            )
        )
        yield node


async def test_closed_port_is_reported_once_and_cleared_when_the_task_listens(autojump_clock: Any) -> None:
    async with start_node_with_deaf_tasks() as node:
        await trio.sleep(REPORT_DELAY_S + 0.1)
        assert node.reports == [(("a", 8000),)]
        await trio.sleep(60)
        node.plane.silent.clear()
        await trio.sleep(RETRY_S_MAX + 0.1)
        assert node.reports == [(("a", 8000),), ()]


async def test_closed_port_is_cleared_when_the_task_is_removed(autojump_clock: Any) -> None:
    async with start_node_with_deaf_tasks() as node:
        await trio.sleep(5)
        await node.mesh.tell(PortsAssigned(MeshChange(gone=("a",))))
        await trio.sleep(60)
        assert node.reports == [(("a", 8000),), ()]


async def test_task_that_listens_promptly_is_neither_reported_nor_probed_again(autojump_clock: Any) -> None:
    async with start_node_with_deaf_tasks() as node:
        await trio.sleep(REPORT_DELAY_S - 0.1)
        node.plane.silent.clear()
        await trio.sleep(1)
        node.plane.silent.add(LOCAL.address)
        await node.mesh.tell(PortsAssigned(MeshChange(gone=("b",))))
        await trio.sleep(60)
        assert node.reports == []
