"""Implements `swarm volume verify`. The leader runs the verification, so the command only starts and follows it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm.commands.backups.restore import parse_backup_choice
from swarm.commands.backups.waiting import format_operation_progress
from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_error
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, stream, wait_for
from swarm.model.backups.operations import OperationPhase
from swarm.model.backups.verification import VerificationOutcome, VerificationResult
from swarm.model.text.quantities import format_size
from swarm.wire.messages.backup_jobs import FollowBackupOperation, OperationStatus
from swarm.wire.messages.volume_restores import CancelVerification, InspectVerification, VerificationView, VerifyBackup


def verify(
    context: Context,
    name: str,
    command: Sequence[str],
    wait: WaitOptions,
    now: float,
    *,
    at: str | None,
    snapshot: str | None,
    node: str | None,
) -> None:
    """Verify a backup of a volume. Exit with an error unless it passes."""
    time = parse_backup_choice(at, snapshot, node, now)
    view = context.ask(VerifyBackup(name, time, snapshot or "", node or "", tuple(command)))
    if not context.quiet:
        output.note(
            f"Verifying backup {view.backup} of {', '.join(view.volumes)} in {view.target} on {view.node}: taken "
            f"{output.format_time(view.backup_at)} ({output.format_age(now, view.backup_at)} ago), "
            f"{format_size(view.size_bytes)}."
        )
    hint = f"`swarm events` shows the result, and `swarm volume verify {name} --cancel` cancels the verification"
    if wait.detach:
        context.show(view, [view.id], lambda: output.note(f"the verification is queued; {hint}"))
        return
    goal = Goal(f"the verification of {name}", hint, f"verification of {name}: ")
    wait_for(stream(context, FollowBackupOperation(view.id)), _describe_progress, wait, goal)
    view = context.ask(InspectVerification(view.id))
    result = view.result
    assert result is not None, "a finished verification has a result"
    passed = [view.backup] if result.outcome.has_passed else []
    context.show(view, passed, lambda: output.print_lines(_describe_success(view, result) if passed else ()))
    output.warn(result.limits)
    if not view.is_copy_deleted:
        output.note(f"{view.node} has yet to delete the copy, and does so by itself")
    if not passed:
        _exit_with_failure(view, result)


def cancel(context: Context, name: str) -> None:
    """Cancel the verifications of a volume's backups."""
    views = context.ask(CancelVerification(name))
    lines = [f"canceled the verification of backup {view.backup}; {view.node} deletes the copy" for view in views]
    context.show(views, [name], lambda: output.print_lines(lines))


def _describe_progress(status: OperationStatus) -> Status:
    operation, verification = status.operation, status.operation.verification
    if operation.is_finished:
        return Done("done")
    if operation.phase is not OperationPhase.DOWNLOADED or verification is None:
        return Pending(format_operation_progress(status))
    if verification.result is not None:
        return Pending("removing the copy")
    if verification.suspicion is not None:
        return Pending(f"{verification.service} did not start; finding out whether it starts on empty volumes")
    return Pending(f"starting {verification.service} on the copy" if verification.service else "inspecting the files")


def _describe_success(view: VerificationView, result: VerificationResult) -> Iterator[str]:
    subject = f"backup {view.backup} of {', '.join(view.volumes)}"
    if result.outcome is VerificationOutcome.RESTORED:
        yield f"{subject} was restored and has data, but no service has started on it"
        return
    yield from result.output
    proof = "passed its health check" if result.has_health_check else "kept running"
    yield f"{subject} is good: service {result.service} started on it, and {proof}"


def _exit_with_failure(view: VerificationView, result: VerificationResult) -> None:
    if result.output:
        output.note("last output:")
    for line in result.output:
        output.note(f"  {line}")
    verdict = "failed verification" if result.outcome is VerificationOutcome.FAILED else "could not be verified"
    exit_with_error(f"backup {view.backup} of {', '.join(view.volumes)} {verdict}: {result.reason}", hint=result.remedy)
