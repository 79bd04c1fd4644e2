"""What tasks use, beside their other columns."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from attrs import evolve

from swarm.commands import output
from swarm.commands.context import Context
from swarm.model.usage import TaskUsage
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import TaskView
from swarm.wire.messages.usage import GetUsage

ASK_S = 5.0


def with_usage(context: Context, views: Iterable[TaskView]) -> list[TaskView]:
    """The tasks with what they use, as far as the leader knows it. Scripts do not wait for first figures."""
    views = list(views)
    services = dict.fromkeys(view.task.service_id for view in views if view.task.is_live)
    if context.quiet or not services:
        return views
    known: dict[str, TaskUsage] = {}
    with suppress(SwarmError):  # of an older leader, which measures nothing
        found = context.ask_quietly(GetUsage(tuple(services), waits=not context.json), ASK_S)
        known = {usage.task_id: usage for usage in found}
    return [evolve(view, usage=known.get(view.task.id)) for view in views]


def usage_texts(usage: TaskUsage | None) -> tuple[str, str]:
    """`12 %` of one core, as `docker stats` counts, and `34 MiB`."""
    return ("", "") if usage is None else (cpu_text(usage.cpus), output.size(usage.memory_bytes))


def cpu_text(cpus: float) -> str:
    """Cores as a percentage of one."""
    return f"{100 * cpus:.0f} %"
