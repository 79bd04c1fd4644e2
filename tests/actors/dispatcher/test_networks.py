"""Nodes receive the state of the networks that they have tasks on: before the tasks, once per push, and with as little
data as possible.
"""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.changes import Advance, Create, Update
from swarm.model.ids import NodeId, NodeNumber, RevisionNumber, TaskId
from swarm.model.objects import Network, Revision, Task, TaskAddress, TaskStatus
from swarm.model.specs import ContainerSpec, NetworkAttachment
from swarm.model.states import TaskState
from swarm.plan.networks import versioned_table
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import Assignments
from tests.actors.dispatcher.world import N1, N2, SERVICE, SPEC, Agent, World, caller, task, world

SPEC_ON = evolve(SPEC, task=evolve(SPEC.task, runtime=ContainerSpec("image"), networks=(NetworkAttachment("backend"),)))
ON_NETWORK = Revision(SERVICE.id, RevisionNumber(2), SPEC_ON)


def make_network_task(number: int, node: NodeId = N1) -> Task:
    return evolve(task(number, node), revision=ON_NETWORK.number)


CHANGES = (Create(Network("backend", 1, "10.64.0.0/16")), Create(ON_NETWORK), Create(make_network_task(1)))


def make_running_status(address: str) -> TaskStatus:
    return TaskStatus(TaskState.RUNNING, addresses=(TaskAddress("backend", address),))


async def number_nodes(here: World) -> None:
    for number, id in enumerate((N1, N2), 1):
        await here.change(Update(evolve(here.node(id), number=NodeNumber(number))))


async def receive_assignments(agent: Agent) -> Assignments:
    """Return the agent's next assignments, skipping updates about its own node."""
    while not isinstance(item := await agent.next(), Assignments):
        pass
    return item


async def register_both_nodes(here: World) -> tuple[Agent, Agent]:
    """Register both nodes, drain their initial messages about each other, and return their agents."""
    await number_nodes(here)
    agents = await here.ready(), await here.ready(caller(N2))
    for agent in agents:
        with trio.move_on_after(1):
            while True:
                await agent.next()
    return agents


async def test_node_receives_networks_with_the_tasks_attached_to_them(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES) as here:
        await number_nodes(here)
        first, second = await here.open(), await here.open(caller(N2, address="10.0.0.8:5"))
        share = await receive_assignments(first)
        (network,) = share.networks
        assert network.place is not None and network.place.gateway == "10.64.1.1" and len(share.tasks) == 1
        assert [(peer.id, peer.address) for peer in network.peers] == [(N1, "10.0.0.7")]
        assert (await receive_assignments(second)).networks == (), "it has no task there"
        await here.change(Create(make_network_task(2, N2)))
        share, news = await receive_assignments(second), await receive_assignments(first)
        assert [one.task.id for one in share.tasks] == ["t2"] and share.networks[0].place is not None
        assert (news.tasks, news.sequence, news.full) == ((), 2, False)
        assert [peer.address for peer in news.networks[0].peers] == ["10.0.0.8"]


async def test_reported_addresses_are_sent_only_to_the_nodes_on_the_network(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES, Create(make_network_task(2, N2)), Create(evolve(task(3), node_id=N1))) as here:
        first, second = await register_both_nodes(here)
        await first.report(("t1", make_running_status("10.64.1.2")), ("t3", TaskStatus(TaskState.RUNNING)))
        for agent in (first, second):
            (change,) = (await receive_assignments(agent)).networks
            assert [(entry.id, entry.address) for entry in change.entries] == [("t1", "10.64.1.2")]
        await here.change(Advance(TaskId("t3"), status=TaskStatus(TaskState.FAILED)))
        await first.nothing()
        await second.nothing()


async def test_changes_for_a_slow_reader_are_coalesced(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES, Create(make_network_task(2, N2))) as here:
        await number_nodes(here)
        slow = await here.open(window=1)
        for number in range(10, 60):
            await here.change(Create(make_network_task(number, N2)))
            await here.change(Advance(TaskId(f"t{number}"), status=make_running_status(f"10.64.2.{number}")))
        items = []
        with trio.move_on_after(5):
            while True:
                items.append(await slow.inlet.receive())
        changes = [change for item in items if isinstance(item, Assignments) for change in item.networks]
        assert len([entry for change in changes for entry in change.entries if entry.address]) == 50
        assert len(items) <= 4


async def test_changes_are_batched_while_many_nodes_are_being_notified(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versioned_table, "UNBATCHED_NODES_MAX", 0)
    monkeypatch.setattr(versioned_table, "BATCH_DELAY_PER_NODE_S", 0.2)
    async with world(*CHANGES, Create(make_network_task(2, N2))) as here:
        first, _ = await register_both_nodes(here)
        for number in range(10, 20):
            await here.change(Create(make_network_task(number, N2)))
            await here.change(Advance(TaskId(f"t{number}"), status=make_running_status(f"10.64.2.{number}")))
        began = trio.current_time()
        found = [len((await receive_assignments(first)).networks[0].entries) for _ in range(2)]
        assert found[0] <= 1 and sum(found) == 10 and trio.current_time() - began <= 0.75
        await first.nothing()


async def test_node_is_notified_when_its_last_task_leaves_a_network(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES, Create(make_network_task(2, N2))) as here:
        first, second = await register_both_nodes(here)
        await second.report(("t2", TaskStatus(TaskState.FAILED)))
        assert (await receive_assignments(second)).networks_left == ("backend",)
        assert (await receive_assignments(first)).networks[0].gone == (N2,)


async def test_full_state_is_resent_after_a_watch_overrun(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES) as here:
        await number_nodes(here)
        agent = await here.ready()
        here.actor.fail_watchers(SwarmError(ErrorCode.OVERRUN, "too slow"))
        share = await receive_assignments(agent)
        assert share.full and share.networks[0].place is not None
