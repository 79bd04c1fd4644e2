"""Checks what a host's clean shutdown did to its tasks. The rules use the host's history, not the agent's own order."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarm.model.ids import TaskId
from swarm.model.specs import ServiceSpec
from swarm.model.states import TaskState
from swarm.testing.sim.machine import SimMachine

START_ALLOWANCE_S = 1.0
"""Seconds in which a start that was already in progress may still succeed."""


def iter_shutdown_violations(machine: SimMachine, began_s: float, running: Collection[TaskId]) -> Iterator[str]:
    """Yield the violations of a shutdown whose daemon has just exited by itself, while its runtime was responding.

    `began_s` is the trio time at which the daemon noticed the shutdown, and `running` are the tasks that it knew as
    running before.
    """
    tasks, records = machine.tasks.tasks, machine.task_record.tasks
    for id in running:
        if id in tasks and tasks[id].is_running:
            yield f"task {id} was still running when the daemon exited"
    for at, event, id in machine.tasks.history:
        if event == "started" and at > began_s + START_ALLOWANCE_S:
            yield f"task {id} started during the shutdown"
        stored = records.get(id)
        if event != "signalled" or at <= began_s or id not in running or stored is None or not stored.task.is_live:
            continue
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
