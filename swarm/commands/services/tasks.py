"""Implements the `swarm task` commands, and the task table that `svc ps`, `node ps` and `stack ps` also use."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from attrs import evolve

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context
from swarm.commands.common.listing import Listing
from swarm.model.ids import Instant
from swarm.model.image import format_image_name
from swarm.model.objects import TaskStatus
from swarm.model.states import TaskState
from swarm.model.text.quantities import format_cpu as format_cpu
from swarm.model.text.quantities import format_size
from swarm.model.usage import TaskUsage
from swarm.plan.services.restart import describe_restart_delay
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import GetTask, ListTasks, TaskView
from swarm.wire.messages.one_off import RemoveOneOffTask
from swarm.wire.messages.usage import GetUsage

USAGE_TIMEOUT_S = 5.0

NODE_DOWN_TEXT = "its node is down"


def list_tasks(context: Context, service: str, node: str, all: bool, now: float) -> None:
    """List the tasks of a service, of a node, or of the whole cluster. Only live tasks are listed unless `all` is set."""
    views = context.ask(ListTasks(service=service, node=node, all=all))
    print_tasks(context, views, now)


def inspect(context: Context, names: Sequence[str], now: float) -> None:
    views = [context.ask(GetTask(name)) for name in names]
    context.show(
        views,
        (view.task.id for view in views),
        lambda: output.print_sections(_build_task_fields(view, now) for view in views),
    )


def remove_one_off_tasks(context: Context, names: Sequence[str]) -> None:
    """Stop and remove one-off tasks, and print their IDs. Nothing is removed if one of the names is unknown."""
    ids = dict.fromkeys(context.ask(GetTask(name)).task.id for name in names)
    for id in ids:
        output.print_lines([context.ask(RemoveOneOffTask(id))])


def _build_task_fields(view: TaskView, now: float) -> Iterable[tuple[str, str]]:
    task, status = view.task, view.task.status
    yield "ID", task.id
    yield "Name", view.name
    yield "Service", f"{view.service_name} ({task.service_id}), revision {task.revision}"
    yield "Runs", view.image
    if task.one_off is not None:
        yield "One-off command", task.one_off.text or "the service's command"
        yield "Detached", "yes" * task.one_off.is_detached
    yield "Node", f"{view.node_name} ({task.node_id})" if task.node_id else "not placed"
    yield "Desired state", task.desired.name.lower()
    yield "Current state", format_state(view, now)
    yield "Message", status.message
    yield "Error", NODE_DOWN_TEXT if view.is_node_down else status.error
    yield "Not ready", status.describe_unreadiness() if task.is_up else ""
    yield "Exit code", "" if status.exit_code is None else str(status.exit_code)
    yield "Process", str(status.pid) if status.pid else ""
    yield "Handle", status.handle
    yield "Ports", format_published_ports(status)
    yield "Addresses", ", ".join(f"{' and '.join(entry.addresses)} on {entry.network}" for entry in status.addresses)
    yield "Resources", ", ".join(f"{claim.kind}={','.join(claim.items) or claim.amount}" for claim in task.generic)
    if task.reason is not None:
        yield "Why", task.reason.text
        yield "Replaces", task.reason.previous_task


# --- the table --------------------------------------------------------------------------------------------------------
def print_tasks(context: Context, views: Iterable[TaskView], now: float) -> None:
    """Print a task table for the `ps` commands. A slot's older tasks are indented below its newest task."""
    views = tuple(views)
    usage = ("CPU", "MEMORY") if any(view.usage for view in views) else ()
    header = ("ID", "NAME", "RUNS", "NODE", "DESIRED STATE", "CURRENT STATE", "ERROR", "PORTS", *usage)
    rows = partial(_build_task_rows, now=now, context=context)
    listing.show_list(context, views, Listing(header, rows, lambda view: view.task.id, FILTER_KEYS))


FILTER_KEYS: dict[str, Callable[[TaskView], list[str]]] = {
    "id": lambda view: [view.task.id],
    "name": lambda view: [view.name],
    "node": lambda view: [view.node_name, view.task.node_id],
    "service": lambda view: [view.service_name, view.task.service_id],
    "desired-state": lambda view: [view.task.desired.name],
    "state": lambda view: [view.task.status.state.name],
}


def _build_task_rows(views: Sequence[TaskView], now: float, context: Context) -> Iterator[tuple[str, ...]]:
    previous, is_measured = "", any(view.usage for view in views)
    for view in views:
        task = view.task
        is_older = view.name == previous and task.one_off is None and not context.is_template
        previous = view.name
        yield (
            task.id if context.whole else task.id[: output.SHORT_ID_LENGTH],
            f" \\_ {view.name}" if is_older else view.name,
            _describe_program(view),
            _format_node(view, context),
            task.desired.name.capitalize(),
            format_state(view, now),
            NODE_DOWN_TEXT if view.is_node_down else task.status.error or _describe_wait_reason(view, now),
            format_published_ports(task.status),
            *(format_usage(view.usage) if is_measured else ()),
        )


def _describe_program(view: TaskView) -> str:
    """Return the task's image or command line. Detached tasks share a name, so their commands tell them apart."""
    one_off = view.task.one_off
    return (
        one_off.text if one_off is not None and one_off.is_detached and one_off.text else format_image_name(view.image)
    )


def _format_node(view: TaskView, context: Context) -> str:
    """Return the node's name, or its short ID if the node no longer exists."""
    is_gone = view.node_name == view.task.node_id and not context.whole
    return (view.node_name[: output.SHORT_ID_LENGTH] if is_gone else view.node_name) or "-"


def format_state(view: TaskView, now: float) -> str:
    """Format a task's state and its age, as in `Running 8 seconds ago`, with the exit code if it is non-zero."""
    status = view.task.status
    # Later status reports do not change the start time.
    started_at = status.running_at if status.state is TaskState.RUNNING else 0.0
    since = output.format_age(now, started_at or status.applied_at or status.at)
    code = f" ({status.exit_code})" if status.exit_code not in (None, 0) else ""
    return f"{status.state.name.capitalize()}{code} {since} ago" if since else f"{status.state.name.capitalize()}{code}"


def format_published_ports(status: TaskStatus) -> str:
    """Format a task's published ports, as in `8080:80/tcp, 53:53/udp`."""
    return ", ".join(f"{port.published}:{port.target}/{port.protocol}" for port in status.ports)


def _describe_wait_reason(view: TaskView, now: float) -> str:
    task = view.task
    if view.set_aside and task.is_live:
        return f"service is quarantined: see `swarm svc why {view.service_name}`"
    if due := describe_restart_delay(task, Instant(now)) or task.wait_text:
        return due
    if task.is_up:
        return task.status.describe_unreadiness()
    waits = task.status.state <= TaskState.PENDING and task.is_live
    return task.reason.text if waits and task.reason is not None else ""


# --- resource usage ------------------------------------------------------------------------------------------------
def attach_usage(context: Context, views: Iterable[TaskView]) -> list[TaskView]:
    """Return the task views with their resource usage attached, if the leader has measured it. When the output format
    is JSON, do not wait for the first usage samples.
    """
    views = list(views)
    services = dict.fromkeys(view.task.service_id for view in views if view.task.is_live)
    if context.quiet or not services:
        return views
    usage_by_task: dict[str, TaskUsage] = {}
    with suppress(SwarmError):  # An older leader does not measure usage.
        usages = context.ask_or_raise(GetUsage(tuple(services), waits=not context.json), USAGE_TIMEOUT_S)
        usage_by_task = {usage.task_id: usage for usage in usages}
    return [evolve(view, usage=usage_by_task.get(view.task.id)) for view in views]


def format_usage(usage: TaskUsage | None) -> tuple[str, str]:
    """Format CPU usage (`12 %` of one core, as in `docker stats`) and memory usage (`34 MiB`)."""
    return ("", "") if usage is None else (format_cpu(usage.cpus), format_size(usage.memory_bytes))
