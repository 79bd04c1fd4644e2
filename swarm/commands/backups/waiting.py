"""Waits for an operation on a backup repository, and shows its progress on stderr.

The operation is in the store, so the wait survives a change of leader. Ctrl-C and `--timeout` end only the wait.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, stream, wait_for
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.text.quantities import format_size
from swarm.wire.messages.backup_jobs import FollowBackupOperation, OperationStatus

_PHASE_TEXTS = {
    OperationPhase.QUEUED: "waiting to start",
    OperationPhase.RUNNING: "running",
    OperationPhase.DOWNLOADED: "downloaded",
    OperationPhase.SWAPPING: "stopping the tasks and replacing the data",
    OperationPhase.DONE: "done",
    OperationPhase.FAILED: "failed",
}


def wait_for_operations(
    context: Context,
    operations: Sequence[BackupOperation],
    build_label: Callable[[BackupOperation], str],
    wait: WaitOptions,
    hint: str,
) -> list[BackupOperation]:
    """Wait for all operations and return them. If any fails, wait for the others, then exit with all the errors."""
    wait = wait.start_timer()
    finished = [follow_operation(context, it.id, build_label(it), wait, hint).operation for it in operations]
    failed = [it for it in finished if it.phase is OperationPhase.FAILED]
    for operation in failed:
        output.note(f"error: the {build_label(operation)} failed: {operation.error}")
    if failed:
        raise SystemExit(int(ExitCode.FAILED))
    return finished


def follow_operation(
    context: Context,
    operation_id: str,
    label: str,
    wait: WaitOptions,
    hint: str,
    until: Collection[OperationPhase] = (),
) -> OperationStatus:
    """Show an operation's progress until it has finished or reached a phase in `until`, and return its last status.

    `label` names the operation, as in `backup of pgdata`. `hint` tells the user how to find the result if the wait ends
    early. Exit with NOT_CONVERGED after Ctrl-C or the timeout.
    """

    def describe(status: OperationStatus) -> Status:
        text = format_operation_progress(status)
        return Done(text) if status.operation.is_finished or status.operation.phase in until else Pending(text)

    goal = Goal(f"the {label}", hint, prefix=f"{label}: ")
    return wait_for(stream(context, FollowBackupOperation(operation_id)), describe, wait, goal)


def format_operation_progress(status: OperationStatus) -> str:
    """Describe an operation's current step, as in `uploading on w1, 12 MiB of 1 GiB (1%)`."""
    phase, progress = status.operation.phase, status.progress
    text = _PHASE_TEXTS[phase]
    if status.operation.is_finished:
        return text
    if phase is not OperationPhase.RUNNING:
        return ": ".join(filter(None, (text, progress.step if phase is not OperationPhase.DOWNLOADED else "")))
    text = f"{progress.step or text} on {status.node or 'the leader'}"
    done = format_size(progress.done_bytes)
    if progress.total_bytes:
        percent = min(100, 100 * progress.done_bytes // progress.total_bytes)
        return f"{text}, {done} of {format_size(progress.total_bytes)} ({percent}%)"
    return f"{text}, {done}" if progress.done_bytes else text
