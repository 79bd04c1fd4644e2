"""Implements the reaper, the only planner that deletes task, revision, secret and config records once they are no
longer needed.

- A task marked for removal is deleted once it cannot be running: it was never assigned, it has terminated, or its node
  is removed or down. (A node that comes back receives its full assignment set and stops all other tasks.) On a down
  node, a task is kept until it has terminated if its replacement or an automatic volume failover must wait for that.
- Task history is deleted, oldest first, when a slot has more tasks than the limit. Three kinds of tasks are kept: those
  that may still be running, those whose termination the orchestrator has not handled yet, and the newest one, which
  shows whether the slot is finished. While the newest task waits for its dependencies, the last one that started is
  kept too. The last task that had a node is deleted last, because it shows whether the slot's node was lost
  (`services/stranded.py`).
- A revision is deleted when its service has more revisions than the limit and no task refers to it. Revisions that the
  next one duplicates are deleted first. All revisions of a removed service are deleted along with its last tasks.
- A version of a secret or config is deleted when a newer one exists and no revision or release refers to it. An old
  password therefore lasts as long as any task or rollback that could need it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable
from itertools import pairwise

from attrs import define, field

from swarm.classes import frozen
from swarm.model.changes import Change, Delete, Kind
from swarm.model.cluster_files import list_used_files
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Cluster, ClusterFile, Node, Revision, Service, Task, make_name_key
from swarm.model.specs import ReplicatedJob
from swarm.model.stacks import StackPart
from swarm.model.states import ACTIVE_UPDATE_STATES, FileKind, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.scaling_revisions import AUTOSCALER_AUTHOR as SCALING
from swarm.plan.services.keys import (
    ALL_SERVICES_KEY,
    PlanKey,
    get_slot_id,
    list_slot_tasks,
    make_node_key,
    make_slot_key,
    parse_plan_key,
)
from swarm.plan.services.restart_revisions import find_lasting_target
from swarm.plan.services.revise import equals_ignoring_registry_auth
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.volumes.failover import delays_automatic_failover

DELETIONS_PER_PLAN_MAX = 2_000
"""The maximum number of deletions per call to `plan`, which takes a few milliseconds."""
SLOTS_PER_PLAN_MAX = 2_000
"""The maximum number of slots examined per call when whole services are planned, which takes about 5 ms."""
UPDATE_HISTORY_MIN = 3
"""The minimum number of tasks that a routed slot keeps during an update: the task that last served, the new task, and
the task of a superseded update. `services/outage_rollback.py` needs the first of these.
"""
_REVISIONS_SLOT = "revisions"
_ONE_OFF_SLOT = "one-off"
"""The pseudo-slot of a service's one-off tasks."""
_FILE_KEY_PREFIX = "%"
"""The prefix of a planner key that covers all versions of a secret or config, as in `%secret/db-password`."""
_SLOTS_ABOVE_PREFIX = ">"
"""The prefix of a slot key that covers all slots above a number. It marks where to resume work on a large service."""


@frozen
class ReaperMemory:
    """The reaper's memory, which holds only the quarantined objects."""

    aside: frozenset[str] = frozenset()
    """The quarantined services, nodes, secrets and configs, whose records are not deleted. Secrets and configs are
    identified by `make_name_key`.
    """


@define
class _ReapDraft:
    view: StoreView
    changes: dict[ServiceId, dict[str, Change]] = field(factory=dict)
    files: list[Change] = field(factory=list)
    again: dict[str, None] = field(factory=dict)
    deleted: int = 0
    slots_left: int = SLOTS_PER_PLAN_MAX

    @property
    def is_budget_spent(self) -> bool:
        """Whether this call to `plan` has used up its work budget."""
        return self.deleted >= DELETIONS_PER_PLAN_MAX or self.slots_left <= 0

    def delete(self, task: Task) -> None:
        deletions = self.changes.setdefault(task.service_id, {})
        if task.id not in deletions:
            deletions[task.id] = Delete(Kind.TASK, task.id)
            self.deleted += 1


class Reaper:
    """The `reap` planner, which deletes tasks, revisions and file versions that are no longer needed."""

    name = "reap"
    slice_keys = 512

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[ReaperMemory, Iterable[str]]:
        """Return the initial memory and the keys to plan.

        The keys cover every service, secret and config. Removed services are included if they still have tasks.
        """
        keys: dict[str, None] = {service.id: None for service in view.services()}
        keys.update((service_id, None) for service_id in view.list_services_with_tasks())
        keys.update((_make_file_key(file.kind, file.name), None) for file in view.files.all())
        return ReaperMemory(frozenset(quarantined_ids)), list(keys)

    def dirty(self, event: Event, memory: ReaperMemory) -> Iterable[str]:
        before, after = event.before, event.after
        match event.object:
            case Task() as task:
                if after is None:
                    return (make_slot_key(task.service_id, _REVISIONS_SLOT),)
                old = before if isinstance(before, Task) else None
                slot = get_slot_id(task) if task.one_off is None else _ONE_OFF_SLOT
                return (make_slot_key(task.service_id, slot),) if _may_unblock_reaping(old, task) else ()
            case Service() as service:
                if isinstance(before, Service) and _needs_update_history(before) and not _needs_update_history(service):
                    return (service.id,)
                return (make_slot_key(service.id, _REVISIONS_SLOT),)
            case Node() as node if after is None or node.status.state is NodeState.DOWN:
                return (make_node_key(node.id),)
            case Revision() as revision if after is None:
                return [_make_file_key(use.kind, use.name) for use in list_used_files(revision.spec)]
            case StackPart() as part if after is None:
                return [_make_file_key(use.kind, use.name) for use in part.list_file_versions()]
            case ClusterFile() as file if after is not None:
                return (_make_file_key(file.kind, file.name),)
            case Cluster():
                return (ALL_SERVICES_KEY,) if event.alters(Cluster, _get_history_limits) else ()
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: ReaperMemory, now: Instant, ids: IdGenerator
    ) -> Plan[ReaperMemory]:
        """Compute the deletions for these keys.

        There is one transaction per service, which deletes tasks before revisions, and one transaction per version of a
        secret or config.
        """
        draft = _ReapDraft(view)
        revisions: dict[ServiceId, None] = {}
        for text in keys:
            if draft.is_budget_spent:
                draft.again[text] = None
                continue
            key = parse_plan_key(text)
            if key.everything:
                draft.again.update((service.id, None) for service in view.services())
                continue
            subject = (
                text[len(_FILE_KEY_PREFIX) :] if text.startswith(_FILE_KEY_PREFIX) else key.node or key.service or ""
            )
            if subject in memory.aside:
                continue
            with working_on(subject):
                if _reap_key(draft, text, key):
                    revisions[ServiceId(subject)] = None
        # Revisions come last, because the task deletions above may have removed the last reference to one.
        for service_id in (*revisions, *draft.changes):
            if service_id not in memory.aside:
                with working_on(service_id):
                    _reap_revisions(draft, service_id)
        groups = [tuple(changes.values()) for changes in draft.changes.values() if changes]
        groups += [(change,) for change in draft.files]
        return Plan(memory, tuple(groups), again=tuple(draft.again))


def _reap_key(draft: _ReapDraft, key_text: str, key: PlanKey) -> bool:
    """Delete the unneeded records that one key covers. Return True if the service's revisions must be checked as well."""
    if key_text.startswith(_FILE_KEY_PREFIX):
        _reap_file_versions(draft, key_text)
    elif key.node is not None:
        _reap_removed_tasks(draft, draft.view.tasks_of_node(key.node))
    elif key.service is not None and key.slot.startswith(_SLOTS_ABOVE_PREFIX):
        _reap_service(draft, key.service, int(key.slot[len(_SLOTS_ABOVE_PREFIX) :]))
    elif key.service is not None and key.slot == _ONE_OFF_SLOT:
        _reap_removed_tasks(draft, draft.view.one_off_tasks_of(key.service))
    elif key.service is not None and key.slot not in ("", _REVISIONS_SLOT):
        _reap_slot(draft, key.service, list_slot_tasks(draft.view, key.service, key.slot))
    elif key.service is not None:
        if not key.slot:
            _reap_removed_tasks(draft, draft.view.one_off_tasks_of(key.service))
            _reap_service(draft, key.service, -1)
        return True
    return False


def _may_unblock_reaping(old_task: Task | None, new_task: Task) -> bool:
    """Return True if this change to a task may allow the reaper to delete a task record in the same slot."""
    if old_task is None:
        return bool(new_task.origin)
    if new_task.is_live:
        return bool(old_task.waits_for) and not new_task.waits_for
    if new_task.desired is not old_task.desired:
        return True
    return new_task.status.state is not old_task.status.state and new_task.status.state.is_terminal


def _get_history_limits(cluster: Cluster) -> object:
    return cluster.settings.task_history_limit, cluster.settings.revision_history_limit


# --- the slots of a service ----------------------------------------------------------------------------------------
def _reap_service(draft: _ReapDraft, service_id: ServiceId, after_slot: int) -> None:
    """Delete the unneeded task records in the service's slots above `after_slot`, until this call's work budget runs out."""
    service = draft.view.service(service_id)
    by_slot = service is not None and isinstance(service.spec.mode, ReplicatedJob)
    slots = draft.view.slots_of_service(service_id)
    numbers = list(slots)
    for number in numbers[bisect_right(numbers, after_slot) :]:
        if draft.is_budget_spent:
            draft.again[make_slot_key(service_id, f"{_SLOTS_ABOVE_PREFIX}{after_slot}")] = None
            return
        after_slot = number
        tasks = slots[number]
        draft.slots_left -= 1
        if number or by_slot:
            if len(tasks) == 1 and not _has_task_to_remove(tasks):
                continue
            _reap_slot(draft, service_id, tasks)
            continue
        # The tasks of a global service all have slot number 0, so each node acts as a slot.
        on_nodes: dict[NodeId, list[Task]] = {}
        for task in tasks:
            on_nodes.setdefault(task.node_id, []).append(task)
        for share in on_nodes.values():
            _reap_slot(draft, service_id, share)


def _has_task_to_remove(tasks: Iterable[Task]) -> bool:
    return any(task.desired is TaskState.REMOVE for task in tasks)


def _reap_removed_tasks(draft: _ReapDraft, tasks: Iterable[Task]) -> None:
    for task in tasks:
        if task.desired is TaskState.REMOVE and _is_safe_to_delete(draft.view, task):
            draft.delete(task)


def _reap_slot(draft: _ReapDraft, service_id: ServiceId, tasks: Collection[Task]) -> None:
    staying: list[Task] = []
    for task in tasks:
        if task.desired is not TaskState.REMOVE:
            staying.append(task)
        elif _is_safe_to_delete(draft.view, task):
            draft.delete(task)
    limit = _compute_history_limit(draft.view, service_id) if len(staying) > 1 else None
    if limit is None:
        return
    service = draft.view.service(service_id)
    excess = len(staying) - max(limit, UPDATE_HISTORY_MIN if service and _needs_update_history(service) else 1)
    # A waiting task may start despite a failed job if a predecessor has started (`start_order/waits.py`).
    started = next((task for task in reversed(staying) if not task.waits_for), None) if staying[-1].is_live else None
    last_placed = next((task for task in reversed(staying) if task.node_id), None)
    # Always keep the newest task, which shows whether the slot is finished.
    for task in sorted(staying[:-1], key=lambda task: task is last_placed):
        if excess <= 0:
            return
        if _is_history_task(task) and task is not started:
            draft.delete(task)
            excess -= 1


def _needs_update_history(service: Service) -> bool:
    status = service.update_status
    return bool(service.spec.routes) and status is not None and status.state in ACTIVE_UPDATE_STATES


def _is_safe_to_delete(view: StoreView, task: Task) -> bool:
    """Return True if the record of a task marked for removal can be deleted. The task either cannot be running, or is
    on a node that will stop it anyway.
    """
    state = task.status.state
    if state < TaskState.ASSIGNED or state.is_terminal:
        return True
    node, spec = view.node(task.node_id), view.spec_of(task)
    if spec is not None and spec.at_most_one:
        return node is None  # the slot's next task waits for this one to terminate
    return node is None or (node.status.state is NodeState.DOWN and not delays_automatic_failover(view, task))


def _is_history_task(task: Task) -> bool:
    """Return True if a task has terminated and the orchestrator has handled its termination.

    The completed tasks of a job stay live, because they are how its completions are counted.
    """
    return not task.is_live and (task.status.state < TaskState.ASSIGNED or task.status.state.is_terminal)


def _compute_history_limit(view: StoreView, service_id: ServiceId) -> int | None:
    """Return the maximum number of tasks that a slot may keep, including the running task, or None if there is no limit.

    If the restart policy counts restarts within a time window, enough tasks are kept to count them, even if the
    configured history limit is lower.
    """
    cluster, service = view.cluster, view.service(service_id)
    if cluster is None or service is None or cluster.settings.task_history_limit < 0:
        return None
    restart = service.spec.task.restart
    counted = restart.max_attempts + 1 if restart.max_attempts and restart.window_s > 0 else 0
    return max(cluster.settings.task_history_limit, counted)


# --- revisions -----------------------------------------------------------------------------------------------------
def _reap_revisions(draft: _ReapDraft, service_id: ServiceId) -> None:
    view = draft.view
    deletions = draft.changes.get(service_id, {})
    service = view.service(service_id)
    revisions, one_offs = view.revisions_of(service_id), view.one_off_tasks_of(service_id)
    if service is None:
        # Keep a removed service's revisions while it has tasks. Only revision IDs contain a dot, so this counts the
        # deleted tasks.
        if len(view.tasks_of_service(service_id)) + len(one_offs) > sum(1 for id in deletions if "." not in id):
            return
        droppable = list(revisions)
    else:
        limit = max(1, view.cluster.settings.revision_history_limit) if view.cluster else len(revisions)
        surplus = len(revisions) - limit
        if surplus <= 0:
            return
        targets = [it for it in (service.previous, find_lasting_target(view, service)) if it is not None]
        # A rollback needs the revision after its target to detect later scaling.
        retained = {service.revision, *targets, *(RevisionNumber(target + 1) for target in targets)}
        retained.update(task.revision for task in view.tasks_of_service(service_id) if task.id not in deletions)
        retained.update(task.revision for task in one_offs if task.id not in deletions)
        droppable = [revision for revision in revisions if revision.number not in retained]
        # Nightly deployments may change only the registry credentials, and some services are scaled automatically. Drop
        # those revisions first, so that they do not evict manual changes from the history.
        repeated = {
            revision.number
            for revision, next in pairwise(revisions)
            if equals_ignoring_registry_auth(revision.spec, next.spec)
        }
        repeated |= {revision.number for revision in revisions if revision.author in (SCALING, StartOrderPlanner.name)}
        repeated |= {revision.number for revision in revisions if revision.restart is not None}
        droppable.sort(key=lambda revision: revision.number not in repeated)
        droppable = droppable[:surplus]
    changes = draft.changes.setdefault(service_id, {})
    for revision in droppable:
        changes[revision.id] = Delete(Kind.REVISION, revision.id)


# --- secrets and configs -------------------------------------------------------------------------------------------
def _make_file_key(kind: FileKind, name: str) -> str:
    return _FILE_KEY_PREFIX + make_name_key(kind, name)


def _reap_file_versions(draft: _ReapDraft, key: str) -> None:
    """Delete the old versions of a secret or config that no revision or release refers to.

    Each deletion is conditional on the record version that was examined. If a revision starts using the file in the
    meantime, the store rejects the deletion, and the next call sees the new reference.
    """
    kind, _, name = key[len(_FILE_KEY_PREFIX) :].partition("/")
    for file in draft.view.files.get_versions(FileKind(kind), name)[:-1]:
        if not draft.view.files.get_consumers(file) and not draft.view.files.is_retained(file):
            draft.files.append(Delete(Kind.FILE, file.id, file.version))
            draft.deleted += 1
