"""Tells a reader of logs which output is missing, and where the last lines of failures are. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from swarm.model.failures import TaskFailure
from swarm.model.ids import NEVER, Instant, NodeId
from swarm.model.logs import KeptLogList
from swarm.model.objects import Service, Task
from swarm.model.states import NodeState, TaskOrigin
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import pluralize
from swarm.plan.kept_logs import RETENTION_DAYS, RETENTION_S

LISTED_NAMES_MAX = 10


def format_names(names: Iterable[str]) -> str:
    """Return the first few of these names in sorted order, and the number of the others."""
    ordered = sorted(names)
    more = f" and {len(ordered) - LISTED_NAMES_MAX} more" if len(ordered) > LISTED_NAMES_MAX else ""
    return ", ".join(ordered[:LISTED_NAMES_MAX]) + more


def describe_missing_kept_output(
    view: StoreView, replies: Mapping[NodeId, KeptLogList | None], start: float, now: float
) -> list[str]:
    """Return notes about the nodes that did not reply, and those that lost kept output written after `start`."""
    start = max(start, now - RETENTION_S)
    silent = [
        format_node_name(view, node.id)
        for node in filter(None, (view.node(id) for id, reply in replies.items() if reply is None))
        if node.status.state is not NodeState.DOWN or node.status.since >= start
    ]
    notes = []
    if silent:
        notes.append(f"cannot check whether {format_names(silent)} kept any output of removed tasks: no reply")
    if losses := {id: reply.deleted_until for id, reply in replies.items() if reply and reply.deleted_until}:
        until = datetime.fromtimestamp(min(max(losses.values()), now), UTC)
        notes.append(
            f"some output of removed tasks from before {until:%Y-%m-%d %H:%M:%S} UTC was dropped on "
            f"{format_names(format_node_name(view, id) for id in losses)}, usually for lack of space"
        )
    return notes


def describe_expired_output(
    services: Iterable[Service], since: Instant | None, until: Instant | None, now: float, *, is_search: bool
) -> str:
    """Return a note if a search or a time range reaches back further than nodes keep output, and otherwise an empty string."""
    horizon = now - RETENTION_S
    start = until if since is None else since
    reaches_back = is_search if start is None else start < horizon - 60  # the margin exempts `--since 7d`
    if reaches_back and any(service.created_at < horizon for service in services):
        return f"the output of removed tasks is kept for only {RETENTION_DAYS} days"
    return ""


def describe_deleted_output(view: StoreView, service: Service, since: Instant | None, *, is_search: bool) -> str:
    """Return a note if some of the service's output since `since` is gone, and otherwise an empty string. This
    applies while some node runs a version that keeps no output.

    Every service loses old tasks sooner or later. That alone is mentioned only to a reader who searches (`is_search`) or
    asks for a time range. The deletion of a failed task is always mentioned.
    """
    start = since or NEVER
    failures = [
        failure
        for failure in view.failures.list_for_service(service.id)
        if failure.at >= start and view.task(failure.id) is None
    ]
    name = service.spec.name
    if failures:
        return (
            f"the output of older tasks of {name} was deleted with them; the last lines of "
            f"{pluralize(len(failures), 'failed task')} are kept: run `{format_events_command(failures[0])}`"
        )
    if (is_search or since is not None) and _find_end_of_deleted_tasks(view, service) > start:
        return f"the output of older tasks of {name} was deleted with them (see --task-history-limit)"
    return ""


def _find_end_of_deleted_tasks(view: StoreView, service: Service) -> Instant:
    """Return the latest time at which a task was created to succeed one that has since been deleted, or `NEVER`."""
    oldest: dict[tuple[int, str], Task] = {}
    for task in view.tasks_of_service(service.id):
        oldest.setdefault((task.slot, service.spec.format_task_suffix(task.slot, task.node_id)), task)
    successors = [task for task in oldest.values() if task.origin is not TaskOrigin.CREATED]
    # A job's tasks are created afresh in each run, so there the sign is that the first run has no task left.
    if oldest and all(task.job_iteration for task in oldest.values()):
        successors += oldest.values()
    return max([task.created_at for task in successors], default=NEVER)


def suggest_recorded_output(view: StoreView, name_or_id: str) -> str:
    """Return a hint if a deleted task or a removed service with this name or ID has recorded failures."""
    for failure in view.failures.all():
        # Logs label a task as `web.1.ID`, and listings show a prefix of its ID.
        id_prefix = name_or_id.removeprefix(f"{failure.task_name}.")
        if name_or_id in (failure.service_name, failure.task_name) or (id_prefix and failure.id.startswith(id_prefix)):
            return f"its output is gone, but the last lines of its failures are kept: run `{format_events_command(failure)}`"
    return ""


def format_events_command(failure: TaskFailure) -> str:
    """Return the command that shows this failure and the later ones of its service."""
    return f"swarm events --since {int(failure.at)} --until 0s --filter service={failure.service_name} --filter action=fail"
