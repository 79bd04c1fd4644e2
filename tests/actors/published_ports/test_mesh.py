"""The tables of a node follow what the managers say, in few steps, whatever fails."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import define, field

from swarm.actors.published_ports.exclusions import PATIENCE_S, Claims
from swarm.actors.published_ports.mesh import CHECK_S, EMPTY_S, GATHER_S, LASTING, RETRY_S, RETRY_S_MAX, TRY_OUT_S, Mesh
from swarm.actors.published_ports.messages import CatchUp, LeaveMesh, PortsAssigned, SetContent
from swarm.actors.tunnel.messages import Underlay
from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import Content, Map
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortMapping, Publisher
from swarm.plan.published_ports.stale_flows import Target
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import MeshPlace, ServedByAnother
from swarm.runtime import Ref, SwarmError, open_scope
from swarm.testing.doubles.data_plane import MemoryDataPlane
from tests.actors.agent.world import Highest

ME = NodeId("n1")
NODES = (NetworkPeer(ME, "10.0.0.1", NodeNumber(1)), NetworkPeer(NodeId("n2"), "second", NodeNumber(2)))
NEIGHBOUR = NetworkPeer(NodeId("n3"), "10.0.0.1", NodeNumber(3))
"""On the same machine as `ME`."""
WAYS = (PortMapping(8080, 80),)
SERVICE = Publisher("s", "web", WAYS)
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

    @asynccontextmanager
    async def life(self) -> AsyncIterator[None]:
        self.table = MeshTable()
        async with open_scope("agent") as scope:
            self.ref = await scope.start(
                "mesh",
                lambda: Mesh(ME, self.plane, self.address_of, self.table, Highest(), self.underlay, self.describe),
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
        return self.plane.content.get((Map.PORTS, "tcp . 8080"), "refused")


async def test_nothing_is_made_while_nothing_is_published(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(is_full=True)))
        await trio.sleep(100)
        assert node.plane == MemoryDataPlane()


async def test_tables_follow_the_tasks_and_go_with_the_last_port(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        assert node.port == "goto pick-2"
        assert node.plane.place is not None and node.plane.place.hosts == {1: "10.0.0.1", 2: "10.0.0.2"}
        assert node.plane.content[(Map.CIRCLES, "10.0.0.2 . 10.127.2.1")] == ""
        await node.tell(gone=("a",))
        assert node.port == "goto pick-1", "a single change does not wait"
        await node.tell(gone=("b", "s"))
        await trio.sleep(1)
        assert node.plane.place is None and not node.plane.content


async def test_who_connects_while_the_only_task_is_replaced_waits_for_the_next_one(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, is_full=True)
        await node.tell(gone=("a",))
        await trio.sleep(EMPTY_S - 1)
        assert node.port == "drop"
        await node.tell(OTHER)
        await trio.sleep(1)
        await node.tell(gone=("b",))
        await trio.sleep(EMPTY_S - 1)
        assert node.port == "drop"
        await trio.sleep(2)
        assert node.port == "refused"


async def test_who_waits_for_the_tables_hears_when_they_hold_what_was_told_before(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(work_s=2))
    async with node.life():
        await node.ref.ask(CatchUp(), timeout_s=MOMENT_S)
        await node.tell(OWN, OTHER, is_full=True)
        await node.tell(gone=("a",))
        node.plane.refusing = "busy"
        with pytest.raises(SwarmError):
            await node.ref.ask(CatchUp(), timeout_s=60)
        node.plane.refusing = ""
        await node.ref.ask(CatchUp(), timeout_s=60)
        assert node.port == "goto pick-1"
        await node.ref.ask(CatchUp(), timeout_s=1)


async def test_changes_that_come_together_are_one_step(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(work_s=0.02))
    async with node.life():
        await node.tell(OWN, is_full=True)
        await trio.sleep(1)
        changes = node.plane.changes
        for number in range(40):
            await node.tell(Backend(f"t{number}", ServiceId("s"), NodeNumber(2), "", WAYS))
        await trio.sleep(GATHER_S + 0.05)
        assert node.port == "goto pick-41" and node.plane.changes == changes + 2


async def test_failures_are_repeated_and_removed_rules_made_again(autojump_clock: Any) -> None:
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
        await trio.sleep(CHECK_S + 1)
        assert node.port == "goto pick-1"


async def test_a_new_daemon_leaves_the_tables_alone_until_the_managers_speak(autojump_clock: Any) -> None:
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


async def test_content_of_others_stands_beside_the_ports(autojump_clock: Any) -> None:
    node = Node()
    content: Content = {(Map.MEMBERS, "10.64.0.5 . 0x420000"): "10.64.1.11"}
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(is_full=True, nodes=NODES)))
        await node.ref.tell(SetContent("db on backend", content))
        await trio.sleep(1)
        assert node.plane.content.items() >= content.items()
        await node.ref.tell(SetContent("db on backend", {}))
        await trio.sleep(1)
        assert node.plane.place is None


async def test_a_port_that_another_program_has_is_left_to_it_until_it_ends(autojump_clock: Any) -> None:
    node = Node(MemoryDataPlane(taken=frozenset({(Protocol.TCP, 8080)})))
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        assert node.port == "refused" and (Map.HERE, "tcp . 8080") in node.plane.content, "others still reach its tasks"
        node.plane.taken = frozenset()
        await trio.sleep(CHECK_S + 1)
        assert node.port == "goto pick-2" and node.plane.reserved == {(Protocol.TCP, 8080)}


def test_the_managers_hear_when_another_program_has_a_port_and_when_it_has_ended() -> None:
    port, heard = (Protocol.TCP, 8080), []
    plane = MemoryDataPlane(taken=frozenset({port}))
    claims = Claims(plane, lambda: heard.append(dict(plane.refused())))
    wanted = frozenset({port})
    assert (claims.claim(wanted), claims.claim(wanted)) == ({port}, set())
    plane.taken = frozenset()
    claims.try_again()
    assert claims.claim(wanted) == {port}
    assert heard == [{port: "Address already in use"}, {}]


async def test_flows_to_a_removed_node_are_forgotten(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        await node.tell(gone=("b", "n2"))
        await trio.sleep(1)
        assert node.plane.forgotten == {Target("10.127.2.1"), Target("10.127.2.1", is_unanswered=True)}


async def test_an_actor_that_crashed_continues_with_what_was_told(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
    node.plane.content.clear()
    async with open_scope("agent") as scope:
        await scope.start("mesh", lambda: Mesh(ME, node.plane, node.address_of, node.table, Highest(), node.underlay))
        await trio.sleep(1)
        assert node.port == "goto pick-2"


async def test_a_task_is_used_once_it_accepts_connections(autojump_clock: Any) -> None:
    """Else an update without a health check refuses clients until the new program has opened its port."""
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


async def test_a_task_that_accepts_nothing_is_used_after_a_while(autojump_clock: Any) -> None:
    node = Node()
    node.plane.silent.add(OWN.address)
    async with node.life():
        await node.tell(is_full=True)
        await node.tell(OWN)
        await trio.sleep(PATIENCE_S - 1)
        assert node.port == "refused"
        await trio.sleep(2)
        assert node.port == "goto pick-1"


async def test_tasks_that_ran_before_the_daemon_are_in_use_at_once(autojump_clock: Any) -> None:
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
        node.underlay.set_reached({other: ("10.127.0.2", "fd73::2")}, frozenset([other]), is_settled=True)
        await trio.sleep(1)
        assert node.plane.place.inside == {2: "10.127.0.2"}


async def test_another_udp_port_makes_the_device_anew(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(OWN, OTHER, is_full=True)
        await trio.sleep(1)
        await node.ref.tell(PortsAssigned(MeshChange(True, NODES, (SERVICE,), (OWN, OTHER), port=4790)))
        await trio.sleep(1)
        assert node.plane.place is not None and node.plane.place.port == 4790 and node.port == "goto pick-2"


@define
class Occupied(MemoryDataPlane):
    """Another node of the machine has the tables."""

    async def begin(self, place: MeshPlace, content: Content) -> None:
        await trio.lowlevel.checkpoint()
        raise ServedByAnother("a node of another cluster has its ports on this machine")


async def test_a_node_that_another_cluster_keeps_from_its_ports_says_so(
    autojump_clock: Any, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(Occupied())
    async with node.life():
        await node.ref.tell(PortsAssigned(MeshChange(True, (*NODES, NEIGHBOUR), (SERVICE,), (OTHER,))))
        await trio.sleep(30)
        assert not caplog.messages, "the other node may be of this cluster"
        await node.tell(gone=(NEIGHBOUR.id,))
        await trio.sleep(30)
        assert [text for text in caplog.messages if "another cluster" in text]


async def test_managers_hear_of_failures_that_last_and_of_a_machine_that_takes_the_tables(autojump_clock: Any) -> None:
    heard: list[tuple[str, str]] = []
    node = Node(Unprepared(why_not="nft is not installed"))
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
        await trio.sleep(RETRY_S * 2 ** (LASTING - 1))
        assert heard == [("nft is not installed", "broken")]
        node.plane.refusing = ""
        await trio.sleep(RETRY_S_MAX)
        assert heard[1:] == [("nft is not installed", "")]
        await trio.sleep(100 + TRY_OUT_S)
        assert heard[2:] == [("", "")]


class Unprepared(MemoryDataPlane):
    """A machine on which a missing program is installed after a while."""

    async def try_out(self) -> None:
        if trio.current_time() > 100:
            self.why_not = ""


async def test_a_check_that_fails_leads_to_a_repair(autojump_clock: Any) -> None:
    class Unreadable(MemoryDataPlane):
        async def is_whole(self) -> bool:
            raise LinkError("the output of `ip` cannot be read")

    node = Node(Unreadable())
    async with node.life():
        await node.tell(OWN, is_full=True)
        changes = node.plane.changes
        await trio.sleep(2 * CHECK_S + 1)
        assert node.port == "goto pick-1" and node.plane.changes > changes
