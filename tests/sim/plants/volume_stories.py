"""Defines scripted scenarios for the planted volume bugs that need a rare sequence of actions.

They use the checkers of the random volume scenarios. Unlike a recorded seed, a script still reaches its bug after a
change to the product's timing.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.model.backups.operations import OperationKind
from swarm.model.specs import (
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    Mount,
    Placement,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import Availability, MountType
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.volumes import DataLossCause
from swarm.testing.sim.volume_disk import SimDirectory
from swarm.testing.volume_pauses import pause_for_snapshot
from swarm.testing.world import World
from swarm.wire.messages.backups import BackUpVolume, SetBackupPolicy, StartTargetOperations
from swarm.wire.messages.control import CreateService, FenceNode, RemoveService, RollbackService
from swarm.wire.messages.drills import StartDrill
from swarm.wire.messages.rebalance import StartTaskMove
from swarm.wire.messages.volume_restores import RestoreVolume
from swarm.wire.messages.volumes import MoveVolume, RemoveVolumes, SetVolumeReplication
from tests.sim.scenario_helpers import change_node
from tests.sim.storm.disasters import recover_from_backup
from tests.sim.storm.features.at_most_one import with_at_most_one
from tests.sim.storm.features.base import Feature, Story
from tests.sim.storm.features.containers import Containers
from tests.sim.storm.features.volume_backups import TARGET, VolumeBackups
from tests.sim.storm.features.volumes import Copies, Volumes

DATA = Mount("/data", "data")


def _make_spec(name: str = "db", mount: Mount = DATA, replicas: int = 1) -> ServiceSpec:
    task = TaskSpec(ContainerSpec(name, mounts=(mount,)), placement=Placement(preferences=("node.labels.zone",)))
    return ServiceSpec(name, task, Replicated(replicas), replace_after_s=1)


async def _start_on_w1(world: World, spec: ServiceSpec, *features: type[Feature]) -> Volumes:
    """Boot a cluster in which the service runs on w1, w2 is idle, and the manager is drained."""
    story = Story(world, [Containers, Volumes, *features])
    volumes = story.feature(Volumes)
    assert volumes is not None
    for feature in story.features:
        feature.before_boot()
    world.on_machine = volumes.equip
    await world.boot(1, 2)
    for feature in story.features:
        await feature.after_boot()
    for name in ("m1", "w2"):
        await change_node(world, name, availability=Availability.DRAIN)
    await story.ask(CreateService(spec))
    await world.converge(60, stays_s=2)
    await change_node(world, "w2", availability=Availability.ACTIVE, labels={"zone": "b"})
    return volumes


async def _start_with_replica(world: World, on_loss: FailoverPolicy, max_age_s: float | None = None) -> Volumes:
    """Run a service on w1, add `--at-most-one`, and wait for a replica of its volume on w2."""
    volumes = await _start_on_w1(world, _make_spec())
    await volumes.story.update("db", with_at_most_one)
    await world.converge(60)
    await world.ask("m1", SetVolumeReplication("data", 1, 10.0, on_loss, max_age_s=max_age_s))
    await trio.sleep(15)
    return volumes


async def _scale(volumes: Volumes, replicas: int) -> None:
    await volumes.story.update("db", partial(evolve, mode=Replicated(replicas)))
    await trio.sleep(10)


def _cut_off_w1(world: World, *others: str) -> None:
    for other in others:
        world.network.block("w1", other)
        world.network.block(other, "w1")


async def restore_backup_taken_during_move(world: World) -> None:
    """Restore a cluster backup that contains a move, after the service has written to the moved volume."""
    await _start_on_w1(world, _make_spec())
    await world.ask("m1", MoveVolume("data", "w2"))
    backup = await world.backup("m1")
    await trio.sleep(30)
    await recover_from_backup(world, backup)
    await trio.sleep(60)


async def move_volume_in_use(world: World) -> None:
    """Move a volume that a standalone container never releases. The service must run in the end."""
    volumes = await _start_on_w1(world, _make_spec())
    (writer,) = volumes.rules.list_writers()
    volumes.volumes.start_standalone_container(writer.disk, "data")
    await world.ask("m1", MoveVolume("data", "w2"))
    await trio.sleep(30)
    await world.converge(120)


async def scale_down_while_original_is_away(world: World) -> None:
    """Scale to two replicas, and back to one while the node with the original data is down."""
    volumes = await _start_on_w1(world, _make_spec())
    await _scale(volumes, 2)
    await world.crash("w1", power=True)
    await trio.sleep(30)
    await _scale(volumes, 1)
    world.start("w1")
    await world.converge(60)
    await volumes.check()


async def mount_volume_as_external(world: World) -> None:
    """Mount another service's volume as external while a node without the volume is idle."""
    await _start_on_w1(world, _make_spec())
    await world.ask("m1", CreateService(_make_spec("dump", evolve(DATA, options=(EXTERNAL_VOLUME_OPTION,)))))
    await world.converge(60)


async def fail_over_and_back(world: World) -> None:
    """Fence the volume's node, let it return, and try to make it the volume's home again."""
    volumes = await _start_with_replica(world, FailoverPolicy.WAIT)
    await world.crash("w1", power=True)
    await trio.sleep(30)
    await world.ask("m1", FenceNode("w1"))
    await trio.sleep(10)
    world.start("w1")
    await trio.sleep(20)
    await volumes.fail_back()
    await world.converge(60)


async def redeploy_on_former_node(world: World) -> None:
    """Move a volume, remove it together with its service, and create the service again on the first node."""
    volumes = await _start_on_w1(world, _make_spec())
    await world.ask("m1", MoveVolume("data", "w2"))
    await trio.sleep(30)
    (writer,) = volumes.rules.list_writers()
    await world.ask("m1", RemoveService(volumes.pick_service().id))
    await trio.sleep(10)
    with volumes.rules.announce_loss(DataLossCause.REMOVE_VOLUME, [("data", SimDirectory())]):
        await world.ask("m1", RemoveVolumes(("data",)))
    assert volumes.volumes.remove_volume(writer.disk, "data")
    await change_node(world, "w2", availability=Availability.DRAIN)
    await trio.sleep(30)
    await world.ask("m1", CreateService(_make_spec()))
    await trio.sleep(30)


async def drain_idle_volume(world: World) -> None:
    """Drain the node of a volume whose service is scaled to 0."""
    volumes = await _start_on_w1(world, _make_spec())
    await _scale(volumes, 0)
    await change_node(world, "w1", availability=Availability.DRAIN)
    await volumes.check()


async def rebalance_bind_mounts(world: World) -> None:
    """Rebalance a cluster in which all tasks have a bind mount on one node."""
    volumes = await _start_on_w1(world, _make_spec(mount=Mount("/data", "/srv/data", MountType.BIND), replicas=4))
    for _ in range(6):
        await trio.sleep(10)
        await volumes.story.ask(StartTaskMove(""))


async def drain_beside_running_job(world: World) -> None:
    """Drain a node on which a job has been running for a minute."""
    volumes = await _start_on_w1(world, _make_spec())
    await change_node(world, "w2", availability=Availability.PAUSE)
    await volumes.story.ask(CreateService(ServiceSpec("job", TaskSpec(ContainerSpec("job")), ReplicatedJob())))
    await trio.sleep(60)
    await change_node(world, "w1", availability=Availability.DRAIN)
    await trio.sleep(10)


async def lose_node_with_old_replica(world: World) -> None:
    """Interrupt replication for longer than the age limit, then lose the volume's node."""
    await _start_with_replica(world, FailoverPolicy.COPY, max_age_s=10.0)
    _cut_off_w1(world, "w2")
    await trio.sleep(40)
    await world.crash("w1", power=True)
    await trio.sleep(60)


async def add_at_most_one(world: World) -> None:
    """Add `--at-most-one` to a running service, whose task must then hold a lease."""
    volumes = await _start_with_replica(world, FailoverPolicy.WAIT)
    await volumes.check()


async def partition_writer(world: World) -> None:
    """Partition the node of a volume with `--on-loss copy`. Its task runs until the lease expires."""
    await _start_with_replica(world, FailoverPolicy.COPY)
    _cut_off_w1(world, "m1", "w2")
    await trio.sleep(60)


async def request_unsafe_changes(world: World) -> None:
    """Try a drill and a rollback, which `--on-loss copy` must both prevent."""
    volumes = await _start_with_replica(world, FailoverPolicy.COPY)
    with suppress(SwarmError):
        await world.ask("m1", RollbackService(volumes.pick_service().id, None))
    with suppress(SwarmError):
        await volumes.story.ask(StartDrill(volumes.pick_volume().nodes[0], 25.0))
    await trio.sleep(10)


async def stop_replicating(world: World) -> None:
    """Set `--copies 0` on a volume that has a replica."""
    await _start_with_replica(world, FailoverPolicy.WAIT)
    await world.ask("m1", SetVolumeReplication("data", 0))
    await trio.sleep(1)


async def delete_replica_on_its_node(world: World) -> None:
    """Remove a replica with `docker volume rm`, long before the next round would replace it."""
    volumes = await _start_on_w1(world, _make_spec(), Copies)
    await world.ask("m1", SetVolumeReplication("data", 1, 3600.0))
    await trio.sleep(20)
    for disk in volumes.rules.disks:
        if disk.host == "w2":
            volumes.volumes.remove_volume(disk, "data")
    for feature in volumes.story.features:
        await feature.check()


async def replicate_many_times(world: World) -> None:
    """Run so many replication rounds that some are abandoned because their pause is too long."""
    await _start_with_replica(world, FailoverPolicy.WAIT)
    await trio.sleep(400)


async def sync_after_partial_backup(world: World) -> None:
    """Sync a target that holds the snapshot of a backup that could not read a file."""
    story = (await _start_on_w1(world, _make_spec(), VolumeBackups)).story
    await story.ask(SetBackupPolicy("data", TARGET, ""))
    for _ in range(3):  # an injected fault can abort a backup before it saves anything
        world.nodes["w1"].machine.restic.unreadable_backups = 1
        await story.ask(BackUpVolume("data"))
        await trio.sleep(20)
        await story.ask(StartTargetOperations(TARGET, OperationKind.SYNC))
        await trio.sleep(20)


async def pause_repeatedly(world: World) -> None:
    """Pause a container for so many snapshots that every kind of fault interrupts some of them."""
    for _ in range(200):
        with suppress(TreeCopyError):
            await pause_for_snapshot(world, world.entropy, ["db"])
    await trio.sleep(60)


async def back_up_and_restore(world: World) -> None:
    """Back up a volume whose replica is out of date, then start a restore and never confirm it."""
    story = (await _start_on_w1(world, _make_spec(), VolumeBackups)).story
    await story.ask(SetVolumeReplication("data", 1, 600.0))
    await story.ask(SetBackupPolicy("data", TARGET, ""))
    await trio.sleep(20)
    for _ in range(3):  # an injected fault can abort a backup
        await story.ask(BackUpVolume("data"))
        await trio.sleep(30)
    await story.ask(RestoreVolume("data"))
    await trio.sleep(30)
