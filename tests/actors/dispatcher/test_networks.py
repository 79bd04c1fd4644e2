"""What nodes are told of the networks that they have tasks on: before the tasks, once a push, and as little as possible."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.changes import Advance, Create, Update
from swarm.model.ids import NodeId, NodeNumber, RevisionNumber, TaskId
from swarm.model.objects import Network, Revision, Task, TaskAddress, TaskStatus
from swarm.model.specs import ContainerSpec, NetworkUse
from swarm.model.states import TaskState
from swarm.plan.networks import versioned_table
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import Assignments
from tests.actors.dispatcher.world import N1, N2, SERVICE, SPEC, Agent, World, caller, task, world

SPEC_ON = evolve(SPEC, task=evolve(SPEC.task, runtime=ContainerSpec("image"), networks=(NetworkUse("backend"),)))
ON_NETWORK = Revision(SERVICE.id, RevisionNumber(2), SPEC_ON)


def on_network(number: int, node: NodeId = N1) -> Task:
    return evolve(task(number, node), revision=ON_NETWORK.number)


CHANGES = (Create(Network("backend", 1, "10.64.0.0/16")), Create(ON_NETWORK), Create(on_network(1)))


def running(address: str) -> TaskStatus:
    return TaskStatus(TaskState.RUNNING, addresses=(TaskAddress("backend", address),))


async def number_nodes(here: World) -> None:
    for number, id in enumerate((N1, N2), 1):
        await here.change(Update(evolve(here.node(id), number=NodeNumber(number))))


async def told(agent: Agent) -> Assignments:
    """Its next assignments; what it is told of its own node is passed over."""
    while not isinstance(item := await agent.next(), Assignments):
        pass
    return item


async def registered(here: World) -> tuple[Agent, Agent]:
    """Both nodes, told of each other."""
    await number_nodes(here)
    agents = await here.ready(), await here.ready(caller(N2))
    for agent in agents:
        with trio.move_on_after(1):
            while True:
                await agent.next()
    return agents


async def test_a_node_is_told_its_networks_with_the_tasks_that_are_on_them(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES) as here:
        await number_nodes(here)
        first, second = await here.open(), await here.open(caller(N2, address="10.0.0.8:5"))
        share = await told(first)
        (network,) = share.networks
        assert network.place is not None and network.place.gateway == "10.64.1.1" and len(share.tasks) == 1
        assert [(peer.id, peer.address) for peer in network.peers] == [(N1, "10.0.0.7")]
        assert (await told(second)).networks == (), "it has no task there"
        await here.change(Create(on_network(2, N2)))
        share, news = await told(second), await told(first)
        assert [one.task.id for one in share.tasks] == ["t2"] and share.networks[0].place is not None
        assert (news.tasks, news.sequence, news.full) == ((), 2, False)
        assert [peer.address for peer in news.networks[0].peers] == ["10.0.0.8"]


async def test_what_agents_report_of_addresses_goes_to_all_nodes_on_the_network_and_to_nobody_else(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES, Create(on_network(2, N2)), Create(evolve(task(3), node_id=N1))) as here:
        first, second = await registered(here)
        await first.report(("t1", running("10.64.1.2")), ("t3", TaskStatus(TaskState.RUNNING)))
        for agent in (first, second):
            (change,) = (await told(agent)).networks
            assert [(entry.id, entry.address) for entry in change.entries] == [("t1", "10.64.1.2")]
        await here.change(Advance(TaskId("t3"), status=TaskStatus(TaskState.FAILED)))
        await first.nothing()
        await second.nothing()


async def test_a_slow_reader_gets_one_message_of_all_that_happened(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES, Create(on_network(2, N2))) as here:
        await number_nodes(here)
        slow = await here.open(window=1)
        for number in range(10, 60):
            await here.change(Create(on_network(number, N2)))
            await here.change(Advance(TaskId(f"t{number}"), status=running(f"10.64.2.{number}")))
        items = []
        with trio.move_on_after(5):
            while True:
                items.append(await slow.inlet.receive())
        changes = [change for item in items if isinstance(item, Assignments) for change in item.networks]
        assert len([entry for change in changes for entry in change.entries if entry.address]) == 50
        assert len(items) <= 4


async def test_changes_gather_while_many_nodes_are_told(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versioned_table, "NODES_AT_ONCE", 0)
    monkeypatch.setattr(versioned_table, "NODE_SHARE_S", 0.2)
    async with world(*CHANGES, Create(on_network(2, N2))) as here:
        first, _ = await registered(here)
        for number in range(10, 20):
            await here.change(Create(on_network(number, N2)))
            await here.change(Advance(TaskId(f"t{number}"), status=running(f"10.64.2.{number}")))
        began = trio.current_time()
        found = [len((await told(first)).networks[0].entries) for _ in range(2)]
        assert found[0] <= 1 and sum(found) == 10 and trio.current_time() - began <= 0.75
        await first.nothing()


async def test_a_node_is_told_that_it_has_no_task_on_a_network_any_more(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES, Create(on_network(2, N2))) as here:
        first, second = await registered(here)
        await second.report(("t2", TaskStatus(TaskState.FAILED)))
        assert (await told(second)).networks_left == ("backend",)
        assert (await told(first)).networks[0].gone == (N2,)


async def test_all_is_told_anew_when_the_dispatcher_has_missed_something(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES) as here:
        await number_nodes(here)
        agent = await here.ready()
        here.actor.fail_watchers(SwarmError(ErrorCode.OVERRUN, "too slow"))
        share = await told(agent)
        assert share.full and share.networks[0].place is not None
