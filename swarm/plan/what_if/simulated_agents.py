"""Simulates node agents that obey instantly. A dry run predicts the planners' decisions, not the behavior of the workloads."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.model.changes import Advance
from swarm.model.events import Event
from swarm.model.ids import TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.prefetch import PrefetchResult, PrefetchState
from swarm.model.states import NodeState, TaskState
from swarm.plan.nodes.assignments import to_assigned_task
from swarm.plan.services.prefetch import find_unanswered_request
from swarm.plan.slices import Slices
from swarm.plan.volumes.forecast import assume_node_reports
from swarm.plan.what_if.dry_run import DryRun

TASKS_PER_SLICE = 500
"""The number of tasks to advance before yielding to the event loop. That much work takes a few milliseconds."""


class SimulatedAgents:
    """The simulated agents of all ready nodes. Job tasks start but never finish."""

    def __init__(self, dry_run: DryRun, tasks: Iterable[Task]) -> None:
        """Create the simulated agents. `tasks` are the tasks to examine first; any other task is examined when it changes."""
        self._rehearsal = dry_run
        self._due = {task.id: None for task in tasks}
        dry_run.listener = self._handle_events

    def _handle_events(self, events: Sequence[Event]) -> None:
        self._due.update({event.after.id: None for event in events if type(event.after) is Task})

    def advance_tasks(self) -> Slices[bool]:
        """Bring every task to its desired state, and advance every volume move. Return True if anything changed."""
        rehearsal, due = self._rehearsal, [*self._due]
        self._due.clear()
        reports = assume_node_reports(rehearsal.store, rehearsal.now)
        if reports:
            rehearsal.commit(reports)
        has_moved = bool(reports)
        for start in range(0, len(due), TASKS_PER_SLICE):
            moves = [
                (move,)
                for id in due[start : start + TASKS_PER_SLICE]
                if (move := self._build_status_change(id)) is not None
            ]
            if moves:
                rehearsal.commit(moves)
                has_moved = True
            yield
        return has_moved

    def _build_status_change(self, id: TaskId) -> Advance | None:
        store, now = self._rehearsal.store, self._rehearsal.now
        task = store.task(id)
        node = store.node(task.node_id) if task is not None and task.node_id else None
        if task is None or node is None or node.status.state is not NodeState.READY:
            return None
        if (request := find_unanswered_request(task)) is not None:
            return Advance(id, status=evolve(task.status, prefetch=PrefetchResult(request.id, PrefetchState.PULLED)))
        goal = _get_target_state(to_assigned_task(task))
        return None if goal is None else Advance(id, status=TaskStatus(goal, at=now, applied_at=now))


def _get_target_state(task: Task) -> TaskState | None:
    """Return the state that the task should reach next, or None if there is nothing to do."""
    state = task.status.state
    if state < TaskState.ASSIGNED or state.is_terminal:
        return None
    if not task.is_live:
        return TaskState.SHUTDOWN
    goal = TaskState.READY if task.desired is TaskState.READY else TaskState.RUNNING
    return goal if state < goal else None
