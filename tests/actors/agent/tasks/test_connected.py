"""A task attached to networks keeps using the controller that was created with this node's subnets of those networks."""

from __future__ import annotations

from typing import Any, cast

import trio
from attrs import evolve

from swarm.actors.agent.reporter import StatusChanged
from swarm.actors.agent.tasks.fetched_secrets import TaskFileManager
from swarm.actors.agent.tasks.leftovers import StrayReaper
from swarm.actors.agent.tasks.logs import LogReaders
from swarm.actors.agent.tasks.network_keepers import MeshKeeper, NetworkKeeper
from swarm.actors.agent.tasks.operations import SupervisorDependencies
from swarm.actors.agent.tasks.supervisor import RemoveTask, TaskActor, TaskRemoved
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import Workload
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarm.ports.network.host_names import resolve_host
from swarm.runtime import Actor, Turn, handles, open_scope
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.executor import SimulatedController, SimulatedMachine
from swarm.testing.sim.containers import SimulatedContainers
from tests.actors.agent.world import ME, Highest, S
from tests.actors.clocks import TrioClock

PLACE = NodeNetwork("backend", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
MOVED = NodeNetwork("backend", 2, "10.65.0.0/16", "10.65.7.0/24", "10.65.7.1")


class StatusRecorder(Actor):
    """A stand-in for both the reporter and the agent."""

    def __init__(self) -> None:
        self.states: list[S] = []
        self.removed = trio.Event()

    @handles(StatusChanged)
    def changed(self, message: StatusChanged, turn: Turn[None]) -> None:
        self.states.append(message.status.state)

    @handles(TaskRemoved)
    def gone(self, message: TaskRemoved, turn: Turn[None]) -> None:
        self.removed.set()


class FakeNetworkKeeper:
    """A fake network keeper that returns the given network placements in order."""

    def __init__(self, *places: NodeNetwork) -> None:
        self.places = list(places)

    async def join(self, workload: Workload, said: str) -> Workload:
        place = self.places.pop(0) if self.places[1:] else self.places[0]
        return evolve(workload, networks=(place,))


class Containers(SimulatedContainers):
    """A simulated executor that records the networks of each controller that it creates."""

    def __init__(self) -> None:
        super().__init__(SimulatedMachine())
        self.made: list[tuple[NodeNetwork, ...]] = []

    def controller(self, workload: Workload) -> SimulatedController:
        self.made.append(workload.networks)
        return super().controller(workload)


async def run_task_lifecycle(keeper: FakeNetworkKeeper) -> Containers:
    """Run a task, remove it, and return the executor."""
    executor, ear = Containers(), StatusRecorder()
    workload = Workload(
        TaskId("t"),
        ServiceId("s"),
        RevisionNumber(1),
        Slot(1),
        ME,
        "me",
        ServiceSpec("web", TaskSpec(ContainerSpec("i"), networks=(NetworkAttachment("backend"),))),
    )
    async with open_scope("test") as scope:
        ref = await scope.start("ear", lambda: ear)
        ports = SupervisorDependencies(
            scope=scope,
            agent=ref,
            reporter=ref,
            executors={workload.spec.task.runtime_kind: executor},
            files=TaskFileManager(MemoryTaskFiles()),
            networks=cast(NetworkKeeper, keeper),
            mesh=MeshKeeper(ME, None, resolve_host, Highest(), Underlay(), lambda: None),
            strays=StrayReaper({}),
            readers=LogReaders(),
            clock=TrioClock(),
            entropy=Highest(),
        )
        task = await scope.start(
            "task",
            lambda: TaskActor(workload, TaskStatus(S.ASSIGNED), S.RUNNING, ports),
        )
        await trio.sleep(10)
        assert ear.states[-1] is S.RUNNING
        await task.tell(RemoveTask())
        await ear.removed.wait()
    return executor


async def test_one_controller_prepares_starts_and_removes_the_task(autojump_clock: Any) -> None:
    assert (await run_task_lifecycle(FakeNetworkKeeper(PLACE))).made == [(), (PLACE,)]


async def test_recreated_network_gets_a_new_controller(autojump_clock: Any) -> None:
    assert (await run_task_lifecycle(FakeNetworkKeeper(PLACE, MOVED))).made == [(), (PLACE,), (MOVED,)]
