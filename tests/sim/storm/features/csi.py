"""Services mount CSI volumes that one node at a time may attach. `StorageSystem` checks every call and every start."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import trio
from attrs import evolve

from swarm.executors.base import Exit
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, DriverVolumeSpec, Mount, Replicated, ServiceSpec
from swarm.model.states import Availability, ClaimStep, MountType, VolumeStep
from swarm.model.volumes.mounts import driver_volumes
from swarm.testing.sim.machine import SimMachine
from swarm.wire.messages.csi_volumes import CreateDriverVolume, UpdateDriverVolume
from swarm.wire.messages.volumes import RemoveVolumes
from tests.sim.csi_storage import DRIVER, StorageSystem
from tests.sim.storm.features.at_most_one import with_at_most_one
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.containers import with_runtime

VOLUMES = ("shop_disk", "blog_disk")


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
            await self.story.ask(CreateDriverVolume(DriverVolumeSpec(name, DRIVER)))

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        runtime = spec.task.runtime
        if not isinstance(runtime, ContainerSpec) or not isinstance(spec.mode, Replicated):
            return spec
        mounts = [mount for mount in runtime.mounts if mount.type is not MountType.CLUSTER]
        used = {
            name for one in self.store.services() if one.spec.name != spec.name for name in driver_volumes(one.spec)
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
        await self.story.ask(UpdateDriverVolume(self.draw.pick(VOLUMES), availability))

    async def recreate(self) -> None:
        """Remove a volume, which is refused while it is in use, or create it if it is gone."""
        name = self.draw.pick(VOLUMES)
        exists = self.store.volumes.of_drivers.named(name) is not None
        await self.story.ask(RemoveVolumes((name,)) if exists else CreateDriverVolume(DriverVolumeSpec(name, DRIVER)))

    def restored(self) -> None:
        """Put the storage system back to the attachments in the backup, as its administrator has to."""
        self._storage.reset_at = trio.current_time()
        for id, machines in self._storage.attached.items():
            volumes = [self.store.volumes.of_drivers.named(name) for name in VOLUMES]
            claims = [claim for volume in volumes if volume and volume.handle == id for claim in volume.claims]
            wanted = {claim.node_name for claim in claims if claim.step is not ClaimStep.ATTACHING}
            for name in sorted(machines - wanted):
                for task in self._storage.tasks_using(name, id):
                    task.end_by(trio.current_time(), Exit(1, "input/output error"))
            self._storage.attached[id] = wanted

    async def heal(self) -> None:
        self._storage.is_calm = True
        for name in VOLUMES:
            volume = self.store.volumes.of_drivers.named(name)
            if volume is not None and volume.spec.availability is not Availability.ACTIVE:
                await self.story.retry(partial(self._activate, name))

    async def _activate(self, name: str) -> None:
        if self.store.volumes.of_drivers.named(name) is not None:  # its removal may have completed
            await self.story.ask(UpdateDriverVolume(name, Availability.ACTIVE))

    def excuses(self, task: Task) -> bool:
        """A task waits while its volume is missing, or another task is its one writer."""
        spec = self.store.spec_of(task)
        for name in () if spec is None else driver_volumes(spec):
            volume = self.store.volumes.of_drivers.named(name)
            if volume is None or volume.step is VolumeStep.DELETING:
                return True
            users = [
                one for claim in volume.claims for one in self._storage.tasks_using(claim.node_name, volume.handle)
            ]
            records = [self.store.task(one.workload.task_id) for one in users]
            if any(record is not None and record.is_live and record.id != task.id for record in records):
                return True
        return False
