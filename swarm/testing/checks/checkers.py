"""Checks a simulated cluster after every turn of every actor, and again once its faults are healed.

The checkers keep a reference store, apply each committed entry to it once, and compare every manager with it. They
inspect actors between turns, without sending messages or changing state. Each violation is recorded with its time and
ends the run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from math import inf
from typing import Any, TypeAlias

import trio
from attrs import Factory, define, evolve, field

from swarm.actors.raft.messages import ApplyEntries, InstallSnapshot
from swarm.actors.raft.waiting import make_not_committed_error
from swarm.actors.store.proposals import ENTRY_ID_BYTES
from swarm.actors.store.snapshots import decode_snapshot
from swarm.actors.store.store import _EntryFailed
from swarm.model.alerts import Webhook
from swarm.model.audit import AuditPage
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.changes import AppendAudit, Kind, Transaction
from swarm.model.codec.changes import decode_transactions
from swarm.model.events import Event
from swarm.model.features import VERSION
from swarm.model.ids import NEVER, TaskId, Version
from swarm.model.objects import Cluster, Node, StoreObject, Task, Volume
from swarm.model.specs import ClusterSettings, ReplicatedJob
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.states import Availability, NodeState, Role, TaskState, VolumeReportState
from swarm.model.store.store import Store, get_kind
from swarm.model.versions import compute_transaction_version
from swarm.plan.nodes.liveness import HEARTBEAT_JITTER_FRACTION_MAX, MISSED_HEARTBEATS_MAX
from swarm.plan.rehearsals import is_rehearsal
from swarm.raft.messages import RaftSnapshot
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller
from swarm.testing.checks.audit import check_audit_records
from swarm.testing.checks.capacity import describe_overcommit, exceeds_max_replicas
from swarm.testing.checks.completion import check_completion
from swarm.testing.checks.convergence import WaitExemption
from swarm.testing.checks.files import FileRules
from swarm.testing.checks.jobs import JobRules
from swarm.testing.checks.member_stops import MemberStopRules
from swarm.testing.checks.networks import find_attachment_problem
from swarm.testing.checks.one_off import OneOffRules
from swarm.testing.checks.raft import DURABLE_REPLY_KINDS as DURABLE_REPLY_KINDS  # released here
from swarm.testing.checks.raft import RaftRules
from swarm.testing.checks.releases import ReleaseRules
from swarm.testing.checks.senders import SenderRules
from swarm.testing.checks.slots import SlotRules
from swarm.testing.checks.stalls import describe_needless_orphaning
from swarm.testing.checks.updates import (
    EarlyStopChecker,
    find_parallelism_violation,
    find_surge_violation,
    is_step_or_node_transition,
)
from swarm.testing.executor import SimulatedMachine, SimulatedTask
from swarm.testing.sim.machine import SimMachine

ABANDONED_TASK_STATES = (TaskState.REJECTED, TaskState.ORPHANED)
"""The task states that managers may set while the task is still running on its host. When the task's node is removed,
managers may set other states as well.
"""
REMOVED_NODE_GRACE_S = 2.0
"""Seconds after a node's removal during which its earlier messages may still be answered."""
ObjectsByKey: TypeAlias = "dict[tuple[Kind, str], StoreObject]"


@define
class Checkers:
    """The invariant checkers of a running world."""

    violations: list[str] = field(factory=list)
    has_pruned_rollbacks: bool = field(default=False, kw_only=True)
    """Whether an operator has run `image prune --keep`, which may delete the images of all but the recent revisions."""
    found: trio.Event = field(factory=trio.Event)
    """The event that is set on the first violation."""
    store: Store = field(factory=Store)
    """The reference store, to which every committed entry is applied once."""
    probes: dict[str, int] = field(factory=dict)
    """Coverage counters: the number of times each noteworthy situation occurred."""
    latest_clock: Callable[[], float] = field(default=lambda: 0.0)
    """A function that returns the latest time shown by any host's wall clock."""
    _early_stops: EarlyStopChecker = field(factory=EarlyStopChecker, init=False)
    _once_paused: set[TaskId] = field(factory=set, init=False)
    """The tasks of global services that were on a node while it was paused."""
    _committed_at: dict[str, float] = field(factory=dict, init=False)
    """The virtual time at which each step of an update was created, and at which each node last changed its state."""
    on_event: list[Callable[[Event], None]] = field(factory=list)
    on_message: list[Callable[[object], None]] = field(factory=list, kw_only=True)
    """Callbacks for each message from a peer or an operator that reaches an actor."""
    on_restore: list[Callable[[int], None]] = field(factory=list, kw_only=True)
    """Callbacks that receive the index of a backup after it has been restored into `store`."""
    senders: SenderRules = field(factory=SenderRules)
    raft: RaftRules = field(factory=RaftRules)
    slots: SlotRules = field(default=Factory(lambda self: SlotRules(self.latest_clock), takes_self=True))
    one_offs: OneOffRules = field(init=False, factory=OneOffRules)
    files: FileRules = field(factory=FileRules)
    jobs: JobRules = field(factory=JobRules, kw_only=True)
    releases: ReleaseRules = field(factory=ReleaseRules, kw_only=True)
    member_stops: MemberStopRules = field(factory=MemberStopRules, kw_only=True)
    excuses: list[WaitExemption] = field(factory=list, kw_only=True)
    """Predicates that allow a task to keep waiting in a converged cluster, for example because of a start order."""
    _requested: set[str] = field(factory=set, init=False)
    """The object names that have appeared in messages."""
    _entries: dict[int, bytes] = field(factory=dict)
    """The digest of the first entry applied at each log index."""
    _touched: dict[int, list[StoreObject | tuple[Kind, str]]] = field(factory=dict)
    """For each log index, the objects that the entry wrote and the keys of the objects that it deleted."""
    _proposed: dict[str, dict[Any, bool]] = field(factory=dict)
    """The pending proposals of each manager. Each proposal maps to True if its Raft term had already ended when it was
    proposed.
    """
    _numbers: set[bytes] = field(factory=set)
    """The proposal numbers of the committed entries."""
    _void: dict[bytes, str] = field(factory=dict)
    """Maps a proposal number to the manager that reported the proposal as definitely failed, meaning that it will never
    be committed.
    """
    _refused: dict[tuple[str, str], float] = field(factory=dict)
    """Maps (host, removed node) to the time when the host first accepted a message from that node despite knowing that
    the node had been removed.
    """

    @property
    def terms_led(self) -> int:
        """The number of terms that had a leader."""
        return self.raft.terms_led

    def fail(self, what: str) -> None:
        self.violations.append(f"at {trio.current_time():.3f} s: {what}")
        self.found.set()

    def probe(self, name: str) -> None:
        """Increment the coverage counter of a noteworthy situation."""
        self.probes[name] = self.probes.get(name, 0) + 1

    # --- Raft ------------------------------------------------------------------------------------------------------
    def check_raft_turn(self, machine: SimMachine, run: str, core: Any) -> None:
        """Check a Raft member after its turn."""
        for objection in self.raft.check_turn(machine, run, core):
            self.fail(objection)

    def check_raft_messages(self, payload: Iterable[bytes], to: int) -> None:
        """Check the messages that a Raft member sends to member `to`."""
        for objection in self.raft.messages(payload, to):
            self.fail(objection)

    # --- links -----------------------------------------------------------------------------------------------------
    def check_peer_message(self, host: str, actor: str, message: Any, caller: Caller, view: Any) -> None:
        """Check a message from a peer that has reached an actor. `view` is the host's own store, or None on a worker."""
        if view is not None and view.cluster is not None and caller.node_id in view.cluster.removed_nodes:
            since = self._refused.setdefault((host, caller.node_id), trio.current_time())
            if trio.current_time() - since > REMOVED_NODE_GRACE_S:
                self.fail(f"{host} {actor}: accepted {type(message).__name__} from {caller}, whose node was removed")
        cluster = self.store.cluster
        objection = self.senders.find_violation(message, caller, "" if cluster is None else cluster.id)
        if objection:
            self.fail(f"{host} {actor}: {objection}")
        if isinstance(name := getattr(message, "name", None), str):
            self._requested.add(name)
        self.jobs.record_message(message)
        for listener in self.on_message:
            listener(message)

    # --- the store -------------------------------------------------------------------------------------------------
    def check_proposals(self, host: str, under_way: Sequence[Any]) -> None:
        """Check a store actor's pending proposals after its turn.

        No proposal may be answered before it is committed, and a proposal for a term that had already ended must never
        succeed.
        """
        before, term = self._proposed.get(host, {}), self.raft.terms.get(host, 0)
        if not under_way and not before:
            return
        # Staleness is recorded when a proposal is first seen: one whose term ends later may still be committed.
        proposed = {
            proposal: before.get(proposal, proposal.term is not None and proposal.term < term) for proposal in under_way
        }
        self._proposed[host] = proposed
        if any(proposal.later.value is not None for proposal in proposed):
            self.fail(f"{host} replied to a proposal before it was committed")
        for proposal, came_late in before.items():
            if came_late and proposal not in proposed and proposal.later.value is not None:
                self.fail(
                    f"{host} committed a proposal for term {proposal.term} that was submitted after that term had ended"
                )

    def check_store_turn(self, host: str, message: Any, view: Any) -> None:
        """Compare a store actor's state with the reference store after the actor has applied entries."""
        if isinstance(message, InstallSnapshot):
            self.probe("snapshot installed")
        if isinstance(message, _EntryFailed):
            self._record_failed_proposal(host, message.number, message.error)
        if not isinstance(message, ApplyEntries):
            return
        last: dict[tuple[Kind, str], StoreObject | None] = {}
        for entry in message.entries:
            digest = blake2b(entry.data, digest_size=16).digest()
            committed_digest = self._entries.setdefault(entry.index, digest)
            if committed_digest != digest:
                self.fail(f"{host} applied an entry at index {entry.index} that differs from the committed entry")
                return
            # The first manager to apply an entry advances the reference store. The others are only compared with it.
            if entry.index > self.store.version:
                self._apply_entry(entry.index, entry.term, entry.data)
            for change in self._touched.get(entry.index, ()):
                if isinstance(change, tuple):
                    last[change] = None
                else:
                    last[get_kind(change), change.id] = change
        # `view` shows the state after the whole batch, so only the last write to each object can be compared.
        for (kind, id), expected in last.items():
            got = find_store_object(view, kind, id)
            if got != expected:
                self.fail(
                    f"{host} at store version {view.version}: {kind} {id} differs: got {got!r}, expected {expected!r}"
                )
                return

    def _record_failed_proposal(self, host: str, proposal_number: bytes, error: SwarmError) -> None:
        """Record a proposal that was reported as failed.

        If the failure was reported as definite, the proposal must never be committed.
        """
        if error.code is ErrorCode.NOT_LEADER or error.text == make_not_committed_error().text:
            self._void[proposal_number] = host
            self._check_failed_proposal_not_committed(proposal_number)

    def _check_failed_proposal_not_committed(self, proposal_number: bytes) -> None:
        if proposal_number in self._void and proposal_number in self._numbers:
            host = self._void[proposal_number]
            self.fail(f"{host} reported a proposal as definitely failed, but the proposal was committed")

    def _apply_entry(self, index: int, term: int, data: bytes) -> None:
        self._numbers.add(data[:ENTRY_ID_BYTES])
        self._check_failed_proposal_not_committed(data[:ENTRY_ID_BYTES])
        groups: list[Transaction] = decode_transactions(data[ENTRY_ID_BYTES:])
        has_records = any(type(change) is AppendAudit for group in groups for change in group)
        pages = {page.id: page for page in self.store.audit.list_pages()} if has_records else {}
        for objection in check_audit_records(self.store, groups, self._requested):
            self.fail(objection)
        for group in () if self.store.versions.supports(VERSION) else groups:
            if not self.store.versions.supports(needed := compute_transaction_version(group)):
                self.fail(
                    f"a change that needs version {needed} was committed while a manager is older: {group!r:.300}"
                )
        results, events = self.store.apply(groups, Version(index))
        for result in results:
            if result is not None:
                self.probe("group refused")
        touched: dict[tuple[Kind, str], StoreObject | tuple[Kind, str]] = {}
        for event in events:
            stored_object = event.after if event.after is not None else event.before
            assert stored_object is not None, "an event must have an old or a new object"
            key = (event.kind, stored_object.id)
            touched[key] = event.after if event.after is not None else key
            if event.kind is Kind.TASK:
                self._check_task(event.before, event.after)
            elif isinstance(event.before, Node):
                self.slots.record_node_change(event.before)
                self._check_down_grace_period(event.before, event.after, term)
            self.senders.record_event(event)
            if is_step_or_node_transition(event):
                self._committed_at[stored_object.id] = trio.current_time()
            if objection := self._early_stops.check_event(self.store, event, term, self.raft.read_leader_clock(term)):
                self.fail(objection)
            for objection in check_completion(self.store, event):
                self.fail(objection)
            for rules in (self.files, self.jobs, self.releases, self.member_stops):
                for objection in rules.check_event(self.store, event):
                    self.fail(objection)
            if isinstance(stored_object, Node) and stored_object.spec.availability is Availability.PAUSE:
                self._once_paused.update(
                    task.id for task in self.store.tasks_of_node(stored_object.id) if not task.slot
                )
            for listener in self.on_event:
                listener(event)
        if has_records:  # pages change without events
            touched |= {(Kind.AUDIT, id): (Kind.AUDIT, id) for id in pages}
            touched |= {(Kind.AUDIT, page.id): page for page in self.store.audit.list_pages()}
        self._touched[index] = list(touched.values())

    def _check_down_grace_period(self, before: Node, after: Any, term: int) -> None:
        """Check that a leader does not mark a node DOWN before it has led for a full grace period.

        Until then, the node may still be looking for the new leader.
        """
        if after is None or after.status.state is not NodeState.DOWN or before.status.state is NodeState.DOWN:
            return
        settings = ClusterSettings() if self.store.cluster is None else self.store.cluster.settings
        led_s = trio.current_time() - self.raft.led_since.get(term, -inf)
        if led_s < MISSED_HEARTBEATS_MAX * (1 - HEARTBEAT_JITTER_FRACTION_MAX) * settings.heartbeat_period_s:
            name = after.description.hostname or after.id
            self.fail(f"node {name} was marked DOWN by a leader that was elected only {led_s:.1f} s earlier")

    def _check_task(self, before: Any, after: Any) -> None:
        if after is None:
            if self._is_task_active(before):
                self.fail(
                    f"the record of task {before.id} was deleted while the task was still {before.status.state.name}"
                )
            return
        if after.reason is None:
            self.fail(
                f"task {after.id} is {after.status.state.name} (desired {after.desired.name}) but has no recorded reason"
            )
        if before is not None:
            if after.status.state < before.status.state:
                self.fail(
                    f"the state of task {after.id} went back from {before.status.state.name} to "
                    f"{after.status.state.name}"
                )
            if after.desired < before.desired:
                self.fail(
                    f"the desired state of task {after.id} went back from {before.desired.name} to {after.desired.name}"
                )
            if before.node_id and after.node_id != before.node_id:
                self.fail(f"task {after.id} was moved from node {before.node_id} to {after.node_id}")
            if (before.service_id, before.revision, before.slot) != (after.service_id, after.revision, after.slot):
                self.fail(f"the service, revision or slot of task {after.id} changed")
            is_gone = bool(after.node_id) and self.store.node(after.node_id) is None
            if (
                after.status.state in ABANDONED_TASK_STATES or is_gone
            ) and after.status.state is not before.status.state:
                self.slots.record_abandoned_task(self.store, after)
                if after.status.state is TaskState.ORPHANED and (
                    text := describe_needless_orphaning(self.store, before)
                ):
                    self.fail(text)
        if after.status.state == TaskState.ASSIGNED and (before is None or before.status.state < TaskState.ASSIGNED):
            self._check_capacity(after)
        if after.one_off is not None:  # it is in no slot; see `OneOffRules`
            return
        # Job tasks are started with the desired state COMPLETE, all others with RUNNING.
        active_state = TaskState.RUNNING if after.job_iteration is None else TaskState.COMPLETE
        may_run = after.desired == active_state and (before is None or before.desired < active_state)
        if may_run or before is None:
            for objection in self.slots.check_decision(self.store, after, may_run=may_run):
                self.fail(objection)
        if may_run:
            self._check_job_task(after)

    def _check_capacity(self, task: Task) -> None:
        """Check that a task's node has enough capacity for all tasks assigned to it."""
        node = self.store.node(task.node_id)
        reason = "the node no longer exists" if node is None else describe_overcommit(self.store, node)
        if exceeds_max_replicas(self.store, task):
            reason = "the service's limit of replicas per node is exceeded"
        if reason:
            self.fail(f"task {task.id} was placed on node {task.node_id}, which lacks capacity for the task: {reason}")

    def check_task_start(self, machine: SimulatedMachine, task: SimulatedTask) -> None:
        """Check a task that is starting on a simulated host."""
        for objection in (*self.slots.check_start(self.store, task), *self.one_offs.check_start(task)):
            self.fail(objection)
        id = task.workload.task_id
        objection = self.files.find_file_mismatch(id, task.files) or find_attachment_problem(self.store, machine, task)
        if objection := objection or find_parallelism_violation(self.store, id, self._once_paused, self._committed_at):
            self.fail(objection)
        running = self.slots.iter_running_tasks(task.workload.service_id)
        if objection := find_surge_violation(self.store, id, running, self._once_paused, self._committed_at):
            self.fail(objection)

    def check_placed_files(self, node_id: str, task_id: TaskId, files: Mapping[str, bytes]) -> None:
        """Check the secrets and configs that were placed in a node's memory for a task."""
        if objection := self.files.find_placement_violation(self.store, node_id, task_id, files):
            self.fail(objection)

    def _check_job_task(self, task: Task) -> None:
        """Check that a job does not rerun a completed slot or exceed its concurrency limit."""
        service = self.store.service(task.service_id)
        if service is None or not isinstance(service.spec.mode, ReplicatedJob):
            return
        max_concurrent = service.spec.mode.max_concurrent
        run = [other for other in self.store.tasks_of_service(service.id) if other.job_iteration == task.job_iteration]
        if any(other.slot == task.slot and other.status.state is TaskState.COMPLETE for other in run):
            self.fail(
                f"task {task.id} would rerun slot {task.slot} of job {service.spec.name}, but that slot has already completed"
            )
        active_tasks = [
            other.id for other in run if other.desired is TaskState.COMPLETE and self._is_task_active(other)
        ]
        if len(active_tasks) > max_concurrent:
            self.fail(
                f"job {service.spec.name} has {len(active_tasks)} concurrent tasks, but the limit is {max_concurrent}"
            )

    def _is_task_active(self, task: Task) -> bool:
        """Return True if the task is assigned and has not finished, and its node is able to report on it."""
        is_placed = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
        return is_placed and self.slots.is_available(self.store.node(task.node_id))

    # --- at the end, and after a restore -----------------------------------------------------------------------------
    def compare_store(self, host: str, view: Any) -> None:
        """Check that an up-to-date manager holds the same objects as the reference store."""
        self._compare_objects(host, _index_by_key(self.store.dump()), _index_by_key(view.dump()))

    def _compare_objects(self, label: str, expected: ObjectsByKey, actual: ObjectsByKey) -> None:
        for key in sorted(expected.keys() | actual.keys()):
            if expected.get(key) != actual.get(key):
                self.fail(f"{label}: {key} differs: got {actual.get(key)!r}, expected {expected.get(key)!r}")
                return

    async def check_restore(
        self, body: bytes, index: int, snapshot: RaftSnapshot, *, is_all_lost: bool = False
    ) -> None:
        """Check a cluster that was restored from a backup taken at `index`, and reset the checkers to that state.

        Later entries and all Raft terms are discarded. The backup must hold every object as it was at `index`. All of
        those objects must be restored, except the managers and their tasks. With `is_all_lost`, the workers and their
        tasks are not restored either, and volumes are not compared.
        """
        then = self._get_objects_at_index(index)
        saved, self.store = Store(), Store()
        saved.replace(await decode_snapshot([body]), Version(index))
        self.store.replace(await decode_snapshot(snapshot.chunks), Version(snapshot.meta.index))
        self._compare_objects(f"the backup at index {index}", then, _index_by_key(saved.dump()))
        managers = {
            stored_object.id
            for stored_object in then.values()
            if isinstance(stored_object, Node)
            and (is_all_lost or Role.MANAGER in (stored_object.role, stored_object.spec.desired_role))
        }
        restored = _index_by_key(self.store.dump())
        for key, stored_object in then.items():
            if isinstance(stored_object, AuditPage) and isinstance(page := restored.get(key), AuditPage):
                restored[key] = evolve(
                    stored_object, records=page.records[: len(stored_object.records)]
                )  # the restore may add records
            if isinstance(stored_object, Cluster) or (
                isinstance(stored_object, Task) and stored_object.node_id in managers
            ):
                continue
            if is_all_lost and isinstance(stored_object, Volume):
                continue
            is_removed = stored_object.id in managers or (
                isinstance(stored_object, Webhook) and is_rehearsal(self.store)
            )
            expected = None if is_removed else stored_object
            if _strip_reset_fields(restored.get(key)) != _strip_reset_fields(expected):
                self.fail(f"after the restore, {key} differs: got {restored.get(key)!r}, expected {expected!r}")
        for node in self.store.nodes():
            self.senders.record_event(Event(Kind.NODE, None, node))
        self._entries.clear()
        self._proposed.clear()
        self.raft = RaftRules(terms_led=self.raft.terms_led)
        self.slots.reset_after_restore(self.store)
        self.one_offs.reset_after_restore()
        self.files.reset_after_restore(self.store)
        self.jobs.reset_after_restore()
        self.releases.reset_after_restore()
        self.member_stops.reset_after_restore(self.store)
        self._touched = {self.store.version: list(self.store.dump())}
        for listener in self.on_restore:
            listener(index)

    def _get_objects_at_index(self, index: int) -> ObjectsByKey:
        """Return every object as it was after the entry at `index`."""
        objects: ObjectsByKey = {}
        for number, changes in self._touched.items():
            for change in changes if number <= index else ():
                if isinstance(change, tuple):
                    objects.pop(change, None)
                else:
                    objects[get_kind(change), change.id] = change
        return objects


def _strip_reset_fields(stored_object: StoreObject | None) -> object:
    """Return a copy of the object without the fields that are reset when a backup is restored.

    A restore resets these fields because the backup's volume locations may be older than what the nodes know. It
    also cancels running releases, which deletes their parts.
    """
    if isinstance(stored_object, Node):
        return evolve(stored_object, version=Version(0), volume_report=VolumeReportState.NONE)
    if isinstance(stored_object, Task) and stored_object.lease is not None:  # its node may have a longer lease by now
        return evolve(stored_object, version=Version(0), lease=evolve(stored_object.lease, outstanding_s=0.0))
    if isinstance(stored_object, Stack):
        return stored_object.name, stored_object.created_by, stored_object.release
    if isinstance(stored_object, Release):
        return stored_object.id, stored_object.author, stored_object.changes
    if isinstance(stored_object, StackPart | StackPaths | BackupOperation):
        return None
    if isinstance(stored_object, BackupTarget | BackupRepository):  # these are reconnected and synchronized
        return stored_object.id
    if isinstance(stored_object, Webhook):  # it is about to announce the restore
        return evolve(stored_object, version=Version(0), restored_on="", attempted_at=NEVER)
    if isinstance(stored_object, Volume):
        return (
            None
            if stored_object.is_unlisted
            else (stored_object.nodes, stored_object.copies.rule, stored_object.copies.kept)
        )
    return stored_object


def _index_by_key(objects: Iterable[StoreObject]) -> ObjectsByKey:
    return {(get_kind(stored_object), stored_object.id): stored_object for stored_object in objects}


def find_store_object(view: Any, kind: Kind, id: str) -> StoreObject | None:
    """Return the object with this kind and ID in a store view, or None if there is none."""
    stored_object: StoreObject | None = (
        _LOOKUP_FUNCTIONS_BY_KIND[kind](view, id) if kind in _LOOKUP_FUNCTIONS_BY_KIND else view.cluster
    )
    return stored_object


_LOOKUP_FUNCTIONS_BY_KIND: Mapping[Kind, Callable[[Any, str], Any]] = {
    Kind.TASK: lambda view, id: view.task(id),
    Kind.NODE: lambda view, id: view.node(id),
    Kind.SERVICE: lambda view, id: view.service(id),
    Kind.REVISION: lambda view, id: view.revision(id.rpartition(".")[0], int(id.rpartition(".")[2])),
    Kind.DATA_MOUNT: lambda view, id: view.data_mounts.find(id),
    Kind.FAILURE: lambda view, id: view.failures.find(id),
    Kind.FILE: lambda view, id: view.files.find(id),
    Kind.NETWORK: lambda view, id: view.networks.get_by_name(id),
    Kind.VOLUME: lambda view, id: view.volumes.get_by_name(id),
    Kind.DRIVER_VOLUME: lambda view, id: view.volumes.of_drivers.get_by_name(id),
    Kind.CERTIFICATE: lambda view, id: view.certificates.get(id),
    Kind.ACME_ACCOUNT: lambda view, id: view.certificates.get_account(id),
    Kind.ACME_BUCKET: lambda view, id: view.certificates.get_bucket(id),
    Kind.BACKUP_TARGET: lambda view, id: view.backups.get_target(id),
    Kind.BACKUP_REPOSITORY: lambda view, id: view.backups.get_repository(id),
    Kind.BACKUP: lambda view, id: view.backups.get(Kind.BACKUP, id),
    Kind.BACKUP_OPERATION: lambda view, id: view.backups.get_operation(id),
    Kind.ALERT: lambda view, id: view.alerts.get(id),
    Kind.WEBHOOK: lambda view, id: view.alerts.get_webhook(id),
    Kind.STACK: lambda view, id: view.stacks.get(id),
    Kind.RELEASE: lambda view, id: view.stacks.find_release(id),
    Kind.STACK_PART: lambda view, id: view.stacks.get_part(id),
    Kind.STACK_PATHS: lambda view, id: view.stacks.get_paths(id),
    Kind.AUDIT: lambda view, id: next((page for page in view.audit.list_pages() if page.id == id), None),
}
"""The lookup function for each object kind. The `StoreView` argument is typed as Any because each kind has its own ID type.
"""
