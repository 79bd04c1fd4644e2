"""Shows tasks as tables, for `svc ps`, `task ls` and `node inspect`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from swarm.commands import listing, output
from swarm.commands.context import Context
from swarm.commands.listing import Listing
from swarm.commands.services.usage_columns import usage_texts
from swarm.model.ids import Instant
from swarm.model.image import image_name
from swarm.model.states import TaskState
from swarm.plan.services.restart import due_text
from swarm.wire.messages.control import TaskView


def print_tasks(context: Context, views: Iterable[TaskView], now: float) -> None:
    """Show tasks as `ps` does. Older tasks of a slot follow the newest one, with a mark."""
    views = tuple(views)
    usage = ("CPU", "MEMORY") if any(view.usage for view in views) else ()
    header = ("ID", "NAME", "RUNS", "NODE", "DESIRED STATE", "CURRENT STATE", "ERROR", "PORTS", *usage)
    rows = partial(_rows, now=now, context=context)
    listing.show(context, views, Listing(header, rows, lambda view: view.task.id, KEYS))


KEYS: dict[str, Callable[[TaskView], list[str]]] = {
    "id": lambda view: [view.task.id],
    "name": lambda view: [view.name],
    "node": lambda view: [view.node_name, view.task.node_id],
    "service": lambda view: [view.service_name, view.task.service_id],
    "desired-state": lambda view: [view.task.desired.name],
    "state": lambda view: [view.task.status.state.name],
}


def _rows(views: Sequence[TaskView], now: float, context: Context) -> Iterator[tuple[str, ...]]:
    previous, is_measured = "", any(view.usage for view in views)
    for view in views:
        task = view.task
        is_older = view.name == previous and not context.is_template
        previous = view.name
        yield (
            task.id if context.whole else task.id[: output.SHORT_ID],
            f" \\_ {view.name}" if is_older else view.name,
            image_name(view.image),
            _node_text(view, context),
            task.desired.name.capitalize(),
            state_text(view, now),
            task.status.error or _waiting_text(view, now),
            ", ".join(f"{port.published}:{port.target}/{port.protocol}" for port in task.status.ports),
            *(usage_texts(view.usage) if is_measured else ()),
        )


def _node_text(view: TaskView, context: Context) -> str:
    """The node's name; a piece of its id if it is gone."""
    is_gone = view.node_name == view.task.node_id and not context.whole
    return (view.node_name[: output.SHORT_ID] if is_gone else view.node_name) or "-"


def state_text(view: TaskView, now: float) -> str:
    """The state and its age, as in `Running 8 seconds ago`, with the exit code if there is one."""
    status = view.task.status
    began = status.running_at if status.state is TaskState.RUNNING else 0.0  # later reports are not its start
    since = output.age(now, began or status.applied_at or status.at)
    code = f" ({status.exit_code})" if status.exit_code not in (None, 0) else ""
    return f"{status.state.name.capitalize()}{code} {since} ago" if since else f"{status.state.name.capitalize()}{code}"


def _waiting_text(view: TaskView, now: float) -> str:
    task = view.task
    if view.set_aside and task.is_live:
        return f"service is set aside: swarm svc why {view.service_name}"
    if due := due_text(task, Instant(now)) or task.wait_text:
        return due
    waits = task.status.state <= TaskState.PENDING and task.is_live
    return task.reason.text if waits and task.reason is not None else ""
