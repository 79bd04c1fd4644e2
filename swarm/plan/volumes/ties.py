"""Finds the nodes that have a slot's untracked state, and decides how firmly that state ties the slot to them. Pure.

`local_state.py` defines which mounts are state, and `placement.py` handles the volumes that the cluster tracks. For all
other state there are two sources:

- The slot's last task shows where the state was used last. This needs no report, so it also covers older nodes.
- The nodes' reports (`StoreView.data_mounts`) outlive tasks and services, and say what a directory holds.

A slot also follows the slot with the same number of any other service that mounts the same source. Matching the
numbers keeps the replicas of a service spread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import chain
from pathlib import PurePosixPath
from posixpath import normpath

from swarm.classes import frozen
from swarm.model.host_paths import list_preferred_paths
from swarm.model.ids import Instant, NodeId, ServiceId, Slot, TaskId
from swarm.model.objects import Task
from swarm.model.placement.constraints import ConstraintError, compile_constraints
from swarm.model.specs import ContainerSpec, Mount, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.states import MountType, NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.data_paths import count_concurrent_tasks
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import expand_slot_source, expand_volume_names, find_bind_sources
from swarm.model.volumes.server_directories import describe_server
from swarm.plan.volumes.departed import is_reported_by_other_node, locate_departed_data
from swarm.plan.volumes.directories import is_unmanaged_volume
from swarm.plan.volumes.local_state import LocalState, LocalStateKind, classify_mount, list_loopback_ports
from swarm.plan.volumes.placement import has_task_ever_run

_OPTIONAL_DATABASES = (DirectoryContent.REDIS, DirectoryContent.PROMETHEUS)
"""The databases whose servers may run without ever creating one: Redis as a cache, and Prometheus as an agent."""


class TieStrength(IntEnum):
    """How firmly a slot is tied to a node."""

    PREFERRED = 1
    """The slot stays if the node can run its task."""
    WHILE_AVAILABLE = 2
    """The node has files of the service's only replica. The slot waits for resources and ports on the node, and waits
    for a limited time if the node is lost (`file_holds.py`). It moves if the user has excluded the node.
    """
    REQUIRED = 3
    """The node has a database, or data inside a named volume's mount. The slot runs nowhere else."""


@frozen
class NodeTie:
    """A reason for a slot to run on one node."""

    node_id: NodeId
    state: LocalState
    strength: TieStrength = TieStrength.PREFERRED
    record: DataMount | None = None
    """The node's report on the state. Every tie stronger than PREFERRED has one."""
    is_own: bool = True
    """Whether the slot or its sidecar has used the state there, and not only another service."""


class TieFinder:
    """Finds the ties of the slots of one spec. `assignments` holds the scheduler's decisions that are not stored yet."""

    def __init__(
        self,
        view: StoreView,
        spec: ServiceSpec,
        service_id: ServiceId,
        assignments: Mapping[TaskId, NodeId] | None = None,
    ) -> None:
        self._view, self._spec, self._service_id = view, spec, service_id
        self._assignments = {} if assignments is None else assignments
        runtime, mode = spec.task.runtime, spec.mode
        self._mounts = {normpath(mount.target): (mount, classify_mount(mount)) for mount in _list_mounts(spec)}
        self._binds = find_bind_sources(spec)
        self._source_records: dict[str, dict[Slot, list[DataMount]] | None] = {}
        self._ports = list_loopback_ports(spec)
        self._is_job = isinstance(mode, ReplicatedJob)
        self._is_single = isinstance(mode, Replicated) and mode.replicas <= 1
        self._runs_alone = count_concurrent_tasks(spec) <= 1
        self.is_applicable = type(runtime) is ContainerSpec and isinstance(mode, Replicated | ReplicatedJob)
        """Whether a slot of the spec can have ties. The tasks of a global service never change nodes."""

    def list_ties(self, slot: Slot, *, follows_others: bool = True) -> list[NodeTie]:
        """Return the slot's ties in order of precedence. Only the first can be REQUIRED."""
        if not self.is_applicable:
            return []
        own = [*self._find_own_ties(slot), *self._find_sidecar_ties(slot)]
        own.sort(key=lambda tie: -tie.strength)
        if own and own[0].strength is TieStrength.REQUIRED:
            return own[:1]
        if not follows_others:
            return own
        # Equal paths on two nodes are different directories. Another service's database must not pull a slot away from
        # the directory that it has been using.
        shared = sorted(self._find_shared_ties(slot, may_require=not own), key=lambda tie: -tie.strength)
        if shared and shared[0].strength is TieStrength.REQUIRED:
            return shared[:1]
        ties = [*shared, *own] if self._is_job else [*own, *shared]  # a dump job goes where its service has gone
        return [*ties, *self._find_existing_directories()] if self._is_single else ties

    def list_own_ties(self, slot: Slot) -> list[NodeTie]:
        """Return a tie for each piece of state that the slot itself has used."""
        return list(self._find_own_ties(slot)) if self.is_applicable else []

    def _find_own_ties(self, slot: Slot) -> Iterator[NodeTie]:
        view = self._view
        tasks = view.slots_of_service(self._service_id).get(slot, ())
        history = [task for task in tasks if has_task_ever_run(task) or task.status.state is TaskState.STARTING][::-1]
        records = view.data_mounts.list_for_slot(self._spec.name, slot)
        if not history and not records:
            return
        ties: list[NodeTie | None] = []
        for mount, state, source in self._list_untracked_sources(slot):
            users = (task for task in history if any(it.source == mount.source for it in self._list_task_mounts(task)))
            ties.append(self._locate(slot, state, users, [it for it in records if it.source == source]))
        anonymous = [record for record in records if record.is_anonymous]
        for target, state in self._find_anonymous_state(history, anonymous).items():
            found = [record for record in anonymous if record.target == target]
            users = (task for task in history if self._has_mounted_anonymous(task, target, found))
            ties.append(self._locate(slot, state, users, found))
        ties += [self._locate(slot, port, history, []) for port in self._ports]
        yield from filter(None, ties)

    def _locate(
        self, slot: Slot, state: LocalState, users: Iterable[Task], records: Sequence[DataMount]
    ) -> NodeTie | None:
        """Return the tie to the node where the slot last used `state`. `users` are the tasks that did, newest first."""
        if departed := next((record for record in records if record.departed_host), None):
            node_id = locate_departed_data(self._view, departed, self._spec)
            return None if node_id is None else NodeTie(node_id, state, TieStrength.REQUIRED, departed)
        last = next((task for task in users if self._view.node(task.node_id) is not None), None)
        newest = max(records, key=self._rank_recency, default=None)
        if last is not None and newest is not None and self._has_rejoined_since(newest, last):
            last = None
        candidates = [record for record in records if last is None or record.node_id == last.node_id]
        record = max(candidates, key=self._rank_recency, default=None)
        if record is None:
            return None if last is None else NodeTie(last.node_id, state)
        # A volume that is in use may have been written since it was reported as empty.
        if record.is_shared or (record.is_anonymous and not record.has_data and not record.is_in_use):
            return None
        strength = TieStrength.WHILE_AVAILABLE if self._is_single and record.has_own_data else TieStrength.PREFERRED
        # Data inside a cache or a network share is not part of anything that the cluster promises to keep together.
        if (
            has_slot_database(self._view, record, runs_alone=self._runs_alone)
            or self._is_creating_database(slot, record)
            or (
                record.has_data
                and record.parent_volume
                and record.parent_volume in expand_volume_names(self._spec, self._service_id, slot)
            )
        ):
            strength = TieStrength.REQUIRED
        return NodeTie(record.node_id, state, strength, record)

    def _is_creating_database(self, slot: Slot, record: DataMount) -> bool:
        """Return whether a server such as PostgreSQL has started on this directory, but no scan shows its database yet.

        An anonymous volume counts only once it has files, because an image's `VOLUME` exists even if it is unused.
        A directory that the node cannot read does not count, because it may be a network share.
        """
        is_in_use = record.is_in_use and record.content is not DirectoryContent.UNKNOWN
        is_candidate = is_in_use and (record.has_own_data or not record.is_anonymous)
        server = describe_server(self._spec, slot) if is_candidate else None
        if server is None or server.content in _OPTIONAL_DATABASES:
            return False
        targets = filter(PurePosixPath(server.directory).is_relative_to, (record.target, *self._mounts))
        records = self._view.data_mounts.list_for_slot_on_node(self._spec.name, slot, record.node_id)
        is_found = any(it.is_in_use and (it.is_database or it.is_served) for it in records)
        return max(targets, key=len, default=None) == record.target and not is_found

    def _has_rejoined_since(self, record: DataMount, task: Task) -> bool:
        """Return whether the volume was last used after this task was created, and before its host rejoined."""
        node = self._view.node(record.node_id)
        return node is not None and not task.is_up and task.created_at < record.last_used_at < node.created_at

    def _rank_recency(self, record: DataMount) -> tuple[bool, Instant]:
        return rank_recency(self._view, record)

    def _list_untracked_sources(self, slot: Slot) -> Iterator[tuple[Mount, LocalState, str]]:
        """Yield the writable bind mounts and the named volumes without a primary node, each with its expanded source."""
        for mount, state in self._mounts.values():
            if state is None or state.is_anonymous:
                continue
            source = expand_slot_source(mount.source, self._spec, self._service_id, slot)
            if source and not self._is_tracked(state, source, slot):
                yield mount, state, normpath(source)

    def _is_tracked(self, state: LocalState, name: str, slot: Slot) -> bool:
        if name not in expand_volume_names(self._spec, self._service_id, slot):
            return False
        volume = self._view.volumes.get_by_name(name)
        has_primary = volume is not None and bool(volume.homes) and not is_unmanaged_volume(volume)
        return has_primary or state.kind is not LocalStateKind.EXTERNAL_VOLUME

    def _find_anonymous_state(self, history: Sequence[Task], records: Iterable[DataMount]) -> dict[str, LocalState]:
        """Return the anonymous volumes that the slot's next task would mount, by mount point."""
        if self._is_job:
            return {}
        # Only a task that has run the same image knows its volumes. Another image may declare any earlier mount point.
        image = _get_image(self._spec)
        started = list(filter(_lists_image_volumes, history))
        twin = next((task for task in started if _get_image(self._view.spec_of(task)) == image), None)
        targets = {record.target for record in records}
        if twin is not None:
            hidden = targets & {normpath(mount.target) for mount in self._list_task_mounts(twin)}
            targets = {*twin.status.image_volumes, *hidden}
        elif started:
            # Mount points that an earlier update has abandoned count only if the last task has none of its own.
            targets = set(started[0].status.image_volumes) or targets
        states = {it: LocalState(LocalStateKind.IMAGE_VOLUME, it) for it in sorted(targets - self._mounts.keys())}
        return states | {it: state for it, (_, state) in self._mounts.items() if state and state.is_anonymous}

    def _list_task_mounts(self, task: Task) -> Sequence[Mount]:
        return _list_mounts(self._view.spec_of(task))

    def _has_mounted_anonymous(self, task: Task, target: str, records: Iterable[DataMount]) -> bool:
        if declared := [mount for mount in self._list_task_mounts(task) if normpath(mount.target) == target]:
            return declared[0].type is MountType.VOLUME and not declared[0].source
        if _lists_image_volumes(task):
            return target in task.status.image_volumes
        return any(record.node_id == task.node_id for record in records)

    def _find_sidecar_ties(self, slot: Slot) -> Iterator[NodeTie]:
        """Yield the ties of the slot's sidecars, which can run only on its node."""
        for revision in self._view.volumes.list_all_sidecar_revisions(self._spec.name):
            service = self._view.service(revision.service_id)
            if service is not None and service.revision == revision.number:
                yield from TieFinder(self._view, service.spec, service.id).list_own_ties(slot)

    def _find_shared_ties(self, slot: Slot, *, may_require: bool) -> Iterator[NodeTie]:
        """Yield the nodes on which other services use the slot's sources, or have used them."""
        sources = {source: state for _, state, source in self._list_untracked_sources(slot)}
        sources |= {source: LocalState(LocalStateKind.BIND_MOUNT, source) for source in self._binds}
        number = Slot(slot + self._is_job)  # the slots of a job start at 0
        for source, state in sources.items():
            by_slot = self._group_source_records(source)
            if by_slot is None:
                continue
            if node_id := next(filter(self._is_allowed, self._find_peer_nodes(source, number)), None):
                yield NodeTie(node_id, state, is_own=False)
            peers = {
                record: node_id
                for record in (chain(*by_slot.values()) if self._is_single else by_slot.get(number, ()))
                if not record.is_read_only
                and (record.service_name.casefold(), record.slot) != (self._spec.name.casefold(), slot)
                and (node_id := self._locate_peer_data(record))
            }
            if record := max(peers, key=lambda record: (record.has_data, self._rank_recency(record)), default=None):
                is_needed = record.is_database or (
                    self._runs_alone and has_slot_database(self._view, record, runs_alone=True)
                )
                is_required = may_require and is_needed and self._binds.get(source, True)
                strength = TieStrength.REQUIRED if is_required else TieStrength.PREFERRED
                yield NodeTie(peers[record], state, strength, record, is_own=False)

    def _find_existing_directories(self) -> Iterator[NodeTie]:
        """Yield the nodes that have a directory which the engine of another node would create empty."""
        for path in list_preferred_paths(self._spec):
            nodes = [node for node in self._view.nodes() if self._is_allowed(node.id)]
            if any(path in node.missing_paths for node in nodes):
                state = LocalState(LocalStateKind.BIND_MOUNT, path)
                yield from (NodeTie(node.id, state, is_own=False) for node in nodes if path in node.present_paths)

    def _locate_peer_data(self, record: DataMount) -> NodeId | None:
        """Return the node that has another service's directory, or None if this service's constraints exclude it."""
        node_id = locate_departed_data(self._view, record, self._spec) if record.departed_host else record.node_id
        is_awaited = bool(record.departed_host) and node_id == record.node_id
        return node_id if node_id and (is_awaited or self._is_allowed(node_id)) else None

    def _group_source_records(self, source: str) -> dict[Slot, list[DataMount]] | None:
        """Return a source's records by slot, or None if it is on a network file system. All slots share the result."""
        if source not in self._source_records:
            records, by_slot = self._view.data_mounts.list_for_source(source), dict[Slot, list[DataMount]]()
            for record in records:
                by_slot.setdefault(record.slot, []).append(record)
            self._source_records[source] = None if any(record.is_shared for record in records) else by_slot
        return self._source_records[source]

    def _find_peer_nodes(self, source: str, slot: Slot) -> Iterator[NodeId]:
        """Yield the node of the newest task in this slot of each other service that binds `source`. Two services that
        only read it share nothing.
        """
        view = self._view
        for revision in view.volumes.list_bind_revisions(source, writers_only=not self._binds.get(source)):
            if revision.service_id == self._service_id:
                continue
            number = Slot(slot - isinstance(revision.spec.mode, ReplicatedJob))
            for task in reversed(list(view.slots_of_service(revision.service_id).get(number, ()))):
                node_id = task.node_id or self._assignments.get(task.id)
                if node_id and task.revision == revision.number and (task.is_live or task.is_on_node):
                    yield node_id
                    break

    def _is_allowed(self, node_id: NodeId) -> bool:
        """Return whether the constraints admit the node. Services that are pinned apart mean different directories."""
        node = self._view.node(node_id)
        try:
            return node is not None and compile_constraints(self._spec.task.placement.constraints).matches(node)
        except ConstraintError:
            return False


def rank_recency(view: StoreView, record: DataMount) -> tuple[bool, Instant]:
    """Return a sort key that is highest for the most recently used directory.

    A down node cannot report that its task has stopped, so the time at which it went down is used instead. That
    does not apply if the host has rejoined under a new node ID and reported the volume again.
    """
    node = view.node(record.node_id)
    if node is not None and node.status.state is not NodeState.DOWN:
        return record.recency
    if node is None or not record.is_in_use or is_reported_by_other_node(view, record):
        return False, record.last_used_at
    return False, max(record.last_used_at, node.status.since)


def has_slot_database(view: StoreView, record: DataMount, *, runs_alone: bool) -> bool:
    """Return whether the directory has a database that the record's slot must stay with.

    A node can miss the use of a SQLite file that is open only during a request. A file that was only found by a scan
    therefore counts too, if it probably belongs to the slot. It does not count if replicas share the host path, or if
    another service mounts a subdirectory that has a database.
    """
    if record.is_database or not record.has_any_database:
        return record.is_database
    if record.is_served or record.is_anonymous:
        return True
    return (
        runs_alone
        and not record.is_read_only
        and not any(
            other.service_name != record.service_name
            and other.has_any_database
            and PurePosixPath(record.source, record.subpath) in PurePosixPath(other.source, other.subpath).parents
            for other in view.data_mounts.list_for_node(record.node_id)
        )
    )


def _lists_image_volumes(task: Task) -> bool:
    """Return whether the task's `image_volumes` are complete. A status that the leader wrote for a lost task lacks them."""
    status = task.status
    has_exited = bool(status.running_at) and status.exit_code is not None
    return bool(status.image_volumes) or status.state is TaskState.RUNNING or has_exited


def _list_mounts(spec: ServiceSpec | None) -> Sequence[Mount]:
    return spec.task.runtime.mounts if spec is not None and type(spec.task.runtime) is ContainerSpec else ()


def _get_image(spec: ServiceSpec | None) -> str:
    return spec.task.runtime.image if spec is not None and type(spec.task.runtime) is ContainerSpec else ""


def may_tie_first_task(view: StoreView, spec: ServiceSpec) -> bool:
    """Return False if a service without earlier tasks certainly has no ties. This is much cheaper than finding them."""
    runtime = spec.task.runtime
    return type(runtime) is ContainerSpec and bool(
        runtime.mounts
        or view.data_mounts.list_for_service(spec.name)
        or view.volumes.list_all_sidecar_revisions(spec.name)
    )


def list_task_ties(view: StoreView, task: Task) -> list[NodeTie]:
    """Return the slot's own ties that would draw the task's successor back to the task's node."""
    service = view.service(task.service_id)
    if service is None or task.one_off is not None:
        return []
    ties = TieFinder(view, service.spec, service.id).list_ties(task.slot, follows_others=False)
    return [tie for tie in ties if tie.node_id == task.node_id]


def find_required_tie(view: StoreView, task: Task) -> NodeTie | None:
    """Return the tie that keeps the task's successor from running on any other node, or None."""
    return next((tie for tie in list_task_ties(view, task) if tie.strength is TieStrength.REQUIRED), None)


def describe_tied_data(tie: NodeTie) -> str:
    """Name the data of a tie, as in `the database in the bind mount /srv/db`."""
    record = tie.record
    inside = f" (inside volume {record.parent_volume})" if record is not None and record.parent_volume else ""
    return f"the {'database in the ' if record is not None and record.has_any_database else ''}{tie.state}{inside}"


def describe_departed_tie(view: StoreView, tie: NodeTie, service_name: str) -> str:
    """Explain the wait for a host that has left the cluster, or return an empty string if the tie causes none."""
    is_waiting = tie.strength is TieStrength.REQUIRED and view.node(tie.node_id) is None
    if not is_waiting or tie.record is None or not tie.record.departed_host:
        return ""
    return (
        f"{describe_tied_data(tie)} is on {tie.record.departed_host}, which has left the cluster; join that host "
        f"again, or, {format_release_advice(view, tie, service_name)}"
    )


def format_release_advice(view: StoreView, tie: NodeTie, service_name: str) -> str:
    """Return the way to let a service run on another node, without the data of this tie."""
    node, name, record = view.node(tie.node_id), format_node_name(view, tie.node_id), tie.record
    if record is None or tie.strength is not TieStrength.REQUIRED:
        return f"to start without these files, run `swarm svc update {service_name} --constraint-add 'node.hostname!={name}'`"
    if record.is_anonymous and record.departed_host:
        return f"to give that data up, run `swarm volume prune {record.short_source}`"
    if record.is_anonymous:
        mount = f"type=volume,target={record.target},volume-home=any"
        return f"to give that data up, run `swarm svc update {record.service_name} --mount-add {mount}`"
    if record.departed_host:
        constraint = f"--constraint-add 'node.hostname!={record.departed_host}'"
        waiting = record.service_name if tie.is_own else service_name
        return f"to start on another node without that data, run `swarm svc update {waiting} {constraint}`"
    if node is None or node.status.state is NodeState.DOWN:
        return f"to give that data up, run `swarm node rm --force {name}`"
    action = "rename" if record.kind is DataMountKind.BIND else "remove the volume"
    return f"to run on another node, scale {service_name} to 0, copy the data there, and {action} {record.source} on {name}"
