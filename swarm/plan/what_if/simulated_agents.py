"""Nodes that do at once what they are told, for rehearsals: a preview is about the plan, not about the programs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm.model.changes import Advance
from swarm.model.events import Event
from swarm.model.ids import TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.states import NodeState, TaskState
from swarm.plan.nodes.assignments import as_sent
from swarm.plan.slices import Slices
from swarm.plan.volumes.forecast import assume_node_reports
from swarm.plan.what_if.dry_run import Rehearsal

SLICE = 500
"""Tasks that move in one slice: a few milliseconds."""


class Agents:
    """The agents of all nodes that are ready. Jobs start and do not end."""

    def __init__(self, rehearsal: Rehearsal, tasks: Iterable[Task]) -> None:
        """`tasks` may have something to do already. All others have it once they change."""
        self._rehearsal = rehearsal
        self._due = {task.id: None for task in tasks}
        rehearsal.listener = self._listen

    def _listen(self, events: Sequence[Event]) -> None:
        self._due.update({event.after.id: None for event in events if type(event.after) is Task})

    def obey(self) -> Slices[bool]:
        """Have every task reach its desired state, and every volume that moves its target. Returns whether any did."""
        rehearsal, due = self._rehearsal, [*self._due]
        self._due.clear()
        reports = assume_node_reports(rehearsal.store, rehearsal.now)
        if reports:
            rehearsal.commit(reports)
        has_moved = bool(reports)
        for start in range(0, len(due), SLICE):
            moves = [(move,) for id in due[start : start + SLICE] if (move := self._move(id)) is not None]
            if moves:
                rehearsal.commit(moves)
                has_moved = True
            yield
        return has_moved

    def _move(self, id: TaskId) -> Advance | None:
        store, now = self._rehearsal.store, self._rehearsal.now
        task = store.task(id)
        node = store.node(task.node_id) if task is not None and task.node_id else None
        if task is None or node is None or node.status.state is not NodeState.READY:
            return None
        goal = _goal(as_sent(task))
        return None if goal is None else Advance(id, status=TaskStatus(goal, at=now, applied_at=now))


def _goal(task: Task) -> TaskState | None:
    """The state that the task reaches; None if it is there."""
    state = task.status.state
    if state < TaskState.ASSIGNED or state.is_terminal:
        return None
    if not task.is_live:
        return TaskState.SHUTDOWN
    goal = TaskState.READY if task.desired is TaskState.READY else TaskState.RUNNING
    return goal if state < goal else None
