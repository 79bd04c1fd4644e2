"""Checks that local volumes keep their data. `testing/volumes.py` reports what happens on the hosts.

    1. A task starts on exactly the writes that were acknowledged before, unless an operator has permitted a loss.
    2. Every acknowledged write is flushed on some disk, unless that disk was destroyed or an operator deleted it.
    3. The tasks of a slot with `--at-most-one` never write at the same time, and no automatic failover leaves a writer
       behind.

This is a test oracle: it compares the content of directories, and never reads a marker or a generation. From the store
it takes only what operators have declared, the node states and, after a restore, the nodes that the backup refers to.

A service with several replicas may create separate data under the same volume name on each node, so the history of a
name consists of branches. A branch that started empty while the service was scaled up is secondary: a single replica
must return to the original branch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from itertools import count
from math import inf

import trio
from attrs import define, field

from swarm.model.events import Event
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task, Volume
from swarm.model.specs import EXTERNAL_VOLUME_OPTION, ContainerSpec, Mount, Replicated, ServiceSpec
from swarm.model.states import MountType, NodeState, TaskState
from swarm.model.store.store import Store
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.checkers import Checkers
from swarm.testing.sim.volume_disk import NO_WRITES, SimDirectory, VolumeDisk, Writes
from swarm.testing.tasks import SimulatedTask
from swarm.wire.messages.control import RemoveNode

SLOT_PLACEHOLDER = "{{.Task.Slot}}"
"""The only placeholder that the checker expands in the name of a volume."""
DECISION_DELAY_MAX_S = 5.0
"""The maximum time between a planner reading the store and its decision being committed."""
LATE_COMMIT_WINDOW_S = 60.0
"""Seconds during which a request may still be committed after its caller has given up."""
DEFINITE_ERROR_CODES = frozenset({ErrorCode.INVALID, ErrorCode.NOT_FOUND, ErrorCode.PRECONDITION, ErrorCode.DENIED})
"""The error codes that prove that a request had no effect."""


class DataLossCause(StrEnum):
    """The ways in which an operator can accept older or empty data."""

    FENCE = "node fence"
    REMOVE_NODE = "node rm --force"
    AUTOMATIC = "--on-loss copy"
    PROMOTE = "volume promote"
    MOVE_TO_REPLICA = "volume move from a node that has left"
    HOME = "volume update --home"
    REMOVE_VOLUME = "volume rm"
    RESTORE = "volume restore"


@define(eq=False)
class WriteBranch:
    """A sequence of acknowledged writes, each made by a task that saw all earlier ones."""

    writes: Writes
    origin_index: int
    """The store version at which this branch, or the oldest branch that it descends from, started on an empty directory."""
    is_secondary: bool = False
    is_original: bool = False
    """Whether a service has run on this branch with a single replica."""


@define(eq=False)
class DataLossPermit:
    """Permission for a volume to lose data because the loss was announced. A task may start on any volume content for
    which `allows` returns True.
    """

    loss: DataLossCause
    allows: Callable[[Writes], bool]
    settled_at: float
    """The time after which task assignments take the announced data loss into account. The permit expires once a task
    that was assigned after this time has started.
    """
    disk: VolumeDisk | None = None
    """The disk that holds the directory that an operator chose for the volume."""
    is_used: bool = False
    """Whether a task has started on the chosen directory."""


@define(eq=False)
class RestoredVolumeState:
    """The state of a volume in a restored backup."""

    at: float
    is_known: bool
    holders: frozenset[NodeId]
    """The nodes that hold the volume's primary directory and its replicas."""
    has_switched: bool
    """Whether a data loss was accepted after the backup was taken. If so, the primary node recorded in the backup may
    never have learned that another node replaced it.
    """


@define(eq=False)
class VolumeHistory:
    """Everything that has happened to one volume name."""

    name: str
    branches: list[WriteBranch] = field(factory=list)
    snapshots: dict[Writes, float] = field(factory=dict)
    """The content of each snapshot, with the last time that a snapshot with that content was taken."""
    permits: list[DataLossPermit] = field(factory=list)
    services: set[ServiceId] = field(factory=set)
    """Every service that has referred to this volume name."""
    emptied: list[VolumeDisk] = field(factory=list)
    """The disks that have lost the current data since the last task start, through destruction or `docker volume rm`."""
    listed_at: float = -inf
    """The last time at which the store recorded a primary node for the volume after having had none."""
    switched_index: int = 0
    """The store version at which a data loss was last announced or took effect."""
    restore: RestoredVolumeState | None = None
    """The volume's state in the restored backup. Set from a restore until the next task start."""
    may_conflict: bool = False
    """Whether the volume may have diverged after a restore. The restored cluster may have kept using the volume without
    knowing about other data for it, and that data can reappear at any time.
    """

    def is_current(self, writes: Writes) -> bool:
        """Return True if some task may start on this content."""
        return any(writes == branch.writes for branch in self.branches) or any(
            permit.allows(writes) for permit in self.permits
        )

    def is_held_by(self, disk: VolumeDisk) -> bool:
        """Return True if the disk counts as holding the volume's current data.

        A disk counts if the data is at its mount point, if an operator chose a directory on it, or if it held the data
        until the data was deleted.
        """
        if disk in self.emptied or any(permit.disk is disk for permit in self.permits):
            return True
        tree = disk.find_mounted(self.name)
        return tree is not None and self.is_current(tree.writes)


@define(eq=False)
class VolumeWriter:
    """A task's mount of one volume. Like a bind mount, it stays attached to the same directory even if the directory is
    renamed.
    """

    task: SimulatedTask
    disk: VolumeDisk
    volume: str
    tree: SimDirectory
    branch: WriteBranch


def list_mounted_volumes(spec: ServiceSpec, slot: int) -> list[str]:
    """Return the names of the engine volumes that a task of this slot mounts."""
    runtime = spec.task.runtime
    mounts = runtime.mounts if isinstance(runtime, ContainerSpec) else ()
    return [
        mount.source.replace(SLOT_PLACEHOLDER, str(slot))
        for mount in mounts
        if mount.type is MountType.VOLUME and mount.source
    ]


class VolumeRules:
    """The oracle for all volumes of a world."""

    def __init__(self, checkers: Checkers, disk_of: Callable[[NodeId], VolumeDisk | None]) -> None:
        self._checkers = checkers
        self.disk_of = disk_of
        self.histories: dict[str, VolumeHistory] = {}
        self.disks: list[VolumeDisk] = []
        """All disks that have not been destroyed."""
        self.clock_error_s = 0.0
        """The largest difference between any two wall clocks so far, in seconds. The code under test may miscalculate
        an age by this much.
        """
        self._writers: list[VolumeWriter] = []
        self._numbers = count(1)
        self._owed: dict[int, str] = {}
        """The acknowledged writes that must be on some disk, each with its volume name."""
        self._doomed: set[int] = set()
        """The writes that may be lost because their primary directory was destroyed while their other copies were being
        deleted.
        """
        self._condemned: list[SimDirectory] = []
        """Directories that an operator has asked to delete."""
        self._placed_at: dict[TaskId, float] = {}
        self._scaled_until: dict[ServiceId, float] = {}
        """The last time that each service had several replicas, or infinity if it still does."""
        self._absent_at: dict[NodeId, float] = {}
        """The last time that each node was DOWN."""
        self._forced: set[str] = set()
        """Nodes that an operator has asked to remove by force."""
        checkers.on_event.append(self._handle_event)
        checkers.on_message.append(self._handle_message)
        checkers.on_restore.append(self._handle_restore)

    @property
    def _store(self) -> Store:
        return self._checkers.store

    def get_history(self, name: str) -> VolumeHistory:
        """Return the history of a volume name, creating an empty one if necessary."""
        if name not in self.histories:
            self.histories[name] = VolumeHistory(name)
        return self.histories[name]

    def list_writers(self) -> list[VolumeWriter]:
        """Return the mounts of all running tasks."""
        self._writers = [writer for writer in self._writers if writer.task.is_running]
        return self._writers

    # --- tasks -----------------------------------------------------------------------------------------------------
    def write(self, writer: VolumeWriter) -> None:
        """Simulate one write by a task: append it, flush it and acknowledge it."""
        number = next(self._numbers)
        writer.disk.append(writer.tree, number)
        writer.branch.writes |= {number}
        self._owed[number] = writer.volume

    def start(self, task: SimulatedTask, disk: VolumeDisk, name: str, tree: SimDirectory) -> None:
        """Check a task that is starting on `tree`, and simulate its first write."""
        history, workload = self.get_history(name), task.workload
        mount = self._find_mount(workload.spec, workload.slot, name)
        if EXTERNAL_VOLUME_OPTION in mount.options and not self._has_primary_node_since(
            name, self._placed_at.get(workload.task_id, -inf)
        ):
            return  # The cluster does not manage an external volume whose location it does not know.
        others = [writer for writer in self.list_writers() if writer.volume == name]
        for other in others:
            if other.tree is not tree:
                # The other task could write at any time. Write now, so that a fork between two ticks is detected.
                self.write(other)
            other_workload = other.task.workload
            # A task that started before the flag was set has no lease, so it keeps running on a lost node.
            is_exclusive = workload.spec.at_most_one and (other_workload.spec.at_most_one or other.disk is disk)
            # A restored backup does not know later tasks, and only the node that runs one can wait for it to stop.
            if (
                history.restore is not None
                and other.disk is not disk
                and self._store.task(other_workload.task_id) is None
            ):
                continue
            if is_exclusive and (other_workload.service_id, other_workload.slot) == (
                workload.service_id,
                workload.slot,
            ):
                self._checkers.fail(
                    f"tasks {workload.name} and {other_workload.name} both write to volume {name} despite --at-most-one"
                )
        placed_at = self._placed_at.get(workload.task_id, -inf)
        is_scaled = SLOT_PLACEHOLDER not in mount.source and any(
            self._scaled_until.get(id, -inf) >= placed_at - DECISION_DELAY_MAX_S for id in history.services
        )
        branch = self._continue_branch(history, tree.writes, is_scaled) or self._switch_branch(
            history, tree.writes, [other for other in others if other.tree is not tree]
        )
        if branch is None:
            self._checkers.fail(
                f"task {workload.name} started on {disk.host} with {self._describe_writes(history, tree.writes)}"
            )
            return
        for permit in history.permits:
            permit.is_used |= permit.disk is disk and permit.allows(tree.writes)
        if not branch.is_secondary:
            self._record_volume_in_use(history, branch, placed_at, is_scaled)
        self._writers.append(VolumeWriter(task, disk, name, tree, branch))
        self.write(self._writers[-1])

    @staticmethod
    def _find_mount(spec: ServiceSpec, slot: int, name: str) -> Mount:
        assert isinstance(spec.task.runtime, ContainerSpec), "only container tasks can mount volumes"
        return next(
            mount for mount in spec.task.runtime.mounts if mount.source.replace(SLOT_PLACEHOLDER, str(slot)) == name
        )

    def _has_primary_node_since(self, name: str, time: float) -> bool:
        volume = self._store.volumes.get_by_name(name)
        return volume is not None and bool(volume.homes) and self.get_history(name).listed_at < time

    def _continue_branch(self, history: VolumeHistory, writes: Writes, is_scaled: bool) -> WriteBranch | None:
        """Return the write history branch for a task that starts on this content, provided that no data is lost. The
        branch may be an existing or a new one. Return None if there is no such branch.
        """
        for branch in history.branches:
            if branch.writes == writes and (is_scaled or not branch.is_secondary):
                return branch
        # Only an empty directory can start a new branch: on first use, or while the service has several replicas.
        if writes or (history.branches and not is_scaled):
            return None
        is_permitted = any(permit.allows(writes) for permit in history.permits)
        if is_permitted:
            for branch in history.branches:
                branch.is_original = branch.is_secondary = False  # either may be meant to replace the other
        is_secondary = any(other.is_original for other in history.branches)
        history.branches.append(WriteBranch(NO_WRITES, self._store.version, is_secondary))
        return history.branches[-1]

    def _switch_branch(
        self, history: VolumeHistory, writes: Writes, running_writers: list[VolumeWriter]
    ) -> WriteBranch | None:
        """Start a new branch that replaces the volume's current data, and return it. Return None if no permit or
        documented exception allows that data loss.
        """
        permits = [permit for permit in history.permits if permit.allows(writes)]
        if permits:
            is_automatic = all(permit.loss is DataLossCause.AUTOMATIC for permit in permits)
            for other in running_writers if is_automatic else ():
                if other.branch in history.branches and not other.branch.is_secondary:
                    task_name = other.task.workload.name
                    self._checkers.fail(
                        f"volume {history.name} failed over automatically while task {task_name} was still writing to it"
                    )
            self._checkers.probe(f"loss by {permits[-1].loss}")
        elif exception := self._find_restore_exemption(history):
            self._checkers.probe(f"loss by exception: {exception}")
            history.may_conflict = True
        else:
            return None
        related = [other for other in history.branches if not other.writes.isdisjoint(writes)]
        history.branches = [other for other in history.branches if other not in related]
        for other_branch in history.branches:
            other_branch.is_secondary, other_branch.is_original = True, False
        history.branches.append(WriteBranch(writes, related[0].origin_index if related else self._store.version))
        history.switched_index = self._store.version
        return history.branches[-1]

    def _record_volume_in_use(
        self, history: VolumeHistory, branch: WriteBranch, placed_at: float, is_scaled: bool
    ) -> None:
        """Record that the volume is in use again, which clears earlier loss permits and incidents."""
        if not is_scaled:
            for other in history.branches:
                other.is_original, other.is_secondary = other is branch, other is not branch
        if sum(not other.is_secondary for other in history.branches) > 1:
            return  # The permits and incidents may apply to one of the other branches.
        history.permits = [permit for permit in history.permits if permit.settled_at >= placed_at]
        # Each node of a scaled service has its own data, so a start on one node does not repair another.
        volume = self._store.volumes.get_by_name(history.name)
        homes = [self.disk_of(id) for id in volume.nodes] if volume is not None and is_scaled else []
        history.emptied = [it for it in history.emptied if it in homes and it.find_mounted(history.name) is None]
        if history.restore is not None and history.restore.at < placed_at:
            history.restore = None
        self._permit_automatic_failovers()

    def _find_restore_exemption(self, history: VolumeHistory) -> str:
        """Return the name of the documented exception that allows a restored cluster to miss a volume's newer data, or
        "" if none applies.
        """
        restore = history.restore
        if restore is None:
            return ""
        if not restore.is_known:
            return "the volume is not in the backup"
        newest = [branch.writes for branch in history.branches if not branch.is_secondary]
        for node in self._store.nodes():
            disk = self.disk_of(node.id)
            tree = None if disk is None else disk.find_mounted(history.name)
            has_newest = tree is not None and tree.writes in newest
            if has_newest and (node.id in restore.holders or self._absent_at.get(node.id, -inf) < restore.at):
                return ""
        return (
            "the newer data is on an unavailable node that the backup does not list as holding the volume"
            if restore.has_switched
            else ""
        )

    def _describe_writes(self, history: VolumeHistory, writes: Writes) -> str:
        branch = next((branch for branch in history.branches if not branch.is_secondary), WriteBranch(NO_WRITES, 0))
        summary = (
            f"{len(writes & branch.writes)} of the {len(branch.writes)} acknowledged writes of volume {history.name}"
        )
        foreign = f", and {len(writes - branch.writes)} unrelated writes" if writes - branch.writes else ""
        announced = ", ".join(sorted({permit.loss for permit in history.permits})) or "none"
        return f"{summary}{foreign} (announced losses: {announced})"

    # --- disks -----------------------------------------------------------------------------------------------------
    def record_snapshot(self, name: str, writes: Writes) -> None:
        """Record the content of a volume at the instant of a snapshot."""
        self.get_history(name).snapshots[writes] = trio.current_time()

    def check_power_loss(self, disk: VolumeDisk) -> None:
        """Check a disk that is about to lose power. Any directory whose name marks it as complete must already have
        been flushed.
        """
        if any(tree.flushed != tree.writes for tree in disk.iter_complete_directories()):
            self._checkers.fail(
                f"a power loss on {disk.host} would corrupt a replica or a moved volume that is marked as complete"
            )

    def check_durability(self, cause: str) -> None:
        """Check that every acknowledged write is still flushed somewhere, after `cause` has removed data."""
        for number in sorted(self._find_lost_writes()):
            name = self._owed.pop(number)
            if number not in self._doomed and not any(number in tree.writes for tree in self._condemned):
                self._checkers.fail(f"an acknowledged write to volume {name} is no longer on any disk after {cause}")
                return

    def _find_lost_writes(self) -> set[int]:
        return set(self._owed).difference(
            *[tree.flushed for disk in self.disks for tree in disk.iter_complete_directories()]
        )

    @contextmanager
    def allow_destruction(self, disk: VolumeDisk) -> Iterator[None]:
        """Allow the loss of any data that is removed from a disk inside the `with` block. Use this for a hardware
        failure, or when an operator deletes a volume.
        """
        histories = [history for history in self.histories.values() if history.is_held_by(disk)]
        before = {history.name: disk.find_mounted(history.name) for history in histories}
        yield
        for history in histories:
            if disk not in self.disks or disk.find_mounted(history.name) is not before[history.name]:
                history.emptied.append(disk)
                self._doomed.update(() if (tree := before[history.name]) is None else self._get_writes_at_risk(tree))
        for number in self._find_lost_writes():
            del self._owed[number]

    def _get_writes_at_risk(self, tree: SimDirectory) -> Iterable[int]:
        """Return the writes that may be lost if `tree` is destroyed. A pending deletion request may remove their other
        copies on the assumption that `tree` still exists.
        """
        volumes = self._store.volumes.all()
        return tree.writes if any(volume.deletions for volume in volumes) else ()

    @contextmanager
    def allow_deletion(self, tree: SimDirectory) -> Iterator[None]:
        """Allow the loss of a directory that an operator asks to delete inside the `with` block. The permission is
        withdrawn if the request is rejected.
        """
        self._condemned.append(tree)
        try:
            yield
        except SwarmError as error:
            if error.code in DEFINITE_ERROR_CODES:
                self._condemned.remove(tree)
            raise

    # --- announced losses ------------------------------------------------------------------------------------------
    @contextmanager
    def announce_loss(
        self, loss: DataLossCause, chosen: Iterable[tuple[str, SimDirectory]], disk: VolumeDisk | None = None
    ) -> Iterator[None]:
        """Allow each volume to switch to the directory that was chosen for it, even though data is lost. The permission
        is withdrawn if the request made inside the `with` block is rejected.
        """
        permits = [(self.get_history(name), DataLossPermit(loss, tree.has_exactly, inf, disk)) for name, tree in chosen]
        for history, permit in permits:
            history.permits.append(permit)
        # Unless the request is known to have succeeded, it may still be committed later.
        delay_s = LATE_COMMIT_WINDOW_S
        try:
            yield
            delay_s = 0.0
        except SwarmError as error:
            if error.code in DEFINITE_ERROR_CODES:
                for history, permit in permits:
                    history.permits.remove(permit)
                permits = []
            raise
        finally:
            for history, permit in permits:
                permit.settled_at = trio.current_time() + delay_s + DECISION_DELAY_MAX_S
                history.switched_index = self._store.version
                # A choice that is made before all nodes have reported to a restored cluster may miss newer data.
                history.may_conflict |= history.restore is not None
                for branch in history.branches:
                    branch.is_secondary &= not (branch.writes and permit.allows(branch.writes))

    def _permit_failover(
        self, loss: DataLossCause, history: VolumeHistory, disk: VolumeDisk, max_age_s: float = inf
    ) -> None:
        """Allow a volume to fail over to one of its snapshots after its disk has been abandoned."""
        now = trio.current_time()
        earlier = tuple(history.permits)
        lost = [*history.branches]

        def allows(writes: Writes) -> bool:
            if loss is not DataLossCause.AUTOMATIC and any(branch.writes == writes for branch in history.branches):
                return True  # another replica's data
            taken_at = history.snapshots.get(writes)
            if taken_at is None or now - taken_at > max_age_s + self.clock_error_s + DECISION_DELAY_MAX_S:
                return False
            return any(writes <= branch.writes for branch in lost) or any(permit.disk is not None for permit in earlier)

        history.permits.append(DataLossPermit(loss, allows, now + DECISION_DELAY_MAX_S))
        history.switched_index = self._store.version

    def _abandon_node_volumes(self, loss: DataLossCause, node_id: NodeId) -> None:
        disk = self.disk_of(node_id)
        for history in self.histories.values():
            if disk is not None and history.is_held_by(disk):
                self._permit_failover(loss, history, disk)

    def _permit_empty_members(self, node_id: NodeId) -> None:
        """Allow the members whose data was on a removed node to start empty."""
        disk, settled_at = self.disk_of(node_id), trio.current_time() + DECISION_DELAY_MAX_S
        for service in (it for it in self._store.services() if it.spec.members is not None):
            slots = self._store.slots_of_service(service.id)
            for history in (self.get_history(it) for slot in slots for it in list_mounted_volumes(service.spec, slot)):
                if disk is not None and history.is_held_by(disk):
                    history.permits.append(DataLossPermit(DataLossCause.REMOVE_NODE, NO_WRITES.__eq__, settled_at))

    def _permit_automatic_failovers(self, nodes: Iterable[Node] | None = None) -> None:
        """Allow the volumes with `--on-loss copy` to fail over from these nodes. The default is all nodes that are DOWN."""
        if nodes is None:
            nodes = [node for node in self._store.nodes() if node.status.state is NodeState.DOWN]
        for node in nodes:
            disk = self.disk_of(node.id)
            for history in self.histories.values():
                ages = [
                    volume.copies.rule.effective_max_age_s
                    for volume in map(self._store.volumes.get_by_name, self.find_colocated_volumes(history.name))
                    if volume is not None and volume.copies.rule.on_loss is FailoverPolicy.COPY
                ]
                if ages and disk is not None and history.is_held_by(disk):
                    self._permit_failover(DataLossCause.AUTOMATIC, history, disk, max(ages))

    def find_colocated_volumes(self, name: str) -> set[str]:
        """Return this volume and all volumes that tasks mount together with it, directly or transitively."""
        uses = [
            set(list_mounted_volumes(service.spec, slot))
            for service in self._store.services()
            for slot in {1, *self._store.slots_of_service(service.id)}
        ]
        colocated = {name}
        while more := [names for names in uses if names & colocated and not names <= colocated]:
            colocated = colocated.union(*more)
        return colocated

    # --- the store -------------------------------------------------------------------------------------------------
    def _handle_message(self, message: object) -> None:
        if isinstance(message, RemoveNode) and message.force:
            self._forced.add(message.who)

    def _handle_event(self, event: Event) -> None:
        before, after = event.before, event.after
        if isinstance(after, Task):
            is_placed = after.status.state >= TaskState.ASSIGNED
            if is_placed and (not isinstance(before, Task) or before.status.state < TaskState.ASSIGNED):
                self._placed_at[after.id] = trio.current_time()
        elif isinstance(before, Node):
            self._handle_node_change(before, after if isinstance(after, Node) else None)
        elif isinstance(after or before, Service):
            self._refresh_services()
            self._permit_automatic_failovers()
        elif isinstance(after, Volume):
            if after.homes and not (isinstance(before, Volume) and before.homes):
                self.get_history(after.name).listed_at = trio.current_time()
            if not isinstance(before, Volume) or before.copies.rule != after.copies.rule:
                self._permit_automatic_failovers()

    def _handle_node_change(self, before: Node, after: Node | None) -> None:
        if after is None:
            if before.id in self._forced:
                self._abandon_node_volumes(DataLossCause.REMOVE_NODE, before.id)
            self._permit_empty_members(before.id)
            return
        if NodeState.DOWN in (before.status.state, after.status.state):
            self._absent_at[after.id] = trio.current_time()
        if after.fenced_at != before.fenced_at:
            self._abandon_node_volumes(DataLossCause.FENCE, after.id)
        if after.status.state is NodeState.DOWN and before.status.state is not NodeState.DOWN:
            self._permit_automatic_failovers([after])

    def _refresh_services(self) -> None:
        now = trio.current_time()
        self._scaled_until = {id: min(until, now) for id, until in self._scaled_until.items()}
        for service in self._store.services():
            if isinstance(service.spec.mode, Replicated) and service.spec.mode.replicas > 1:
                self._scaled_until[service.id] = inf
            for name in list_mounted_volumes(service.spec, 1):
                self.get_history(name).services.add(service.id)

    def _handle_restore(self, index: int) -> None:
        """Record the state of each volume in the restored backup, which was taken at store version `index`."""
        now = trio.current_time()
        self._refresh_services()
        for history in self.histories.values():
            volume = self._store.volumes.get_by_name(history.name)
            holders = [] if volume is None else [*volume.nodes, *(copy.node_id for copy in volume.copies.kept)]
            originals = [branch for branch in history.branches if not branch.is_secondary]
            is_known = bool(holders) and all(branch.origin_index <= index for branch in originals)
            history.restore = RestoredVolumeState(now, is_known, frozenset(holders), history.switched_index >= index)
            history.may_conflict |= history.restore.has_switched or not is_known
            for branch in history.branches:
                branch.origin_index = min(branch.origin_index, index)
                if not is_known:  # so the cluster cannot tell which one was the original
                    branch.is_original = branch.is_secondary = False
        for node in self._store.nodes():
            if node.status.state is NodeState.DOWN:
                self._absent_at[node.id] = now
        self._permit_automatic_failovers()

    # --- waits -----------------------------------------------------------------------------------------------------
    def justify_wait(self, name: str) -> str:
        """Return why the cluster cannot find a volume's newest data without an operator, or "" if it should be able to."""
        history = self.get_history(name)
        cluster_disks = [self.disk_of(node.id) for node in self._store.nodes()]
        if history.emptied:
            return "the volume's data was destroyed"
        if any(history.is_held_by(disk) for disk in self.disks if disk not in cluster_disks):
            return "the disk that holds the volume belongs to no node of the cluster"
        if any(permit.disk is not None and not permit.is_used for permit in history.permits):
            return "the directory that an operator chose may no longer be usable"
        stored = self._store.volumes.get_by_name(name)
        if (
            stored is not None
            and not stored.homes
            and any(it.loss is DataLossCause.REMOVE_VOLUME for it in history.permits)
        ):
            return "the volume was removed, so only an operator knows whether its old data is wanted"
        if history.may_conflict:
            return "the volume may have diverged after a restore"
        holders = () if history.restore is None else history.restore.holders
        if any(self.disk_of(id) is None or self.disk_of(id) not in cluster_disks for id in holders):
            return "a node listed in the backup no longer exists"
        if not history.branches:
            volume = self._store.volumes.get_by_name(name)
            if volume is not None and any(self._store.node(id) is None for id in volume.nodes):
                return "a node that may have written to the volume no longer exists"
        return ""

    def find_neglected(self) -> set[str]:
        """Return the volumes whose single-replica service runs on a secondary branch of the data, although no data loss
        was announced.

        A secondary branch holds data that started empty while the service was scaled up.
        """
        scaled = {id for id, until in self._scaled_until.items() if until == inf}
        used = {
            writer.volume for writer in self.list_writers() if not self.get_history(writer.volume).services & scaled
        }
        served = {writer.volume for writer in self.list_writers() if not writer.branch.is_secondary}
        return {name for name in used - served if not self.get_history(name).permits}
