"""Describes a Raft log entry in prose, including the task transitions and decisions that `swarm events` omits. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.store.node_names import format_node_name, format_task_name
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import build_events


def describe_log_entry(view: StoreView, changes: Iterable[Event], now: Instant) -> Iterator[str]:
    """Yield a description of each change in one log entry, in order. `view` is the state after the changes."""
    for change in changes:
        before, after = change.before, change.after
        if isinstance(after, Task):
            yield from _describe_task_change(view, before if isinstance(before, Task) else None, after)
        elif isinstance(before, Task):
            yield f"task {format_task_name(view, before)} deleted"
        elif change.kind is not Kind.REVISION:  # a revision is described by its service's event
            events = list(build_events(view, (change,), now))
            yield from (
                f"{event.subject} {event.name} {event.action}{_format_details(event.by, event.text)}"
                for event in events
            )
            if not events:
                yield f"{change.kind.name.lower()} {_get_object_name(change)} {'removed' if after is None else 'changed'}"


def _describe_task_change(view: StoreView, old_task: Task | None, task: Task) -> Iterator[str]:
    name, reason = format_task_name(view, task), task.reason.text if task.reason is not None else ""
    if old_task is None:
        yield f"task {name} created" + (f": {reason}" if reason else "")
        return
    if task.node_id != old_task.node_id:
        yield f"task {name} assigned to {format_node_name(view, task.node_id)}: {reason}"
        return
    if task.desired is not old_task.desired:
        new_reason = f": {reason}" if task.reason != old_task.reason else ""
        yield f"task {name} desired state set to {task.desired.name.lower()}{new_reason}"
    if task.status.state is not old_task.status.state:
        detail = task.status.error or (f"exit code {task.status.exit_code}" if task.status.exit_code else "")
        yield f"task {name} is {task.status.state.name.lower()}" + (f": {detail}" if detail else "")
    elif task.status.error and task.status.error != old_task.status.error:
        yield f"task {name} is waiting: {task.status.error}"


def _get_object_name(change: Event) -> str:
    object = change.object
    return object.spec.name if isinstance(object, Service) else str(getattr(object, "name", "") or object.id)


def _format_details(author: str, text: str) -> str:
    details = "; ".join(filter(None, [text, f"by {author}" if author else ""]))
    return f": {details}" if details else ""
