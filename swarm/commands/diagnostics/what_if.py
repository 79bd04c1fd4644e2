"""Implements `swarm what-if`, which predicts what would happen to tasks without changing anything."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.commands.common import output
from swarm.commands.common.context import Context
from swarm.model.reports.recovery_sources import RecoveryKind, describe_recovery_source
from swarm.model.text.quantities import pluralize
from swarm.plan.formatting import format_list
from swarm.plan.what_if.results import PredictedTask, WhatIfResult
from swarm.ports.clock import wall_seconds
from swarm.wire.messages.what_if import RunWhatIf

PREDICTION_TIMEOUT_S = 120.0
"""Seconds to wait for a what-if prediction. The timeout is long enough for the largest clusters: a prediction for
10,000 tasks takes less than a second.
"""
_LOSS_TEXTS = {
    RecoveryKind.MEMBERS: "loses nothing:",
    RecoveryKind.COPY: "loses the writes since its",
    RecoveryKind.BACKUP: "loses the writes since its",
    RecoveryKind.OTHER_DATA: "loses what only that node has:",
    RecoveryKind.NONE: "loses ALL its data: it has",
}


def show_prediction(context: Context, request: RunWhatIf) -> None:
    """Print the leader's prediction: a summary first, then each task."""
    prediction = context.ask(request, timeout_s=PREDICTION_TIMEOUT_S)
    if context.json:
        output.print_json(prediction)
        return
    if context.quiet:
        output.print_names([task.name for task in prediction.tasks])
        return
    if not request.lost:
        print_prediction(prediction, request)
        return
    names = list(dict.fromkeys(request.lost))
    effects = [*_format_summary(prediction, request), *_format_lost_volumes(prediction, wall_seconds())]
    output.print_lines([f"If {format_list(names)} {'is' if len(names) == 1 else 'are'} lost:"])
    output.print_lines(f"  {line}" for line in effects)
    output.print_lines(_format_recovery_steps(prediction))
    _print_tasks(prediction)


def print_prediction(prediction: WhatIfResult, request: RunWhatIf) -> None:
    """Print a prediction in human-readable form."""
    output.print_lines(_format_summary(prediction, request))
    _print_tasks(prediction)


def _format_lost_volumes(prediction: WhatIfResult, now: float) -> Iterator[str]:
    has_several_origins = len({it.origin for it in prediction.lost_volumes}) > 1
    for loss in prediction.lost_volumes:
        source, origin = loss.source, f" on {loss.origin}" if has_several_origins else ""
        line = f"volume {source.volume}{origin} {_LOSS_TEXTS[source.kind]} {describe_recovery_source(source, now)}"
        yield f"{line}; but {source.obstacle}." if source.obstacle else f"{line}."


def _format_recovery_steps(prediction: WhatIfResult) -> Iterator[str]:
    # With --restore, the command also waits for a failover.
    origins = dict.fromkeys(it.origin for it in prediction.lost_volumes if it.source.is_recoverable)
    if origins:
        quorum = "" if prediction.has_quorum else "restore the quorum, "
        yield f"To recover, you would {quorum}power off what is lost, and run:"
        yield from (f"  swarm node fence {origin} --restore" for origin in origins)


def _print_tasks(prediction: WhatIfResult) -> None:
    if prediction.tasks:
        output.print_lines([""])
        rows = [
            (task.name, task.origin or "-", task.to or "-", _format_delay(task), task.text) for task in prediction.tasks
        ]
        output.print_table(("TASK", "FROM", "TO", "AFTER", "WHY"), rows)
    if prediction.left_out:
        output.note(f"{output.format_task_count(prediction.left_out)} more")


def _format_summary(prediction: WhatIfResult, request: RunWhatIf) -> Iterator[str]:
    if request.lost and prediction.managers_left < prediction.managers:
        managers_left = f"{prediction.managers_left} of {prediction.managers} managers are left"
        if not prediction.has_quorum:
            yield (
                f"{managers_left}: no quorum. Running tasks continue, but nothing is replaced or changed "
                "until quorum is restored."
            )
        elif prediction.managers_left - 1 > prediction.managers // 2:
            yield f"{managers_left}: the cluster keeps working."
        else:
            yield f"{managers_left}: the cluster keeps working, but must not lose another manager."
    if prediction.lost_proxies and prediction.proxies_left:
        yield (
            f"Routes are still served by {pluralize(prediction.proxies_left, 'node')}, but DNS or a load "
            f"balancer must stop sending clients to {format_list(prediction.lost_proxies)}."
        )
    elif prediction.lost_proxies:
        yield "No ingress node is left, so all routes are unavailable."
    yield from (f"{text}." for text in prediction.describe_data_loss())
    for move in prediction.moves:
        where = f"moves from {move.origin} to {move.to}" if move.to else f"stays behind on {move.origin}"
        yield f"volume {move.volume} {where}."
    for outage in prediction.outages:
        if outage.lacks_majority:
            yield f"{outage.service} is down until a majority of its members is ready again."
        elif outage.seconds is None:
            yield f"{outage.service} has no running task until an operator intervenes."
        else:
            yield f"{outage.service} has no running task for about {outage.seconds:.0f} s."
    placed = sum(1 for task in prediction.tasks if task.to) + prediction.left_out
    waiting = sum(1 for task in prediction.tasks if not task.to)
    parts = [
        _format_task_clause(placed, "starts" if request.added else "moves", "start" if request.added else "move"),
        _format_task_clause(waiting, "is not replaced", "are not replaced"),
        _format_task_clause(prediction.finishing, "runs to completion first", "run to completion first"),
        _format_task_clause(prediction.ending, "ends with the node", "end with the node"),
        _format_task_clause(
            prediction.staying, "waits for the machine to come back", "wait for the machine to come back"
        ),
    ]
    if any(parts):
        yield "; ".join(filter(None, parts)) + "."
    elif not (prediction.moves or prediction.failovers or prediction.lost_volumes or prediction.lost_proxies):
        yield "Nothing would change."


def _format_task_clause(count: int, singular: str, plural: str) -> str:
    """Format a clause such as `1 task moves` or `2 tasks move`. Return "" if the count is zero."""
    return f"{output.format_task_count(count)} {singular if count == 1 else plural}" if count else ""


def _format_delay(task: PredictedTask) -> str:
    if not task.to:
        return "-"
    return f"{task.after_s:.0f} s" if task.after_s >= 0.5 else "at once"
