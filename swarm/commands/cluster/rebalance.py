"""`swarm rebalance`: moves tasks to where the scheduler would place them now, one after the other."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, stop
from swarm.commands.common.output import counted
from swarm.commands.common.progress import Wait, wait_for_service
from swarm.model.states import TaskState
from swarm.plan.rebalance import Move
from swarm.plan.services.moves import is_sent_away
from swarm.ports.clock import monotonic_seconds, pause
from swarm.wire.messages.control import GetService, GetTask, ListTasks
from swarm.wire.messages.rebalance import BeginMove, CallOffMove, PlanMoves

POLL_S = 0.5
MOVE_S_MAX = 600.0
"""Seconds for one task. Pulling a large image takes minutes."""
NOTHING = "every task is where the scheduler would place it"
_FAILED = (TaskState.FAILED, TaskState.REJECTED)


def rebalance(context: Context, service: str, plan: bool, wait: Wait) -> None:
    """Move the tasks, or only show where to. Ends at the first one that does not run at its new place."""
    if plan:
        moves = context.ask(PlanMoves(service))
        rows = [(move.task_name, move.source, move.target, move.why) for move in moves]
        context.show(moves, [move.task_id for move in moves], lambda: _print_plan(rows))
        return
    done: list[Move] = []
    while (move := context.ask(BeginMove(service))) is not None:
        output.note(f"{move.task_name} moves from {move.source} to {move.target}: {move.why}")
        _follow(context, move, wait)
        done.append(move)
    text = f"{counted(len(done), 'task')} moved" if done else NOTHING
    context.show(done, [move.task_id for move in done], lambda: output.print_lines([text]))


def _print_plan(rows: Sequence[tuple[str, ...]]) -> None:
    if rows:
        output.print_table(("TASK", "FROM", "TO", "WHY"), rows)
    else:
        output.print_lines([NOTHING])


def _follow(context: Context, move: Move, wait: Wait) -> None:
    """Wait until the replacement runs and the service is stable. If it fails, the task stays, and the command ends."""
    until = monotonic_seconds() + (wait.timeout_s or MOVE_S_MAX)
    while True:
        view = context.ask(GetTask(move.task_id))
        if not view.task.is_live:
            wait_for_service(context, context.ask(GetService(move.service_id)).service, wait)
            return
        if not is_sent_away(view.task):
            why = view.task.reason.text if view.task.reason is not None else "it has no better place now"
            stop(f"{move.task_name} stays on {move.source}: {why}", ExitCode.FAILED)
        others = context.ask(ListTasks(service=move.service_id))
        newer = [
            one.task for one in others if one.task.slot == view.task.slot and one.task.created_at > view.task.created_at
        ]
        failed = next((one for one in newer if one.status.state in _FAILED), None)
        is_late = monotonic_seconds() > until
        if failed is not None or is_late:
            why = f"its replacement failed: {failed.status.error}" if failed else "its replacement did not run in time"
            context.ask(CallOffMove(move.task_id, why))
            stop(
                f"{move.task_name} stays on {move.source}: {why}",
                ExitCode.NOT_CONVERGED if is_late else ExitCode.FAILED,
            )
        pause(POLL_S)
