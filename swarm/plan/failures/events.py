"""Converts between failed tasks, their stored records and their events. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from attrs import evolve

from swarm.model.failures import TaskFailure
from swarm.model.ids import Instant, TaskId
from swarm.model.objects import Task
from swarm.model.states import TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import ClusterEvent, EventAction, EventSubject, is_stopped_by_time_limit
from swarm.plan.failures.retention import RETENTION_DAYS, is_predecessor_evicted, should_record

ERROR_CHARACTERS_MAX = 1_000


def has_failed(task: Task) -> bool:
    """Return True if the task failed, was rejected, or was stopped by its job's time limit.

    A one-off task does not count. Its client has seen the failure, and its output is not logged.
    """
    if task.one_off is not None:
        return False
    return task.status.state in (TaskState.FAILED, TaskState.REJECTED) or is_stopped_by_time_limit(task)


def describe_failure(view: StoreView, task: Task) -> TaskFailure:
    """Return the record of a failed task, without its output."""
    spec, node, status = view.spec_of(task), format_node_name(view, task.node_id), task.status
    service_name = task.service_id if spec is None else spec.name
    error = task.reason.text if task.reason is not None and is_stopped_by_time_limit(task) else status.error
    return TaskFailure(
        task.id,
        task.service_id,
        task.revision,
        status.applied_at or status.at,
        service_name,
        f"{service_name}.{task.slot if spec is None else spec.format_task_suffix(task.slot, node)}",
        node,
        task.created_at,
        error[:ERROR_CHARACTERS_MAX],
        status.exit_code,
        is_out_of_memory=status.is_out_of_memory,
    )


def list_unrecorded_failures(view: StoreView, tasks: Iterable[Task], since: Instant) -> list[TaskFailure]:
    """Return the failures since the time `since` that an earlier leader may not have recorded, oldest first.

    A failure that precedes its service's newest record is left out: it was skipped or evicted on purpose.
    """
    newest = {failure.service_id: failure.at for failure in view.failures.all()}
    failed = [
        task for task in tasks if has_failed(task) and task.status.applied_at >= newest.get(task.service_id, since)
    ]
    return sorted([describe_failure(view, task) for task in failed], key=lambda failure: failure.at)


def _is_failure_event(event: ClusterEvent) -> bool:
    return event.subject == EventSubject.TASK and event.action == EventAction.FAIL


def is_record_expected(view: StoreView, event: ClusterEvent) -> bool:
    """Return True if the event reports a failure that the leader is going to record, but has not recorded yet."""
    task = view.task(TaskId(event.id)) if _is_failure_event(event) else None
    return task is not None and has_failed(task) and should_record(view, describe_failure(view, task))


def attach_output(
    view: StoreView, events: Iterable[ClusterEvent], *, is_recording: bool = True
) -> Iterator[ClusterEvent]:
    """Yield the events. Those of failed tasks get the recorded output, or a note that says why there is none.

    `is_recording` is false while a manager is too old to store failures.
    """
    for event in events:
        if not _is_failure_event(event) or "oneOff" in event.attributes:
            yield event
        elif (failure := view.failures.find(event.id)) is None:
            yield evolve(event, output_note=_explain_missing_record(view, TaskId(event.id), is_recording))
        else:
            # An event without a log index was rebuilt from its record. The events of evicted records are gone.
            has_gap = not event.index and is_predecessor_evicted(view, failure)
            notes = [failure.output_note, "similar failures before this one are no longer stored" if has_gap else ""]
            yield evolve(event, output=failure.output, output_note="; ".join(filter(None, notes)))


def _explain_missing_record(view: StoreView, task_id: TaskId, is_recording: bool) -> str:
    reason = "is not stored with this event" if is_recording else "is not stored until all managers are upgraded"
    if view.task(task_id) is not None:
        return f"the output {reason}; run `swarm svc logs {task_id}` to see it"
    if not is_recording:
        return f"the output {reason}"
    return (
        f"the output is gone: it is kept for {RETENTION_DAYS} days, and for only some of a service's repeated failures"
    )


def add_recorded_failures(view: StoreView, events: list[ClusterEvent], since: Instant) -> list[ClusterEvent]:
    """Return the events together with those of the recorded failures since `since` that the journal no longer has."""
    known = {event.id for event in events if _is_failure_event(event)}
    missing = [
        _build_event(failure) for failure in view.failures.all() if failure.at >= since and failure.id not in known
    ]
    return sorted([*missing, *events], key=lambda event: event.at) if missing else events


def _build_event(failure: TaskFailure) -> ClusterEvent:
    attributes = {"node": failure.node_name, "service": failure.service_name}
    if failure.exit_code is not None:
        attributes["exitCode"] = str(failure.exit_code)
    return ClusterEvent(
        EventSubject.TASK,
        EventAction.FAIL,
        failure.id,
        failure.task_name,
        failure.at,
        text=failure.error,
        attributes=attributes,
        born_at=failure.task_created_at,
    )
