"""A test harness with a dispatcher, its own store, and agents that the test drives."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
from attrs import define

from swarm.actors.dispatcher.dispatcher import Dispatcher
from swarm.actors.dispatcher.secret_drivers import PluginDialer
from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, create_root_certificate, generate_key
from swarm.model.changes import Change, Create
from swarm.model.ids import ClusterId, NodeId, RevisionNumber, ServiceId, TaskId, Version
from swarm.model.objects import Cluster, Node, Revision, Service, Task, TaskStatus
from swarm.model.specs import ClusterSettings, NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.ports.entropy import SystemEntropy
from swarm.runtime.errors import SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.ref import Caller, Inlet
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.local_store import CommitExternalTransaction, LocalStoreActor
from swarm.wire.messages.dispatcher import (
    Assignments,
    NodeHeartbeat,
    OpenSession,
    ReportStatus,
    SessionChanged,
    SessionItem,
    SessionOpened,
    TaskReport,
)
from tests.actors.clocks import TrioClock

NOW = 1.8e9
ROOT, NEW_ROOT = (
    create_root_certificate(generate_key(bytes([number]) * KEY_RANDOM_BYTES), bytes(SERIAL_RANDOM_BYTES), 0.0)
    for number in (1, 2)
)
N1, N2 = NodeId("n1"), NodeId("n2")
SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("true",))))
SERVICE = Service(ServiceId("s"), SPEC)
HOST = NodeDescription(hostname="host1")


def caller(node_id: str = N1, role: str = "worker", address: str = "10.0.0.7:555") -> Caller:
    return Caller(node_id, role, "c", address)


def task(number: int, node: str = N1, state: TaskState = TaskState.ASSIGNED) -> Task:
    return Task(
        TaskId(f"t{number}"), SERVICE.id, RevisionNumber(1), node_id=NodeId(node), status=TaskStatus(state=state)
    )


@define
class Agent:
    """The agent's end of one session."""

    ref: LocalRef
    inlet: Inlet[SessionItem]
    who: Caller
    opened: SessionOpened

    async def next(self) -> SessionItem:
        with trio.fail_after(2):
            return await self.inlet.receive()

    async def nothing(self) -> None:
        with trio.move_on_after(1):
            item = await self.inlet.receive()
            raise AssertionError(f"unexpected: {item}")

    async def beat(self, *, stopping: bool = False) -> float:
        request = NodeHeartbeat(self.opened.session_id, stopping=stopping)
        return (await self.ref.ask(request, timeout_s=5, caller=self.who)).period_s

    async def report(self, *reports: tuple[str, TaskStatus]) -> None:
        items = tuple(TaskReport(TaskId(task_id), status) for task_id, status in reports)
        await self.ref.ask(ReportStatus(self.opened.session_id, items), timeout_s=60, caller=self.who)

    async def ended(self) -> SwarmError:
        with pytest.raises(SwarmError) as caught:
            with trio.fail_after(2):
                while True:
                    await self.inlet.receive()
        return caught.value


@define
class World:
    dispatcher: LocalRef
    store_ref: LocalRef
    actor: LocalStoreActor
    stack: AsyncExitStack

    @property
    def store(self) -> Store:
        return self.actor.store

    async def change(self, *changes: Change) -> None:
        await self.store_ref.ask(CommitExternalTransaction(changes), timeout_s=5)

    def node(self, node_id: NodeId = N1) -> Node:
        node = self.store.node(node_id)
        assert node is not None
        return node

    def state(self, node_id: NodeId = N1) -> NodeState:
        return self.node(node_id).status.state

    def task(self, task_id: str) -> Task:
        found = self.store.task(TaskId(task_id))
        assert found is not None
        return found

    async def open(
        self,
        who: Caller | None = None,
        description: NodeDescription = HOST,
        window: int = 64,
        life: str = "",
        *,
        confirms: bool = False,
    ) -> Agent:
        who = who or caller()
        stream = self.dispatcher.stream(OpenSession(description, life, confirms), window=window, caller=who)
        inlet = await self.stack.enter_async_context(stream)
        with trio.fail_after(2):
            opened = await inlet.receive()
        assert isinstance(opened, SessionOpened)
        return Agent(self.dispatcher, inlet, who, opened)

    async def ready(self, who: Caller | None = None) -> Agent:
        """Open a session and consume its initial items."""
        agent = await self.open(who)
        assert isinstance(await agent.next(), SessionChanged)
        assert isinstance(await agent.next(), Assignments)
        return agent


@asynccontextmanager
async def world(
    *extra: Change, settings: ClusterSettings | None = None, dial_plugin: PluginDialer | None = None
) -> AsyncIterator[World]:
    store = Store()
    actor = LocalStoreActor(store)
    cluster = Cluster(ClusterId("c"), settings or ClusterSettings(), root_certificate=ROOT)
    base: tuple[Change, ...] = (
        Create(cluster), Create(SERVICE), Create(Revision(SERVICE.id, RevisionNumber(1), SPEC)), Create(Node(N1)),
        Create(Node(N2)),
    )  # fmt: skip
    results, _ = store.apply([base, extra] if extra else [base], Version(1))
    assert set(results) == {None}
    async with open_scope("leader") as scope, AsyncExitStack() as stack:
        store_ref = await scope.start("store", lambda: actor)
        ref = await scope.start(
            "dispatcher", lambda: Dispatcher(store_ref, TrioClock(NOW), SystemEntropy(), 1, dial_plugin=dial_plugin)
        )
        yield World(ref, store_ref, actor, stack)
