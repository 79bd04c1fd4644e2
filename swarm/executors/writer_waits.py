"""Turns the decision of `plan/nodes/one_writer.py` into the error with which a controller declines to start its task."""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.model.specs import GlobalJob, ReplicatedJob
from swarm.model.volumes.writers import MANY_WRITERS_HINT, WriterConflict, WriterConflictKind, describe_exclusive_source
from swarm.plan.nodes.one_writer import Contents, StartObstacle, StartRequest, Writer, find_start_obstacle


class WaitsForWriter(TemporaryError):
    """Raised when a task cannot start yet because of another container on its data. The runtime itself is working.

    `conflict` is None while the other container only has a head start, which is no problem to report.
    """

    def __init__(self, text: str, conflict: WriterConflict | None = None) -> None:
        super().__init__(text)
        self.conflict = conflict


def build_start_request(workload: Workload, own: Writer, others: Sequence[Writer]) -> StartRequest:
    one_off = workload.one_off
    return StartRequest(
        own,
        others,
        is_batch=one_off is not None or isinstance(workload.spec.mode, ReplicatedJob | GlobalJob),
        has_own_command=one_off is not None and bool(one_off.command or one_off.entrypoint),
    )


def check_one_writer(request: StartRequest, contents: Contents) -> None:
    """Raise `WaitsForWriter` unless the container may start. A one-off task fails with `ExecutorError` instead, since a
    user is waiting for it, and it would otherwise take the database over at the service's next restart.
    """
    obstacle = find_start_obstacle(request, contents)
    if obstacle is None:
        return
    other = obstacle.other
    name = f"{'task' if other.task_id else 'container'} {other.name}"
    if not obstacle.is_certain:
        raise WaitsForWriter(f"letting {name} start first on {obstacle.source}")
    reason = f"{describe_exclusive_source(obstacle.source, obstacle.content)}, and {name} is running on it"
    if request.own.is_one_off:
        raise ExecutorError(
            f"{reason}; to run a client instead of a second server, give its command after `--`; {MANY_WRITERS_HINT}"
        )
    kind = WriterConflictKind.WAITS_FOR_TASK if other.task_id else WriterConflictKind.WAITS_FOR_FOREIGN_CONTAINER
    raise WaitsForWriter(
        f"{reason}; this task starts when that one has stopped: {_suggest_remedy(request.own, obstacle)}; {MANY_WRITERS_HINT}",
        WriterConflict(kind, other.task_id, obstacle.source, obstacle.content),
    )


def _suggest_remedy(own: Writer, obstacle: StartObstacle) -> str:
    other = obstacle.other
    if not other.task_id:
        return f"stop it with `{other.stop_command}`"
    if other.is_one_off:
        return f"wait for that `swarm run`, or end it with `swarm task rm {other.task_id}`"
    if other.service_name != own.service_name:
        return f"give each service its own volume, or run `swarm svc rm {quote(other.service_name)}` if that one is obsolete"
    if other.name.removesuffix(other.task_id) == own.name.removesuffix(own.task_id):
        return "if it is not stopping, use the update order stop-first"
    return "run one replica, or give each its own volume, as in data-{{.Task.Slot}}"
