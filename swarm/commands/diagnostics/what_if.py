"""Implements `swarm what-if`: what would become of the tasks. Nothing is changed."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.commands.common import output
from swarm.commands.common.context import Context
from swarm.plan.what_if.results import ForeseenTask, Foresight
from swarm.wire.messages.what_if import Foresee

FORESEEN_S = 120.0
"""For the largest clusters; 10,000 tasks take less than a second."""


def show(context: Context, request: Foresee) -> None:
    """Print what the leader foresees: first what matters most, then each task."""
    found = context.ask(request, timeout_s=FORESEEN_S)
    if context.json:
        output.print_json(found)
        return
    if context.quiet:
        output.print_lines([task.name for task in found.tasks])
        return
    tell(found, request)


def tell(found: Foresight, request: Foresee) -> None:
    """Print it for people."""
    output.print_lines(_summary(found, request))
    if found.tasks:
        output.print_lines([""])
        rows = [(task.name, task.origin or "-", task.to or "-", _when(task), task.text) for task in found.tasks]
        output.print_table(("TASK", "FROM", "TO", "AFTER", "WHY"), rows)
    if found.left_out:
        output.note(f"{output.tasks(found.left_out)} more")


def _summary(found: Foresight, request: Foresee) -> Iterator[str]:
    if request.lost and found.managers_left < found.managers:
        left = f"{found.managers_left} of {found.managers} managers are left"
        if not found.has_quorum:
            yield f"{left}: no majority. What runs goes on; nothing is replaced or changed until one is back."
        elif found.managers_left - 1 > found.managers // 2:
            yield f"{left}: the cluster goes on."
        else:
            yield f"{left}: the cluster goes on, and must not lose another one."
    yield from (f"{text}." for text in found.describe_data_loss())
    for move in found.moves:
        where = f"moves from {move.origin} to {move.to}" if move.to else f"stays behind on {move.origin}"
        yield f"volume {move.volume} {where}."
    for outage in found.outages:
        if outage.seconds is None:
            yield f"{outage.service} has no running task until somebody helps."
        else:
            yield f"{outage.service} has no running task for about {outage.seconds:.0f} s."
    placed = sum(1 for task in found.tasks if task.to) + found.left_out
    waiting = sum(1 for task in found.tasks if not task.to)
    parts = [
        _tasks(placed, "starts" if request.added else "moves", "start" if request.added else "move"),
        _tasks(waiting, "is not replaced", "are not replaced"),
        _tasks(found.finishing, "runs to completion first", "run to completion first"),
        _tasks(found.ending, "ends with the node", "end with the node"),
        _tasks(found.staying, "waits for the machine to come back", "wait for the machine to come back"),
    ]
    if any(parts):
        yield "; ".join(filter(None, parts)) + "."
    elif not (found.moves or found.failovers):
        yield "Nothing would change."


def _tasks(count: int, does: str, do: str) -> str:
    """`1 task moves`, `2 tasks move`; empty for none."""
    return f"{output.tasks(count)} {does if count == 1 else do}" if count else ""


def _when(task: ForeseenTask) -> str:
    if not task.to:
        return "-"
    return f"{task.after_s:.0f} s" if task.after_s >= 0.5 else "at once"
