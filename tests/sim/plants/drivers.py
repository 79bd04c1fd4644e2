"""A database on a disk that one node at a time may have, under all faults that a storage system survives, and planted bugs in who
has it. See `plants.py`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import trio

import swarm.actors.agent.tasks.csi_calls as calls
import swarm.plan.scheduler.by_volume as placing
import swarm.plan.volumes.csi.requests as requests
import swarm.plan.volumes.csi.steps as steps
from swarm.model.specs import ContainerSpec, DriverVolumeSpec, Mount, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability, MountType, TaskState
from swarm.plan.volumes.csi.steps import CALL_S
from swarm.testing.executor import Script
from swarm.testing.faults import FAULTS, draw_faults, heal
from swarm.testing.sim.images import EngineHooks, sharing_images
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.csi_volumes import CreateDriverVolume
from tests.sim.csi_storage import DRIVER, StorageSystem
from tests.sim.scenario_helpers import change, change_node

Patch = tuple[Any, Any, Any]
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


class Storage(StorageSystem):
    """A storage system for one volume, installed in a world."""

    def __init__(self, world: World) -> None:
        super().__init__(world, world.entropy)
        hooks = EngineHooks(on_start=[lambda machine, task: self.check_start(machine.name, task.workload)])
        world.on_machine = self.equip
        world.executors = sharing_images(world, hooks)

    def do(self, machine: str, name: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Apply a call, and check that retries have not created a second disk."""
        answer = super().do(machine, name, asked)
        if len(self.attached) > 1:
            self.world.checkers.fail("one volume has two disks")
        return answer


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
