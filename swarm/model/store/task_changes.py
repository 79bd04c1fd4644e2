"""Validates and applies changes to a single task, as pure functions of the task and the change."""

from __future__ import annotations

from swarm.model.changes import Advance, Assign, Kind, RefusalCode, TransactionRefusal
from swarm.model.codec.construct import make_copier
from swarm.model.ids import NO_NODE, NodeId, Version
from swarm.model.objects import Node, Task, TaskStatus, make_revision_key
from swarm.model.states import RUNNING

copy_with_version = make_copier(Task, "version")
copy_with_assignment = make_copier(Task, "node_id", "status", "generic", "reason", "version")
_copy_with_progress = make_copier(Task, "desired", "status", "reason", "version")
_copy_with_wait = make_copier(Task, "waits_for", "version")
_copy_with_prefetch = make_copier(Task, "prefetch", "version")
_copy_with_running_at = make_copier(TaskStatus, "running_at")


def validate_new_task(
    task: Task, *, task_exists: bool, service_exists: bool, revision_exists: bool
) -> TransactionRefusal | None:
    """Return the reason for refusing a new task, or None if it is valid. The flags say whether
    the task, its service and its revision are already stored.
    """
    if task_exists:
        return make_exists_refusal(Kind.TASK, task.id)
    if not service_exists:
        text = f"task {task.id} refers to service {task.service_id}, which no longer exists"
        return TransactionRefusal(RefusalCode.NOT_FOUND, Kind.SERVICE, task.service_id, text)
    if not revision_exists:
        key = make_revision_key(task.service_id, task.revision)
        return TransactionRefusal(
            RefusalCode.NOT_FOUND,
            Kind.REVISION,
            key,
            f"task {task.id} refers to revision {key}, which no longer exists",
        )
    return None


def validate_assignment(change: Assign, task: Task | None, node: Node | None) -> TransactionRefusal | None:
    """Return the reason for refusing an `Assign` change, or None if it is valid. `task` and `node` are the stored
    objects that the change refers to.
    """
    id = change.task_id
    if task is None:
        return TransactionRefusal(RefusalCode.NOT_FOUND, Kind.TASK, id, f"task {id} no longer exists")
    if task.version != change.version:
        return make_stale_refusal(Kind.TASK, id, change.version, task.version)
    if node is None:
        text = f"cannot assign task {id} to node {change.node_id}: the node no longer exists"
        return TransactionRefusal(RefusalCode.NOT_FOUND, Kind.NODE, change.node_id, text)
    if task.node_id and task.node_id != change.node_id:
        text = f"task {id} is assigned to node {task.node_id} and cannot be moved to {change.node_id}"
        return TransactionRefusal(RefusalCode.IMMUTABLE, Kind.TASK, id, text)
    return None


def apply_assignment(before: Task, change: Assign, node_id: NodeId, index: Version) -> Task:
    """Return a copy of the task that is assigned to the node. Pass the stored node's own ID string as `node_id`, so
    that all of the node's tasks share one string object.
    """
    reason = change.reason if change.reason is not None else before.reason
    return copy_with_assignment(before, node_id, change.status, change.generic, reason, index)


def apply_advance(before: Task, change: Advance, index: Version) -> Task:
    """Return the task after an `Advance`, or `before` itself if the change has no effect."""
    # Once `waits_for` has been cleared, it is never set again.
    if change.waits_for is not None and before.waits_for and change.waits_for != before.waits_for:
        before = _copy_with_wait(before, change.waits_for, index)
    if change.prefetch is not None and change.prefetch != before.prefetch:
        before = _copy_with_prefetch(before, change.prefetch, index)
    desired, status, reason = before.desired, before.status, before.reason
    if change.desired is not None and change.desired > desired:
        desired = change.desired
    new = change.status
    if new is not None and new.state >= RUNNING and not new.running_at:
        new = _inherit_running_at(new, status)
    # A status never moves backward. At the same state, it is replaced only if its details differ.
    if new is not None and (new.state > status.state or (new.state == status.state and new != status)):
        status = new
    if change.reason is not None and change.reason != reason:
        reason = change.reason
    if desired is before.desired and status is before.status and reason is before.reason:
        return before
    return _copy_with_progress(before, desired, status, reason, index)


def _inherit_running_at(new: TaskStatus, before: TaskStatus) -> TaskStatus:
    """Return `new` with the time at which the task started running, if that can be derived from `before`."""
    running_at = before.running_at
    if not running_at and before.state == RUNNING:
        running_at = before.applied_at or before.at
    return _copy_with_running_at(new, running_at) if running_at else new


def validate_task_update(before: Task, after: Task) -> TransactionRefusal | None:
    """Return a refusal if replacing a task with `after` would change its identity, or None if the update is valid."""
    same = before.service_id == after.service_id and before.revision == after.revision and before.slot == after.slot
    same = same and (before.one_off is None) is (after.one_off is None)
    if same and before.node_id in (NO_NODE, after.node_id):
        return None
    text = f"task {before.id} cannot change its service, revision, slot or node; create a new task"
    return TransactionRefusal(RefusalCode.IMMUTABLE, Kind.TASK, before.id, text)


def make_stale_refusal(kind: Kind, id: str, expected_version: Version, stored_version: Version) -> TransactionRefusal:
    """Return the refusal for a change that was based on a different version than the stored one."""
    text = (
        f"{kind.value} {id} was changed at version {stored_version}; the update is based on version {expected_version}"
    )
    return TransactionRefusal(RefusalCode.OUT_OF_DATE, kind, id, text)


def make_exists_refusal(kind: Kind, id: str) -> TransactionRefusal:
    """Return the refusal for an object whose ID is already taken."""
    return TransactionRefusal(RefusalCode.EXISTS, kind, id, f"{kind.value} {id} already exists")
