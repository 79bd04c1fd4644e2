"""Virtual addresses on a node: served once they lead to tasks, and names lead to the tasks while they do not."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from typing import Any

import trio
from attrs import define, field

from swarm.actors.agent.tasks.network_keepers import NetworkKeeper
from swarm.actors.networks.balancer import EMPTY_S, RETRY_S_MAX
from swarm.actors.networks.networks import CHECK_S
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import TemporaryError
from swarm.executors.guarded import GuardedExecutor
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import Slot
from swarm.plan.networks.names import Endpoint, NetworkChange
from swarm.runtime import open_scope
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.executor import SimulatedMachine
from swarm.testing.sim.containers import SimulatedContainers
from swarm.wire.messages.dispatcher import Assignments
from tests.actors.agent.world import ME, Highest
from tests.actors.networks.test_networks import PEERS, PLACE

ADDRESS = "10.64.0.5"
SERVICE, ONE, OTHER = (
    Endpoint("s", "db", number=5),
    Endpoint("t1", "db", Slot(1), "10.64.7.2"),
    Endpoint("t2", "db", Slot(2), "10.64.9.2"),
)


class Machine(SimulatedContainers):
    """Counts what it is asked for, and refuses."""

    def __init__(self) -> None:
        super().__init__(SimulatedMachine())
        self.refusing = ""
        self.is_engine_off = False
        self.asked = 0

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        if self.is_engine_off:
            raise TemporaryError("the engine does not answer")
        await super().connect(place, peers)

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        self.asked += 1
        if self.refusing:
            raise TemporaryError(self.refusing)
        await super().balance(place, services)

    @property
    def services(self) -> dict[str, tuple[str, ...]]:
        return self._machine.bridges.by_number[1].services


@define
class Node:
    machine: Machine = field(factory=Machine)
    keeper: NetworkKeeper = field(init=False)

    @asynccontextmanager
    async def life(self) -> AsyncIterator[None]:
        async def address_of(host: str) -> str:
            await trio.lowlevel.checkpoint()
            return host

        self.keeper = NetworkKeeper(
            ME, GuardedExecutor(self.machine).networking, None, address_of, Highest(), Underlay()
        )
        async with open_scope("agent") as scope:
            await self.keeper.open(scope, MemoryTaskStore())
            yield

    async def tell(self, *entries: Endpoint, gone: tuple[str, ...] = (), full: bool = False) -> None:
        change = NetworkChange("backend", PLACE if full else None, PEERS if full else (), entries, gone)
        await self.keeper.tell(Assignments(1, full, networks=(change,)))
        await trio.sleep(0.1)

    def find(self, name: str = "db") -> tuple[str, ...] | None:
        return self.keeper.table.lookup("backend", name)


async def test_a_name_leads_to_the_address_once_the_address_leads_to_the_tasks(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(SERVICE, ONE, full=True)
        assert node.machine.services == {ADDRESS: ("10.64.7.2",)} and node.find() == (ADDRESS,)
        await node.tell(OTHER)
        assert node.machine.services == {ADDRESS: ("10.64.7.2", "10.64.9.2")}
        assert node.find() == (ADDRESS,) and node.find("tasks.db") == ("10.64.7.2", "10.64.9.2")
        await node.tell(gone=("s",))
        assert node.machine.services == {} and node.find() == ("10.64.7.2", "10.64.9.2")


async def test_a_node_that_cannot_serve_it_answers_with_the_tasks_and_goes_on_trying(autojump_clock: Any) -> None:
    node = Node()
    node.machine.refusing = "the kernel has no module br_netfilter"
    async with node.life():
        await node.tell(SERVICE, ONE, full=True)
        assert node.find() == ("10.64.7.2",)
        await trio.sleep(300)
        assert 300 / RETRY_S_MAX < node.machine.asked < 40
        node.machine.refusing = ""
        await trio.sleep(RETRY_S_MAX)
        assert node.find() == (ADDRESS,)
        node.machine.refusing = "nft is gone"
        await node.tell(OTHER)
        assert node.find() == ("10.64.7.2", "10.64.9.2")


async def test_an_address_follows_its_tasks_while_the_engine_does_not_answer(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(SERVICE, ONE, OTHER, full=True)
        node.machine.is_engine_off = True
        await trio.sleep(CHECK_S)
        await node.tell(gone=("t1",))
        assert node.machine.services == {ADDRESS: ("10.64.9.2",)}


async def test_who_connects_waits_for_the_next_task_for_a_while(autojump_clock: Any) -> None:
    node = Node()
    async with node.life():
        await node.tell(SERVICE, ONE, full=True)
        await node.tell(gone=("t1",))
        assert node.machine.services == {ADDRESS: ()} and node.find() == (ADDRESS,)
        await node.tell(OTHER)
        await trio.sleep(EMPTY_S)
        assert node.machine.services == {ADDRESS: ("10.64.9.2",)}
        await node.tell(gone=("t2",))
        await trio.sleep(EMPTY_S)
        assert node.machine.services == {} and node.find() == (ADDRESS,)
        await node.tell(ONE)
        assert node.machine.services == {ADDRESS: ("10.64.7.2",)}
