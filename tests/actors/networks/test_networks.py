"""A node's networks stay connected while tasks use them, despite failures, and serve the names that the managers sent."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
import trio.lowlevel
from attrs import define, field

from swarm.actors.agent.tasks.network_keepers import NetworkKeeper
from swarm.actors.networks.networks import CHECK_INTERVAL_S, SAVE_DELAY_S, UNUSED_NETWORK_LINGER_S
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec, TunnelKey
from swarm.plan.networks.names import NameTable, NetworkChange, NetworkEndpoint, NetworkPeer
from swarm.runtime import open_scope
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine
from swarm.testing.sim.containers import SimulatedContainers
from swarm.wire.messages.dispatcher import Assignments
from tests.actors.agent.world import ME, Highest

PLACE = NodeNetwork("backend", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
OTHER = NodeNetwork("backend", 2, "10.65.0.0/16", "10.65.7.0/24", "10.65.7.1")
PEERS = (NetworkPeer(ME, "10.0.0.1"), NetworkPeer(NodeId("n2"), "10.0.0.2"))
WHOLE = NetworkChange("backend", PLACE, PEERS, (NetworkEndpoint("t1", "db", Slot(1), "10.64.7.2"),))

MOMENT_S = 1e-6
"""A minimal sleep. Virtual time advances only after all runnable work is done."""


class Machine(SimulatedContainers):
    """A simulated executor that records its network calls, and can be made slow or made to fail."""

    def __init__(self) -> None:
        super().__init__(SimulatedMachine())
        self.asked: list[tuple[float, object]] = []
        self.refusing: list[str] = []
        self.takes_s = 0.0
        self.under_way: set[int] = set()

    async def _do(self, number: int, what: object) -> None:
        assert number not in self.under_way, "one thing at a time"
        self.under_way.add(number)
        self.asked.append((round(trio.current_time(), 3), what))
        try:
            await trio.sleep(self.takes_s)
            if self.refusing:
                raise TemporaryError(self.refusing[0])
        finally:
            self.under_way.remove(number)

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        await self._do(place.number, sorted(peers))
        await super().connect(place, peers)

    async def disconnect(self, number: int) -> None:
        await self._do(number, "removed")
        await super().disconnect(number)

    @property
    def bridges(self) -> list[int]:
        return sorted(self._machine.bridges.by_number)


class Server:
    """A fake DNS server that records the gateways that it is serving."""

    def __init__(self) -> None:
        self.gateways: list[str] = []

    async def serve(self, place: NodeNetwork, names: NameTable, find_asker: object) -> None:
        self.gateways.append(place.gateway)
        try:
            await trio.sleep_forever()
        finally:
            self.gateways.remove(place.gateway)


@define
class Node:
    machine: Machine = field(factory=Machine)
    server: Server = field(factory=Server)
    store: MemoryTaskStore = field(factory=MemoryTaskStore)
    hosts: dict[str, str] = field(factory=dict)
    keeper: NetworkKeeper = field(init=False)

    @asynccontextmanager
    async def life(self) -> AsyncIterator[NetworkKeeper]:
        networking = GuardedExecutor(self.machine).networking
        self.keeper = NetworkKeeper(ME, networking, self.server, self.address_of, Highest(), Underlay())
        async with open_scope("agent") as scope:
            await self.keeper.open(scope, self.store)
            yield self.keeper

    async def address_of(self, host: str) -> str:
        return self.hosts.get(host, "" if host.isalpha() else host)

    async def tell(self, *changes: NetworkChange, full: bool = False, left: tuple[str, ...] = ()) -> None:
        await self.keeper.forward_assignments(Assignments(1, full, networks=changes, networks_left=left))


def workload(*networks: str) -> Workload:
    task = TaskSpec(ContainerSpec("image"), networks=tuple(map(NetworkAttachment, networks)))
    spec = ServiceSpec("web", task)
    return Workload(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), ME, "me", spec)


async def test_a_network_is_connected_with_its_peers_and_again_when_they_change(autojump_clock: Any) -> None:
    node = Node()
    async with node.life() as keeper:
        await node.tell(WHOLE, full=True)
        assert (await keeper.join(workload("backend"), "")).networks == (PLACE,)
        await trio.sleep(MOMENT_S)
        assert node.server.gateways == ["10.64.7.1"] and keeper.table.lookup("backend", "db") == ("10.64.7.2",)
        await trio.sleep(1)
        await node.tell(NetworkChange("backend", entries=(NetworkEndpoint("t2", "db", Slot(2), "10.64.9.2"),)))
        await trio.sleep(MOMENT_S)
        assert keeper.table.lookup("Backend", "db") == ("10.64.7.2", "10.64.9.2")
        await node.tell(NetworkChange("backend", peers=(NetworkPeer(NodeId("n3"), "10.0.0.3"),)))
        await trio.sleep(
            CHECK_INTERVAL_S + 1
        )  # the network is also reconnected periodically, in case something undid its setup
        await node.tell(NetworkChange("backend", gone=("n2", "t1")))
        await trio.sleep(1)
    peers = ["10.0.0.2", "10.0.0.3"]
    assert node.machine.asked == [
        (0, ["10.0.0.2"]),
        (1, peers),
        (1 + CHECK_INTERVAL_S, peers),
        (2 + CHECK_INTERVAL_S, ["10.0.0.3"]),
    ]


async def test_failed_connect_is_retried_and_each_reason_is_reported_once(autojump_clock: Any) -> None:
    node = Node()
    node.machine.refusing = ["no module vxlan"]
    async with node.life() as keeper:
        with pytest.raises(
            TemporaryError, match="waiting for network backend: this node has not received its settings"
        ):
            await keeper.join(workload("backend"), "")
        await node.tell(WHOLE)
        with pytest.raises(TemporaryError) as caught:
            await keeper.join(workload("backend"), "")
        assert str(caught.value) == "waiting for network backend: no module vxlan"
        with pytest.raises(TemporaryError, match="no module vxlan"), trio.fail_after(61):
            await keeper.join(workload("backend"), str(caught.value))
        assert trio.current_time() == 60, "with the same reason it would only be told the same again"
        assert [at for at, _ in node.machine.asked] == [0, 0.5, 1.5, 3.5, 7.5, 15.5, 31.5]
        node.machine.refusing = []
        assert (await keeper.join(workload("backend"), str(caught.value))).networks == (PLACE,)
        assert trio.current_time() == 61.5


async def test_manager_hostname_is_looked_up_until_it_resolves(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(NetworkChange("backend", PLACE, (*PEERS, NetworkPeer(NodeId("m"), "manager"))))
        await trio.sleep(1)
        node.hosts["manager"] = "10.0.0.9"
        await trio.sleep(CHECK_INTERVAL_S)
    assert [peers for _, peers in node.machine.asked] == [["10.0.0.2"], ["10.0.0.2", "10.0.0.9"]]


async def test_failed_lookup_does_not_disconnect_a_manager(autojump_clock: Any) -> None:
    node = Node()
    node.hosts["manager"] = "10.0.0.9"
    async with node.life():
        await node.tell(NetworkChange("backend", PLACE, (*PEERS, NetworkPeer(NodeId("m"), "manager"))))
        await trio.sleep(1)
        node.hosts["manager"] = ""
        await trio.sleep(2 * CHECK_INTERVAL_S)
        assert node.machine.asked[-1][1] == ["10.0.0.2", "10.0.0.9"]
        node.hosts["manager"] = "10.0.0.8"
        await trio.sleep(CHECK_INTERVAL_S)
        assert node.machine.asked[-1][1] == ["10.0.0.2", "10.0.0.8"]


async def test_operations_are_serialized_and_converge_on_the_latest_state(autojump_clock: Any) -> None:
    node = Node()
    node.machine.takes_s = 5
    async with node.life():
        await node.tell(WHOLE)
        await trio.sleep(1)
        for number in range(3, 9):
            await node.tell(NetworkChange("backend", peers=(NetworkPeer(NodeId(f"n{number}"), f"10.0.0.{number}"),)))
        await trio.sleep(12)
        assert [len(peers) for _, peers in node.machine.asked if isinstance(peers, list)] == [1, 7]
        await node.tell(NetworkChange("backend", OTHER, PEERS))  # a different network with the same name
        await trio.sleep(12)
        assert node.machine.bridges == [2] and node.server.gateways == ["10.65.7.1"]


async def test_network_lingers_after_its_last_task(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(WHOLE, full=True)
        await trio.sleep(1)
        await node.tell(left=("backend",))
        await trio.sleep(UNUSED_NETWORK_LINGER_S - 1)
        await node.tell(WHOLE)  # a task has come back
        await trio.sleep(UNUSED_NETWORK_LINGER_S)
        assert node.machine.bridges == [1] and node.server.gateways
        await node.tell(full=True)  # a new session that does not list the network
        await trio.sleep(UNUSED_NETWORK_LINGER_S + 1)
        assert (node.machine.bridges, node.server.gateways, list(node.keeper.table.all())) == ([], [], [])


async def test_network_that_reuses_a_removed_networks_number_is_kept(autojump_clock: Any) -> None:
    """The old network is still lingering on this node when the new one arrives with the lowest free number."""
    node = Node()
    place = NodeNetwork("next", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
    following = NetworkChange("next", place, PEERS)
    async with node.life() as keeper:
        await node.tell(WHOLE, full=True)
        await trio.sleep(SAVE_DELAY_S + 1)
        await node.tell(left=("backend",))
        await trio.sleep(1)
        await node.tell(following)
        await trio.sleep(1)
        assert [known.place for known in keeper.table.all()] == [place]
        await node.tell(following, full=True)  # a new session that does not list the old network
        await trio.sleep(UNUSED_NETWORK_LINGER_S + 1)
        assert (await keeper.join(workload("next"), "")).networks == (place,)
        assert (node.machine.bridges, node.server.gateways) == ([1], ["10.64.7.1"])
    async with node.life() as keeper:
        assert [known.place for known in keeper.table.all()] == [place]


async def test_leftover_networks_are_removed_after_the_first_full_assignment(autojump_clock: Any) -> None:
    node = Node()
    await SimulatedContainers.connect(node.machine, OTHER, frozenset())
    await SimulatedContainers.connect(node.machine, PLACE, frozenset())
    async with node.life():
        await trio.sleep(100)
        assert node.machine.bridges == [1, 2]
        await node.tell(WHOLE, full=True)
        await trio.sleep(1)
        assert node.machine.bridges == [1]


async def test_new_key_of_a_peer_is_saved_at_once(autojump_clock: Any) -> None:
    node, old, new = Node(), TunnelKey(1, "old"), TunnelKey(2, "new")
    async with node.life():
        await node.tell(WHOLE, full=True)
        for keys in ((old,), (old, new)):
            assert not node.store.known
            await node.tell(NetworkChange("backend", peers=(NetworkPeer(NodeId("other"), "192.0.2.9", keys=keys),)))
            await trio.sleep(0.1)
        assert any(new in peer.keys for peer in node.store.known["backend"].peers)


async def test_names_are_restored_after_a_restart_without_a_manager(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(WHOLE, full=True)
        node.store.refusing = "no space left on device"
        await trio.sleep(3 * SAVE_DELAY_S)
        assert not node.store.known
        node.store.refusing = ""
        await trio.sleep(SAVE_DELAY_S + 1)
        writes = node.store.writes
        await node.tell(
            NetworkChange("backend", gone=("t1",), entries=(NetworkEndpoint("t2", "db", Slot(1), "10.64.9.2"),))
        )
        await trio.sleep(1)
    assert node.store.writes == writes + 1, "what was told last is written at the end"
    async with node.life() as keeper:
        assert (await keeper.join(workload("backend"), "")).networks == (PLACE,)
        await trio.sleep(MOMENT_S)
        assert keeper.table.lookup("backend", "db") == ("10.64.9.2",) and node.server.gateways == ["10.64.7.1"]


async def test_a_node_that_leaves_its_cluster_leaves_no_network_behind(autojump_clock: Any) -> None:
    node = Node()
    node.machine.takes_s = 1
    async with node.life() as keeper:
        await node.tell(WHOLE, full=True)
        await keeper.leave()
        assert (node.machine.bridges, trio.current_time()) == ([], 2)
        await keeper.leave()


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            ExecutorError("10.64.0.0/16 is this machine's own"),
            "this node cannot join network backend: 10.64.0.0/16 is this",
        ),
        (KeyError("oops"), "this node cannot join network backend: the executor docker has a bug"),
    ],
)
async def test_task_fails_permanently_if_its_node_cannot_join_the_network(
    error: Exception, text: str, autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(machine: Machine, number: int, what: object) -> None:
        raise error

    node = Node()
    async with node.life() as keeper:
        with monkeypatch.context() as patched:
            patched.setattr(Machine, "_do", refuse)
            await node.tell(WHOLE)
            with pytest.raises(ExecutorError, match=text) as caught:
                await keeper.join(workload("backend"), "")
            assert not isinstance(caught.value, TemporaryError)
        await trio.sleep(1)  # the cause of the failure has been fixed
        assert (await keeper.join(workload("backend"), "")).networks == (PLACE,)


async def test_node_without_a_networking_executor_rejects_the_task_and_keeps_no_state() -> None:
    networking = GuardedExecutor(SimulatedExecutor(SimulatedMachine())).networking
    keeper = NetworkKeeper(ME, networking, None, Node().address_of, Highest(), Underlay())
    async with open_scope("agent") as scope:
        await keeper.open(scope, MemoryTaskStore())
        await keeper.forward_assignments(Assignments(1, True, networks=(WHOLE,)))
        with pytest.raises(ExecutorError, match="no executor on this node") as caught:
            await keeper.join(workload("backend"), "")
        assert not isinstance(caught.value, TemporaryError) and not list(keeper.table.all())
        await keeper.leave()
