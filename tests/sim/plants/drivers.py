"""Defines planted bugs in CSI volume attachment, and a scenario with a database on a single-node disk, under all faults
that a storage system survives. See `plants.py`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import trio

import swarm.actors.agent.tasks.csi_calls as calls
import swarm.plan.scheduler.by_volume as placing
import swarm.plan.volumes.csi.controllers as controllers
import swarm.plan.volumes.csi.requests as requests
import swarm.plan.volumes.csi.steps as steps
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Mount, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import Availability, MountType, TaskState
from swarm.plan.volumes.csi.steps import CSI_CALL_TIMEOUT_S
from swarm.testing.executor import TaskScript
from swarm.testing.faults import FAULTS, draw_faults, heal
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.volumes import RemoveVolumes
from tests.sim.csi_storage import DRIVER, StorageSystem
from tests.sim.scenario_helpers import change_node, update_web_service

Patch = tuple[Any, Any, Any]
SAME_MACHINES: Final = ("crash", "restart", "pause", "partition", "isolate", "one-way", "clog", "cut")
FAULTS_HERE: Final = {name: FAULTS[name] for name in SAME_MACHINES}


def next_node_does_not_wait() -> list[Patch]:
    """A volume is attached to a node while it is still attached to another."""
    original = steps._create_claims

    def new_claims(view: Any, volume: Any, claims: Any, used: Any, able: Any) -> Any:
        held = {claim.node_id for claim in claims}
        return original(view, volume, (), {id: tasks for id, tasks in used.items() if id not in held}, able)

    return [(steps, "_create_claims", new_claims), (placing, "compute_csi_affinity", lambda *_: None)]


def detached_under_its_task() -> list[Patch]:
    """A volume is considered in use only until its task is running."""
    original = steps.find_csi_consumers

    def users(view: Any, name: str) -> Any:
        found = original(view, name)
        return {
            id: tasks for id, tasks in found.items() if any(task.status.state < TaskState.RUNNING for task in tasks)
        }

    return [(steps, "find_csi_consumers", users), (steps, "_can_skip_release", lambda *_: True)]


def each_try_makes_another_disk() -> list[Patch]:
    """A volume creation that got no response is retried under a different name."""
    original = requests.build_controller_request

    def request(volume: Any, secrets: Any, topology: Any) -> Any:
        method, asked = original(volume, secrets, topology)
        return method, ({**asked, "name": volume.call.ticket} if "name" in asked else asked)

    return [(calls, "build_controller_request", request)]


def any_controller_will_do() -> list[Patch]:
    """A node-local plugin gets calls for the disks of other nodes."""
    return [(controllers, "_is_node_local", lambda plugin: False)]


PLANTS = (next_node_does_not_wait, detached_under_its_task, each_try_makes_another_disk, any_controller_will_do)


class SingleVolumeStorage(StorageSystem):
    """A storage system for one volume, installed in a world."""

    def __init__(self, world: World) -> None:
        super().__init__(world, world.entropy)
        hooks = EngineHooks(on_start=[lambda machine, task: self.check_start(machine.name, task.workload)])
        world.on_machine = self.equip
        world.executors = make_sharing_executors(world, hooks)

    def do(self, machine: str, name: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Apply a call, and check that retries have not created a second disk."""
        answer = super().do(machine, name, asked)
        if len(self.attached) > 1:
            self.world.checkers.fail("one volume has two disks")
        return answer


def make_database_spec(image: str, source: str) -> ServiceSpec:
    container = ContainerSpec(image, mounts=(Mount("/data", source, MountType.CLUSTER),))
    return ServiceSpec(
        "web", TaskSpec(container, restart=RestartPolicy(delay_s=0.5)), replace_after_s=5, at_most_one=True
    )


async def one_disk(world: World, for_s: float = 300, deployment: str = "combined") -> None:
    """Update a database and drain it from node to node, while nodes are partitioned and rejoin and the leader changes.

    `deployment` is "combined", "split" or "node-local".
    """
    storage = SingleVolumeStorage(world)
    storage.controllers = ("m1", "m2") if deployment == "split" else ()
    storage.is_node_local = deployment == "node-local"
    world.script = lambda workload: TaskScript(prepare_s=0.05, start_s=0.05, stop_s=2)
    await world.boot(3, 2)
    source = ("data", "group:disks")[world.entropy.integer(0, 1)]
    await world.ask("m1", CreateCsiVolume(CsiVolumeSpec("data", DRIVER, group="disks")))
    await world.ask("m1", CreateService(make_database_spec("1", source)))
    await world.converge(300, stays_s=1)
    with trio.move_on_after(for_s):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(draw_faults, world, FAULTS_HERE)
            for number in range(2, 100):
                await trio.sleep(world.entropy.uniform(2, 30))
                await update_web_service(world, make_database_spec(str(number), source))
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
    await world.converge(3 * CSI_CALL_TIMEOUT_S + 300)
    (holders,) = storage.attached.values()
    assert len(holders) == 1, f"one node has the disk: {holders}"
    await world.ask("m1", RemoveService("web"))
    await trio.sleep(30)
    await world.ask("m1", RemoveVolumes(("data",)))
    await trio.sleep(10)
    assert not holders and storage.deleted == storage.attached.keys(), "the disk is detached and deleted"


async def one_node_local_disk(world: World) -> None:
    """Run `one_disk` with a plugin that keeps each disk on the node that created it."""
    await one_disk(world, deployment="node-local")
