"""Checks the invariants of every task change, whatever its author. These are the properties of SwarmKit's formal model.

The observed state never moves backward and is never REMOVE. The desired state never moves backward. A task's identity
and node never change once set. A task between ASSIGNED and RUNNING has a node.

Each planner writes only its own part: orchestrators set the desired state, the scheduler places tasks, the enforcer
rejects them, and the reaper deletes tasks that cannot be running, as well as secrets and configs that nothing can still
need.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import ClusterFile, Task
from swarm.model.path_records import writes_to_source
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan, Planner

ORCHESTRATORS = ("replicated", "global", "jobs")
_STATUSES = {
    "runtimes": (TaskState.ORPHANED,),
    "stalls": (TaskState.ORPHANED,),
    "scheduler": (TaskState.PENDING, TaskState.ASSIGNED, TaskState.SHUTDOWN),
    "enforce": (TaskState.REJECTED,),
    "parted": (TaskState.REJECTED,),
    "order": (TaskState.READY, TaskState.FAILED),
}


class Author:
    """The name of the planner that ran last. It is empty if the change did not come from a planner."""

    name = ""


class AuthorRecordingPlanner:
    """A planner wrapper that records the planner as the author of each plan."""

    def __init__(self, planner: Planner[Any], author: Author) -> None:
        self._planner = planner
        self._author = author
        self.name = planner.name
        self.slice_keys = planner.slice_keys

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[Any, Iterable[str]]:
        return self._planner.start(view, quarantined_ids)

    def dirty(self, event: Event, memory: Any) -> Iterable[str]:
        return self._planner.dirty(event, memory)

    def plan(self, view: StoreView, keys: Collection[str], memory: Any, now: Instant, ids: IdGenerator) -> Plan[Any]:
        self._author.name = self.name
        return self._planner.plan(view, keys, memory, now, ids)


def check(view: StoreView, event: Event, author: str) -> None:
    """Raise if the event, which is already committed, violates an invariant."""
    if author not in ("", "releases") and isinstance(event.object, ClusterFile):
        assert author == "reap" and event.after is None, f"{author} wrote {event.object.id}"
        newest = view.files.get_latest(event.object.kind, event.object.name)
        assert newest is not None and newest.number > event.object.number, "the present content was deleted"
        assert not view.files.get_consumers(event.object), "a revision names it"
    if event.kind is not Kind.TASK:
        return
    before, after = event.before, event.after
    assert before is None or isinstance(before, Task)
    if isinstance(after, Task):
        _check_task(before, after, author, _writes_to_copied_path(view, after))
    elif author and before is not None:
        assert author == "reap", f"{author} deleted {before}"
        _check_deletion(view, before)


def _writes_to_copied_path(view: StoreView, task: Task) -> bool:
    copies = [copy for paths in view.stacks.list_paths() for copy in paths.copies]
    return any((spec := view.spec_of(task)) is not None and writes_to_source(spec, copy) for copy in copies)


def _check_task(before: Task | None, after: Task, author: str, writes_to_copied_path: bool) -> None:
    state = after.status.state
    assert state is not TaskState.REMOVE
    assert after.node_id or not TaskState.ASSIGNED <= state <= TaskState.RUNNING, "it is on its way nowhere"
    if before is None:
        creators = ("verifications",) if after.is_verification else ORCHESTRATORS
        assert not author or (author in creators and state is TaskState.NEW)
        return
    assert state >= before.status.state and after.desired >= before.desired
    assert (after.service_id, after.slot, after.revision, after.job_iteration, after.created_at) == (
        before.service_id,
        before.slot,
        before.revision,
        before.job_iteration,
        before.created_at,
    )
    assert after.node_id == before.node_id or not before.node_id
    assert before.waits_for or not after.waits_for, "it may start, and cannot be held back again"
    assert not after.waits_for or not TaskState.READY < state <= TaskState.COMPLETE, (
        "it started before what it waits for"
    )
    if author == "order" and after.status == before.status:
        assert after.desired is before.desired
        assert after.waits_for or state is TaskState.READY, "the condition counts when a task starts"
    elif author == "verifications":
        assert after.is_verification and after.status == before.status, "a verification only removes its own tasks"
    elif author == "releases":
        assert after.status == before.status, "a release reported"
        assert after.desired is before.desired or writes_to_copied_path, "a release stops a task only to copy its data"
    elif author in ORCHESTRATORS and state is TaskState.REJECTED and before.status.state is TaskState.NEW:
        assert not after.is_live, "only the record of a failed prefetch is rejected by its orchestrator"
    elif author in (*ORCHESTRATORS, "moves", "volumes", "volume-restores", "drivers", "one-off"):  # these stop tasks
        assert after.status == before.status and after.node_id == before.node_id, f"{author} reported"
    elif author == "stalls" and after.status == before.status:
        assert after.desired is before.desired, "it only starts or cancels a move"
    elif author:
        assert after.desired is before.desired, f"{author} wished"
        assert state in _STATUSES[author]
        assert after.node_id == before.node_id or author == "scheduler"


def _check_deletion(view: StoreView, gone: Task) -> None:
    assert not gone.is_live, "a live record was deleted"
    state, node = gone.status.state, view.node(gone.node_id)
    if TaskState.ASSIGNED <= state <= TaskState.RUNNING:
        lost = node is None or node.status.state is NodeState.DOWN
        assert lost and gone.desired is TaskState.REMOVE, "its task may still run"
