"""Adds local volumes with content to the simulated engines of `sim/images.py`. Enable them before the world boots:

    hooks = EngineHooks()
    world.executors = make_sharing_executors(world, hooks)
    volumes = SimVolumes(world, hooks, entropy)
    world.on_machine = volumes.attach_disk

Every container appends numbered writes to the volumes that it mounts, and `checks/volumes.py` checks the data that it
starts on. Nodes run their real procedures on the disks of `sim/volume_disk.py`; `volume_transfer.py` simulates the
transfer process.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import TypeVar

import trio
from attrs import define, field

from swarm.model.compose_projects import ImportAction, StepStatus
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.path_records import is_within, list_binds
from swarm.model.volumes.contents import DirectoryContent
from swarm.ports.entropy import Entropy
from swarm.ports.volumes import staging
from swarm.ports.volumes.storage import DATA, PARTIAL_STAGING_PREFIX, VolumeStorage
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.testing.checks.volumes import VolumeRules, list_mounted_volumes
from swarm.testing.sim.images import EngineHooks
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.net import DaemonIncarnation
from swarm.testing.sim.volume_directories import VolumeDirectories
from swarm.testing.sim.volume_disk import ContainerMount, ProcedureInterrupted, SimDirectory, VolumeDisk
from swarm.testing.sim.writers import DATABASE_CREATION_S, describe_writer, read_content
from swarm.testing.sim_node import SimNode
from swarm.testing.tasks import SimulatedTask
from swarm.testing.volume_transfer import SimTransfer
from swarm.testing.world import World
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind

T = TypeVar("T")

WRITE_INTERVAL_S = 1.0
HOST_COPY_S = 5
"""Seconds that the copy of a host directory takes."""
PROCEDURE_DELAY_RANGE_S = (0.0, 0.05)
"""The range, in seconds, of two simulated delays: one before a volume procedure runs, and one before its result reaches
the caller.
"""


@define(eq=False)
class _ScheduledCrash:
    """A scheduled crash that will interrupt a procedure."""

    steps_left: int
    power: bool
    happened: trio.Event = field(factory=trio.Event)
    node: SimNode | None = None


class SimVolumeAccess:
    """A simulated `ports.storage.volume_storage.VolumeAccess` for one daemon incarnation."""

    def __init__(self, volumes: SimVolumes, disk: VolumeDisk, life: DaemonIncarnation) -> None:
        self._volumes = volumes
        self._disk = disk
        self._life = life

    async def run(self, procedure: Callable[[VolumeStorage], T]) -> T:
        await trio.sleep(self._volumes.entropy.uniform(*PROCEDURE_DELAY_RANGE_S))
        try:
            return await self._volumes.execute(self._disk, self._life, procedure)
        finally:
            await self._life.check()
            await trio.sleep(self._volumes.entropy.uniform(*PROCEDURE_DELAY_RANGE_S))


class SimVolumes:
    """The volume disks of all hosts in a world, and the containers that use them."""

    def __init__(self, world: World, hooks: EngineHooks, entropy: Entropy) -> None:
        self.world = world
        self.entropy = entropy
        self.rules = VolumeRules(world.checkers, self.find_disk)
        self._disks: dict[str, VolumeDisk] = {}
        """The current disk of each host, by host name."""
        self._disks_of_nodes: dict[NodeId, VolumeDisk] = {}
        """The disk of each node, including nodes that have left and disks that were destroyed."""
        self._standalone_containers: dict[ContainerMount, float] = {}
        """The standalone containers, each with the time at which it exits."""
        self._crash_point: _ScheduledCrash | None = None
        self._skews_s = (0.0, 0.0)
        hooks.on_start.append(self._start_container)
        self.transfer = SimTransfer(world, entropy, self.rules, self._disks, self.execute)
        hooks.orders.update(self.transfer.make_handlers())
        hooks.orders[transfer.ChangeProject] = self._copy_host_path
        self.copy_error = ""
        """The error with which each copy of a host directory ends, if any."""
        self.copy_failure = FailureKind.ENGINE_REFUSED
        world.checkers.on_event.insert(0, self._record_disk_node_ids)  # before the rules see the event
        world.start_soon(self._run_volume_write_loop)

    def attach_disk(self, machine: SimMachine, *, keeps_disk: bool = False) -> None:
        """Attach a disk to a new host. If the host replaces an old host, the old host's disk is destroyed, unless
        `keeps_disk` is set, in which case it is reused.
        """
        disk = self._disks.get(machine.name)
        if disk is not None:
            self._record_disk_node(disk)
        if disk is not None and not keeps_disk:
            with self.rules.allow_destruction(disk):
                self.rules.disks.remove(disk)
        if disk is None or not keeps_disk:
            disk = self._disks[machine.name] = VolumeDisk(machine)
            disk.before_change = self._advance_crash_countdown
            self.rules.disks.append(disk)
        disk.machine = machine
        machine.volumes = partial(SimVolumeAccess, self, disk)
        machine.tasks.read_volume = disk.read_content
        machine.tasks.survey_volume = partial(disk.survey, name=DATA)
        machine.restic.directories = VolumeDirectories(disk)
        machine.on_power_off = partial(self._simulate_power_loss, disk)

    def find_disk(self, node_id: NodeId) -> VolumeDisk | None:
        """Return the disk that a node has or last had, or None if the node is unknown."""
        self._record_disk_node_ids()
        return self._disks_of_nodes.get(node_id)

    def _record_disk_node_ids(self, event: Event | None = None) -> None:
        for disk in self._disks.values():
            self._record_disk_node(disk)

    def _record_disk_node(self, disk: VolumeDisk) -> None:
        if node_id := disk.machine.node_id:
            self._disks_of_nodes[NodeId(node_id)] = disk

    def _simulate_power_loss(self, disk: VolumeDisk) -> None:
        self.rules.check_power_loss(disk)
        disk.lose_power()

    # --- containers ------------------------------------------------------------------------------------------------
    def _start_container(self, machine: SimMachine, task: SimulatedTask) -> None:
        disk, work = self._disks[machine.name], task.workload
        for name in list_mounted_volumes(work.spec, work.slot):
            disk.mounts.append(ContainerMount(work.name, name, lambda: task.is_running, work.service_id))
            if work.verification is None:
                self.rules.start(task, disk, name, disk.mount(name))
            elif self.world.checkers.store.volumes.get_by_name(name) or not disk.has_volume(name):
                self.world.checkers.fail(f"verification task {work.name} mounts {name}, which is not a restored copy")
            else:
                disk.touch(disk.mount(name))
        if (writer := describe_writer(task)) is not None and writer.program.server is not None:
            trees = [tree for directory in writer.directories if (tree := disk.find_mounted(directory.source))]
            self.world.start_soon(self._create_database, task, writer.program.server, trees)

    async def _create_database(
        self, task: SimulatedTask, database: DirectoryContent, trees: list[SimDirectory]
    ) -> None:
        await trio.sleep(DATABASE_CREATION_S)
        for tree in trees if task.is_running else ():
            tree.database = database

    async def _run_volume_write_loop(self) -> None:
        while True:
            await trio.sleep(WRITE_INTERVAL_S)
            for writer in self.rules.list_writers():
                self.rules.write(writer)
            skews = [*self._skews_s, *(disk.machine.clock.skew_s for disk in self._disks.values())]
            self._skews_s = min(skews), max(skews)
            self.rules.clock_error_s = max(skews) - min(skews)

    def start_standalone_container(self, disk: VolumeDisk, volume: str, seconds: float = inf) -> None:
        """Start a standalone container that reads a volume."""
        guest: ContainerMount = ContainerMount(
            "backup-agent", volume, lambda: trio.current_time() < self._standalone_containers.get(guest, 0.0)
        )
        self._standalone_containers[guest] = trio.current_time() + seconds
        disk.mounts.append(guest)

    def stop_standalone_containers(self, keep: Callable[[str], bool]) -> None:
        """Stop the standalone containers, except those whose volume is selected by `keep`."""
        self._standalone_containers = {
            guest: until for guest, until in self._standalone_containers.items() if keep(guest.volume)
        }

    def remove_volume(self, disk: VolumeDisk, volume: str) -> bool:
        """Simulate `docker volume rm`. Return False if the engine refuses because a running or starting container uses
        the volume.
        """
        created = [task.workload for task in disk.machine.tasks.tasks.values() if task.started_at is None]
        if disk.list_mounts(volume) or any(volume in list_mounted_volumes(work.spec, work.slot) for work in created):
            return False
        with self.rules.allow_destruction(disk):
            disk.erase_volume(volume)
        return True

    # --- host directories ------------------------------------------------------------------------------------------
    async def _copy_host_path(self, machine: SimMachine, request: transfer.ChangeProject) -> StepStatus | Failure:
        """Check or stage the copy of a bind mount. Of its content, only the kind of database is simulated."""
        step, disk = request.step, self._disks[machine.name]
        if step.action is ImportAction.CHECK_PATH:
            return StepStatus(True)
        if step.action is not ImportAction.COPY_PATH:
            return Failure(FailureKind.ENGINE_REFUSED, "the engine has no Compose projects")
        if staging.is_staged(disk, step.staging_id, [step.target]):
            return StepStatus(True)
        staging.prepare_staging(disk, step.staging_id, [step.target])
        for _ in range(HOST_COPY_S):
            for work in machine.tasks.list_running():
                if any(not it.read_only and is_within(it.source, step.source) for it in list_binds(work.spec)):
                    return Failure(FailureKind.ENGINE_REFUSED, f"container {work.name} writes to it")
            await trio.sleep(1)
        if self.copy_error:
            return Failure(self.copy_failure, self.copy_error)
        disk.create_directory(step.target, name := f"{PARTIAL_STAGING_PREFIX}{step.staging_id}/{step.target}")
        content, tree = read_content(machine.tasks, step.source), disk.find_directory(step.target, name)
        assert tree is not None, "it was just created"
        tree.database = content if content.is_database else None
        staging.commit_staging(disk, step.staging_id, {step.target: step.target})
        return StepStatus(True)

    # --- procedures ------------------------------------------------------------------------------------------------
    async def execute(self, disk: VolumeDisk, life: DaemonIncarnation, procedure: Callable[[VolumeDisk], T]) -> T:
        """Run a volume procedure without advancing virtual time, and then check that it did not remove any data that is
        still needed. Raise `TreeCopyError` if the daemon is killed.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        if life.revoked:
            raise TreeCopyError(f"the daemon on {disk.host} has exited")
        removals = disk.removals
        try:
            return procedure(disk)
        except ProcedureInterrupted:
            life.revoked = True
            self.world.start_soon(self._crash, disk.host)
            raise TreeCopyError(f"the daemon on {disk.host} has exited") from None
        finally:
            if disk.removals != removals:
                self.rules.check_durability(f"{disk.host} changed its volume directories")

    async def crash_in_procedure(self, steps: int, *, power: bool) -> SimNode | None:
        """Wait for `steps` more disk changes on any host, and crash the host that is about to make the last of them.
        Return that host's node.

        Return None at once if such a crash is already scheduled.
        """
        if self._crash_point is not None:
            return None
        point = self._crash_point = _ScheduledCrash(steps, power)
        try:
            await point.happened.wait()
        finally:
            if point.steps_left > 0:  # Canceled before the crash.
                self._crash_point = None
        return point.node

    def _advance_crash_countdown(self) -> None:
        if self._crash_point is not None and self._crash_point.steps_left > 0:
            self._crash_point.steps_left -= 1
            if not self._crash_point.steps_left:
                raise ProcedureInterrupted

    async def _crash(self, name: str) -> None:
        point = self._crash_point
        assert point is not None, "a procedure was interrupted although no crash was scheduled"
        self.world.checkers.probe("volume procedure interrupted")
        await self.world.crash(name, power=point.power)
        self._crash_point, point.node = None, self.world.nodes[name]
        point.happened.set()
