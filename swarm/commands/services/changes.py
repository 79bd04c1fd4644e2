"""Confirms and reports a change to a service, for the `swarm svc` commands that make one."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from swarm.commands.common import output
from swarm.commands.common.confirmation import confirm, is_interactive, is_strict
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.ingress.waiting import wait_for_routes
from swarm.commands.services.waiting import wait_for_service
from swarm.model.rules.spec_changes import describe_route_changes
from swarm.model.specs import Replicated, ReplicatedJob, Route, ServiceSpec
from swarm.model.states import Availability, NodeState
from swarm.wire.messages.control import ListNodes, ServiceWriteResult

PLAN_KEEP_VERB = "keep"
"""The verb shown in a plan for a task that is left unchanged."""
UNCONFIRMED_TASKS_PER_NODE_MAX = 1_000
"""The maximum number of new tasks per node that a command starts without asking for confirmation. A higher number is
rarely intended and can exhaust a host's memory.
"""


def confirm_large_scale_up(context: Context, old_spec: ServiceSpec | None, new_spec: ServiceSpec) -> None:
    """Ask for confirmation before starting a very large number of tasks, and exit if the user declines. Scripts are
    never prompted, and fail only with `--strict`.
    """
    new = _count_concurrent_tasks(new_spec) - (_count_concurrent_tasks(old_spec) if old_spec is not None else 0)
    is_watched = is_interactive() and sys.stdout.isatty()
    if new <= UNCONFIRMED_TASKS_PER_NODE_MAX or not (is_watched or is_strict()):
        return
    nodes = sum(
        view.node.status.state is NodeState.READY and view.node.spec.availability is Availability.ACTIVE
        for view in context.ask(ListNodes())
    )
    where = "1 node" if nodes == 1 else f"{nodes:,} nodes"
    if new > UNCONFIRMED_TASKS_PER_NODE_MAX * nodes:
        confirm([f"this starts {new:,} tasks on {where}"], "Continue?")


def _count_concurrent_tasks(spec: ServiceSpec) -> int:
    """Return the number of tasks that run at the same time, or 0 for a global service."""
    match spec.mode:
        case Replicated(replicas=number):
            return number
        case ReplicatedJob(max_concurrent=number, total_completions=total):
            return min(number, total)
    return 0


def report_and_wait(
    context: Context,
    result: ServiceWriteResult,
    plan_only: bool,
    wait: WaitOptions,
    empty_plan_message: str = "nothing would change",
    *,
    had_routes: bool = False,
) -> None:
    output.warn(result.warnings)
    if plan_only:
        _print_plan(context, result, empty_plan_message)
        return
    context.show(result.service, [result.service.id])
    output.flush_stdout()  # Show the result before waiting.
    wait = wait.start_timer()
    if not wait.detach:
        wait_for_service(context, result.service, wait)
    if result.service.spec.routes or had_routes:
        wait_for_routes(context, [result.service], wait)


def print_route_changes(context: Context, old_routes: Sequence[Route], new_routes: Sequence[Route]) -> bool:
    """Print the route changes for `--plan`, even if no task would be replaced. Return True if any route changes."""
    changes = describe_route_changes(old_routes, new_routes)
    if not context.json:
        output.print_lines(changes)
    return bool(changes)


def _print_plan(context: Context, result: ServiceWriteResult, empty_plan_message: str) -> None:
    """Print the plan. Unchanged tasks are only counted, so that the changes to a large service stand out."""
    if context.json:
        losses = {"losses": result.losses} if result.losses else {}
        output.print_json([output.to_json(line) | losses for line in result.plan])
        return
    doing = [line for line in result.plan if line.verb != PLAN_KEEP_VERB]
    staying = len(result.plan) - len(doing) + result.left_out.get(PLAN_KEEP_VERB, 0)
    if doing:
        rows = [(line.verb, str(line.slot), line.node_name or "-", line.text) for line in doing]
        output.print_table(("ACTION", "SLOT", "NODE", "WHY"), rows)
    else:
        output.print_lines([empty_plan_message])
    for verb, count in sorted(result.left_out.items()):
        if verb != PLAN_KEEP_VERB:
            output.note(f"{count} more to {verb}")
    if staying:
        output.note(f"{staying} task{'s stay as they are' if staying > 1 else ' stays as it is'}")
