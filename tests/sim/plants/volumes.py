"""A database under all faults that its data survive, and planted bugs in where it runs. See `plants.py`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, cast

import trio
from attrs import evolve

import swarm.actors.volumes.moves as volume_moves
import swarm.plan.schedule.by_volume as placing
import swarm.plan.volumes.migration as steps
import swarm.plan.volumes.planner as planner
from swarm.actors.agent.finder import Managers
from swarm.actors.context import NodeContext
from swarm.actors.images.carrier import Carrier
from swarm.actors.images.node_images import NodeImages
from swarm.actors.node import every_node
from swarm.actors.volumes.node_volumes import NodeVolumes
from swarm.executors.base import Running
from swarm.model.objects import Home
from swarm.model.specs import ContainerSpec, Mount, NodeDescription, Replicated, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState
from swarm.plan.volumes import placement as homes
from swarm.testing.executor import SimulatedTask
from swarm.testing.faults import FAULTS, draw_faults, heal
from swarm.testing.sim.containers import ContainerController, SimulatedContainers
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from tests.sim.plots import change, change_node

Patch = tuple[Any, Any, Any]
DATA_SURVIVE = {name: act for name, act in FAULTS.items() if name not in ("leave", "replaced")}
"""The faults after which every machine still has its disk, and is the same node."""


def data_left_behind() -> list[Patch]:
    """The scheduler does not ask where a volume is."""
    return [(placing, "stay_of", lambda *_: None)]


def lost_node_has_no_data() -> list[Patch]:
    """Volumes on a node that is down count as gone."""
    original = homes.places_of

    def places(view: Any, volume: Any, claimed: Any = ()) -> Any:
        found = original(view, volume, claimed)
        return {id: name for id, name in found.items() if view.node(id).status.state is not NodeState.DOWN}

    return [(homes, "places_of", places)]


def starts_beside_the_returned() -> list[Patch]:
    """A replacement does not wait for the task that came back with its node."""
    return [(placing, "_in_use", lambda *_: frozenset())]


def place_is_forgotten_with_the_tasks() -> list[Patch]:
    """Only tasks say where a volume is."""
    return [(planner, "record_writers", lambda view, volume, stored, now: stored)]


def last_changes_are_left() -> list[Patch]:
    """The first copy counts as all of the data."""
    original = steps.apply_pass_report

    def copied(volume: Any, ticket: str, step: Any, now: Any, error: str = "") -> Any:
        after = original(volume, ticket, step, now, error)
        if after.move is None or error:
            return after
        return evolve(after, homes=(Home(after.move.target),), move=None)

    return [(volume_moves, "apply_pass_report", copied)]


def tasks_start_while_their_data_move() -> list[Patch]:
    """The scheduler places tasks where the data still are."""
    original = homes.stay_of

    def stay(*arguments: Any) -> Any:
        found = original(*arguments)
        return None if found is not None and "is moving" in found.text else found

    return [(placing, "stay_of", stay)]


MOVES = (last_changes_are_left, tasks_start_while_their_data_move)
WITH_A_PLOT = (starts_beside_the_returned, place_is_forgotten_with_the_tasks)
PLANTS = (data_left_behind, lost_node_has_no_data, *WITH_A_PLOT, *MOVES)


class Disks:
    """Watches who writes to the volume of a service with one task, and carries the data when they move.

    Each task writes its id. One that starts must find those of all before it.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.writers: dict[str, list[SimulatedTask]] = defaultdict(list)
        """The tasks that have run on each machine."""
        self.content: dict[str, frozenset[str]] = defaultdict(frozenset)
        """What each machine has of the volume."""
        self.written: frozenset[str] = frozenset()
        self.moved = 0
        world.executors = lambda machine: (*simulated_executors(machine), Engine(machine, self))

    def running(self, machine: str) -> bool:
        """Whether a task writes there."""
        return any(one.is_running for one in self.writers[machine])

    def started(self, machine: str, task: SimulatedTask) -> None:
        """Check a task that begins to write."""
        if others := [name for name in self.writers if self.running(name)]:
            self.world.checkers.fail(f"two tasks write to the volume, on {machine} and {others}")
        if self.content[machine] != self.written:
            self.world.checkers.fail(f"the database starts on {machine} without all of its data")
        self.writers[machine].append(task)
        self.written = self.content[machine] = self.written | {task.workload.task_id}

    async def copy(self, source: str, target: str, *, is_last: bool) -> dict[str, Any]:
        """What the process that moves the bytes does."""
        if self.world.network.is_blocked(target, source) or not self.world.nodes[source].is_up:
            return {"error": "connection refused", "kind": "later"}
        if is_last and self.running(source):
            return {"error": "it is used", "kind": "used"}
        found = self.content[source]
        await trio.sleep(self.world.entropy.uniform(0.1, 5))
        self.content[target] = found
        self.moved += is_last
        return {}


class Images:
    """In place of `NodeImages`: a node that has no images to give, and volumes."""

    def __init__(self, machine: str, disks: Disks) -> None:
        self.machine = machine
        self.disks = disks

    async def run(self) -> None:
        """There is no process."""

    async def follow(self) -> None:
        """There are no orders for images."""

    async def move(self, do: str, **order: Any) -> dict[str, Any]:
        """See `NodeImages`."""
        if do in ("give-volume", "end-move"):
            return {}
        return await self.disks.copy(self.source(order["source"]), self.machine, is_last=order["step"] == "last")

    def source(self, address: str) -> str:
        """The machine that others reach there."""
        host, nodes = address.rpartition(":")[0], self.disks.world.nodes.values()
        return next(node.name for node in nodes if node.machine.address.partition(":")[0] == host)


class Engine(SimulatedContainers):
    """Tells the disks of each start."""

    def __init__(self, machine: SimMachine, disks: Disks) -> None:
        super().__init__(machine.tasks)
        name = machine.name

        class Controller(ContainerController):
            async def start(self) -> Running:
                known = self._machine.tasks[self._workload.task_id]
                is_new = known.started_at is None
                running = await super().start()
                if is_new:
                    disks.started(name, known)
                return running

        self.controllers = Controller

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Others can always connect."""
        return evolve(await super().describe(base), images_port=4243)


def database(image: str) -> ServiceSpec:
    container = ContainerSpec(image, mounts=(Mount("/data", "data"),))
    return ServiceSpec("web", TaskSpec(container, restart=RestartPolicy(delay_s=0.5)), replace_after_s=5)


async def databases(world: World) -> None:
    """A database is updated, and moves from drained nodes, while nodes fail and return, and leaders change."""
    disks = Disks(world)
    with moving(disks):
        await _databases(world, disks)


@contextmanager
def moving(disks: Disks, kind: type[Images] = Images) -> Iterator[None]:
    """Nodes move simulated volumes."""

    def find(node: NodeContext, managers: Managers, *_: object) -> Callable[[], Carrier]:
        images = cast("NodeImages", kind(str(node.config.hostname), disks))
        return partial(Carrier, images, NodeVolumes(images, managers))

    names = vars(every_node)
    real, names["find_carrier"] = names["find_carrier"], find
    try:
        yield
    finally:
        names["find_carrier"] = real


async def _databases(world: World, disks: Disks) -> None:
    await world.boot(3, 3)
    await world.ask("m1", CreateService(database("1")))
    await world.converge(60, stays_s=1)
    with trio.move_on_after(90):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(draw_faults, world, DATA_SURVIVE)
            for number in range(2, 100):
                await trio.sleep(world.entropy.uniform(2, 15))
                await change(world, database(str(number)))
                task = [task for task in world.checkers.store.tasks() if task.node_id][-1]
                home = world.checkers.store.node(task.node_id)
                if home is not None:
                    name = home.description.hostname
                    await change_node(world, name, availability=Availability.DRAIN)
                    await trio.sleep(world.entropy.uniform(0, 30))
                    await change_node(world, name, availability=Availability.ACTIVE)
    world.checkers.probes["volumes moved"] = disks.moved
    await heal(world)
    for node in list(world.nodes):
        await change_node(world, node, availability=Availability.ACTIVE)
    await world.converge(240)


async def drained(world: World) -> None:
    """A database is drained from node to node and updated, while its leader changes."""
    disks = Disks(world)
    with moving(disks):
        await world.boot(3, 2)
        await world.ask("m1", CreateService(database("1")))
        await world.converge(60, stays_s=1)
        for number in range(2, 6):
            task = [task for task in world.checkers.store.tasks() if task.is_live and task.node_id][-1]
            home = world.checkers.store.node(task.node_id)
            assert home is not None
            name = home.description.hostname
            await change_node(world, name, availability=Availability.DRAIN)
            await trio.sleep(world.entropy.uniform(0, 8))
            await change(world, database(str(number)))
            if leader := world.leader:
                await world.crash(leader.name)
                await trio.sleep(world.entropy.uniform(0, 12))
                world.start(leader.name)
            await trio.sleep(world.entropy.uniform(10, 30))
            await change_node(world, name, availability=Availability.ACTIVE)
            await world.converge(120, stays_s=1)
        assert disks.moved, "a drain takes the data along"


async def cut_off(world: World) -> None:
    """A database's node is away for long, and the database is updated meanwhile. Then the node returns with its task.

    At last the service has no task for a while, and begins again while its node is drained.
    """
    Disks(world)
    await world.boot(1, 2)
    await change_node(world, "m1", availability=Availability.DRAIN)
    await world.ask("m1", CreateService(database("1")))
    await world.converge(60, stays_s=1)
    (task,) = world.checkers.store.tasks()
    home = world.checkers.store.node(task.node_id)
    assert home is not None
    name = home.description.hostname
    for image in ("2", "3"):
        for way in (("m1", name), (name, "m1")):
            world.network.block(*way)
        await trio.sleep(world.entropy.uniform(30, 60))
        await change(world, database(image))
        await trio.sleep(world.entropy.uniform(0, 10))
        world.network.heal()
        await world.converge(120)
    await change(world, evolve(database("3"), mode=Replicated(0)))
    await world.converge(60, stays_s=1)
    await change_node(world, name, availability=Availability.DRAIN)
    await change(world, database("3"))
    await trio.sleep(10)
    await change_node(world, name, availability=Availability.ACTIVE)
    await world.converge(60)
