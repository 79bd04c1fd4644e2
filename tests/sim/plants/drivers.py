"""A database on a disk that one node at a time may have, under all faults that a storage system survives, and planted bugs in who
has it. See `plants.py`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, Final

import trio

import swarm.actors.agent.tasks.driver_calls as calls
import swarm.plan.drivers.requests as requests
import swarm.plan.drivers.steps as steps
import swarm.plan.schedule.by_volume as placing
from swarm.csi.errors import CallError
from swarm.executors.base import Running
from swarm.model.specs import ContainerSpec, DriverVolumeSpec, Mount, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability, MountType, TaskState
from swarm.plan.drivers.steps import CALL_S
from swarm.ports.storage.volume_drivers import Place
from swarm.testing.executor import Script
from swarm.testing.faults import FAULTS, draw_faults, heal
from swarm.testing.sim.containers import ContainerController, SimulatedContainers
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.sim.net import Life
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.driver_volumes import CreateDriverVolume
from tests.sim.plots import change, change_node

Patch = tuple[Any, Any, Any]
DRIVER: Final = "disk"
SAME_MACHINES: Final = ("crash", "restart", "pause", "partition", "isolate", "one-way", "clog", "cut")
FAULTS_HERE: Final = {name: FAULTS[name] for name in SAME_MACHINES}


def next_node_does_not_wait() -> list[Patch]:
    """A node gets the volume while another one still has it."""
    original = steps._new_claims

    def new_claims(view: Any, volume: Any, claims: Any, used: Any, able: Any) -> Any:
        held = {claim.node_id for claim in claims}
        return original(view, volume, (), {id: tasks for id, tasks in used.items() if id not in held}, able)

    return [(steps, "_new_claims", new_claims), (placing, "stay_with_drivers", lambda *_: None)]


def detached_under_its_task() -> list[Patch]:
    """A volume counts as used only until its task runs."""
    original = steps.users

    def users(view: Any, name: str) -> Any:
        found = original(view, name)
        return {
            id: tasks for id, tasks in found.items() if any(task.status.state < TaskState.RUNNING for task in tasks)
        }

    return [(steps, "users", users), (steps, "_is_given_up", lambda *_: True)]


def each_try_makes_another_disk() -> list[Patch]:
    """A volume whose making was not answered is made again under another name."""
    original = requests.controller_request

    def request(volume: Any, secrets: Any, topology: Any) -> Any:
        method, asked = original(volume, secrets, topology)
        return method, ({**asked, "name": volume.call.ticket} if "name" in asked else asked)

    return [(calls, "controller_request", request)]


PLANTS = (next_node_does_not_wait, detached_under_its_task, each_try_makes_another_disk)


class Storage:
    """The storage system, and what each machine has mounted."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.attached: dict[str, set[str]] = {}
        self.mounted: dict[str, set[str]] = defaultdict(set)
        """Directories by machine."""
        self.calls = 0
        self.is_calm = False
        world.on_machine = self._equip
        world.executors = lambda machine: (*simulated_executors(machine), Engine(machine, self))

    def _equip(self, machine: SimMachine) -> None:
        machine.drivers = partial(Drivers, self, machine)

    def users(self, machine: str) -> list[str]:
        """The volumes that tasks of a machine use now."""
        found = []
        for workload in self.world.nodes[machine].machine.tasks.running():
            runtime = workload.spec.task.runtime
            if isinstance(runtime, ContainerSpec):
                found += [mount.source.split("/")[-2] for mount in runtime.mounts]
        return found

    def do(self, machine: str, name: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """The effect of a call."""
        id, node = asked.get("volume_id") or asked.get("name", ""), asked.get("node_id", "")
        fail = self.world.checkers.fail
        match name:
            case "CreateVolume":
                self.attached.setdefault(id, set())
                if len(self.attached) > 1:
                    fail("one volume has two disks")
                return {
                    "volume": {"volume_id": id, "volume_context": {}, "capacity_bytes": 1, "accessible_topology": []}
                }
            case "ControllerPublishVolume":
                if others := self.attached[id] - {node}:
                    fail(f"{id} is attached to {node} while {others} have it")
                self.attached[id].add(node)
                return {"publish_context": {}}
            case "ControllerUnpublishVolume":
                if id in self.users(node):
                    fail(f"{id} is detached from {node}, where a task uses it")
                self.attached[id].discard(node)
            case "NodePublishVolume":
                if machine not in self.attached[id]:
                    raise CallError("FAILED_PRECONDITION", "it is not attached")
                self.mounted[machine].add(asked["target_path"])
            case "NodeUnpublishVolume":
                if id in self.users(machine):
                    fail(f"{id} is unmounted on {machine}, where a task uses it")
                self.mounted[machine].discard(asked["target_path"])
        return {}


class Drivers:
    """`VolumeDrivers` of one life of a daemon. Calls are slow, refused, or lose their answers."""

    def __init__(self, storage: Storage, machine: SimMachine, life: Life) -> None:
        self._storage = storage
        self._machine = machine.name
        self._life = life
        self._directories: set[Place] = _PLACES.setdefault((id(storage), machine.name), set())

    def names(self) -> Collection[str]:
        return (DRIVER,)

    async def ask(self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        await self._life.check()
        name, world = method.rpartition("/")[2], self._storage.world
        if name == "NodeGetInfo":
            return {"node_id": self._machine, "max_volumes_per_node": 0}
        if name.endswith("Capabilities"):
            types = (1, 2) if name.startswith("Controller") else (1,)
            return {"capabilities": [{"one": {"type": one}} for one in types]}
        self._storage.calls += 1
        fate = 9 if self._storage.is_calm else world.entropy.integer(0, 9)
        if name == "CreateVolume" and not self._storage.attached:
            fate = 2  # the first answer is lost
        await trio.sleep(world.entropy.uniform(0, timeout_s if fate == 0 else 0.5))
        if fate == 1:
            raise CallError("RESOURCE_EXHAUSTED", "not now")
        found = self._storage.do(self._machine, name, values)
        await self._life.check()
        if fate == 2:
            raise CallError("DEADLINE_EXCEEDED", "no answer")
        return found

    def place(self, driver: str, handle: str) -> Place:
        return Place(driver, handle, f"/volumes/{driver}/{handle}")

    def places(self) -> Collection[Place]:
        return sorted(self._directories, key=lambda place: place.directory)

    def make(self, place: Place) -> None:
        self._directories.add(place)

    def clear(self, place: Place) -> None:
        self._directories.discard(place)

    def mounted(self) -> Collection[str]:
        return frozenset(self._storage.mounted[self._machine])


_PLACES: dict[tuple[int, str], set[Place]] = {}


class Engine(SimulatedContainers):
    """Has each start checked."""

    def __init__(self, machine: SimMachine, storage: Storage) -> None:
        super().__init__(machine.tasks)
        name, fail = machine.name, storage.world.checkers.fail

        class Controller(ContainerController):
            async def start(self) -> Running:
                running = await super().start()
                for mount in getattr(self._workload.spec.task.runtime, "mounts", ()):
                    if mount.type is MountType.CLUSTER or mount.source not in storage.mounted[name]:
                        fail(f"a task starts on {name} without its volume")
                return running

        self.controllers = Controller


def database(image: str, source: str) -> ServiceSpec:
    container = ContainerSpec(image, mounts=(Mount("/data", source, MountType.CLUSTER),))
    return ServiceSpec(
        "web", TaskSpec(container, restart=RestartPolicy(delay_s=0.5)), replace_after_s=5, at_most_one=True
    )


async def one_disk(world: World, for_s: float = 300) -> None:
    """A database is updated and drained from node to node, while nodes are cut off and return, and leaders change."""
    storage = Storage(world)
    world.script = lambda workload: Script(prepare_s=0.05, start_s=0.05, stop_s=2)
    await world.boot(3, 2)
    source = ("data", "group:disks")[world.entropy.integer(0, 1)]
    await world.ask("m1", CreateDriverVolume(DriverVolumeSpec("data", DRIVER, group="disks")))
    await world.ask("m1", CreateService(database("1", source)))
    await world.converge(300, stays_s=1)
    with trio.move_on_after(for_s):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(draw_faults, world, FAULTS_HERE)
            for number in range(2, 100):
                await trio.sleep(world.entropy.uniform(2, 30))
                await change(world, database(str(number), source))
                names = [*world.nodes]
                name = names[world.entropy.integer(0, len(names) - 1)]
                await change_node(world, name, availability=Availability.DRAIN)
                await trio.sleep(world.entropy.uniform(0, 40))
                await change_node(world, name, availability=Availability.ACTIVE)
    world.checkers.probes["calls of drivers"] = storage.calls
    storage.is_calm = True
    await heal(world)
    for node in list(world.nodes):
        await change_node(world, node, availability=Availability.ACTIVE)
    await world.converge(3 * CALL_S + 300)
    (holders,) = storage.attached.values()
    assert len(holders) == 1, f"one node has the disk: {holders}"
