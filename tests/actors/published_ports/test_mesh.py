"""A node's packet tables converge on the managers' state in few steps, despite failures."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import define, evolve, field

from swarm.actors.published_ports.exclusions import READINESS_TIMEOUT_S, PortReservations
from swarm.actors.published_ports.mesh import (
    CHECK_INTERVAL_S,
    HIDDEN_PORT_PROBE_INTERVAL_S,
    NO_BACKEND_GRACE_S,
    PERSISTENT_FAILURE_THRESHOLD,
    RETRY_S,
    RETRY_S_MAX,
    SUPPORT_PROBE_INTERVAL_S,
    UPDATE_INTERVAL_MIN_S,
    Mesh,
)
from swarm.actors.published_ports.messages import (
    HiddenPortStatus,
    LeaveMesh,
    PortsAssigned,
    SetNftElements,
    WaitForMeshSync,
)
from swarm.actors.tunnel.messages import Underlay
from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import PortProtocol
from swarm.plan.networks.lost_peers import TcpConnection
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import NftMap, NftMapContent
from swarm.plan.published_ports.entries import (
    Backend,
    MeshChange,
    MeshTable,
    PortMapping,
    PortPublisher,
    StoppingBackend,
)
from swarm.plan.published_ports.stale_flows import FlowTarget
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import MeshOwnedByOtherNode, MeshTopology
from swarm.runtime import Ref, SwarmError, open_scope
from swarm.testing.doubles.data_plane import MemoryDataPlane
from tests.actors.agent.world import Highest

ME = NodeId("n1")
NODES = (NetworkPeer(ME, "10.0.0.1", NodeNumber(1)), NetworkPeer(NodeId("n2"), "second", NodeNumber(2)))
NEIGHBOUR = NetworkPeer(NodeId("n3"), "10.0.0.1", NodeNumber(3))
"""A node on the same host as `ME`."""
WAYS = (PortMapping(8080, 80),)
SERVICE = PortPublisher("s", "web", WAYS)
OWN, OTHER = (
    Backend("a", ServiceId("s"), NodeNumber(1), "172.17.0.2", WAYS),
    Backend("b", ServiceId("s"), NodeNumber(2), "", WAYS),
)
MOMENT_S = 1e-6


@define
class Node:
    plane: MemoryDataPlane = field(factory=MemoryDataPlane)
    table: MeshTable = field(factory=MeshTable)
    underlay: Underlay = field(factory=Underlay)
    ref: Ref = field(init=False)
    describe: Callable[[], None] = lambda: None
    hidden: HiddenPortStatus = field(factory=HiddenPortStatus)

    @asynccontextmanager
    async def life(self) -> AsyncIterator[None]:
        self.table = MeshTable()
        async with open_scope("agent") as scope:
            self.ref = await scope.start(
                "mesh",
                lambda: Mesh(
                    ME,
                    self.plane,
                    self.address_of,
                    self.table,
                    Highest(),
                    self.underlay,
                    self.describe,
                    self.hidden,
                ),
            )
            yield

    async def address_of(self, host: str) -> str:
        await trio.lowlevel.checkpoint()
        return {"second": "10.0.0.2"}.get(host, host)

    async def tell(self, *backends: Backend, gone: tuple[str, ...] = (), is_full: bool = False) -> None:
        nodes, services = (NODES, (SERVICE,)) if is_full else ((), ())
        await self.ref.tell(PortsAssigned(MeshChange(is_full, nodes, services, backends, gone)))
        await trio.sleep(MOMENT_S)

    @property
    def port(self) -> str:
        return self.plane.content.get((NftMap.PORTS, "tcp . 8080"), "refused")


async def test_nothing_is_created_while_no_port_is_published(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(is_full=True)))
        await trio.sleep(100)
        assert node.plane == MemoryDataPlane()


async def test_tables_track_the_tasks_and_are_removed_with_the_last_port(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        assert node.port == "goto pick-2"
        assert node.plane.place is not None and node.plane.place.hosts == {1: "10.0.0.1", 2: "10.0.0.2"}
        assert node.plane.content[(NftMap.CIRCLES, "10.0.0.2 . 10.127.2.1")] == ""
        await node.tell(gone=("a",))
        assert node.port == "goto pick-1", "a single change does not wait"
        await node.tell(gone=("b", "s"))
        await trio.sleep(1)
        assert node.plane.place is None and not node.plane.content


async def test_packets_are_dropped_not_refused_while_the_only_task_is_replaced(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, is_full=True)
        await node.tell(gone=("a",))
        await trio.sleep(NO_BACKEND_GRACE_S - 1)
        assert node.port == "drop"
        await node.tell(OTHER)
        await trio.sleep(1)
        await node.tell(gone=("b",))
        await trio.sleep(NO_BACKEND_GRACE_S - 1)
        assert node.port == "drop"
        await trio.sleep(2)
        assert node.port == "refused"


HIDDEN = (PortMapping(61000, 80),)
ROUTED = PortPublisher("s", "web", hidden=HIDDEN)


async def test_hidden_port_is_neither_published_nor_reserved(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(work_s=1))
    relay = NetworkPeer(NodeId("n4"), "10.0.0.4", NodeNumber(4), is_relay=True)
    async with node.life():
        task = evolve(OTHER, ways=(), hidden=HIDDEN)
        await node.ref.tell(PortsAssigned(MeshChange(True, (*NODES, relay), (ROUTED,), (task,))))
        await trio.sleep(0.5)
        assert not node.hidden.ready, "the tables are still being written"
        await trio.sleep(5)
        assert node.hidden.ready == {61000} and not node.plane.wanted
        assert node.plane.content[NftMap.HIDDEN, "tcp . 61000"] == "goto pick-1"
        assert [key for name, key in node.plane.content if name in (NftMap.PORTS, NftMap.RELAYS)] == ["10.0.0.4"]
        await node.tell(gone=("b", "s"))
        await trio.sleep(5)
        assert node.plane.place is None and not node.hidden.ready


async def test_hidden_port_is_reported_empty_after_the_grace_period_and_keeps_dropping(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, NODES, (ROUTED,))))
        for _ in ("before the first task", "after the last task"):
            await trio.sleep(NO_BACKEND_GRACE_S - 1)
            assert (node.hidden.ready, node.hidden.empty) == ({61000}, set())
            await trio.sleep(2)
            assert node.hidden.empty == {61000} and node.plane.content[NftMap.HIDDEN, "tcp . 61000"] == "drop"
            await node.tell(evolve(OTHER, ways=(), hidden=HIDDEN))
            await trio.sleep(1)
            assert not node.hidden.empty
            await node.tell(gone=("b",))


@pytest.mark.parametrize("backends", [(), (evolve(OTHER, ways=(), hidden=HIDDEN, unready=(61000,)),)])
async def test_requests_are_held_for_as_long_as_the_leader_says(autojump_clock: Any, backends: Any) -> None:
    node = Node(MemoryDataPlane(silent={"127.0.0.1"}))
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, NODES, (ROUTED,), backends)))
        for hold_s, wait_s, is_held in [(60, 59, True), (60, 2, False), (0, 1, False), (60, 1, True), (0, 1, False)]:
            await node.ref.tell(PortsAssigned(MeshChange(publishers=(evolve(ROUTED, request_hold_s=hold_s),))))
            await trio.sleep(wait_s)
            assert (node.hidden.held, node.hidden.empty) == (({61000}, set()) if is_held else (set(), {61000}))
        await node.tell(evolve(OTHER, ways=(), hidden=HIDDEN))
        await trio.sleep(1)
        assert not node.hidden.held and not node.hidden.empty


async def test_successor_that_is_not_ready_does_not_interrupt_the_hold(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(silent={"127.0.0.1"}))
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, NODES, (evolve(ROUTED, request_hold_s=60),))))
        await node.tell(evolve(OTHER, ways=(), hidden=HIDDEN, unready=(61000,)))
        await trio.sleep(1)
        assert node.hidden.held == {61000}
        node.plane.silent.clear()
        await trio.sleep(HIDDEN_PORT_PROBE_INTERVAL_S)
        assert not node.hidden.held


async def test_hidden_port_to_an_unreachable_node_is_empty_only_while_nothing_answers(autojump_clock: Any) -> None:
    node, long_s = Node(), NO_BACKEND_GRACE_S + 2 * HIDDEN_PORT_PROBE_INTERVAL_S
    backend, away = evolve(OTHER, ways=(), hidden=HIDDEN), evolve(NODES[1], is_away=True)
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, (NODES[0], away), (ROUTED,), (backend,))))
        for silent, empty in ((set(), set()), ({"127.0.0.1"}, {61000}), (set(), set()), ({"127.0.0.1"}, {61000})):
            node.plane.silent = silent
            await trio.sleep(long_s)
            assert node.hidden.empty == empty and node.plane.content[NftMap.HIDDEN, "tcp . 61000"] == "goto pick-1"
        await node.ref.tell(PortsAssigned(MeshChange(nodes=NODES)))
        for delay_s in (MOMENT_S, long_s):
            await trio.sleep(delay_s)
            assert not node.hidden.empty


async def test_new_task_gets_no_routed_requests_until_it_listens(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(silent={OWN.address}))
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, NODES, (ROUTED,))))
        await node.tell(evolve(OWN, ways=(), hidden=HIDDEN))
        await trio.sleep(2)
        assert node.plane.content[NftMap.HIDDEN, "tcp . 61000"] == "drop"
        node.plane.silent.clear()
        await trio.sleep(1)
        assert node.plane.content[NftMap.HIDDEN, "tcp . 61000"] == "goto pick-1"


async def test_catch_up_returns_once_the_tables_include_earlier_changes(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(work_s=2))
    async with node.life():
        await node.ref.ask(WaitForMeshSync(), timeout_s=MOMENT_S)
        await node.tell(OWN, OTHER, is_full=True)
        await node.tell(gone=("a",))
        node.plane.refusing = "busy"
        with pytest.raises(SwarmError):
            await node.ref.ask(WaitForMeshSync(), timeout_s=60)
        node.plane.refusing = ""
        await node.ref.ask(WaitForMeshSync(), timeout_s=60)
        assert node.port == "goto pick-1"
        await node.ref.ask(WaitForMeshSync(), timeout_s=1)


async def test_burst_of_changes_is_applied_in_one_batch(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(work_s=0.02))
    async with node.life():
        await node.tell(OWN, is_full=True)
        await trio.sleep(1)
        changes = node.plane.changes
        for number in range(40):
            await node.tell(Backend(f"t{number}", ServiceId("s"), NodeNumber(2), "", WAYS))
        await trio.sleep(UPDATE_INTERVAL_MIN_S + 0.05)
        assert node.port == "goto pick-41" and node.plane.changes == changes + 2


async def test_failures_are_retried_and_deleted_rules_are_recreated(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(refusing="nft is not installed"))
    async with node.life():
        await node.tell(OWN, is_full=True)
        await trio.sleep(60)
        assert 3 < node.plane.changes < 20 and node.port == "refused"
        assert node.plane.problem == "nft is not installed", "the managers place tasks elsewhere"
        node.plane.refusing = ""
        await trio.sleep(RETRY_S_MAX)
        assert node.port == "goto pick-1" and not node.plane.problem
        node.plane.place = None
        node.plane.content.clear()
        await trio.sleep(CHECK_INTERVAL_S + 1)
        assert node.port == "goto pick-1"


async def test_restarted_daemon_keeps_the_tables_until_it_gets_assignments(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, is_full=True)
    async with node.life():
        await trio.sleep(100)
        assert node.port == "goto pick-1"
        await node.tell(OTHER, OWN, is_full=True)
        await trio.sleep(1)
        assert node.port == "goto pick-2"
        await node.ref.ask(LeaveMesh(), timeout_s=5)
        assert node.plane.place is None


async def test_other_components_can_add_and_remove_table_content(autojump_clock: Any) -> None:
    node = Node()
    content: NftMapContent = {(NftMap.MEMBERS, "10.64.0.5 . 0x420000"): "10.64.1.11"}
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(is_full=True, nodes=NODES)))
        await node.ref.tell(SetNftElements("db on backend", content))
        await trio.sleep(1)
        assert node.plane.content.items() >= content.items()
        await node.ref.tell(SetNftElements("db on backend", {}))
        await trio.sleep(1)
        assert node.plane.place is None


async def test_port_used_by_another_program_is_claimed_only_after_its_release(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(taken=frozenset({(PortProtocol.TCP, 8080)})))
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        assert node.port == "refused" and (NftMap.HERE, "tcp . 8080") in node.plane.content, (
            "others still reach its tasks"
        )
        node.plane.taken = frozenset()
        await trio.sleep(CHECK_INTERVAL_S + 1)
        assert node.port == "goto pick-2" and node.plane.reserved == {(PortProtocol.TCP, 8080)}


def test_managers_are_notified_when_a_port_conflict_starts_and_ends() -> None:
    port, heard = (PortProtocol.TCP, 8080), []
    plane = MemoryDataPlane(taken=frozenset({port}))
    claims = PortReservations(plane, lambda: heard.append(dict(plane.get_unavailable_ports())))
    wanted = frozenset({port})
    assert (claims.reserve(wanted), claims.reserve(wanted)) == ({port}, set())
    plane.taken = frozenset()
    claims.invalidate()
    assert claims.reserve(wanted) == {port}
    assert heard == [{port: "Address already in use"}, {}]


async def test_flows_to_a_removed_node_are_flushed(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        await node.tell(gone=("b", "n2"))
        await trio.sleep(1)
        assert node.plane.forgotten == {
            FlowTarget("10.127.2.1"),
            FlowTarget("10.127.2.1", is_unanswered=True, tcp_port=8080),
        }


async def test_restarted_mesh_actor_resumes_from_the_received_state(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
    node.plane.content.clear()
    async with open_scope("agent") as scope:
        await scope.start("mesh", lambda: Mesh(ME, node.plane, node.address_of, node.table, Highest(), node.underlay))
        await trio.sleep(1)
        assert node.port == "goto pick-2"


@pytest.mark.parametrize("number", [1, NEIGHBOUR.number])
async def test_stopping_task_of_a_removed_service_is_routed_to_until_its_entry_is_gone(autojump_clock, number):
    node, stopping = Node(), StoppingBackend("a-stopping", evolve(OWN, node=number, ways=(), hidden=HIDDEN))

    def list_tasks():
        return [value for (name, _), value in node.plane.content.items() if name is NftMap.TASKS]

    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, (*NODES, NEIGHBOUR), stopping=(stopping,))))
        await trio.sleep(1)
        assert list_tasks() == [f"{OWN.address} . {HIDDEN[0].target}"]
    node.plane.content.clear()
    async with open_scope("agent") as scope:
        node.ref = await scope.start(
            "mesh", lambda: Mesh(ME, node.plane, node.address_of, node.table, Highest(), node.underlay)
        )
        await trio.sleep(1)
        assert list_tasks() == [f"{OWN.address} . {HIDDEN[0].target}"]
        assert (NftMap.PORTS, "tcp . 61000") not in node.plane.content
        await node.tell(gone=(stopping.id,))
        await trio.sleep(1)
        assert node.plane.place is None


async def test_a_task_is_used_once_it_accepts_connections(autojump_clock: Any) -> None:
    """Otherwise an update without a health check would refuse clients until the new program has opened its port."""
    node = Node()
    async with node.life():
        await node.tell(OTHER, is_full=True)
        await trio.sleep(1)
        node.plane.silent.add(OWN.address)
        await node.tell(OWN)
        await trio.sleep(1)
        assert node.port == "goto pick-1"
        node.plane.silent.clear()
        await trio.sleep(1)
        assert node.port == "goto pick-2"


async def test_task_that_never_accepts_connections_is_used_after_a_grace_period(autojump_clock: Any) -> None:
    node = Node()
    node.plane.silent.add(OWN.address)
    async with node.life():
        await node.tell(is_full=True)
        await node.tell(OWN)
        await trio.sleep(READINESS_TIMEOUT_S - 1)
        assert node.port == "refused"
        await trio.sleep(2)
        assert node.port == "goto pick-1"


async def test_tasks_that_predate_the_daemon_are_used_immediately(autojump_clock: Any) -> None:
    node = Node()
    node.plane.silent.add(OWN.address)
    async with node.life():
        await node.tell(OWN, is_full=True)
        await trio.sleep(1)
        assert node.port == "goto pick-1"


async def test_packets_go_through_a_tunnel_once_there_is_one(autojump_clock: Any) -> None:
    node, other = Node(), NodeId("n2")
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        assert node.plane.place is not None and node.plane.place.inside == {}
        assert [peer.id for peer in node.underlay.wanted["mesh"].peers] == [other]
        node.underlay.set_reachable_peers({other: ("10.127.0.2", "fd73::2")}, frozenset([other]), is_settled=True)
        await trio.sleep(1)
        assert node.plane.place.inside == {2: "10.127.0.2"}


async def test_changing_the_udp_port_recreates_the_device(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        await node.ref.tell(PortsAssigned(MeshChange(True, NODES, (SERVICE,), (OWN, OTHER), port=4790)))
        await trio.sleep(1)
        assert node.plane.place is not None and node.plane.place.port == 4790 and node.port == "goto pick-2"


@define
class OccupiedDataPlane(MemoryDataPlane):
    """A data plane whose tables belong to another node on the same host."""

    async def set_up(self, place: MeshTopology, content: NftMapContent) -> None:
        await trio.lowlevel.checkpoint()
        raise MeshOwnedByOtherNode("a node of another cluster has its ports on this machine")


async def test_port_conflict_with_another_cluster_is_logged(
    autojump_clock: Any, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(OccupiedDataPlane())
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, (*NODES, NEIGHBOUR), (SERVICE,), (OTHER,))))
        await trio.sleep(30)
        assert not caplog.messages, "the other node may be of this cluster"
        await node.tell(gone=(NEIGHBOUR.id,))
        await trio.sleep(30)
        assert [text for text in caplog.messages if "another cluster" in text]


async def test_managers_are_notified_of_persistent_failures_and_of_recovery(autojump_clock: Any) -> None:
    heard: list[tuple[str, str]] = []
    node = Node(MissingToolDataPlane(why_not="nft is not installed"))
    node.describe = lambda: heard.append((node.plane.why_not, node.plane.problem))
    async with node.life():
        await node.tell(OWN, is_full=True)
        node.plane.refusing = "busy"
        await node.tell(OTHER)
        node.plane.refusing = ""
        await trio.sleep(RETRY_S)
        assert node.port == "goto pick-2" and not heard, "a single failure may come from another program"
        node.plane.refusing = "broken"
        await node.tell(gone=(OTHER.id,))
        await trio.sleep(RETRY_S * 2 ** (PERSISTENT_FAILURE_THRESHOLD - 1))
        assert heard == [("nft is not installed", "broken")]
        node.plane.refusing = ""
        await trio.sleep(RETRY_S_MAX)
        assert heard[1:] == [("nft is not installed", "")]
        await trio.sleep(100 + SUPPORT_PROBE_INTERVAL_S)
        assert heard[2:] == [("", "")]


class MissingToolDataPlane(MemoryDataPlane):
    """A data plane on a host where a missing program is installed after a while."""

    async def check_support(self) -> None:
        if trio.current_time() > 100:
            self.why_not = ""


async def test_failed_check_triggers_a_repair(autojump_clock: Any) -> None:
    class Unreadable(MemoryDataPlane):
        async def is_intact(self) -> bool:
            raise LinkError("the output of `ip` cannot be read")

    node = Node(Unreadable())
    async with node.life():
        await node.tell(OWN, is_full=True)
        changes = node.plane.changes
        await trio.sleep(2 * CHECK_INTERVAL_S + 1)
        assert node.port == "goto pick-1" and node.plane.changes > changes


async def test_restarted_daemon_does_not_take_peers_out_of_their_tunnels(autojump_clock: Any) -> None:
    def report_tunnel() -> None:
        node.underlay.set_reachable_peers(
            {NODES[1].id: ("10.126.0.2", "fd00::2")}, frozenset({NODES[1].id}), is_settled=True
        )

    node = Node()
    node.underlay.why_not = ""
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        report_tunnel()
        await trio.sleep(1)
    before = node.plane.place
    assert before is not None and before.inside == {2: "10.126.0.2"}
    node.underlay = Underlay(is_complete=False)
    node.underlay.why_not = ""
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)  # The `tunnel` actor is still inspecting the devices.
        assert node.plane.place == before
        report_tunnel()
        await node.tell(gone=("a",))
        await trio.sleep(1)
        assert node.plane.place == before and node.port == "goto pick-1"


@pytest.mark.parametrize("kept_ports", [None, (8080,), ()])
async def test_client_is_reset_once_its_task_is_given_up_and_silent(kept_ports: Any, autojump_clock: Any) -> None:
    node, client = Node(), TcpConnection(("192.0.2.9", 40000), ("10.0.0.1", 8080), "10.127.2.1")
    node.plane.clients.append(client)
    async with node.life():
        await node.tell(OWN, is_full=True)
        await node.ref.tell(PortsAssigned(MeshChange(nodes=(evolve(NODES[1], is_away=True, kept_ports=kept_ports),))))
        await trio.sleep(30)
        assert node.plane.clients and not node.plane.prompted
        node.plane.silent.add(client.peer)
        await trio.sleep(5)
        assert (node.plane.clients, node.plane.prompted) == (([], {client}) if kept_ports == () else ([client], set()))
