"""Simulates the official PostgreSQL image, which declares its data directory with `VOLUME`.

Without a mount at exactly that directory, the server's rows go to an anonymous volume, which the service's later tasks on
the same host inherit. Unlike the containers of `SimVolumes`, the server writes only when a client tells it to.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

import trio
from attrs import evolve

from swarm.executors.base import Executor, Running, Workload
from swarm.executors.data_mounts import describe_data_mounts
from swarm.executors.template import expand_workload
from swarm.model.volumes.contents import DirectoryContent
from swarm.plan.volumes.ledger import DataLedger
from swarm.ports.entropy import SeededEntropy
from swarm.testing.checks.volumes import list_mounted_volumes
from swarm.testing.sim.images import EngineHooks, ImageSharingController, SharingExecutor
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.sim.volume_disk import ContainerMount, SimDirectory, VolumeDisk
from swarm.testing.tasks import SimulatedTask
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from tests.careless.backup_site import SERVICE
from tests.careless.databases import POSTGRES

ANONYMOUS_VOLUME = "a" * 64
INITIAL_FILES = 0
"""The number of the write that stands for the files of an empty database."""


def _is_server(workload: Workload) -> bool:
    return workload.spec.task.runtime.image.startswith(POSTGRES.image)


def _find_data_volume(workload: Workload) -> str:
    """Return the named volume at the server's data directory, or an empty string."""
    return next((it.source for it in workload.spec.task.runtime.mounts if it.target == POSTGRES.directory), "")


def _has_image_volume(workload: Workload) -> bool:
    return _is_server(workload) and not _find_data_volume(workload)


def _list_rows(tree: SimDirectory) -> list[str]:
    return [str(write) for write in sorted(tree.writes - {INITIAL_FILES})]


class _Controller(ImageSharingController):
    async def start(self) -> Running:
        running = await super().start()
        return evolve(running, image_volumes=(POSTGRES.directory,)) if _has_image_volume(self._workload) else running


class _Executor(SharingExecutor):
    def _new_controller(self, workload: Workload) -> _Controller:
        return _Controller(self, workload)


class SimulatedDatabase(SimVolumes):
    """The disks of a world, and the database servers on them. Create it before the world has hosts."""

    def __init__(self, world: World) -> None:
        self._hooks = EngineHooks()
        super().__init__(world, self._hooks, SeededEntropy(f"volumes {world.seed}"))
        self._anonymous: dict[str, SimDirectory] = {}
        """The anonymous volume on each host that has one."""
        self._servers: list[tuple[SimulatedTask, VolumeDisk, SimDirectory]] = []
        world.executors = self._create_executors
        world.on_machine = self._attach_disk

    def write_row(self, number: int) -> str | None:
        for _, disk, tree in self._list_servers():
            disk.append(tree, number)
            return str(number)
        return None

    def read_rows(self) -> list[str] | None:
        return next((_list_rows(tree) for _, _, tree in self._list_servers()), None)

    def read_copy(self, volume: str) -> list[str] | None:
        return next((_list_rows(tree) for disk in self.rules.disks if (tree := disk.find_mounted(volume))), None)

    def _list_servers(self) -> list[tuple[SimulatedTask, VolumeDisk, SimDirectory]]:
        return [server for server in self._servers if server[0].is_running]

    def _create_executors(self, machine: SimMachine) -> Iterable[Executor]:
        return (*simulated_executors(machine), _Executor(machine, self.world, self._hooks))

    def _attach_disk(self, machine: SimMachine) -> None:
        self.attach_disk(machine)
        machine.tasks.read_volume = partial(self._read_content, self._disks[machine.name])

    def _read_content(self, disk: VolumeDisk, volume: str) -> DirectoryContent:
        return DirectoryContent.POSTGRESQL if volume == ANONYMOUS_VOLUME else disk.read_content(volume)

    def _start_container(self, machine: SimMachine, task: SimulatedTask) -> None:
        disk, workload = self._disks[machine.name], task.workload
        for name in list_mounted_volumes(workload.spec, workload.slot):
            disk.mounts.append(ContainerMount(workload.name, name, lambda: task.is_running, workload.service_id))
            disk.mount(name)
        if not _is_server(workload):
            return
        if volume := _find_data_volume(workload):
            tree = disk.mount(volume)
        else:
            tree = self._anonymous.setdefault(machine.name, SimDirectory())
            ledger = machine.data_ledgers.setdefault(workload.node_id, DataLedger())
            for entry in describe_data_mounts(expand_workload(workload), {POSTGRES.directory: ANONYMOUS_VOLUME}):
                if entry.mount.source == ANONYMOUS_VOLUME:
                    ledger.record_use(entry, workload.task_id, machine.clock.now(), is_running=True)
        if tree.database is None:
            tree.database = DirectoryContent.POSTGRESQL
            disk.append(tree, INITIAL_FILES)
        disk.touch(tree)
        if workload.spec.name == SERVICE and workload.one_off is None:
            self._servers.append((task, disk, tree))

    async def _run_volume_write_loop(self) -> None:
        await trio.lowlevel.checkpoint()
