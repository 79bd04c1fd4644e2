"""Services mount CSI volumes that one node at a time may attach. `StorageSystem` checks every call and every start."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import trio
from attrs import evolve

from swarm.executors.base import Exit
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Mount, Replicated, ServiceSpec
from swarm.model.states import Availability, CsiClaimPhase, CsiVolumePhase, MountType
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.testing.sim.machine import SimMachine
from swarm.wire.messages.csi_volumes import CreateCsiVolume, UpdateCsiVolume
from swarm.wire.messages.volumes import RemoveVolumes
from tests.sim.csi_storage import DRIVER, StorageSystem
from tests.sim.storm.features.at_most_one import with_at_most_one
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.containers import with_runtime

VOLUMES = ("shop_disk", "blog_disk")
REMOVAL_S = 300.0
"""Seconds to wait for a volume's removal once the faults have ended."""


class Csi(Feature):
    name = "csi"
    requires = ("containers",)

    def before_boot(self) -> None:
        self._storage = StorageSystem(self.world, self.draw)
        self.story.engine.on_start.append(lambda machine, task: self._storage.check_start(machine.name, task.workload))

    def equip(self, machine: SimMachine) -> None:
        self._storage.equip(machine)

    async def after_boot(self) -> None:
        for name in VOLUMES:
            await self.story.ask(CreateCsiVolume(CsiVolumeSpec(name, DRIVER)))

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        runtime = spec.task.runtime
        if not isinstance(runtime, ContainerSpec) or not isinstance(spec.mode, Replicated):
            return spec
        mounts = [mount for mount in runtime.mounts if mount.type is not MountType.CLUSTER]
        used = {
            name for one in self.store.services() if one.spec.name != spec.name for name in find_csi_mounts(one.spec)
        }
        free = [name for name in VOLUMES if name not in used]
        if not free or self.draw.one_in(2):
            return with_runtime(spec, mounts=tuple(mounts))
        mounts.append(Mount("/disk", self.draw.pick(free), MountType.CLUSTER))
        spec = evolve(with_at_most_one(spec), mode=Replicated(1), autoscale=None)
        return with_runtime(spec, mounts=tuple(mounts))

    def actions(self) -> Sequence[Action]:
        return (self.set_availability, self.recreate)

    async def set_availability(self) -> None:
        availability = self.draw.pick((Availability.ACTIVE, *Availability))
        await self.story.ask(UpdateCsiVolume(self.draw.pick(VOLUMES), availability))

    async def recreate(self) -> None:
        """Remove a volume, which is refused while it is in use, or create it if it is gone."""
        name = self.draw.pick(VOLUMES)
        exists = self.store.volumes.of_drivers.get_by_name(name) is not None
        await self.story.ask(RemoveVolumes((name,)) if exists else CreateCsiVolume(CsiVolumeSpec(name, DRIVER)))

    def restored(self) -> None:
        """Reset the storage system to the attachments in the backup, as its administrator would have to."""
        self._storage.reset_at = trio.current_time()
        for id, machines in self._storage.attached.items():
            volumes = [self.store.volumes.of_drivers.get_by_name(name) for name in VOLUMES]
            claims = [claim for volume in volumes if volume and volume.handle == id for claim in volume.claims]
            wanted = {claim.node_name for claim in claims if claim.step is not CsiClaimPhase.ATTACHING}
            for name in sorted(machines - wanted):
                for task in self._storage.tasks_using(name, id):
                    task.schedule_exit(trio.current_time(), Exit(1, "input/output error"))
            self._storage.attached[id] = wanted

    async def heal(self) -> None:
        self._storage.is_calm = True
        for name in VOLUMES:
            volume = self.store.volumes.of_drivers.get_by_name(name)
            if volume is not None and volume.spec.availability is not Availability.ACTIVE:
                await self.story.retry(partial(self._activate, name))
            if any(name in find_csi_mounts(service.spec) for service in self.store.services()):
                await self.story.retry(partial(self._create_if_removed, name))

    async def _create_if_removed(self, name: str) -> None:
        """Create a volume again that a service began to mount during its removal. Updates of that service require it."""
        find_volume = self.store.volumes.of_drivers.get_by_name
        with trio.move_on_after(REMOVAL_S):
            while (volume := find_volume(name)) is not None and volume.step is CsiVolumePhase.DELETING:
                await trio.sleep(1.0)
        if find_volume(name) is None:
            self.world.checkers.probe("mounted volume created again")
            await self.story.ask_as_admin(CreateCsiVolume(CsiVolumeSpec(name, DRIVER)))

    async def _activate(self, name: str) -> None:
        if self.store.volumes.of_drivers.get_by_name(name) is not None:  # its removal may have completed
            await self.story.ask(UpdateCsiVolume(name, Availability.ACTIVE))

    def excuses(self, task: Task) -> bool:
        """Return True if the task must wait because its volume is missing or another task is the volume's single writer."""
        spec = self.store.spec_of(task)
        for name in () if spec is None else find_csi_mounts(spec):
            volume = self.store.volumes.of_drivers.get_by_name(name)
            if volume is None or volume.step is CsiVolumePhase.DELETING:
                return True
            users = [
                one for claim in volume.claims for one in self._storage.tasks_using(claim.node_name, volume.handle)
            ]
            records = [self.store.task(one.workload.task_id) for one in users]
            if any(record is not None and record.is_live and record.id != task.id for record in records):
                return True
        return False
