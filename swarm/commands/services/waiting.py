"""Waits for services to converge or to be removed, and explains why one has not."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.progress import STALL_GRACE_S, Done, Goal, Pending, Status, WaitOptions, stream, try_wait_for
from swarm.model.ids import TaskId
from swarm.model.objects import Service
from swarm.model.reports.progress import ServiceProgress, compute_stable_period_s
from swarm.ports.clock import monotonic_seconds
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ExplainService, FollowLogs, WatchService

SHORT_STALL_GRACE_S = 1.0
"""Seconds to keep waiting for a stalled service while other services are still pending. The stalled service may depend
on a pending service, so it is checked again later.
"""
LOG_TAIL_LINES = 5
"""The number of trailing output lines of a failed task to show with the error. This is enough to include an error
message and where it came from.
"""
LOG_TAIL_TIMEOUT_S = 3.0


@frozen
class _ServiceStalled(Exception):
    """Raised when a service is stalled, so that waiting longer will not help."""

    progress: ServiceProgress


def wait_for_service(context: Context, service: Service, wait: WaitOptions, is_removal: bool = False) -> None:
    """Wait until the service has converged or, if `is_removal` is set, until it has been removed.

    If the wait fails, exit with the exit code that matches the cause.
    """
    try:
        _follow_service(context, service, wait, is_removal)
    except _ServiceStalled as it:
        name = service.spec.name
        print_log_tail(context, it.progress.failed_task)
        advice = "" if it.progress.failed_task else fetch_placement_advice(context, service.id)
        hint = f"the cluster keeps trying; see `swarm svc why {name}`, or wait longer with --timeout 10m"
        hint = f"to place it: {advice}\n{hint}" if advice else hint
        exit_with_error(f"{name} has not converged: {it.progress.hopeless}", ExitCode.FAILED, hint)


def fetch_placement_advice(context: Context, name_or_id: str) -> str:
    """Return the smallest change that would let a pending task be scheduled, as `svc why` shows it, or "" if none is known."""
    try:
        explanation = context.ask_or_raise(ExplainService(name_or_id), timeout_s=LOG_TAIL_TIMEOUT_S)
    except SwarmError:
        return ""
    return next((slot.advice for slot in explanation.slots if slot.advice), "")


def _follow_service(context: Context, service: Service, wait: WaitOptions, is_removal: bool) -> None:
    """Wait like `wait_for_service`, but raise `_ServiceStalled` for a stalled service instead of exiting."""
    name, request = service.spec.name, WatchService(service.id)
    if not is_removal:
        patience_s = wait.patience_s if wait.timeout_s is None else 0.0
        hold_s = compute_stable_period_s(service.spec, wait.timeout_s)
        request = WatchService(service.id, hold_s, patience_s, service.revision)

    def describe(progress: ServiceProgress) -> Status:
        text = format_service_progress(name, progress, is_removal)
        has_settled = not is_removal and (progress.converged or progress.failed)
        return Done(text) if has_settled or progress.removed or progress.hopeless else Pending(text)

    result = try_wait_for(stream(context, request), describe, wait, _build_goal(name, is_removal))
    if result.has_timed_out and result.state is not None:
        print_log_tail(context, result.state.failed_task)
    last = result.get_or_exit("not converged", f"see `swarm svc why {name}`; the cluster keeps trying")
    if last.removed:
        if not is_removal:
            exit_with_error(f"{name} was removed in the meantime")
    elif last.failed and not is_removal:
        print_log_tail(context, last.failed_task)
        task_error = "" if last.last_error in last.text else f"; the last task {last.last_error}"
        exit_with_error(f"{name} failed: {last.text}{task_error}", hint=_format_failure_hint(name, last))
    elif last.hopeless:
        raise _ServiceStalled(last)
    output.warn(last.notes)


def _build_goal(name: str, is_removal: bool) -> Goal:
    if is_removal:
        tasks = f"swarm task ls --all --filter service={name}"
        return Goal(f"the removal of {name}", f"run `{tasks}` to list the tasks that have not stopped yet")
    return Goal(f"the update of {name}", f"run `swarm svc ps {name}` to see the progress")


def _format_failure_hint(name: str, progress: ServiceProgress) -> str:
    """Return the commands that get a failed service going again, or an empty string if none is known."""
    hints = []
    if job := progress.failed_job:
        hints.append(
            f"correct job {job}, or retry it with `swarm svc run {job}`; {name} continues once it has completed"
        )
    if progress.can_return:
        hints.append(f"run `swarm svc rollback {name}` to undo the update")
    return "\n".join(hints)


def wait_for_services(context: Context, services: Sequence[Service], wait: WaitOptions) -> None:
    """Wait until all services have converged. If a service fails, keep waiting for the remaining services, and exit
    with an error at the end.
    """
    if len(services) == 1:
        wait_for_service(context, services[0], wait)
        return
    failed = False
    wait = wait.start_timer()
    stalled: list[Service] = []
    settled: list[Service] = []
    # First pass: skip a stalled service quickly, since it may depend on a later one.
    for service in services:
        try:
            _follow_service(context, service, evolve(wait, patience_s=SHORT_STALL_GRACE_S), is_removal=False)
            settled.append(service)
        except _ServiceStalled:
            stalled.append(service)
        except SystemExit as end:
            failed = _is_service_failure_exit(end)
    others_ended = monotonic_seconds()
    # Second pass: give stalled services the full grace period, and recheck those that have regressed.
    for service in chain(stalled, _iter_regressed_services(context, settled if stalled else settled[:-1], wait)):
        patience_s = max(SHORT_STALL_GRACE_S, others_ended + STALL_GRACE_S - monotonic_seconds())
        try:
            wait_for_service(context, service, evolve(wait, patience_s=patience_s))
        except SystemExit as end:
            failed = _is_service_failure_exit(end)
    if failed:
        raise SystemExit(int(ExitCode.FAILED))


def _iter_regressed_services(
    context: Context, converged_services: Sequence[Service], wait: WaitOptions
) -> Iterator[Service]:
    """Yield the services that converged earlier but regressed while the command was waiting for other services. Stop
    once the timeout has expired.
    """
    for service in converged_services:
        goal = _build_goal(service.spec.name, is_removal=False)
        request = WatchService(service.id, revision=service.revision)
        result = try_wait_for(stream(context, request), lambda _: Done(), wait, goal)
        if result.has_timed_out:
            return
        if not result.get_or_exit().converged:
            yield service


def _is_service_failure_exit(exit_error: SystemExit) -> bool:
    """Return True if `exit_error` reports a failed service. Re-raise any other `SystemExit`, which stops the whole command."""
    if exit_error.code != ExitCode.FAILED:
        raise exit_error
    return True


def print_log_tail(context: Context, task: TaskId) -> None:
    """Print the last output lines of the most recently failed task, if its node can still provide them."""
    if not task:
        return
    try:
        for item in context.stream(FollowLogs(task, tail=LOG_TAIL_LINES), timeout_s=LOG_TAIL_TIMEOUT_S):
            if item.line is not None:
                source = output.sanitize(f"{item.task_name}@{item.node_name}")
                for text in output.escape_for_terminal(item.line.data).decode().split("\n"):
                    output.write_stderr(f"{source} | {text}\n")
    except SwarmError:
        pass  # The error is still reported without them.


def format_service_progress(name: str, progress: ServiceProgress, is_removal: bool) -> str:
    if is_removal:
        return ", ".join([f"{name}: {progress.text}", *progress.blocked[:2]])
    counts = f"{progress.running}/{progress.desired}" if progress.desired else ""
    if progress.converged and counts:
        is_running = progress.mode in ("replicated", "global") and not progress.completed
        return f"{name}: {progress.text}" + (" and stable" if is_running else "")
    has_counts = not counts or progress.text.startswith(f"{progress.running} ")
    has_error = progress.last_error in progress.text  # Always true for an empty error.
    failure = "" if has_error else f"the last task {progress.last_error}"
    parts = ["" if has_counts else counts, progress.text, *progress.blocked[:2], failure]
    return f"{name}: " + ", ".join(part for part in parts if part)
