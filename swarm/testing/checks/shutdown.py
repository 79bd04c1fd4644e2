"""Checks what a host's clean shutdown did to its tasks. The rules use the host's history, not the agent's own order."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarm.model.events import Event
from swarm.model.ids import TaskId
from swarm.model.objects import Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskState
from swarm.testing.sim.machine import SimMachine

START_ALLOWANCE_S = 1.0
"""Seconds in which a start that was already in progress may still succeed."""


def is_dismissal(event: Event) -> bool:
    """Return True if the managers give up a task, or ask it to stop, before they have learned that it has ended."""
    before, after = event.before, event.after
    if not isinstance(before, Task) or before.status.state.is_terminal:
        return False
    return not isinstance(after, Task) or not after.is_live or after.status.state is TaskState.ORPHANED


def iter_shutdown_violations(
    machine: SimMachine, began_s: float, running: Collection[TaskId], dismissed: Collection[str]
) -> Iterator[str]:
    """Yield the violations of a shutdown whose daemon has just exited by itself, while its runtime was responding.

    `began_s` is the trio time at which the daemon noticed the shutdown, and `running` are the tasks that it knew as
    running before. The `dismissed` tasks may have stopped for the managers' reasons, so they need not keep the order.
    """
    tasks, records = machine.tasks.tasks, machine.task_record.tasks
    for id in running:
        if id in tasks and tasks[id].is_running:
            yield f"task {id} was still running when the daemon exited"
    for at, event, id in machine.tasks.history:
        if event == "started" and at > began_s + START_ALLOWANCE_S:
            yield f"task {id} started during the shutdown"
        if event != "signalled" or at < began_s or id not in running or id in dismissed or id not in records:
            continue
        stored = records[id]
        if stored.status is not None and stored.status.state in (TaskState.COMPLETE, TaskState.FAILED):
            yield f"task {id} was stopped by the shutdown, but counts as {stored.status.state.name}"
        for other in filter(None, map(tasks.get, running)):
            if _must_outlast(stored.spec, other.workload.spec) and other.ends_at is not None and other.ends_at > at:
                yield f"task {id} got its stop signal while its dependent {other.workload.task_id} was running"


def _must_outlast(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return True if `other` depends on a service that has no excuse for stopping first: no lease, no health check,
    and no dependency that might close a cycle.
    """
    has_excuse = spec.at_most_one or spec.after or getattr(spec.task.runtime, "health", None)
    return not has_excuse and any(needed.service == spec.name for needed in other.after)
