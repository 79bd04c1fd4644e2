"""Implements `swarm rebalance`, which moves tasks one at a time to where the scheduler would place them now."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.output import format_count
from swarm.commands.common.progress import WaitOptions, wait_for_service
from swarm.model.states import TaskState
from swarm.plan.rebalance import TaskMove
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.wire.messages.control import GetService, GetTask, ListTasks
from swarm.wire.messages.rebalance import CancelTaskMove, PlanRebalance, StartTaskMove

POLL_INTERVAL_S = 0.5
MOVE_TIMEOUT_S = 600.0
"""Seconds allowed for moving one task. Pulling a large image takes minutes."""
BALANCED_MESSAGE = "every task is where the scheduler would place it"
_FAILED_STATES = (TaskState.FAILED, TaskState.REJECTED)


def rebalance(context: Context, service: str, plan_only: bool, wait: WaitOptions) -> None:
    """Rebalance tasks by moving them to better nodes. If `plan_only` is set, only print the planned moves. Stop at the
    first task that fails to run on its new node.
    """
    if plan_only:
        moves = context.ask(PlanRebalance(service))
        rows = [(move.task_name, move.source, move.target, move.why) for move in moves]
        context.show(moves, [move.task_id for move in moves], lambda: _print_plan(rows))
        return
    done: list[TaskMove] = []
    while (move := context.ask(StartTaskMove(service))) is not None:
        output.note(f"{move.task_name} moves from {move.source} to {move.target}: {move.why}")
        _wait_for_move(context, move, wait)
        done.append(move)
    text = f"{format_count(len(done), 'task')} moved" if done else BALANCED_MESSAGE
    context.show(done, [move.task_id for move in done], lambda: output.print_lines([text]))


def _print_plan(rows: Sequence[tuple[str, ...]]) -> None:
    if rows:
        output.print_table(("TASK", "FROM", "TO", "WHY"), rows)
    else:
        output.print_lines([BALANCED_MESSAGE])


def _wait_for_move(context: Context, move: TaskMove, wait: WaitOptions) -> None:
    """Wait until a moved task's replacement is running and the service is stable. If the replacement fails, keep the
    old task and exit with an error.
    """
    until = monotonic_seconds() + (wait.timeout_s or MOVE_TIMEOUT_S)
    while True:
        view = context.ask(GetTask(move.task_id))
        if not view.task.is_live:
            wait_for_service(context, context.ask(GetService(move.service_id)).service, wait)
            return
        if not is_marked_for_rebalance(view.task):
            reason = view.task.reason.text if view.task.reason is not None else "no better node is available now"
            exit_with_error(f"{move.task_name} stays on {move.source}: {reason}", ExitCode.FAILED)
        others = [view for view in context.ask(ListTasks(service=move.service_id)) if view.task.one_off is None]
        newer = [
            other.task
            for other in others
            if other.task.slot == view.task.slot and other.task.created_at > view.task.created_at
        ]
        failed = next((task for task in newer if task.status.state in _FAILED_STATES), None)
        is_late = monotonic_seconds() > until
        if failed is not None or is_late:
            reason = (
                f"the replacement task failed: {failed.status.error}"
                if failed
                else "the replacement task did not start in time"
            )
            context.ask(CancelTaskMove(move.task_id, reason))
            exit_with_error(
                f"{move.task_name} stays on {move.source}: {reason}",
                ExitCode.NOT_CONVERGED if is_late else ExitCode.FAILED,
            )
        sleep_blocking(POLL_INTERVAL_S)
