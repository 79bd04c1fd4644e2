"""A task on networks keeps the controller that knows this node's part of them."""

from __future__ import annotations

from typing import Any, cast

import trio
from attrs import evolve

from swarm.actors.agent.reporter import StatusChanged
from swarm.actors.agent.tasks.fetched_secrets import FileKeeper
from swarm.actors.agent.tasks.leftovers import StrayKeeper
from swarm.actors.agent.tasks.logs import Readers
from swarm.actors.agent.tasks.network_keepers import MeshKeeper, NetworkKeeper
from swarm.actors.agent.tasks.operations import TaskPorts
from swarm.actors.agent.tasks.supervisor import RemoveTask, TaskActor, TaskRemoved
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import Workload
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import ContainerSpec, NetworkUse, ServiceSpec, TaskSpec
from swarm.ports.network.host_names import address_of_host
from swarm.runtime import Actor, Turn, on, open_scope
from swarm.testing.doubles.task_files import MemoryTaskFiles
from swarm.testing.executor import SimulatedController, SimulatedMachine
from swarm.testing.sim.containers import SimulatedContainers
from tests.actors.agent.world import ME, Highest, S, TrioClock

PLACE = NetworkPlace("backend", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
MOVED = NetworkPlace("backend", 2, "10.65.0.0/16", "10.65.7.0/24", "10.65.7.1")


class Ear(Actor):
    """The reporter, and the agent."""

    def __init__(self) -> None:
        self.states: list[S] = []
        self.removed = trio.Event()

    @on(StatusChanged)
    def changed(self, message: StatusChanged, turn: Turn[None]) -> None:
        self.states.append(message.status.state)

    @on(TaskRemoved)
    def gone(self, message: TaskRemoved, turn: Turn[None]) -> None:
        self.removed.set()


class Keeper:
    """Joins the networks at these places, one after the other."""

    def __init__(self, *places: NetworkPlace) -> None:
        self.places = list(places)

    async def join(self, workload: Workload, said: str) -> Workload:
        place = self.places.pop(0) if self.places[1:] else self.places[0]
        return evolve(workload, networks=(place,))


class Containers(SimulatedContainers):
    """Notes the networks of each controller that it makes."""

    def __init__(self) -> None:
        super().__init__(SimulatedMachine())
        self.made: list[tuple[NetworkPlace, ...]] = []

    def controller(self, workload: Workload) -> SimulatedController:
        self.made.append(workload.networks)
        return super().controller(workload)


async def life(keeper: Keeper) -> Containers:
    """The executor, after a task has run and was removed."""
    executor, ear = Containers(), Ear()
    workload = Workload(
        TaskId("t"),
        ServiceId("s"),
        RevisionNumber(1),
        Slot(1),
        ME,
        "me",
        ServiceSpec("web", TaskSpec(ContainerSpec("i"), networks=(NetworkUse("backend"),))),
    )
    async with open_scope("test") as scope:
        ref = await scope.start("ear", lambda: ear)
        ports = TaskPorts(
            scope=scope,
            agent=ref,
            reporter=ref,
            executors={workload.spec.task.runtime_kind: executor},
            files=FileKeeper(MemoryTaskFiles()),
            networks=cast(NetworkKeeper, keeper),
            mesh=MeshKeeper(ME, None, address_of_host, Highest(), Underlay(), lambda: None),
            strays=StrayKeeper({}),
            readers=Readers(),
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


async def test_one_controller_prepares_starts_and_removes_it(autojump_clock: Any) -> None:
    assert (await life(Keeper(PLACE))).made == [(), (PLACE,)]


async def test_a_network_that_was_made_again_gets_another_one(autojump_clock: Any) -> None:
    assert (await life(Keeper(PLACE, MOVED))).made == [(), (PLACE,), (MOVED,)]
