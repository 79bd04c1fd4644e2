"""The reaper: the only planner that deletes records of tasks, revisions and files, once nothing can need them.

- A task that is to be removed is deleted once it cannot be running: it never got a node, it has ended, or its node is
  gone or down. (A node that comes back receives its full set of tasks, and stops all others.) On a down node, a task
  stays until it has ended if its successor or an automatic volume failover has to wait for that.
- Task history is deleted when a slot has more tasks than the limit, oldest first. Three kinds of tasks stay: those that
  may still run, those whose end the orchestrator has not handled yet, and the newest one, which says whether the slot
  is finished.
- A revision is deleted when a service has more than its limit and no task names it, first those that the next one
  repeats. With the last records of a removed service, all its revisions go.
- A version of a secret or config is deleted when there is a newer one and no revision names it. So an old password
  lives as long as the last task or rollback that could need it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable
from itertools import pairwise

from attrs import define, field, frozen

from swarm.model.changes import Change, Delete, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Cluster, ClusterFile, Node, Revision, Service, Task, name_key
from swarm.model.specs import ReplicatedJob
from swarm.model.states import FileKind, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.scaling_revisions import AUTHOR as SCALING
from swarm.plan.services.keys import EVERYTHING, PlanKey, node_key, parse_key, slot_id_of, slot_key, tasks_of
from swarm.plan.services.revise import same_but_for_login
from swarm.plan.start_order.planner import OrderPlanner
from swarm.plan.volumes.failover import delays_automatic_failover

CHANGES_A_PLAN = 2_000
"""Most deletions in one call: a few milliseconds."""
SLOTS_A_PLAN = 2_000
"""Most slots examined in one call when whole services are planned: about 5 ms."""
_REVISIONS = "revisions"
_FILE = "%"
"""Begins the key of a secret or config with all its versions: `%secret/db-password`."""
_BEYOND = ">"
"""Begins the part that stands for all slots above a number, where the work on a large service continues."""


@frozen
class ReaperMemory:
    """The reaper remembers only the objects that it has failed on."""

    aside: frozenset[str] = frozenset()
    """Services, nodes, and files by `name_key`, whose records stay."""


@define
class _Draft:
    view: StoreView
    changes: dict[ServiceId, dict[str, Change]] = field(factory=dict)
    files: list[Change] = field(factory=list)
    again: dict[str, None] = field(factory=dict)
    deleted: int = 0
    slots_left: int = SLOTS_A_PLAN

    @property
    def is_spent(self) -> bool:
        """Whether this call has done enough."""
        return self.deleted >= CHANGES_A_PLAN or self.slots_left <= 0

    def delete(self, task: Task) -> None:
        gone = self.changes.setdefault(task.service_id, {})
        if task.id not in gone:
            gone[task.id] = Delete(Kind.TASK, task.id)
            self.deleted += 1


class Reaper:
    """The planner `reap`."""

    name = "reap"
    slice_keys = 512

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[ReaperMemory, Iterable[str]]:
        """Start with every service, including removed ones that still have tasks, and every secret and config."""
        keys: dict[str, None] = {service.id: None for service in view.services()}
        keys.update((service_id, None) for service_id in view.services_with_tasks())
        keys.update((_file_key(file.kind, file.name), None) for file in view.files.all())
        return ReaperMemory(frozenset(aside)), list(keys)

    def dirty(self, event: Event, memory: ReaperMemory) -> Iterable[str]:
        before, after = event.before, event.after
        match event.object:
            case Task() as task:
                if after is None:
                    return (slot_key(task.service_id, _REVISIONS),)
                old = before if isinstance(before, Task) else None
                return (slot_key(task.service_id, slot_id_of(task)),) if _may_be_reaped(old, task) else ()
            case Service() as service:
                return (slot_key(service.id, _REVISIONS),)
            case Node() as node if after is None or node.status.state is NodeState.DOWN:
                return (node_key(node.id),)
            case Revision() as revision if after is None:
                return [_file_key(use.kind, use.name) for use in revision.spec.task.files]
            case ClusterFile() as file if after is not None:
                return (_file_key(file.kind, file.name),)
            case Cluster():
                return (EVERYTHING,) if event.alters(Cluster, _limits) else ()
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: ReaperMemory, now: Instant, ids: Ids
    ) -> Plan[ReaperMemory]:
        """The deletions for these keys: one group per service, tasks before revisions, and one per file version."""
        draft = _Draft(view)
        revisions: dict[ServiceId, None] = {}
        for text in keys:
            if draft.is_spent:
                draft.again[text] = None
                continue
            key = parse_key(text)
            if key.everything:
                draft.again.update((service.id, None) for service in view.services())
                continue
            subject = text[len(_FILE) :] if text.startswith(_FILE) else key.node or key.service or ""
            if subject in memory.aside:
                continue
            with about(subject):
                if _reap(draft, text, key):
                    revisions[ServiceId(subject)] = None
        for service_id in (*revisions, *draft.changes):
            if service_id not in memory.aside:
                with about(service_id):
                    _reap_revisions(draft, service_id)
        groups = [tuple(changes.values()) for changes in draft.changes.values() if changes]
        groups += [(change,) for change in draft.files]
        return Plan(memory, tuple(groups), again=tuple(draft.again))


def _reap(draft: _Draft, text: str, key: PlanKey) -> bool:
    """Delete what one key covers. Returns whether the service's revisions need a look as well."""
    if text.startswith(_FILE):
        _reap_file(draft, text)
    elif key.node is not None:
        _reap_node(draft, key.node)
    elif key.service is not None and key.slot.startswith(_BEYOND):
        _reap_service(draft, key.service, int(key.slot[len(_BEYOND) :]))
    elif key.service is not None and key.slot not in ("", _REVISIONS):
        _reap_slot(draft, key.service, tasks_of(draft.view, key.service, key.slot))
    elif key.service is not None:
        if not key.slot:
            _reap_service(draft, key.service, -1)
        return True
    return False


def _may_be_reaped(before: Task | None, after: Task) -> bool:
    """Whether this change can have made a record in the task's slot deletable."""
    if before is None:
        return bool(after.origin)
    if after.is_live:
        return False
    if after.desired is not before.desired:
        return True
    return after.status.state is not before.status.state and after.status.state.is_terminal


def _limits(cluster: Cluster) -> object:
    return cluster.settings.task_history_limit, cluster.settings.revision_history_limit


# --- the slots of a service ----------------------------------------------------------------------------------------
def _reap_service(draft: _Draft, service_id: ServiceId, above: int) -> None:
    """Examine the service's slots above a number, as many as this call allows."""
    service = draft.view.service(service_id)
    by_slot = service is not None and isinstance(service.spec.mode, ReplicatedJob)
    slots = draft.view.slots_of_service(service_id)
    numbers = list(slots)
    for number in numbers[bisect_right(numbers, above) :]:
        if draft.is_spent:
            draft.again[slot_key(service_id, f"{_BEYOND}{above}")] = None
            return
        above = number
        tasks = slots[number]
        draft.slots_left -= 1
        if number or by_slot:
            if len(tasks) == 1 and not _is_leaving(tasks):
                continue
            _reap_slot(draft, service_id, tasks)
            continue
        on_nodes: dict[NodeId, list[Task]] = {}
        for task in tasks:
            on_nodes.setdefault(task.node_id, []).append(task)
        for share in on_nodes.values():
            _reap_slot(draft, service_id, share)


def _is_leaving(tasks: Iterable[Task]) -> bool:
    return any(task.desired is TaskState.REMOVE for task in tasks)


def _reap_node(draft: _Draft, node_id: NodeId) -> None:
    for task in draft.view.tasks_of_node(node_id):
        if task.desired is TaskState.REMOVE and _is_gone(draft.view, task):
            draft.delete(task)


def _reap_slot(draft: _Draft, service_id: ServiceId, tasks: Collection[Task]) -> None:
    staying: list[Task] = []
    for task in tasks:
        if task.desired is not TaskState.REMOVE:
            staying.append(task)
        elif _is_gone(draft.view, task):
            draft.delete(task)
    limit = _history_limit(draft.view, service_id) if len(staying) > 1 else None
    if limit is None:
        return
    excess = len(staying) - max(limit, 1)
    for task in staying[:-1]:
        if excess <= 0:
            return
        if _is_history(task):
            draft.delete(task)
            excess -= 1


def _is_gone(view: StoreView, task: Task) -> bool:
    """Whether a task that is to be removed cannot be running, or only on a node that will stop it."""
    state = task.status.state
    if state < TaskState.ASSIGNED or state.is_terminal:
        return True
    node, spec = view.node(task.node_id), view.spec_of(task)
    if spec is not None and spec.at_most_one:
        return node is None  # its slot's next task waits for its end
    return node is None or (node.status.state is NodeState.DOWN and not delays_automatic_failover(view, task))


def _is_history(task: Task) -> bool:
    """Whether a task has ended and its end was handled.

    Completed tasks of a job stay live, since they are its count.
    """
    return not task.is_live and (task.status.state < TaskState.ASSIGNED or task.status.state.is_terminal)


def _history_limit(view: StoreView, service_id: ServiceId) -> int | None:
    """Most tasks that a slot may keep, including the running one; None for no limit.

    A restart policy that counts restarts within a time window needs them on record, however short the history limit is.
    """
    cluster, service = view.cluster, view.service(service_id)
    if cluster is None or service is None or cluster.settings.task_history_limit < 0:
        return None
    restart = service.spec.task.restart
    counted = restart.max_attempts + 1 if restart.max_attempts and restart.window_s > 0 else 0
    return max(cluster.settings.task_history_limit, counted)


# --- revisions -----------------------------------------------------------------------------------------------------
def _reap_revisions(draft: _Draft, service_id: ServiceId) -> None:
    view = draft.view
    gone = draft.changes.get(service_id, {})
    service = view.service(service_id)
    revisions = view.revisions_of(service_id)
    if service is None:
        if len(view.tasks_of_service(service_id)) > sum(1 for id in gone if "." not in id):
            return
        droppable = list(revisions)
    else:
        limit = max(1, view.cluster.settings.revision_history_limit) if view.cluster else len(revisions)
        surplus = len(revisions) - limit
        if surplus <= 0:
            return
        kept = {service.revision, service.previous}
        if service.previous is not None:  # shows a rollback whether the service was scaled since
            kept.add(RevisionNumber(service.previous + 1))
        kept.update(task.revision for task in view.tasks_of_service(service_id) if task.id not in gone)
        droppable = [revision for revision in revisions if revision.number not in kept]
        # A deploy every night may bring new credentials, and some services scale by themselves or follow others; that must
        # not push out of the history what somebody has changed.
        repeated = {one.number for one, next in pairwise(revisions) if same_but_for_login(one.spec, next.spec)}
        repeated |= {revision.number for revision in revisions if revision.author in (SCALING, OrderPlanner.name)}
        droppable.sort(key=lambda revision: revision.number not in repeated)
        droppable = droppable[:surplus]
    changes = draft.changes.setdefault(service_id, {})
    for revision in droppable:
        changes[revision.id] = Delete(Kind.REVISION, revision.id)


# --- secrets and configs -------------------------------------------------------------------------------------------
def _file_key(kind: FileKind, name: str) -> str:
    return _FILE + name_key(kind, name)


def _reap_file(draft: _Draft, key: str) -> None:
    """Delete a file's old versions that no revision names.

    Each deletion names the version of the record that was examined. If a revision starts to use the file in the
    meantime, the store refuses, and the next call sees the new use.
    """
    kind, _, name = key[len(_FILE) :].partition("/")
    for file in draft.view.files.versions(FileKind(kind), name)[:-1]:
        if not draft.view.files.users(file):
            draft.files.append(Delete(Kind.FILE, file.id, file.version))
            draft.deleted += 1
