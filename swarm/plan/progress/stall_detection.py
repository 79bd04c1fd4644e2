"""Detects when a service has stalled, so that further waiting will not help. Pure; uses only the task records.

Waiting helps as long as something in progress may still succeed. A service has stalled when all that remains are
crash-looping slots and slots that no node can run. The cluster keeps retrying either way; only the waiting client is
notified.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import define, field

from swarm.model.health import ProbeStage
from swarm.model.objects import NEVER, Task
from swarm.model.states import TaskOrigin, TaskState
from swarm.plan.scheduler.filters import Filter, find_node_failure
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.restart import STABLE_UPTIME_S, describe_termination, get_end_time
from swarm.plan.services.slots import Slot
from swarm.plan.volumes.first_use import awaits_data_choice

CRASH_LOOP_EXITS = 5
"""The number of consecutive task exits that indicates a crash loop. With the default restart delay, this many exits
take 20 seconds, which gives the task's dependencies time to start.
"""
CRASH_LOOP_START_FAILURES = 3
"""The number of consecutive failures to start a task at all that marks its slot as stalled.

A wrong image name, missing credentials or a port in use will still be a problem on the fourth attempt.
"""
_EXIT_STATES = (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
"""The states that count toward a crash loop. A task that was stopped or lost with its node is not at fault."""


@define
class StallDetector:
    """A classification of a service's slots by whether they can still make progress."""

    coming: int = 0
    """The number of slots that are making progress."""
    ending: list[Task] = field(factory=list)
    """For each crash-looping slot, the last task that exited, or the current task if no other is on record."""
    refused: list[Task] = field(factory=list)
    """The tasks that no node can run, that no request can reach, or whose data another server is using."""
    waiting: list[Task] = field(factory=list)
    """The tasks that are waiting for other services."""

    def add_slot(self, ctx: ServiceContext, slot: Slot) -> None:
        """Classify a slot that has live tasks."""
        newest = slot.live[-1]
        if (last := _find_crash_loop_task(ctx, slot.tasks)) is not None:
            self.ending.append(last)
        elif (
            newest.is_unreachable
            or (is_unschedulable(newest) and not ctx.scan_once(_awaits_stalled_runtime))
            or _waits_for_lasting_writer(ctx, newest)
            or awaits_data_choice(ctx.view, newest)
        ):
            self.refused.append(newest)
        elif newest.wait_text:
            self.waiting.append(newest)
        elif not any(task.is_ready for task in slot.live):
            self.coming += 1

    def list_stalled_tasks(self, updating: bool) -> list[Task]:
        """Return the stalled tasks, with crash-looping tasks first. Return an empty list while waiting may still help.

        A rolling update handles task failures itself. If `updating` is true, only two kinds of tasks therefore count as
        stalled: tasks created by the update that no node can run, and tasks that are waiting for other services.
        """
        if self.coming:
            return []
        if updating:
            return [task for task in self.refused if task.origin is TaskOrigin.UPDATE] + self.waiting
        return self.ending + self.refused + self.waiting


def describe_stall(slot_name: str, first_task: Task, count: int) -> str:
    """Explain why waiting will not help. `slot_name` and `first_task` describe the first of `count` stalled slots."""
    others = f" (and {count - 1} more)" if count > 1 else ""
    if is_unschedulable(first_task):
        return f"{slot_name}{others} cannot be placed: {first_task.status.error}"
    if first_task.is_unreachable:
        return f"{slot_name}{others} {describe_termination(first_task)}"
    if is_held_at_gate(first_task) or (first_task.status.state < TaskState.READY and first_task.status.error):
        return f"{slot_name}{others} cannot start: {first_task.status.error}"
    if first_task.wait_text:
        return f"{slot_name}{others} is {first_task.wait_text}; the dependency is not making progress"
    if _has_timed_out(first_task):
        return f"{slot_name}{others} {describe_termination(first_task)}"
    return f"{slot_name}{others} {describe_termination(first_task)} repeatedly"


def is_unschedulable(task: Task) -> bool:
    """Return True if the task is pending and no node can run it."""
    return task.status.state <= TaskState.PENDING and bool(task.status.error)


def _awaits_stalled_runtime(ctx: ServiceContext) -> bool:
    """Return True if a node that suits the service takes no tasks only because its runtime has stalled."""
    nodes = (node for node in ctx.view.nodes() if node.description.stalled)
    return any(find_node_failure(ctx.need, node) is Filter.STALLED for node in nodes)


def is_held_at_gate(task: Task) -> bool:
    """Return True if the task's node does not start it because of another writer on its data."""
    return task.status.state < TaskState.RUNNING and task.status.writer_conflict is not None


def _waits_for_lasting_writer(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task waits for a server that nothing is going to stop. Jobs and one-off tasks end by themselves."""
    conflict = task.status.writer_conflict
    other = ctx.view.task(conflict.task_id) if conflict is not None and is_held_at_gate(task) else None
    if other is None or other.desired is not TaskState.RUNNING or other.one_off is not None:
        return False
    return (other.service_id, other.slot) != (task.service_id, task.slot)


def has_failed_to_start(task: Task) -> bool:
    """Return True if the task failed before its program ever ran."""
    status = task.status
    return status.state in (TaskState.FAILED, TaskState.REJECTED) and not status.running_at and status.exit_code is None


def _find_crash_loop_task(ctx: ServiceContext, tasks: Sequence[Task]) -> Task | None:
    """Return the slot's most recently exited task if the slot is crash-looping, and None otherwise.

    A slot is crash-looping if its tasks have exited repeatedly and none has stayed up in between. If the restart policy
    allows more attempts than the default threshold, the policy's limit is used instead. Only a few old tasks are
    stored, so earlier restarts are taken from the newest task's restart count.
    """
    last: Task | None = None
    ends = refusals = 0
    for task in reversed(tasks):
        if _has_stayed_up(ctx, task):
            break
        if task.status.state in _EXIT_STATES and ctx.is_clean(task):
            last = last or task
            # Count only the most recent unbroken run of start failures.
            refusals += refusals == ends and has_failed_to_start(task)
            ends += 1
    else:
        ends = max(ends, tasks[-1].restarts)
    attempts_max = ctx.spec.task.restart.max_attempts + 1
    is_often = ends >= max(CRASH_LOOP_EXITS, attempts_max) or refusals >= max(CRASH_LOOP_START_FAILURES, attempts_max)
    # One such failure has taken a whole start period, and the next attempt gets at least twice as long.
    is_slow = last is not None and _has_timed_out(last) and not tasks[-1].status.was_ready
    return (last or tasks[-1]) if is_often or is_slow else None


def _has_timed_out(task: Task) -> bool:
    """Return True if the task has failed its health check throughout the default start period."""
    return task.status.failed_probe is not None and task.status.failed_probe.stage is ProbeStage.TIMED_OUT


def _has_stayed_up(ctx: ServiceContext, task: Task) -> bool:
    runs = task.status.state is TaskState.RUNNING
    started_at = task.status.running_at or (get_end_time(task) if runs else NEVER)
    lasted_s = (ctx.now if runs else get_end_time(task)) - started_at
    return bool(started_at) and lasted_s >= max(STABLE_UPTIME_S, ctx.update_config.monitor_s)
