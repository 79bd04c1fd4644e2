"""Implements `swarm rebalance`, which moves tasks one at a time to where the scheduler would place them now."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.progress import (
    Ask,
    Done,
    Failed,
    Goal,
    Pending,
    Status,
    WaitOptions,
    ask_or_none,
    poll,
    try_wait_for,
)
from swarm.commands.services.waiting import wait_for_service
from swarm.model.objects import Service, Task
from swarm.model.states import TaskState
from swarm.model.text.quantities import pluralize
from swarm.plan.rebalance import TaskMove
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.wire.messages.control import GetService, GetTask, ListTasks
from swarm.wire.messages.rebalance import CancelTaskMove, PlanRebalance, StartTaskMove

MOVE_TIMEOUT_S = 600.0
"""Seconds allowed for moving one task. Pulling a large image takes minutes."""
BALANCED_MESSAGE = "every task is where the scheduler would place it"
_FAILED_STATES = (TaskState.FAILED, TaskState.REJECTED)


@frozen
class _MoveState:
    service: Service
    old_task: Task | None
    """None once the task has been replaced."""
    replacements: tuple[Task, ...] = ()

    @property
    def failed_replacement(self) -> Task | None:
        return next((task for task in self.replacements if task.status.state in _FAILED_STATES), None)


def rebalance(context: Context, service: str, plan_only: bool, wait: WaitOptions) -> None:
    """Rebalance tasks by moving them to better nodes. If `plan_only` is set, only print the planned moves. Stop at the
    first task that fails to run on its new node.
    """
    if plan_only:
        moves = context.ask(PlanRebalance(service))
        rows = [(move.task_name, move.source, move.target, move.why) for move in moves]
        context.show(moves, [move.task_id for move in moves], lambda: _print_plan(rows))
        return
    if wait.detach:
        output.note(
            "note: --detach has no effect, because this command starts each move after the previous one; "
            "`swarm cluster update --rebalance auto` moves tasks in the background"
        )
    done: list[TaskMove] = []
    # This request is never retried: if only its reply was lost, a second one would move two tasks at once.
    while (move := context.ask(StartTaskMove(service))) is not None:
        output.note(f"{move.task_name} moves from {move.source} to {move.target}: {move.why}")
        _wait_for_move(context, move, wait)
        done.append(move)
    text = f"{pluralize(len(done), 'task')} moved" if done else BALANCED_MESSAGE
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
    stays = f"{move.task_name} stays on {move.source}"

    def describe(state: _MoveState) -> Status:
        if (old := state.old_task) is not None and not is_marked_for_rebalance(old):
            return Failed(f"{stays}: {old.reason.text if old.reason else 'no better node is available now'}")
        if old is None or state.failed_replacement:
            return Done()
        step = state.replacements[-1].status.state.name.lower() if state.replacements else "not created yet"
        return Pending(f"{move.task_name}: waiting for its replacement, which is {step}")

    goal = Goal(f"the move of {move.task_name}", "run `swarm rebalance --plan` to see the remaining moves")
    source = poll(context, lambda ask: _fetch_move_state(ask, move))
    result = try_wait_for(source, describe, wait.apply_default_timeout(MOVE_TIMEOUT_S), goal)
    if result.has_timed_out:
        reason, code = "the replacement task did not start in time", ExitCode.NOT_CONVERGED
    elif failed := (state := result.get_or_exit()).failed_replacement:
        reason, code = f"the replacement task failed: {failed.status.error}", ExitCode.FAILED
    else:
        wait_for_service(context, state.service, wait)
        return
    context.ask(CancelTaskMove(move.task_id, reason))
    exit_with_error(f"{stays}: {reason}", code)


def _fetch_move_state(ask: Ask, move: TaskMove) -> _MoveState:
    service = ask(GetService(move.service_id)).service
    found = ask_or_none(ask, GetTask(move.task_id))  # A short task history may no longer have it.
    if found is None or not (old := found.task).is_live:
        return _MoveState(service, None)
    tasks = [view.task for view in ask(ListTasks(service=move.service_id)) if view.task.one_off is None]
    return _MoveState(
        service, old, tuple([it for it in tasks if it.slot == old.slot and it.created_at > old.created_at])
    )
