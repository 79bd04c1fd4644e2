"""Integration tests of the store, planners, dispatcher, wire, agents and executors: a cluster without Raft, in virtual
time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio
from attrs import define, evolve, field

from swarm.actors.agent.agent import Agent
from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.finder import ManagerPool
from swarm.actors.agent.messages import SessionUpdate
from swarm.actors.dispatcher.dispatcher import Dispatcher
from swarm.actors.manager.listener import ListenerActor
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.ca.identity import Peer, PeerRole
from swarm.model.changes import Change, Create, Update
from swarm.model.features import VERSION
from swarm.model.ids import ClusterId, FileNumber, NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Cluster, ClusterFile, Node, Revision, Service, Task
from swarm.model.specs import (
    FileReference,
    NodeDescription,
    ProcessSpec,
    Replicated,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.reap import Reaper
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.ports.entropy import SystemEntropy
from swarm.runtime import Actor, Ref, Restart, Turn, handles, open_scope
from swarm.testing.doubles.local_store import CommitExternalTransaction, LocalStoreActor
from swarm.testing.doubles.net import MemoryNetwork
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine, TaskScript
from swarm.wire.routing.links import Links, open_links
from swarm.wire.routing.router import open_router
from tests.actors.clocks import TrioClock

CLUSTER = ClusterId("c")
MANAGER = Peer(PeerRole.MANAGER, "m", CLUSTER, 4e9)
ADDRESS = "10.0.0.1:4242"
WEB = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",)), restart=RestartPolicy(delay_s=1.0)), Replicated(6))


class Front(Actor):
    @handles(SessionUpdate)
    def news(self, message: SessionUpdate, turn: Turn[None]) -> None: ...


@define
class World:
    network: MemoryNetwork = field(factory=MemoryNetwork)
    actor: LocalStoreActor = field(factory=lambda: LocalStoreActor(Store()))
    machines: dict[str, SimulatedMachine] = field(factory=dict)
    records: dict[str, MemoryTaskStore] = field(factory=dict)
    script: TaskScript = TaskScript(prepare_s=0.5, start_s=0.5)
    store_ref: Any = None

    @property
    def store(self) -> Store:
        return self.actor.store

    async def change(self, *changes: Change) -> None:
        assert await self.store_ref.ask(CommitExternalTransaction(changes), timeout_s=5) is None

    @asynccontextmanager
    async def manager(self) -> AsyncIterator[None]:
        entropy, clock = SystemEntropy(), TrioClock(1.8e9)
        async with open_router(entropy) as router:
            router.me = MANAGER
            router.enter_manager_role(lambda: True, no_leader)
            net = self.network.net(MANAGER, "10.0.0.1")
            async with (
                open_links(net, router, clock=clock, entropy=entropy, node_id=lambda: "m") as links,
                open_scope("manager") as scope,
            ):
                self.store_ref = await scope.start("store", lambda: self.actor)
                await scope.start("listener", lambda: ListenerActor(net, ADDRESS, links))
                await self.change(Create(Cluster(CLUSTER)))
                store: Ref = self.store_ref
                dispatcher = await scope.start(
                    "dispatcher", lambda: Dispatcher(store, clock, entropy), restart=Restart.NEVER
                )
                router.register("dispatcher", dispatcher)
                planners: list[Any] = [ReplicatedPlanner(), Scheduler(), Reaper()]
                for planner in planners:
                    await scope.start(
                        planner.name,
                        lambda planner=planner: ControlLoop(planner, store, clock, entropy, 1),
                        restart=Restart.NEVER,
                    )
                yield

    @asynccontextmanager
    async def worker(self, name: str) -> AsyncIterator[Links]:
        """Run one incarnation of a worker. Its simulated host and its task records persist afterward."""
        entropy, clock = SystemEntropy(), TrioClock(1.8e9)
        machine = self.machines.setdefault(name, SimulatedMachine(lambda _: self.script))
        record = self.records.setdefault(name, MemoryTaskStore())
        if self.store.node(NodeId(name)) is None:
            await self.change(Create(Node(NodeId(name))))
        peer = Peer(PeerRole.WORKER, name, CLUSTER, 4e9)
        async with open_router(entropy) as router:
            router.me = peer
            net = self.network.net(peer, f"10.0.1.{len(self.machines)}")
            async with (
                open_links(net, router, clock=clock, entropy=entropy, node_id=lambda: name) as links,
                open_scope("node") as scope,
            ):
                front = await scope.start("node", Front)
                managers = ManagerPool(links, router, entropy)
                managers.restore_addresses([ADDRESS])
                config = AgentConfig(
                    NodeId(name),
                    name,
                    {"process": SimulatedExecutor(machine)},
                    lambda: NodeDescription(name, version=VERSION),
                )
                agent = await scope.start(
                    "agent",
                    lambda: Agent(config, record, machine.files, managers, front, clock, entropy),
                    restart=Restart.NEVER,
                )
                router.register("agent", agent)
                yield links

    async def declare(self, spec: ServiceSpec) -> None:
        service = self.store.service(ServiceId("s"))
        if service is None:
            await self.change(
                Create(Service(ServiceId("s"), spec)),
                Create(Revision(ServiceId("s"), RevisionNumber(1), spec)),
            )
            return
        number = RevisionNumber(service.revision + 1)
        await self.change(
            Update(evolve(service, spec=spec, revision=number, previous=service.revision)),
            Create(Revision(ServiceId("s"), number, spec)),
        )

    def running(self) -> list[Task]:
        return [task for task in self.store.tasks() if task.is_live and task.status.state is TaskState.RUNNING]

    def on_machines(self) -> dict[str, int]:
        return {name: len(machine.list_running()) for name, machine in self.machines.items()}


async def no_leader() -> Any:
    raise AssertionError("this manager leads")


async def test_service_runs_scales_and_replaces_failed_task(autojump_clock: Any) -> None:
    world = World()
    async with world.manager(), world.worker("w1"), world.worker("w2"):
        await trio.sleep(1)
        await world.declare(WEB)
        await trio.sleep(10)
        assert len(world.running()) == 6
        assert world.on_machines() == {"w1": 3, "w2": 3}
        # One task exits, and its slot is refilled after the restart delay.
        victim = world.machines["w1"].list_running()[0]
        await SimulatedExecutor(world.machines["w1"]).controller(victim).terminate()
        await trio.sleep(0.5)
        assert len(world.running()) == 5
        await trio.sleep(10)
        assert len(world.running()) == 6
        # Scale down, then scale to zero.
        await world.declare(evolve(WEB, mode=Replicated(2)))
        await trio.sleep(20)
        assert sum(world.on_machines().values()) == len(world.running()) == 2
        await world.declare(evolve(WEB, mode=Replicated(0)))
        await trio.sleep(20)
        assert sum(world.on_machines().values()) == 0


async def test_tasks_survive_agent_restart(autojump_clock: Any) -> None:
    world = World()
    async with world.manager():
        async with world.worker("w1"):
            await world.declare(WEB)
            await trio.sleep(10)
            assert world.on_machines() == {"w1": 6}
        before = {workload.task_id for workload in world.machines["w1"].list_running()}
        await trio.sleep(3)
        async with world.worker("w1"):
            await trio.sleep(10)
            assert {workload.task_id for workload in world.machines["w1"].list_running()} == before
            assert {task.id for task in world.running()} == before


async def test_lost_nodes_tasks_are_replaced_and_stopped_when_it_returns(autojump_clock: Any) -> None:
    world = World()
    async with world.manager(), world.worker("w1"):
        async with world.worker("w2"):
            await trio.sleep(1)
            await world.declare(WEB)
            await trio.sleep(10)
            assert world.on_machines() == {"w1": 3, "w2": 3}
        await trio.sleep(60)  # w2's agent is gone, but its tasks keep running
        node = world.store.node(NodeId("w2"))
        assert node is not None and node.status.state is NodeState.DOWN
        assert world.on_machines() == {"w1": 6, "w2": 3}
        async with world.worker("w2"):
            await trio.sleep(20)
            assert world.on_machines() == {"w1": 6, "w2": 0}
            assert len(world.running()) == 6


async def test_broken_link_is_reconnected_immediately(autojump_clock: Any) -> None:
    world = World()
    async with world.manager(), world.worker("w1"):
        await world.declare(WEB)
        await trio.sleep(10)
        for near, far in world.network.connections:
            near.cut()
            far.cut()
        await trio.sleep(2)
        node = world.store.node(NodeId("w1"))
        assert node is not None and node.status.state is NodeState.READY
        await world.declare(evolve(WEB, mode=Replicated(7)))
        await trio.sleep(10)
        assert world.on_machines() == {"w1": 7}


async def test_tasks_get_secret_version_of_their_revision(autojump_clock: Any) -> None:
    world = World()
    async with world.manager(), world.worker("w1"), world.worker("w2"):
        await trio.sleep(1)
        for number in (FileNumber(1), FileNumber(2)):
            content = bytes([number]) * 500_000
            await world.change(Create(ClusterFile(FileKind.SECRET, "key", number, content)))
            await world.declare(
                evolve(WEB, task=evolve(WEB.task, files=(FileReference(FileKind.SECRET, "key", number),)))
            )
            await trio.sleep(60)
            tasks = [task for machine in world.machines.values() for task in machine.tasks.values() if task.is_running]
            assert [task.files == {"secrets/key": content} for task in tasks] == [True] * 6
        await world.declare(evolve(WEB, mode=Replicated(0)))
        await trio.sleep(20)
        assert [machine.files.content for machine in world.machines.values()] == [{}, {}]
