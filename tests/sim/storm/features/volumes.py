"""Gives services local volumes, which operators move, delete, repair and replicate.

`swarm.testing.checks.volumes` checks every task start and every deletion. This module adds the operators, and checks
that nothing waits forever: after healing, an operator resolves a wait only if the volume reports a remedy and the
checker agrees that the cluster could not have resolved it alone.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf

import trio
from attrs import evolve

from swarm.model.ids import NEVER, NodeId
from swarm.model.objects import Node, Service, Task, Volume
from swarm.model.specs import (
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    Global,
    GlobalJob,
    Mount,
    Placement,
    Replicated,
    ResourceRequirements,
    ServiceSpec,
)
from swarm.model.states import Availability, MountType, NodeState, TaskState, UpdateState, VolumeMovePhase
from swarm.model.volumes.replicas import REPLICATION_INTERVAL_MIN_S, FailoverPolicy, VolumeReplica
from swarm.plan.volumes.consumers import find_desired_consumers
from swarm.plan.volumes.recovery_sources import list_recovery_sources
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.capacity import fits_on_node, meets_constraints
from swarm.testing.checks.maintenance import MaintenanceRules
from swarm.testing.checks.volumes import SLOT_PLACEHOLDER, DataLossCause, list_mounted_volumes
from swarm.testing.faults import WorldAction, pick_manager, remove_lost_node
from swarm.testing.sim.deterministic import is_process_stopped
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.volume_disk import SimDirectory, VolumeDisk
from swarm.testing.sim_node import SimNode
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, FenceNode, RemoveNode, RemoveService, UpdateNode
from swarm.wire.messages.losses import PreviewPromotion
from swarm.wire.messages.volume_restores import RestoreFencedVolume
from swarm.wire.messages.volumes import (
    DirectoryView,
    InspectVolume,
    ListVolumeDirectories,
    ListVolumes,
    MoveVolume,
    PromoteDirectory,
    PruneDirectories,
    RemoveVolumes,
    SetVolumeReplication,
    UpdateVolume,
)
from tests.sim.storm.features.at_most_one import with_at_most_one
from tests.sim.storm.features.base import Action, Feature, NothingToPickError
from tests.sim.storm.features.containers import with_runtime

APPLICATIONS = ("a", "b", "c")
"""The application names. Each has a volume `NAME-data`, and possibly `NAME-log` or one volume per slot."""
TARGET = "/volumes/"
"""The prefix of the mount points that this feature owns."""
OPERATOR_S = 2.0
"""Interval at which the operator of a healed cluster looks for volumes that need help."""
DOWN_S = 25.0
"""How long an operator waits for a machine that is off to be reported DOWN."""
CONFIRM_S = 30.0
"""Seconds for a node to report that a replica was deleted."""
SETTLE_S = 240.0
"""Seconds for the volume moves and replication rounds of a converged cluster to finish."""


class Volumes(Feature):
    name = "volumes"
    requires = ("containers",)

    def before_boot(self) -> None:
        # The disks have their own random stream, so that their timing does not affect the operators' random choices.
        self.volumes = SimVolumes(self.world, self.story.engine, SeededEntropy(f"volumes {self.world.seed}"))
        self.rules = self.volumes.rules
        self._is_operator_on_duty = False
        MaintenanceRules(self.world.checkers, self.rules)

    def equip(self, machine: SimMachine) -> None:
        # A reinstalled machine has often kept its data disk, and then joins as a new node that has volumes.
        self.volumes.attach_disk(machine, keeps_disk=self.draw.one_in(2))

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        runtime = spec.task.runtime
        if not isinstance(runtime, ContainerSpec) or isinstance(spec.mode, Global | GlobalJob):
            return spec
        others = [mount for mount in runtime.mounts if not mount.target.startswith(TARGET)]
        if any(mount.type is MountType.CLUSTER for mount in others):
            return spec
        mounts = self._draw_mounts(spec)
        spec = with_runtime(spec, mounts=(*others, *mounts))
        if not list_mounted_volumes(spec, 1):
            return spec
        if isinstance(spec.mode, Replicated) and spec.autoscale is None and not self.draw.one_in(6):
            spec = evolve(spec, mode=Replicated(2 if SLOT_PLACEHOLDER in mounts[0].source else 1))
        # Scarce resources would mostly keep the tasks that share a volume from running.
        # Replicas split a volume only if they ask to be spread. The name decides, so that updates keep the choice.
        preferences = ("node.labels.zone",) if sum(spec.name.encode()) % 2 else ()
        placement = Placement(spec.task.placement.constraints, preferences=preferences)
        return evolve(spec, task=evolve(spec.task, resources=ResourceRequirements(), placement=placement), ports=())

    def _draw_mounts(self, spec: ServiceSpec) -> list[Mount]:
        used = {name.partition("-")[0] for one in self.store.services() for name in list_mounted_volumes(one.spec, 1)}
        own = [name.partition("-")[0] for name in list_mounted_volumes(spec, 1)]
        unused = [name for name in APPLICATIONS if name not in used]
        untracked = [self.draw.pick([Mount(f"{TARGET}unnamed"), Mount(f"{TARGET}bound", "/srv/data", MountType.BIND)])]
        is_job = not isinstance(spec.mode, Replicated)
        if is_job or not (own or unused):  # it shares the data of another service, as a nightly dump does
            options = (EXTERNAL_VOLUME_OPTION,) if self.draw.one_in(2) else ()
            name = f"{self.draw.pick(sorted(used) or APPLICATIONS)}-data"
            return [Mount(f"{TARGET}data", name, options=options)] if is_job or self.draw.one_in(2) else untracked
        application = (own or unused)[0]
        data = Mount(f"{TARGET}data", f"{application}-data")
        return self.draw.pick(
            [
                *[[data]] * 5,
                *[[data, Mount(f"{TARGET}log", f"{application}-log")]] * 3,
                [Mount(f"{TARGET}data", f"{application}-slot-{SLOT_PLACEHOLDER}")],
                untracked,
            ]
        )

    # --- operators -------------------------------------------------------------------------------------------------
    def actions(self) -> Sequence[Action]:
        return (
            *[self.move] * 5, *[self.drain] * 2, *[self.scale] * 2, self.redeploy, self.delete_on_node, self.set_home,
            self.promote, self.prune, self.prune, self.run_guest, self.repair, self.repair, self.list_volumes,
        )  # fmt: skip

    def pick_volume(self) -> Volume:
        """Return a random volume that has data."""
        return self.draw.pick([volume for volume in self.store.volumes.all() if volume.homes])

    def services_with(self, name: str) -> list[Service]:
        """Return the services that mount a volume in one of their slots."""
        return [
            service
            for service in self.store.services()
            if any(
                name in list_mounted_volumes(service.spec, slot)
                for slot in {1, *self.store.slots_of_service(service.id)}
            )
        ]

    async def list_volumes(self) -> None:
        await self.story.ask(ListVolumes())

    async def move(self) -> None:
        """Run `swarm volume move`, which must refuse a node on which the volume's services cannot run."""
        volume, node = self.pick_volume(), self.pick_node()
        services, disk = self.services_with(volume.name), self.volumes.find_disk(node.id)
        # For a volume whose node has left, the command starts from the target's replica.
        has_left = all(self.store.node(id) is None for id in volume.nodes)
        replicas = disk.get_replicas(volume.name) if has_left and disk is not None else {}
        if disk is not None and replicas:
            with self.rules.announce_loss(
                DataLossCause.MOVE_TO_REPLICA, self._same_snapshots(disk, list(replicas)), disk
            ):
                await self.story.ask(MoveVolume(volume.name, node.id))
            return
        move = (await self.story.ask(MoveVolume(volume.name, node.id))).volume.move
        if move is not None and self.story.restores_backup and self.draw.one_in(2):
            self.story.backups.append(await self.world.backup(pick_manager(self.world)))
        if move is None or move.target != node.id or (volume.move is not None and volume.move.ticket == move.ticket):
            return
        if volume.move is None and (now := self.store.node(node.id)) is not None and now.version == node.version:
            for service in services:
                is_unchanged = self.store.service(service.id) == service
                if is_unchanged and not self._suits(node, service.spec) and self._is_needed(service):
                    self.world.checkers.fail(
                        f"volume {volume.name} moves to a node that {service.spec.name} cannot use"
                    )

    @staticmethod
    def _suits(node: Node, spec: ServiceSpec) -> bool:
        return node.spec.availability is Availability.ACTIVE and meets_constraints(
            node, spec.task.placement.constraints
        )

    def _is_needed(self, service: Service) -> bool:
        return any(task.is_up for task in self.store.tasks_of_service(service.id))

    async def drain(self) -> None:
        """Drain the node of a volume for a while."""
        id = self.draw.pick(self.pick_volume().nodes)
        await self._set_availability(id, Availability.DRAIN)
        await trio.sleep(self.draw.uniform(0.5, 20.0))
        await self._set_availability(id, Availability.ACTIVE)

    async def _set_availability(self, id: NodeId, availability: Availability) -> None:
        if (node := self.store.node(id)) is not None:
            await self.story.ask(UpdateNode(id, node.version, evolve(node.spec, availability=availability)))

    async def scale(self) -> None:
        """Scale a service with volumes up or to 0, and back to one replica."""
        service = self.pick_service(lambda spec: isinstance(spec.mode, Replicated) and list_mounted_volumes(spec, 1))
        for replicas in self.draw.pick([(0, 1), (0, 1), (2, 1), (2, 0, 1), (3, 2, 1), (0,)]):
            await self.story.update(service.spec.name, lambda spec: evolve(spec, mode=Replicated(replicas)))  # noqa: B023  # called at once
            await trio.sleep(self.draw.uniform(0.0, 10.0))

    async def redeploy(self) -> None:
        """Run `swarm stack rm`, usually `swarm volume rm`, and `swarm stack deploy`."""
        names = sorted(self.rules.find_colocated_volumes(self.pick_volume().name))
        specs = {service.id: service.spec for name in names for service in self.services_with(name)}
        for id in specs:
            await self.story.ask(RemoveService(id))
        await trio.sleep(self.draw.uniform(0.0, 5.0))
        if not self.draw.one_in(3):
            with (
                suppress(SwarmError),
                self.rules.announce_loss(DataLossCause.REMOVE_VOLUME, [(name, SimDirectory()) for name in names]),
            ):
                await self.story.ask(RemoveVolumes(tuple(names)))
        for spec in specs.values():
            await self.story.ask(CreateService(evolve(spec, task=evolve(spec.task, files=()))))

    async def delete_on_node(self) -> None:
        """Run `docker volume rm` on a machine that has the volume's primary, a replica or a leftover."""
        name = self.pick_volume().name
        disk = self.draw.pick([disk for disk in self.rules.disks if disk.has_volume(name)])
        if self.volumes.remove_volume(disk, name):
            self.world.checkers.probe("volume deleted on its node")
        await trio.lowlevel.checkpoint()

    async def run_guest(self) -> None:
        """Let a standalone container, such as a backup agent, read a volume for a while."""
        name = self.pick_volume().name
        disk = self.draw.pick([disk for disk in self.rules.disks if disk.has_volume(name)])
        self.volumes.start_standalone_container(
            disk, name, inf if self.draw.one_in(3) else self.draw.uniform(1.0, 20.0)
        )
        await trio.lowlevel.checkpoint()

    async def set_home(self) -> None:
        """Run `swarm volume update --home`, which accepts the data on that node, or an empty volume if the node never
        had any.
        """
        await self._set_home(self.pick_volume().name, self.pick_node())

    async def fail_back(self) -> None:
        """Try to return to the node that had the data before a failover: scale to 0, `--home`, and scale back."""
        lost = [
            (volume.name, one) for volume in self.store.volumes.all() for one in volume.copies.lost if one.is_set_aside
        ]
        name, node = self.draw.pick([(name, node) for name, one in lost if (node := self.store.node(one.node_id))])
        services = [one.spec for one in self.services_with(name) if isinstance(one.spec.mode, Replicated)]
        for service in services:
            await self.story.update(service.name, partial(evolve, mode=Replicated(0)))
        await trio.sleep(self.draw.uniform(0.0, 3.0))
        with suppress(SwarmError):
            await self._set_home(name, node)
        for service in services:
            await self.story.update(service.name, partial(evolve, mode=Replicated(1)))

    async def _set_home(self, name: str, node: Node) -> None:
        if (disk := self.volumes.find_disk(node.id)) is None:
            return
        tree = disk.find_mounted(name)
        # An operator who names a node whose data was quarantined means that data, not an empty volume.
        is_misleading = (tree is None or not tree.writes) and any(one.writes for one in disk.list_quarantined(name))
        with self.rules.announce_loss(
            DataLossCause.HOME, [] if is_misleading else [(name, tree or SimDirectory())], disk
        ):
            await self.story.ask(UpdateVolume(name, (node.id,)))

    async def promote(self) -> None:
        """Run `swarm volume promote` with any directory, or with `--empty`."""
        name = self.pick_volume().name
        if self.draw.one_in(5):
            await self._promote_empty(name, self.pick_node())
        else:
            await self._promote(name, self.draw.pick(await self.story.ask(ListVolumeDirectories(name))))

    async def _promote(self, name: str, view: DirectoryView) -> None:
        disk, location = self.volumes.find_disk(view.node_id), view.id.partition(":")[2]
        if disk is None:
            return
        companions = (await self.story.ask(PreviewPromotion(name, view.id))).promoted
        trees = {one: disk.find(one, id.partition(":")[2]) for one, id in {name: view.id, **companions}.items()}
        chosen = [*self._same_snapshots(disk, [location]), *((one, it) for one, it in trees.items() if it is not None)]
        # A directory that was deleted since its node's last report can still be chosen, but no content is valid for it.
        meant = self.rules.find_colocated_volumes(name) if view.role == "replica" else set(trees)
        chosen += [(other, SimDirectory(frozenset({-1}))) for other in sorted(meant - {one for one, _ in chosen})]
        with self.rules.announce_loss(DataLossCause.PROMOTE, chosen, disk):
            await self.story.ask(PromoteDirectory(name, view.id, token=view.token, companions=companions))

    async def _promote_empty(self, name: str, node: Node) -> None:
        with self.rules.announce_loss(DataLossCause.PROMOTE, [(name, SimDirectory())], self.volumes.find_disk(node.id)):
            await self.story.ask(PromoteDirectory(name, node.id, is_empty=True))

    def _same_snapshots(self, disk: VolumeDisk, snapshots: list[str]) -> list[tuple[str, SimDirectory]]:
        """Return the disk's replicas of these snapshots, of all volumes."""
        names = self.rules.histories
        return [(name, tree) for name in names for id, tree in disk.get_replicas(name).items() if id in snapshots]

    async def prune(self) -> None:
        """Run `swarm volume prune`, for whatever the cluster considers obsolete or for one directory."""
        name = self.pick_volume().name
        if not self.draw.one_in(3):
            await self.story.ask(PruneDirectories(name))
            return
        view = self.draw.pick(await self.story.ask(ListVolumeDirectories(name)))
        disk = self.volumes.find_disk(view.node_id)
        tree = None if disk is None else disk.find(name, view.id.partition(":")[2])
        if tree is not None:
            with self.rules.allow_deletion(tree):
                await self.story.ask(PruneDirectories(name, (view.id,)))

    async def repair(self) -> None:
        """Help a volume that waits for an operator."""
        await self._resolve_wait(self.pick_volume().name)

    async def _resolve_wait(self, name: str) -> None:
        """Promote the best directory, if the volume asks for help and the checker agrees that it needs it."""
        if not self.rules.justify_wait(name):
            return
        if (volume := self.store.volumes.get_by_name(name)) is not None and volume.is_unlisted:
            # A task with an external mount waits for `--home` if its node has only the remains of a removed volume.
            if any(task.status.is_volume_error for task in find_desired_consumers(self.store, name)):
                await self._set_home(name, self.pick_node())
            return
        view = await self.story.ask(InspectVolume(name))
        if not (view.problem and view.remedy and (reason := self.rules.justify_wait(name))):
            return
        self.world.checkers.probe(f"wait resolved: {reason}")
        homes = view.volume.homes
        # If there are several primary nodes, the problem text names the one that has lost its data.
        named = [
            node for home in homes if f" {home.hostname}" in view.problem and (node := self.store.node(home.node_id))
        ]
        if len(homes) > 1 and named and self.draw.one_in(2):
            await self._promote_empty(name, self.draw.pick(named))
            return
        last_writes: dict[DirectoryView, int] = {}
        for one in await self.story.ask(ListVolumeDirectories(name)):
            disk, node = self.volumes.find_disk(one.node_id), self.store.node(one.node_id)
            tree = None if disk is None else disk.find(name, one.id.partition(":")[2])
            if tree is not None and tree.writes and node is not None and node.status.state is NodeState.READY:
                last_writes[one] = max(tree.writes)
        if last_writes:
            await self._promote(name, max(last_writes, key=last_writes.__getitem__))
        else:
            await self._promote_empty(name, self.pick_node())

    # --- faults ----------------------------------------------------------------------------------------------------
    def faults(self) -> Mapping[str, WorldAction]:
        return {
            "volume-node-power": self._cut_power,
            "volume-node-fenced": self._fence,
            "volume-node-reinstalled": self._reinstall,
            "volume-node-removed": self._remove_while_cut_off,
            "volume-node-cut-off": self._cut_off,
            "volume-disk-full": self._fill_disk,
            "volume-crash-point": self._arm_crash,
        }

    def _pick_holder(self) -> SimNode | None:
        """Return a running machine that has, or is about to get, the primary or a replica of a volume."""
        ids: list[NodeId] = []
        for volume in self.store.volumes.all():
            ids += [*volume.nodes * 2, *(copy.node_id for copy in volume.copies.kept)]
            ids += [one.target for one in (volume.move, volume.copies.round) if one is not None]
        nodes = [node for id in ids for node in self.world.nodes.values() if node.node_id == id and node.is_up]
        workers = [node for node in nodes if node.raft is None]  # without a quorum, nothing would fail over
        return self.draw.pick([*nodes, *workers * 3]) if nodes else None

    def _restart(self, node: SimNode) -> None:
        if not node.is_up:
            self.world.start(node.name)

    async def _cut_power(self, world: World) -> None:
        if (node := self._pick_holder()) is not None:
            await world.crash(node.name, power=True)
            await trio.sleep(self.draw.uniform(0.1, 40.0))
            self._restart(node)

    async def _fence(self, world: World) -> None:
        """Power off and fence a machine that has volume data, and restart it later."""
        # A random holder seldom has a volume that only a backup can replace.
        backed_up = [
            node
            for node in world.nodes.values()
            if node.is_up and any(it.is_restorable for it in list_recovery_sources(self.store, node.node_id, NEVER))
        ]
        if (node := self.draw.pick(backed_up) if backed_up and self.draw.one_in(2) else self._pick_holder()) is None:
            return
        id = NodeId(node.node_id)
        await world.crash(node.name, power=True)
        with trio.move_on_after(DOWN_S), suppress(SwarmError):
            while (record := self.store.node(id)) is not None and record.status.state is not NodeState.DOWN:
                await trio.sleep(0.5)
            if not node.is_up and not node.machine.tasks.list_running():  # another fault may have started it
                await self.story.ask(FenceNode(id))
                await self._restore_fenced_volumes(id)
        await trio.sleep(self.draw.uniform(0.1, 15.0))
        self._restart(node)

    async def _restore_fenced_volumes(self, id: NodeId) -> None:
        """Do what `--restore` adds to a fence, most of the time. The node may return during the download."""
        names = [it.volume for it in list_recovery_sources(self.store, id, NEVER) if it.is_restorable]
        if names and not self.draw.one_in(4):
            for name in names:
                await self.story.ask(RestoreFencedVolume(id, name))
            self.world.checkers.probe("fenced volume restore requested")

    async def _reinstall(self, world: World) -> None:
        """Reinstall a worker that has volume data, and rejoin it under the same name and address before its old node is
        removed.
        """
        if (node := self._pick_holder()) is None or node.raft is not None or not self._is_worker(node):
            return
        id = node.node_id
        await world.crash(node.name, power=True)
        if node.is_up or node.node_id != id:
            return
        world.replace(node.name)
        world.start(node.name)
        await trio.sleep(self.draw.uniform(0.0, 20.0))
        await remove_lost_node(world, id)

    def _is_worker(self, node: SimNode) -> bool:
        record = self.store.node(NodeId(node.node_id))
        return record is not None and not record.role and not record.spec.desired_role

    async def _remove_while_cut_off(self, world: World) -> None:
        """Partition and force-remove a worker that has volume data while its tasks may still be writing. It rejoins later."""
        if (node := self._pick_holder()) is None or not self._is_worker(node):
            return
        id, machine = node.node_id, node.machine
        with _isolate_node(world, node.name):
            await trio.sleep(self.draw.uniform(5.0, 25.0))
            with suppress(SwarmError):
                await self.story.ask(RemoveNode(id, force=True))
            await trio.sleep(self.draw.uniform(0.0, 15.0))
        if self.store.node(NodeId(id)) is None and node.machine is machine:
            await world.crash(node.name, power=True)
            if not node.is_up and node.machine is machine:
                world.replace(node.name)
                world.start(node.name)

    async def _cut_off(self, world: World) -> None:
        """Partition a machine that has volume data for longer than a lease lasts. Sometimes also kill the guards of its
        leases.
        """
        if (node := self._pick_holder()) is None:
            return
        with _isolate_node(world, node.name), trio.move_on_after(self.draw.uniform(20.0, 45.0)):
            if self.draw.one_in(2):
                await kill_guards(node)
            await trio.sleep_forever()

    async def lose_node_with_old_replicas(self, world: World) -> None:
        """Make replication from a worker fail for a while, then partition the worker completely."""
        ids = {id for volume in self.store.volumes.all() if volume.copies.kept for id in volume.nodes}
        nodes = [node for node in world.nodes.values() if node.node_id in ids and self._is_worker(node)]
        if not nodes:
            return
        name = self.draw.pick(nodes).name
        workers = [node.name for node in world.nodes.values() if node.name != name and self._is_worker(node)]
        for other in workers:
            world.network.block(other, name)
        try:
            await trio.sleep(self.draw.uniform(5.0, 20.0))
            with _isolate_node(world, name):
                await trio.sleep(self.draw.uniform(30.0, 45.0))
        finally:
            for other in workers:
                world.network.unblock(other, name)

    async def _fill_disk(self, world: World) -> None:
        if (node := self._pick_holder()) is not None:
            machine = node.machine
            machine.fill_disk(full=True)
            await trio.sleep(self.draw.uniform(0.5, 20.0))
            machine.fill_disk(full=False)

    async def _arm_crash(self, world: World) -> None:
        """Interrupt the next volume procedure on some disk between two of its steps, with SIGKILL or a power loss."""
        node = await self.volumes.crash_in_procedure(self.draw.integer(1, 8), power=self.draw.one_in(2))
        if node is not None:
            await trio.sleep(self.draw.uniform(0.1, 15.0))
            self._restart(node)

    # --- checks ----------------------------------------------------------------------------------------------------
    async def heal(self) -> None:
        if not self._is_operator_on_duty:
            self._is_operator_on_duty = True
            self.world.start_soon(self._resolve_waits)
        await trio.lowlevel.checkpoint()

    async def _resolve_waits(self) -> None:
        while True:
            await trio.sleep(OPERATOR_S)
            # A move that has stopped a service must restart it unaided, however long a standalone container keeps running.
            self.volumes.stop_standalone_containers(keep=self._is_stopped_by_move)
            for name in [volume.name for volume in self.store.volumes.all() if self._may_have_data(volume)]:
                with suppress(SwarmError, NothingToPickError):
                    await self._resolve_wait(name)

    def _may_have_data(self, volume: Volume) -> bool:
        is_backed_up = not volume.is_unlisted and self.store.backups.list_volume_repositories(volume.name)
        return bool(volume.homes or volume.removed_id or is_backed_up)

    def _is_stopped_by_move(self, name: str) -> bool:
        volume = self.store.volumes.get_by_name(name)
        return (
            volume is not None
            and volume.move is not None
            and volume.move.step in (VolumeMovePhase.STOPPING, VolumeMovePhase.LAST)
        )

    def excuses(self, task: Task) -> bool:
        """Return True if no node that has all of the task's volumes can run it, and the volumes cannot move to one that
        can.
        """
        spec = self.store.spec_of(task)
        if spec is None or task.status.state > TaskState.PENDING:
            return False
        stored = {name: self.store.volumes.get_by_name(name) for name in list_mounted_volumes(spec, task.slot)}
        volumes = {name: volume for name, volume in stored.items() if volume is not None and volume.homes}
        places = [self._find_places(volume, spec) for volume in volumes.values()]
        places += filter(None, [self._find_future_places(name) for name in stored if name not in volumes])
        if not places or not all(places) or any(map(self._must_move, volumes.values())):
            return False
        nodes = [self.store.node(id) for id in set.intersection(*places)]
        return not any(node is not None and fits_on_node(self.store, task, node) for node in nodes)

    def _find_places(self, volume: Volume, spec: ServiceSpec) -> set[NodeId]:
        """Return the nodes of the cluster on which a task may use the volume."""
        is_single = not isinstance(spec.mode, Replicated) or spec.mode.replicas <= 1
        homes = [home for home in volume.homes if not (is_single and home.is_extra)] or volume.homes
        return {home.node_id for home in homes if self.store.node(home.node_id) is not None}

    def _find_future_places(self, name: str) -> set[NodeId]:
        """Return the nodes on which tasks will create the volume once their start order lets them run."""
        tasks = [task for task in self.store.tasks() if task.is_live and task.is_on_node and task.waits_for]
        return {
            it.node_id
            for it in tasks
            if (spec := self.store.spec_of(it)) and name in list_mounted_volumes(spec, it.slot)
        }

    def _must_move(self, volume: Volume) -> bool:
        """Return whether the volume is on a drained node, although another node suits all services that depend on it."""
        group = [self.store.volumes.get_by_name(name) for name in self.rules.find_colocated_volumes(volume.name)]
        source = self.store.node(volume.nodes[0])
        if source is None or source.spec.availability is not Availability.DRAIN:
            return False
        if any(one is not None and one.homes and one.nodes != [source.id] for one in group):
            return False
        disk = self.volumes.find_disk(source.id)
        if any(one.homes[0].promotion and not disk.has_volume(one.name) for one in group if disk and one and one.homes):
            return False  # an operator has chosen the node, and there is nothing to move yet
        specs = [service.spec for one in group if one is not None for service in self.services_with(one.name)]
        return bool(specs) and any(all(self._suits(node, spec) for spec in specs) for node in self.store.nodes())

    async def check(self) -> None:
        with trio.move_on_after(SETTLE_S):
            while problem := self._find_unsettled():
                await trio.sleep(0.5)
        if problem:
            self.world.checkers.fail(f"not settled {SETTLE_S:g} s after converging: {problem}")
        self.rules.check_durability("the story")

    def _find_unsettled(self) -> str:
        for volume in self.store.volumes.all():
            if volume.homes and self._must_move(volume):
                return f"volume {volume.name} is left on a drained node"
            if volume.move is not None:
                return f"volume {volume.name} is still moving: {volume.move.step} {volume.move.error}"
        for writer in self.rules.list_writers():
            work, service = writer.task.workload, self.store.service(writer.task.workload.service_id)
            status = None if service is None else service.update_status
            is_updated = status is None or status.state is UpdateState.COMPLETED
            if service is not None and service.spec.at_most_one and is_updated and not work.spec.at_most_one:
                return f"{work.name} writes to volume {writer.volume} without the lease that --at-most-one promises"
        waiting = {
            name
            for task in self.store.tasks()
            if task.is_live and task.status.state < TaskState.RUNNING and (spec := self.store.spec_of(task))
            for name in list_mounted_volumes(spec, task.slot)
        }
        if neglected := sorted(self.rules.find_neglected() - waiting):
            return f"the tasks of volume {neglected[0]} use only data that began empty, and none uses the original"
        return ""


@contextmanager
def _isolate_node(world: World, name: str) -> Iterator[None]:
    ways = [way for other in world.nodes if other != name for way in ((name, other), (other, name))]
    for way in ways:
        world.network.block(*way)
    try:
        yield
    finally:
        for way in ways:
            world.network.unblock(*way)


async def kill_guards(node: SimNode) -> None:
    """Leave it to the daemon to kill the tasks whose leases expire. Losing the daemon as well is beyond the guarantee."""
    watch, tasks = node.watch, node.machine.tasks.tasks.values()
    leases = [(task, task.leased_until) for task in tasks if task.is_running and task.leased_until < inf]
    for task, _ in leases:
        task.leased_until = task.signaled_at = inf
        task.notify_changed()
    try:
        while node.watch is watch and node.is_up and not is_process_stopped(watch):
            await trio.sleep(0.5)
    finally:
        for task, until in leases:
            if task.is_running and task.leased_until == inf:
                task.leased_until = max(until, trio.current_time())
                task.notify_changed()


class Copies(Feature):
    name = "copies"
    requires = ("containers", "volumes")

    def before_boot(self) -> None:
        volumes = self.story.feature(Volumes)
        assert volumes is not None, "it is required"
        self._volumes = volumes

    async def after_boot(self) -> None:
        """Create most volumes with a replication rule, as `x-copies` does, so that they have replicas before the first
        fault.
        """
        for application in APPLICATIONS:
            if (
                on_loss := self.draw.pick((None, FailoverPolicy.WAIT, FailoverPolicy.COPY, FailoverPolicy.COPY))
            ) is not None:
                await self.story.ask(self._draw_rule(f"{application}-data", on_loss))

    def _draw_rule(self, name: str, on_loss: FailoverPolicy | None) -> SetVolumeReplication:
        every_s = self.draw.pick(
            (REPLICATION_INTERVAL_MIN_S, REPLICATION_INTERVAL_MIN_S, 3 * REPLICATION_INTERVAL_MIN_S, 600.0)
        )
        max_age_s = self.draw.pick((None, every_s)) if on_loss is FailoverPolicy.COPY else None
        return SetVolumeReplication(
            name, self.draw.pick((1, 1, 2)), every_s, on_loss, may_create=True, max_age_s=max_age_s
        )

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        volumes = [self.store.volumes.get_by_name(name) for name in list_mounted_volumes(spec, 1)]
        is_automatic = any(
            volume is not None and volume.copies.rule.on_loss is FailoverPolicy.COPY for volume in volumes
        )
        return with_at_most_one(spec) if is_automatic and isinstance(spec.mode, Replicated) else spec

    def actions(self) -> Sequence[Action]:
        return (self.replicate, self.replicate, self.fail_over_automatically, self.stop_replicating)

    async def replicate(self) -> None:
        await self.story.ask(self._draw_rule(self._volumes.pick_volume().name, None))

    async def fail_over_automatically(self) -> None:
        """Run the manual's two commands: `svc update --at-most-one`, then `volume update --on-loss copy`."""
        name = self._volumes.pick_volume().name
        for service in self._volumes.services_with(name):
            if isinstance(service.spec.mode, Replicated):
                await self.story.update(service.spec.name, with_at_most_one)
        await self.story.ask(self._draw_rule(name, FailoverPolicy.COPY))

    async def stop_replicating(self) -> None:
        await self.story.ask(SetVolumeReplication(self._volumes.pick_volume().name, 0))

    async def check(self) -> None:
        with trio.move_on_after(CONFIRM_S):
            while problem := self._find_phantom_replica():
                await trio.sleep(0.5)
        if problem:
            self.world.checkers.fail(f"{CONFIRM_S:g} s after converging, {problem}")

    def _find_phantom_replica(self) -> str:
        """Describe a replica that the cluster counts although its node does not have it. Return an empty string if
        there is none.
        """
        for volume in self.store.volumes.all():
            for copy in volume.copies.kept:
                disk = self._volumes.volumes.find_disk(copy.node_id)
                if self.store.node(copy.node_id) and (disk is None or not self._has_snapshot(disk, volume, copy)):
                    return f"volume {volume.name} counts a replica that {copy.hostname} does not have"
        return ""

    def _has_snapshot(self, disk: VolumeDisk, volume: Volume, copy: VolumeReplica) -> bool:
        if copy.moment in disk.get_replicas(volume.name):
            return True
        # A failover that was not committed leaves the replica at the mounted path, where the next one uses it.
        tree = None if copy.node_id in volume.nodes else disk.find_mounted(volume.name)
        return (
            tree is not None
            and bool(tree.writes)
            and tree.writes in self._volumes.rules.get_history(volume.name).snapshots
        )
