"""Whether waiting may still help a service. Pure, from its task records.

Waiting helps while something in progress may succeed. It does not when all that remains are slots whose tasks keep
ending, and slots that no node takes. The cluster keeps trying in any case; only the waiting client is notified.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field

from swarm.model.objects import NEVER, Task
from swarm.model.states import Origin, TaskState
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.restart import STAYED_UP_S, end_text, ended_at
from swarm.plan.services.slots import Slot

ENDS_MAX = 5
"""Task ends in a row that may be bad luck. With the usual restart delay, the task's dependencies had 20 s to start."""
REFUSALS_MAX = 3
"""Starts in a row that a node refused before anything ran.

A wrong image name, missing credentials or a port in use will still be there the fourth time.
"""
_ENDS = (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
"""The states that count as ends. A task that was stopped, or lost with its node, is not to blame."""


@define
class Prospects:
    """The outlook of the slots that were noted."""

    coming: int = 0
    """Number of slots where something is in progress."""
    ending: list[Task] = field(factory=list)
    """For each slot whose tasks keep ending, the last one that did, or the present task if no other is on record."""
    refused: list[Task] = field(factory=list)
    """Tasks that no node takes."""
    waiting: list[Task] = field(factory=list)
    """Tasks that wait for other services."""

    def note(self, ctx: ServiceContext, slot: Slot) -> None:
        """Add a slot that has live tasks."""
        newest = slot.live[-1]
        if (last := _ends_again_and_again(ctx, slot.tasks)) is not None:
            self.ending.append(last)
        elif is_refused(newest):
            self.refused.append(newest)
        elif newest.wait_text:
            self.waiting.append(newest)
        elif not any(task.status.state is TaskState.RUNNING for task in slot.live):
            self.coming += 1

    def hopeless(self, updating: bool) -> list[Task]:
        """The tasks for which waiting is hopeless, those that keep ending first. Empty while waiting may help.

        An update handles failures itself, so during one only its steps that no node takes are hopeless.
        """
        if self.coming:
            return []
        if updating:
            return [task for task in self.refused if task.origin is Origin.UPDATE] + self.waiting
        return self.ending + self.refused + self.waiting


def hopeless_text(name: str, first: Task, count: int) -> str:
    """Why waiting does not help. `name` and `first` are of the first of `count` hopeless slots."""
    others = f" (and {count - 1} more)" if count > 1 else ""
    if is_refused(first):
        return f"{name}{others} cannot be placed: {first.status.error}"
    if first.wait_text:
        return f"{name}{others} is {first.wait_text}, which makes no progress"
    is_done = first.status.state is TaskState.COMPLETE
    job = ": run a program that ends by itself as a job, with --mode replicated-job" if is_done else ""
    return f"{name}{others} {end_text(first)}, again and again{job}"


def is_refused(task: Task) -> bool:
    """Whether the task waits for a node, and none takes it."""
    return task.status.state <= TaskState.PENDING and bool(task.status.error)


def never_ran(task: Task) -> bool:
    """Whether the task failed before it could even start."""
    status = task.status
    return status.state in (TaskState.FAILED, TaskState.REJECTED) and not status.running_at and status.exit_code is None


def _ends_again_and_again(ctx: ServiceContext, tasks: Sequence[Task]) -> Task | None:
    """The last task that ended in a slot whose tasks keep ending, none having stayed up. None for other slots.

    If the restart policy allows more attempts than the usual limit, the slot gets those first. Only a few old tasks are
    on record; the newest one's count covers the restarts before them.
    """
    last: Task | None = None
    ends = refusals = 0
    for task in reversed(tasks):
        if _stayed_up(ctx, task):
            break
        if task.status.state in _ENDS and ctx.is_clean(task):
            last = last or task
            refusals += refusals == ends and never_ran(task)
            ends += 1
    else:
        ends = max(ends, tasks[-1].restarts)
    attempts_max = ctx.spec.task.restart.max_attempts + 1
    is_often = ends >= max(ENDS_MAX, attempts_max) or refusals >= max(REFUSALS_MAX, attempts_max)
    return (last or tasks[-1]) if is_often else None


def _stayed_up(ctx: ServiceContext, task: Task) -> bool:
    runs = task.status.state is TaskState.RUNNING
    began = task.status.running_at or (ended_at(task) if runs else NEVER)
    lasted_s = (ctx.now if runs else ended_at(task)) - began
    return bool(began) and lasted_s >= max(STAYED_UP_S, ctx.update_config.monitor_s)
