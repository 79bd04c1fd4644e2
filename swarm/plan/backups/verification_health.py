"""Finds the backups whose verification has failed or is overdue. Pure."""

from __future__ import annotations

from shlex import quote

from swarm.model.backups.verification import VerificationOutcome, VerificationResult
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.operations import sanitize_error
from swarm.plan.backups.problems import BackupProblem, BackupProblemKind, BackupScope, Deadline
from swarm.plan.backups.verification_schedule import find_overdue_time, is_scheduled

OUTPUT_LINES_MAX = 3
"""The number of the task's last lines in a problem's text. `swarm volume inspect` shows all that are stored."""


def find_verification_problem(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | Deadline | None:
    """Report a verification that has failed, or a scheduled one that is overdue.

    A failure stays until a verification passes. Without a schedule, none may ever run, so a new backup ends it too.
    """
    if scope.group is None or scope.latest is None:
        return None
    history, remedy = scope.repository.verifications, f"swarm volume verify {quote(scope.group.names[0])}"
    verdict = history.verdict
    has_failed = verdict is not None and verdict.outcome is VerificationOutcome.FAILED
    if verdict and has_failed and (verdict.snapshot == scope.latest.snapshot or is_scheduled(view, scope.group)):
        text = f"{scope.label}: backup {verdict.snapshot} failed verification; {_describe(verdict)}"
        return BackupProblem(BackupProblemKind.VERIFY_FAILED, text, verdict.at, remedy)
    overdue_at = find_overdue_time(view, scope.group, scope.repository, now)
    if overdue_at is None or now < overdue_at:
        return None if overdue_at is None else Deadline(overdue_at)
    cause = "it has not finished" if history.inconclusive is None else _describe(history.inconclusive)
    text = f"{scope.label}: the scheduled verification is overdue; {cause}"
    return BackupProblem(BackupProblemKind.VERIFY_OVERDUE, text, overdue_at, remedy)


def _describe(result: VerificationResult) -> str:
    lines = [line for line in result.output if line.strip()][-OUTPUT_LINES_MAX:]
    output = f"last output: {sanitize_error(' | '.join(lines))}" if lines else ""
    return "; ".join(filter(None, (result.reason, output, result.remedy)))
