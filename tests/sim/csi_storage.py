"""Simulates a storage system with a CSI plugin on every machine, and checks that a disk is attached to one node at a time.

The plugin may also be split into controller and node plugins, or keep its disks on the machine that created them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, Final

import trio

from swarm.csi.errors import CsiCallError
from swarm.executors.base import Workload
from swarm.model.specs import Mount
from swarm.model.states import MountType
from swarm.ports.entropy import Entropy
from swarm.ports.volumes.csi_plugins import CsiMountPaths
from swarm.testing.executor import SimulatedTask
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.net import DaemonIncarnation
from swarm.testing.world import World

DRIVER: Final = "disk"
ROOT: Final = f"/volumes/{DRIVER}"


class StorageSystem:
    """The disks, the machines to which they are attached, and each machine's mounts."""

    def __init__(self, world: World, entropy: Entropy) -> None:
        self.world = world
        self.entropy = entropy
        self.attached: dict[str, set[str]] = {}
        """Machine names by disk."""
        self.mounted: dict[str, set[str]] = defaultdict(set)
        """Directories by machine name."""
        self.directories: dict[str, set[CsiMountPaths]] = defaultdict(set)
        self.reset_at = 0.0
        """The time at which an administrator reset the attachments. Attach calls that were in flight then are aborted."""
        self.calls = 0
        self.deleted: set[str] = set()
        self.is_calm = False
        self.controllers: Collection[str] = ()
        """The machines that run only the controller plugin. If there are any, the others run only the node plugin."""
        self.is_node_local = False
        self.homes: dict[str, str] = {}
        """The machine that has each disk, if the plugin is node-local."""

    def serves(self, machine: str, method: str) -> bool:
        """Return whether the machine's plugin implements the method."""
        absent = "Node/" if machine in self.controllers else "Controller/"
        return not self.controllers or not method.startswith(absent)

    def get_topology(self, machine: str) -> dict[str, Any]:
        return {"segments": {"node": machine} if self.is_node_local else {}}

    def equip(self, machine: SimMachine) -> None:
        """Install the plugin on a new machine, which has no mounts even if its name was used before."""
        self.mounted.pop(machine.name, None)
        self.directories.pop(machine.name, None)
        machine.drivers = partial(SimCsiPlugins, self, machine)

    def tasks_using(self, machine: str, disk: str) -> list[SimulatedTask]:
        """Return the running tasks of a machine that mount a disk."""
        tasks = [task for task in self.world.nodes[machine].machine.tasks.tasks.values() if task.is_running]
        return [
            task for task in tasks if any(disk in mount.source.split("/") for mount in _list_csi_mounts(task.workload))
        ]

    def check_start(self, machine: str, workload: Workload) -> None:
        """Check that a starting task's CSI volumes are mounted on its machine."""
        for mount in _list_csi_mounts(workload):
            if mount.source not in self.mounted[machine]:
                self.world.checkers.fail(f"a task starts on {machine} without its volume")

    def do(self, machine: str, name: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Apply the effect of a CSI call and return its response."""
        id, node = asked.get("volume_id") or asked.get("name", ""), asked.get("node_id", "")
        fail = self.world.checkers.fail
        if self.is_node_local and {machine, node or machine} != {self.homes.setdefault(id, machine)}:
            fail(f"{machine} gets {name} for {node or machine}, but {id} is on {self.homes[id]}")
        match name:
            case "CreateVolume":
                self.attached.setdefault(id, set())
                topologies = [self.get_topology(machine)] if self.is_node_local else []
                volume = {"volume_id": id, "volume_context": {}, "capacity_bytes": 1, "accessible_topology": topologies}
                return {"volume": volume}
            case "DeleteVolume":
                self.deleted.add(id)
            case "ControllerPublishVolume":
                if others := self.attached[id] - {node}:
                    fail(f"{id} is attached to {node} while {others} have it")
                self.attached[id].add(node)
                return {"publish_context": {}}
            case "ControllerUnpublishVolume":
                if self.tasks_using(node, id):
                    fail(f"{id} is detached from {node}, where a task uses it")
                self.attached[id].discard(node)
            case "NodePublishVolume":
                if machine not in self.attached[id]:
                    raise CsiCallError("FAILED_PRECONDITION", "it is not attached")
                self.mounted[machine].add(asked["target_path"])
            case "NodeUnpublishVolume":
                if self.tasks_using(machine, id):
                    fail(f"{id} is unmounted on {machine}, where a task uses it")
                self.mounted[machine].discard(asked["target_path"])
        return {}


class SimCsiPlugins:
    """The simulated `CsiPlugins` of one daemon incarnation. Calls may be slow or rejected, or their responses may be
    lost.
    """

    def __init__(self, storage: StorageSystem, machine: SimMachine, life: DaemonIncarnation) -> None:
        self._storage = storage
        self._machine = machine.name
        self._life = life
        self._directories = storage.directories[machine.name]

    def list_plugins(self) -> Collection[str]:
        return (DRIVER,)

    async def call_plugin(
        self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float
    ) -> dict[str, Any]:
        await self._life.check()
        name, entropy = method.rpartition("/")[2], self._storage.entropy
        if not self._storage.serves(self._machine, method):
            raise CsiCallError("UNIMPLEMENTED", "unknown service")
        if name == "NodeGetInfo":
            topology = self._storage.get_topology(self._machine)
            return {"node_id": self._machine, "max_volumes_per_node": 0, "accessible_topology": topology}
        if name.endswith("Capabilities"):
            types = (1, 2) if name.startswith("Controller") else (1,)
            return {"capabilities": [{"one": {"type": one}} for one in types]}
        self._storage.calls += 1
        fate = 9 if self._storage.is_calm else entropy.integer(0, 9)
        if name == "CreateVolume" and not self._storage.attached:
            fate = 2  # the first response is lost
        began = trio.current_time()
        await trio.sleep(entropy.uniform(0, timeout_s if fate == 0 else 0.5))
        if fate == 1 or (name == "ControllerPublishVolume" and began < self._storage.reset_at):
            raise CsiCallError("RESOURCE_EXHAUSTED", "not now")
        found = self._storage.do(self._machine, name, values)
        await self._life.check()
        if fate == 2:
            raise CsiCallError("DEADLINE_EXCEEDED", "no answer")
        return found

    def get_mount_paths(self, driver: str, handle: str) -> CsiMountPaths:
        return CsiMountPaths(driver, handle, f"{ROOT}/{handle}")

    def list_mount_paths(self) -> Collection[CsiMountPaths]:
        return sorted(self._directories, key=lambda place: place.directory)

    def create_directories(self, place: CsiMountPaths) -> None:
        self._directories.add(place)

    def remove_directories(self, place: CsiMountPaths) -> None:
        self._directories.discard(place)

    def list_mount_points(self) -> Collection[str]:
        return frozenset(self._storage.mounted[self._machine])

    async def is_mount_broken(self, paths: CsiMountPaths) -> bool:
        return False

    async def mount_subpath(self, paths: CsiMountPaths, subpath: str, may_create: bool) -> str:
        mount_point = f"{paths.subpaths}/{subpath}"
        self._storage.mounted[self._machine].add(mount_point)
        return mount_point

    async def unmount_subpaths(self, paths: CsiMountPaths) -> None:
        mounted = self._storage.mounted[self._machine]
        mounted -= {mount_point for mount_point in mounted if mount_point.startswith(paths.subpaths)}


def _list_csi_mounts(workload: Workload) -> list[Mount]:
    """Return a task's CSI mounts: those that the agent has resolved to a directory, and any that it has not."""
    mounts = getattr(workload.spec.task.runtime, "mounts", ())
    return [mount for mount in mounts if mount.type is MountType.CLUSTER or mount.source.startswith(ROOT)]
