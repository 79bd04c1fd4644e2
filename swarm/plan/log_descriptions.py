"""Tells a log entry in words: also the steps of tasks and the decisions that `swarm events` leaves out. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.store.node_names import node_name, task_name
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import events_of


def describe_entry(view: StoreView, changes: Iterable[Event], now: Instant) -> Iterator[str]:
    """What the changes of one entry mean, in order. `view` is the state after them."""
    for change in changes:
        before, after = change.before, change.after
        if isinstance(after, Task):
            yield from _task(view, before if isinstance(before, Task) else None, after)
        elif isinstance(before, Task):
            yield f"task {task_name(view, before)} forgotten"
        elif change.kind is not Kind.REVISION:  # their services tell what they change
            found = list(events_of(view, (change,), now))
            yield from (f"{it.subject} {it.name} {it.action}{_because(it.by, it.text)}" for it in found)
            if not found:
                yield f"{change.kind.name.lower()} {_of(change)} {'removed' if after is None else 'changed'}"


def _task(view: StoreView, before: Task | None, task: Task) -> Iterator[str]:
    name, reason = task_name(view, task), task.reason.text if task.reason is not None else ""
    if before is None:
        yield f"task {name} made" + (f": {reason}" if reason else "")
        return
    if task.node_id != before.node_id:
        yield f"task {name} goes to {node_name(view, task.node_id)}: {reason}"
        return
    if task.desired is not before.desired:
        new_reason = f": {reason}" if task.reason != before.reason else ""
        yield f"task {name} shall be {task.desired.name.lower()}{new_reason}"
    if task.status.state is not before.status.state:
        why = task.status.error or (f"exit code {task.status.exit_code}" if task.status.exit_code else "")
        yield f"task {name} is {task.status.state.name.lower()}" + (f": {why}" if why else "")
    elif task.status.error and task.status.error != before.status.error:
        yield f"task {name} waits: {task.status.error}"


def _of(change: Event) -> str:
    object = change.object
    return object.spec.name if isinstance(object, Service) else str(getattr(object, "name", "") or object.id)


def _because(by: str, text: str) -> str:
    details = "; ".join(filter(None, [text, f"by {by}" if by else ""]))
    return f": {details}" if details else ""
