"""Checks a simulated cluster after every turn of every actor, and once its faults are healed.

The checkers keep their own store, apply each committed entry to it once, and compare every manager with it. They
inspect actors between turns, without asking or changing anything. Each violation is recorded with its time, and ends
the run.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from math import inf
from typing import Any, TypeAlias

import trio
from attrs import Factory, define, evolve, field

from swarm.actors.raft.messages import ApplyEntries, InstallSnapshot
from swarm.actors.raft.waiting import never_committed
from swarm.actors.store.proposals import NUMBER_BYTES
from swarm.actors.store.snapshots import tables_of
from swarm.actors.store.store import _Failed
from swarm.model.audit import AuditPage
from swarm.model.changes import AppendAudit, Group, Kind
from swarm.model.codec.changes import decode_groups
from swarm.model.events import Event
from swarm.model.ids import TaskId, Version
from swarm.model.objects import Cluster, Node, StoreObject, Task, Volume
from swarm.model.specs import ClusterSettings, ReplicatedJob
from swarm.model.states import Availability, NodeState, Role, TaskState, VolumeReport
from swarm.model.store.store import Store, kind_of
from swarm.plan.nodes.liveness import GRACE_PERIODS, JITTER_SHARE_MAX
from swarm.raft.messages import RaftSnapshot
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller
from swarm.testing.checks.audit import check_audit_records
from swarm.testing.checks.capacity import crowded, overfull
from swarm.testing.checks.convergence import Excuse
from swarm.testing.checks.files import FileRules
from swarm.testing.checks.networks import wrong_places
from swarm.testing.checks.raft import PROMISES as PROMISES  # released here
from swarm.testing.checks.raft import RaftRules
from swarm.testing.checks.senders import Senders
from swarm.testing.checks.slots import SlotRules
from swarm.testing.checks.updates import too_many_at_once
from swarm.testing.executor import SimulatedMachine, SimulatedTask
from swarm.testing.sim.machine import SimMachine

GIVEN_UP = (TaskState.REJECTED, TaskState.ORPHANED)
"""States that managers may set for a task that is still running. Another one may come with the removal of its node."""
FAREWELL_S = 2.0
"""Seconds in which a removed node's earlier messages may still be answered."""
Objects: TypeAlias = "dict[tuple[Kind, str], StoreObject]"


@define
class Checkers:
    """All checks of a running world."""

    violations: list[str] = field(factory=list)
    found: trio.Event = field(factory=trio.Event)
    """Set by the first violation."""
    store: Store = field(factory=Store)
    """The reference: every committed entry, applied once."""
    probes: dict[str, int] = field(factory=dict)
    """How often each noteworthy situation occurred."""
    latest_clock: Callable[[], float] = field(default=lambda: 0.0)
    """The wall clock that is furthest ahead."""
    _once_paused: set[TaskId] = field(factory=set, init=False)
    """Tasks of global services that were on a node while it was paused."""
    on_event: list[Callable[[Event], None]] = field(factory=list)
    on_message: list[Callable[[object], None]] = field(factory=list, kw_only=True)
    """Called with each message of a peer or an operator that has reached an actor."""
    on_restore: list[Callable[[int], None]] = field(factory=list, kw_only=True)
    """Called with the index of a backup once `store` has been replaced by it."""
    senders: Senders = field(factory=Senders)
    raft: RaftRules = field(factory=RaftRules)
    slots: SlotRules = field(default=Factory(lambda self: SlotRules(self.latest_clock), takes_self=True))
    files: FileRules = field(factory=FileRules)
    excuses: list[Excuse] = field(factory=list, kw_only=True)
    """Reasons for which a task may still wait in a converged cluster, such as a start order."""
    _requested: set[str] = field(factory=set, init=False)
    """The names of objects that messages have mentioned."""
    _entries: dict[int, bytes] = field(factory=dict)
    """Index to the digest of the entry that was first applied there."""
    _touched: dict[int, list[StoreObject | tuple[Kind, str]]] = field(factory=dict)
    """Index to the objects that the entry wrote, or the keys of those it deleted."""
    _proposed: dict[str, dict[Any, bool]] = field(factory=dict)
    """Manager to its pending changes, and whether each one's term was over when it was proposed."""
    _numbers: set[bytes] = field(factory=set)
    """Numbers of the committed entries."""
    _void: dict[bytes, str] = field(factory=dict)
    """Number of an entry to the manager that declared it void."""
    _refused: dict[tuple[str, str], float] = field(factory=dict)
    """(host, removed node) to when the host first accepted a message of the node after learning of its removal."""

    @property
    def terms_led(self) -> int:
        """Number of terms that had a leader."""
        return self.raft.terms_led

    def fail(self, what: str) -> None:
        self.violations.append(f"at {trio.current_time():.3f} s: {what}")
        self.found.set()

    def probe(self, name: str) -> None:
        """Count a noteworthy situation."""
        self.probes[name] = self.probes.get(name, 0) + 1

    # --- Raft ------------------------------------------------------------------------------------------------------
    def raft_turn(self, machine: SimMachine, run: str, core: Any) -> None:
        """Check a Raft member after its turn."""
        for objection in self.raft.turn(machine, run, core):
            self.fail(objection)

    def raft_messages(self, payload: Iterable[bytes], to: int) -> None:
        """Check a member's messages to another one."""
        for objection in self.raft.messages(payload, to):
            self.fail(objection)

    # --- links -----------------------------------------------------------------------------------------------------
    def crossed(self, host: str, actor: str, message: Any, caller: Caller, view: Any) -> None:
        """Check a message from a peer that has reached an actor. `view` is the host's own store; None on a worker."""
        if view is not None and view.cluster is not None and caller.node_id in view.cluster.removed_nodes:
            since = self._refused.setdefault((host, caller.node_id), trio.current_time())
            if trio.current_time() - since > FAREWELL_S:
                self.fail(f"{host} {actor}: {type(message).__name__} of {caller}, whose node was removed")
        cluster = self.store.cluster
        objection = self.senders.objection(message, caller, "" if cluster is None else cluster.id)
        if objection:
            self.fail(f"{host} {actor}: {objection}")
        if isinstance(name := getattr(message, "name", None), str):
            self._requested.add(name)
        for listener in self.on_message:
            listener(message)

    # --- the store -------------------------------------------------------------------------------------------------
    def proposals(self, host: str, under_way: Sequence[Any]) -> None:
        """Check pending proposals after a store actor's turn: none is answered before it is committed.

        A proposal for a term that was already over must never succeed.
        """
        before, term = self._proposed.get(host, {}), self.raft.terms.get(host, 0)
        if not under_way and not before:
            return
        proposed = {one: before.get(one, one.term is not None and one.term < term) for one in under_way}
        self._proposed[host] = proposed
        if any(one.later.value is not None for one in proposed):
            self.fail(f"{host} answered a change before it was committed")
        for one, came_late in before.items():
            if came_late and one not in proposed and one.later.value is not None:
                self.fail(f"{host} made a change of the leader of term {one.term}, asked for when that term was over")

    def store_turn(self, host: str, message: Any, view: Any) -> None:
        """Compare a store actor with the reference after it has applied entries."""
        if isinstance(message, InstallSnapshot):
            self.probe("snapshot installed")
        if isinstance(message, _Failed):
            self._given_up(host, message.number, message.error)
        if not isinstance(message, ApplyEntries):
            return
        last: dict[tuple[Kind, str], StoreObject | None] = {}
        for entry in message.entries:
            digest = blake2b(entry.data, digest_size=16).digest()
            known = self._entries.setdefault(entry.index, digest)
            if known != digest:
                self.fail(f"{host} applied another entry at index {entry.index} than was committed there")
                return
            if entry.index > self.store.version:
                self._apply(entry.index, entry.term, entry.data)
            for left in self._touched.get(entry.index, ()):
                if isinstance(left, tuple):
                    last[left] = None
                else:
                    last[kind_of(left), left.id] = left
        for (kind, id), wanted in last.items():
            got = look_up(view, kind, id)
            if got != wanted:
                self.fail(f"{host} at {view.version}: {kind} {id} differs: {got!r} instead of {wanted!r}")
                return

    def _given_up(self, host: str, number: bytes, error: SwarmError) -> None:
        """Note a change that was reported as not made.

        If the report was definite, the change must never be committed.
        """
        if error.code is ErrorCode.NOT_LEADER or error.text == never_committed().text:
            self._void[number] = host
            self._check_void(number)

    def _check_void(self, number: bytes) -> None:
        if number in self._void and number in self._numbers:
            self.fail(f"{self._void[number]} said of a change that it was not made, and it was")

    def _apply(self, index: int, term: int, data: bytes) -> None:
        self._numbers.add(data[:NUMBER_BYTES])
        self._check_void(data[:NUMBER_BYTES])
        groups: list[Group] = decode_groups(data[NUMBER_BYTES:])
        has_records = any(type(change) is AppendAudit for group in groups for change in group)
        pages = {page.id: page for page in self.store.audit.list_pages()} if has_records else {}
        for objection in check_audit_records(self.store, groups, self._requested):
            self.fail(objection)
        results, events = self.store.apply(groups, Version(index))
        for result in results:
            if result is not None:
                self.probe("group refused")
        touched: dict[tuple[Kind, str], StoreObject | tuple[Kind, str]] = {}
        for event in events:
            one = event.after if event.after is not None else event.before
            assert one is not None, "an event has one side at least"
            key = (event.kind, one.id)
            touched[key] = event.after if event.after is not None else key
            if event.kind is Kind.TASK:
                self._check_task(event.before, event.after)
            elif isinstance(event.before, Node):
                self.slots.node_changed(event.before)
                self._check_awaited(event.before, event.after, term)
            self.senders.see(event)
            for objection in self.files.see(self.store, event):
                self.fail(objection)
            if isinstance(one, Node) and one.spec.availability is Availability.PAUSE:
                self._once_paused.update(task.id for task in self.store.tasks_of_node(one.id) if not task.slot)
            for listener in self.on_event:
                listener(event)
        if has_records:  # pages change without events
            touched |= {(Kind.AUDIT, id): (Kind.AUDIT, id) for id in pages}
            touched |= {(Kind.AUDIT, page.id): page for page in self.store.audit.list_pages()}
        self._touched[index] = list(touched.values())

    def _check_awaited(self, before: Node, after: Any, term: int) -> None:
        """Check that a leader declares no node DOWN before it has led for a full grace period.

        Until then, the node may still find it.
        """
        if after is None or after.status.state is not NodeState.DOWN or before.status.state is NodeState.DOWN:
            return
        settings = ClusterSettings() if self.store.cluster is None else self.store.cluster.settings
        led_s = trio.current_time() - self.raft.led_since.get(term, -inf)
        if led_s < GRACE_PERIODS * (1 - JITTER_SHARE_MAX) * settings.heartbeat_period_s:
            name = after.description.hostname or after.id
            self.fail(f"node {name} was taken for down by a leader that had led for {led_s:.1f} s")

    def _check_task(self, before: Any, after: Any) -> None:
        if after is None:
            if self._is_up(before):
                self.fail(f"the record of task {before.id} was deleted while {before.status.state.name} is observed")
            return
        if after.reason is None:
            self.fail(f"task {after.id} is {after.status.state.name} (desired {after.desired.name}) without a reason")
        if before is not None:
            if after.status.state < before.status.state:
                self.fail(f"task {after.id} went back from {before.status.state.name} to {after.status.state.name}")
            if after.desired < before.desired:
                self.fail(f"task {after.id}: desired went back from {before.desired.name} to {after.desired.name}")
            if before.node_id and after.node_id != before.node_id:
                self.fail(f"task {after.id} was moved from node {before.node_id} to {after.node_id}")
            if (before.service_id, before.revision, before.slot) != (after.service_id, after.revision, after.slot):
                self.fail(f"task {after.id} changed its identity")
            is_gone = bool(after.node_id) and self.store.node(after.node_id) is None
            if (after.status.state in GIVEN_UP or is_gone) and after.status.state is not before.status.state:
                self.slots.given_up(self.store, after)
        if after.status.state == TaskState.ASSIGNED and (before is None or before.status.state < TaskState.ASSIGNED):
            self._check_room(after)
        wanted = TaskState.RUNNING if after.job_iteration is None else TaskState.COMPLETE
        may_run = after.desired == wanted and (before is None or before.desired < wanted)
        if may_run or before is None:
            for objection in self.slots.decided(self.store, after, may_run=may_run):
                self.fail(objection)
        if may_run:
            self._check_job(after)

    def _check_room(self, task: Task) -> None:
        """Check that a task's node has room for all tasks placed there."""
        node = self.store.node(task.node_id)
        over = "it is gone" if node is None else overfull(self.store, node)
        if crowded(self.store, task):
            over = "too many of its service"
        if over:
            self.fail(f"task {task.id} was placed on node {task.node_id}, where there is no room for all: {over}")

    def started(self, machine: SimulatedMachine, task: SimulatedTask) -> None:
        """Check a task that starts on a machine."""
        for objection in self.slots.started(self.store, task):
            self.fail(objection)
        id = task.workload.task_id
        objection = self.files.objection(id, task.files) or wrong_places(self.store, machine, task)
        if objection := objection or too_many_at_once(self.store, id, self._once_paused):
            self.fail(objection)

    def placed(self, node_id: str, task_id: TaskId, files: Mapping[str, bytes]) -> None:
        """Check a task's secrets and configs that were placed in a node's memory."""
        if objection := self.files.placed(self.store, node_id, task_id, files):
            self.fail(objection)

    def _check_job(self, task: Task) -> None:
        """Check that a job repeats no completed slot, and runs no more tasks at a time than allowed."""
        service = self.store.service(task.service_id)
        if service is None or not isinstance(service.spec.mode, ReplicatedJob):
            return
        most = service.spec.mode.max_concurrent
        run = [one for one in self.store.tasks_of_service(service.id) if one.job_iteration == task.job_iteration]
        if any(one.slot == task.slot and one.status.state is TaskState.COMPLETE for one in run):
            self.fail(
                f"slot {task.slot} of job {service.spec.name} was completed, and task {task.id} is to run it again"
            )
        busy = [one.id for one in run if one.desired is TaskState.COMPLETE and self._is_up(one)]
        if len(busy) > most:
            self.fail(f"{len(busy)} tasks of job {service.spec.name} may run at a time, {most} are allowed")

    def _is_up(self, task: Task) -> bool:
        """Whether the task is placed and has not ended, on a node that can report it."""
        is_placed = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
        return is_placed and self.slots.is_present(self.store.node(task.node_id))

    # --- at the end, and after a restore -----------------------------------------------------------------------------
    def compare(self, host: str, view: Any) -> None:
        """Check that an up-to-date manager holds the same objects as the reference."""
        self._compare(host, _by_key(self.store.dump()), _by_key(view.dump()))

    def _compare(self, where: str, mine: Objects, theirs: Objects) -> None:
        for key in sorted(mine.keys() | theirs.keys()):
            if mine.get(key) != theirs.get(key):
                self.fail(f"{where}: {key} differs: {theirs.get(key)!r} instead of {mine.get(key)!r}")
                return

    async def restored(self, body: bytes, index: int, snapshot: RaftSnapshot) -> None:
        """Check a restored cluster.

        It continues from a backup taken at `index`; later entries, and all terms, are void. The backup must hold every
        object as of its moment. All of them must be restored, except the managers and their tasks.
        """
        then = self._as_of(index)
        saved, self.store = Store(), Store()
        saved.replace(await tables_of([body]), Version(index))
        self.store.replace(await tables_of(snapshot.chunks), Version(snapshot.meta.index))
        self._compare(f"the backup of {index}", then, _by_key(saved.dump()))
        managers = {
            one.id
            for one in then.values()
            if isinstance(one, Node) and Role.MANAGER in (one.role, one.spec.desired_role)
        }
        now = _by_key(self.store.dump())
        for key, one in then.items():
            if isinstance(one, AuditPage) and isinstance(page := now.get(key), AuditPage):
                now[key] = evolve(one, records=page.records[: len(one.records)])  # the restore may add records
            if isinstance(one, Cluster) or (isinstance(one, Task) and one.node_id in managers):
                continue
            wanted = None if one.id in managers else one
            if _drop_distrusted(now.get(key)) != _drop_distrusted(wanted):
                self.fail(f"restored: {key} differs: {now.get(key)!r} instead of {wanted!r}")
        for node in self.store.nodes():
            self.senders.see(Event(Kind.NODE, None, node))
        self._entries.clear()
        self._proposed.clear()
        self.raft = RaftRules(terms_led=self.raft.terms_led)
        self.slots.restored(self.store)
        self.files.restored(self.store)
        self._touched = {self.store.version: list(self.store.dump())}
        for listener in self.on_restore:
            listener(index)

    def _as_of(self, index: int) -> Objects:
        """Every object as it was after the entry at `index`."""
        objects: Objects = {}
        for number, left in self._touched.items():
            for one in left if number <= index else ():
                if isinstance(one, tuple):
                    objects.pop(one, None)
                else:
                    objects[kind_of(one), one.id] = one
        return objects


def _drop_distrusted(one: StoreObject | None) -> object:
    """Return an object without what a restore resets, because nodes may know better where volume data is."""
    if isinstance(one, Node):
        return evolve(one, version=Version(0), volume_report=VolumeReport.NONE)
    if isinstance(one, Volume):
        return None if one.is_unlisted else (one.nodes, one.copies.rule, one.copies.kept)
    return one


def _by_key(objects: Iterable[StoreObject]) -> Objects:
    return {(kind_of(one), one.id): one for one in objects}


def look_up(view: Any, kind: Kind, id: str) -> StoreObject | None:
    """The object with this kind and key in a snapshot."""
    found: StoreObject | None = _FINDERS[kind](view, id) if kind in _FINDERS else view.cluster
    return found


_FINDERS: Mapping[Kind, Callable[[Any, str], Any]] = {
    Kind.TASK: lambda view, id: view.task(id),
    Kind.NODE: lambda view, id: view.node(id),
    Kind.SERVICE: lambda view, id: view.service(id),
    Kind.REVISION: lambda view, id: view.revision(id.rpartition(".")[0], int(id.rpartition(".")[2])),
    Kind.FILE: lambda view, id: view.files.find(id),
    Kind.NETWORK: lambda view, id: view.networks.named(id),
    Kind.VOLUME: lambda view, id: view.volumes.named(id),
    Kind.DRIVER_VOLUME: lambda view, id: view.volumes.of_drivers.named(id),
    Kind.AUDIT: lambda view, id: next((page for page in view.audit.list_pages() if page.id == id), None),
}
"""They take a `StoreView`, given as Any since ids have types of their own."""
