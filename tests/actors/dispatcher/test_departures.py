"""A stopping task's node is notified once no node routes to the task anymore."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from attrs import define, evolve

from swarm.actors.dispatcher.sessions import AgentSession, AgentSessions, SessionMessageId
from swarm.actors.store.messages import Committed
from swarm.model.changes import Advance, Create, Update
from swarm.model.ids import NodeId, NodeNumber, TaskId, Version
from swarm.model.objects import Node, NodeStatus
from swarm.model.states import NodeState, TaskState
from swarm.plan.networks import directory
from swarm.plan.nodes.liveness import LEADER_DISCOVERY_PERIODS, MISSED_HEARTBEATS_MAX
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.dispatcher import Assignments, AwaitTaskDeregistration, ConfirmNetworks
from tests.actors.dispatcher.test_networks import CHANGES, make_network_task, make_running_status, number_nodes
from tests.actors.dispatcher.world import N1, N2, Agent, World, caller, world

RUNNING = Create(evolve(make_network_task(2, N2), status=make_running_status("10.64.2.2")))

HEARTBEAT_S_MAX = 6.0
"""An upper bound on the heartbeat period, in seconds."""


@define
class DepartureScenario:
    """A scenario in which task t2 on the second node is stopping, and the nodes have been notified that it left its
    network.
    """

    here: World
    agents: tuple[Agent, ...]
    has_left: bool = False

    async def wait(self) -> None:
        agent = self.agents[1]
        request = AwaitTaskDeregistration(agent.opened.session_id, TaskId("t2"))
        await agent.ref.ask(request, timeout_s=60, caller=agent.who)
        self.has_left = True

    async def confirm(self, number: int, sequence: int) -> None:
        agent = self.agents[number]
        request = ConfirmNetworks(agent.opened.session_id, sequence)
        await agent.ref.ask(request, timeout_s=5, caller=agent.who)
        await trio.sleep(0.01)


async def receive_network_sequence(agent: Agent) -> int:
    """Return the sequence number of the next message that contains network changes."""
    while True:
        item = await agent.next()
        if isinstance(item, Assignments) and item.networks:
            return item.sequence


@asynccontextmanager
async def start_departure(confirm: tuple[bool, bool]) -> AsyncIterator[tuple[DepartureScenario, list[int]]]:
    async with world(*CHANGES, RUNNING) as here:
        await number_nodes(here)
        agents = tuple(
            [await here.open(caller(node), confirms=each) for node, each in zip((N1, N2), confirm, strict=True)]
        )
        for agent in agents:
            with trio.move_on_after(1):
                while True:
                    await receive_network_sequence(agent)
        await here.change(Advance(TaskId("t2"), desired=TaskState.SHUTDOWN))
        sequences = [await receive_network_sequence(agent) for agent in agents]
        async with trio.open_nursery() as nursery:
            it = DepartureScenario(here, agents)
            nursery.start_soon(it.wait)
            await trio.sleep(0.01)
            yield it, sequences
            nursery.cancel_scope.cancel()


async def test_departure_waits_for_all_nodes_on_the_network(autojump_clock: trio.testing.MockClock) -> None:
    async with start_departure((True, True)) as (it, sequences):
        await it.confirm(1, sequences[1])
        await it.confirm(0, sequences[0] - 1)
        assert not it.has_left
        await it.confirm(0, sequences[0])
        assert it.has_left


async def test_departure_does_not_wait_for_older_nodes(autojump_clock: trio.testing.MockClock) -> None:
    async with start_departure((False, True)) as (it, sequences):
        assert not it.has_left
        await it.confirm(1, sequences[1])
        assert it.has_left


async def test_departure_stops_waiting_for_a_lost_node(autojump_clock: trio.testing.MockClock) -> None:
    async with start_departure((True, True)) as (it, sequences):
        await it.confirm(1, sequences[1])
        await trio.sleep(1)
        assert not it.has_left
        await trio.sleep(MISSED_HEARTBEATS_MAX * HEARTBEAT_S_MAX)
        assert it.has_left


async def test_a_node_with_a_new_session_confirms_its_first_message(autojump_clock: trio.testing.MockClock) -> None:
    async with start_departure((True, True)) as (it, sequences):
        await it.confirm(1, sequences[1])
        it.agents = (await it.here.open(caller(N1), confirms=True), it.agents[1])
        await trio.sleep(1)
        assert not it.has_left
        await it.confirm(0, await receive_network_sequence(it.agents[0]))
        assert it.has_left


@pytest.mark.parametrize("returns", [True, False])
async def test_departure_waits_a_limited_time_for_nodes_to_find_a_new_leader(
    returns: bool, autojump_clock: trio.testing.MockClock
) -> None:
    ready = NodeStatus(NodeState.READY)
    nodes = [
        Update(Node(id, version=Version(1), number=NodeNumber(n), status=ready)) for n, id in enumerate((N1, N2), 1)
    ]
    async with world(*CHANGES, *nodes, RUNNING, Advance(TaskId("t2"), desired=TaskState.SHUTDOWN)) as here:
        asking = await here.open(caller(N2), confirms=True)
        it = DepartureScenario(here, (asking, asking))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(it.wait)
            await it.confirm(1, await receive_network_sequence(asking))
            await trio.sleep(1)
            assert not it.has_left
            if returns:
                it.agents = (await here.open(caller(N1), confirms=True), asking)
                await it.confirm(0, await receive_network_sequence(it.agents[0]))
            else:
                await trio.sleep(LEADER_DISCOVERY_PERIODS * HEARTBEAT_S_MAX)
            assert it.has_left


async def test_departure_waits_for_a_change_not_yet_sent_to_a_slow_node(autojump_clock: trio.testing.MockClock) -> None:
    async with world(*CHANGES, RUNNING) as here:
        await number_nodes(here)
        slow, asking = await here.open(caller(N1), confirms=True, window=1), await here.open(caller(N2))
        await trio.sleep(1)
        await here.change(Advance(TaskId("t2"), desired=TaskState.SHUTDOWN))
        it = DepartureScenario(here, (slow, asking))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(it.wait)
            first = await receive_network_sequence(slow)
            await it.confirm(0, first)
            assert not it.has_left
            await it.confirm(0, await receive_network_sequence(slow))
            assert it.has_left


async def test_tasks_share_a_departure_unless_their_networks_changed_in_between(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    looks: list[NodeId] = []
    unconfirmed = AgentSessions.find_unconfirmed_message

    def counted(sessions: AgentSessions, session: AgentSession) -> SessionMessageId | None:
        looks.append(session.node_id)
        return unconfirmed(sessions, session)

    monkeypatch.setattr(AgentSessions, "find_unconfirmed_message", counted)
    others = [
        Create(evolve(make_network_task(number, N2), status=make_running_status(f"10.64.2.{number}")))
        for number in (3, 4)
    ]
    async with world(*CHANGES, RUNNING, *others) as here:
        await number_nodes(here)
        slow, asking = await here.open(caller(N1), confirms=True), await here.open(caller(N2))
        left: list[str] = []

        async def leave(id: str) -> None:
            request = AwaitTaskDeregistration(asking.opened.session_id, TaskId(id))
            await asking.ref.ask(request, timeout_s=60, caller=asking.who)
            left.append(id)

        with trio.move_on_after(1):
            while True:
                await receive_network_sequence(slow)
        async with trio.open_nursery() as nursery:
            await here.change(*[Advance(TaskId(id), desired=TaskState.SHUTDOWN) for id in ("t2", "t3")])
            first = await receive_network_sequence(slow)
            for id in ("t2", "t3"):
                nursery.start_soon(leave, id)
            await trio.sleep(0.01)
            assert sorted(looks) == [N1, N2]
            await here.change(Advance(TaskId("t4"), desired=TaskState.SHUTDOWN))
            second = await receive_network_sequence(slow)
            nursery.start_soon(leave, "t4")
            await trio.sleep(0.01)
            it = DepartureScenario(here, (slow, asking))
            await it.confirm(0, first)
            assert sorted(left) == ["t2", "t3"]
            await it.confirm(0, second)
            assert sorted(left) == ["t2", "t3", "t4"]
            looks.clear()
            await leave("t3")
            assert not looks, "all nodes are known to follow"


async def test_departure_is_not_confirmed_while_the_leader_reloads_the_networks(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(directory, "OBJECTS_PER_LOAD_BATCH", 1)
    async with start_departure((True, True)) as (it, sequences):
        for number in (0, 1):
            await it.confirm(number, sequences[number])
        assert it.has_left
        it.has_left = False
        await it.here.dispatcher.tell(Committed(it.here.store, (), it.here.store.version))
        with pytest.raises(SwarmError, match="again"):
            await it.wait()


async def test_departure_of_a_desired_or_unknown_task_returns_immediately(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world(*CHANGES) as here:
        agent = await here.open(caller(N1), confirms=True)
        for id in ("t1", "none"):
            request = AwaitTaskDeregistration(agent.opened.session_id, TaskId(id))
            await agent.ref.ask(request, timeout_s=1, caller=agent.who)
        with pytest.raises(SwarmError, match="session"):
            await agent.ref.ask(
                AwaitTaskDeregistration("other", TaskId("t1")), timeout_s=1, caller=caller(NodeId("n2"))
            )
