"""Waits for a node to be drained."""

from __future__ import annotations

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, stream, try_wait_for
from swarm.model.objects import Node
from swarm.model.reports.progress import DrainProgress
from swarm.model.text.quantities import pluralize
from swarm.wire.messages.control import WatchDrain


def wait_for_drain(context: Context, node: Node, wait: WaitOptions) -> None:
    """Wait until the node's tasks and volumes have left and the replacements run, then warn about any data that remains on it."""
    name = node.description.hostname or node.id

    def describe(progress: DrainProgress) -> Status:
        status = "drained" if progress.converged else _describe_remaining(progress, "still here")
        text = ", ".join([f"{name}: {status}", *progress.blocked[:2]])
        return Done(text) if progress.converged else Pending(text)

    goal = Goal(f"the drain of {name}", f"run `swarm node inspect {name}` to see what still runs on the node")
    result = try_wait_for(stream(context, WatchDrain(node.id)), describe, wait, goal)
    if result.has_timed_out and (last := result.state) is not None:  # List all causes, not just the first two.
        result = evolve(result, text=", ".join([_describe_remaining(last, "still on the node"), *last.blocked]))
    hint = f"the drain continues; `swarm node activate {name}` ends it, and --stop-pinned stops tasks that cannot move"
    output.warn(result.get_or_exit(f"{name} not drained", hint).left_behind)


def _describe_remaining(progress: DrainProgress, where: str) -> str:
    if progress.remaining:
        return f"{output.format_task_count(progress.remaining)} {where}"
    if progress.migrating:
        return f"{pluralize(progress.migrating, 'volume')} {where}"
    return "waiting for the replacements"
