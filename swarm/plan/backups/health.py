"""Assesses whether backups are healthy. Pure.

A backup is healthy if it is recent, covers what the task sees, is intact, and would fit on a node. Alerts, metrics,
`swarm doctor` and `swarm volume ls` all report the result of `assess_group` or `assess_target_repository`, so they cannot
disagree.
"""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, IMAGES_REPOSITORY, BackupTarget, build_repository_id
from swarm.model.backups.verification import VerificationHistory
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span
from swarm.plan.backups import coverage, restore_room, storage_problems
from swarm.plan.backups.groups import BackupGroup, list_backup_groups
from swarm.plan.backups.images import find_needed_images, find_target_images
from swarm.plan.backups.operations import BACKUP_KINDS
from swarm.plan.backups.problems import BackupProblem, BackupProblemKind, BackupScope, Deadline, ProblemFinder
from swarm.plan.backups.schedule import (
    find_cluster_overdue_time,
    find_earliest,
    find_group_overdue_time,
    find_latest_valid_backup,
)
from swarm.plan.backups.series import find_abandoned_member
from swarm.plan.backups.verification_health import find_verification_problem
from swarm.plan.formatting import format_list

FIRST_UPLOAD_OVERDUE_AFTER_S = 7 * 86400.0
"""Seconds for which a repository's first upload may run before it is overdue. 5 TB take five days at 100 Mbit/s."""
TARGET_REPOSITORIES = (CLUSTER_REPOSITORY, IMAGES_REPOSITORY)
"""The repositories that every target has, in addition to those of volumes."""
_HOUR_S = 3600
PROBLEM_FINDERS: tuple[ProblemFinder, ...] = (
    coverage.find_uncovered_data,
    coverage.find_lost_content,
    coverage.find_stopped_backups,
    restore_room.find_missing_room,
    storage_problems.find_damaged_backups,
    storage_problems.find_other_writer,
    storage_problems.find_vanished_backups,
    find_verification_problem,
)
"""The functions that find the problems other than failed operations and missed schedules, each of its own kinds."""


@frozen
class BackupHealth:
    """The state of the backups in one repository."""

    name: str
    """The first volume whose policy names the target, or `TARGET/cluster` or `TARGET/images`. It is unique in the cluster."""
    target: str
    volumes: tuple[str, ...] = ()
    latest: Backup | None = None
    checked_at: Instant = NEVER
    is_uploading: bool = False
    overdue_at: Instant | None = None
    """The deadline for the next successful backup, or None if no backup is expected."""
    problems: tuple[BackupProblem, ...] = ()
    """At most one problem of each kind, in the order of `BackupProblemKind`."""
    changes_at: Instant | None = None
    """The next time at which the result of `PROBLEM_FINDERS` changes even if the store does not, or None."""
    verifications: VerificationHistory = VerificationHistory()

    def find_problem(self, kind: BackupProblemKind) -> BackupProblem | None:
        return next((problem for problem in self.problems if problem.kind is kind), None)

    def list_problem_texts(self) -> list[str]:
        """Return the descriptions of the problems. A backup that has failed and is overdue is described once."""
        return list(dict.fromkeys(problem.text for problem in self.problems))


def get_group_name(group: BackupGroup) -> str:
    """Return the `BackupHealth.name` of a group."""
    members = sorted((*group.volumes, *group.unused), key=lambda it: it.name)
    return next(it.name for it in members if it.backup is not None and it.backup.target == group.target)


def assess_group(view: StoreView, group: BackupGroup, now: Instant) -> BackupHealth:
    """Return the health of the backups of a group of volumes."""
    subject = BackupHealth(get_group_name(group), group.target, group.names)
    return _assess(view, subject, group.path, group, find_group_overdue_time(view, group, now=now), now)


def assess_target_repository(view: StoreView, target: BackupTarget, path: str, now: Instant) -> BackupHealth:
    """Return the health of one of a target's `TARGET_REPOSITORIES`. Images have no schedule, so they are never overdue."""
    id = build_repository_id(target.name, path)
    overdue_at = find_cluster_overdue_time(view, target, now=now) if path == CLUSTER_REPOSITORY else None
    return _assess(view, BackupHealth(id, target.name), path, None, overdue_at, now)


def assess_all_backups(view: StoreView, now: Instant) -> Iterator[BackupHealth]:
    """Yield the health of each target's own repositories, and then of each group of volumes.

    The caller may let the store change between two items.
    """
    targets = list(view.backups.list_targets())
    for target in targets:
        yield from (assess_target_repository(view, target, path, now) for path in TARGET_REPOSITORIES)
    for group in list_backup_groups(view) if targets else ():
        yield assess_group(view, group, now)


def _assess(
    view: StoreView,
    subject: BackupHealth,
    path: str,
    group: BackupGroup | None,
    overdue_at: Instant | None,
    now: Instant,
) -> BackupHealth:
    """Return `subject`, in which only the names are set, with the state of the repository at `path` filled in."""
    id = build_repository_id(subject.target, path)
    target, latest = view.backups.get_target(subject.target), find_latest_valid_backup(view, id, now)
    repository = view.backups.get_repository(id) or BackupRepository(subject.target, path, subject.volumes)
    uploads = [
        operation
        for operation in view.backups.list_operations(id)
        if operation.kind in BACKUP_KINDS and operation.phase is OperationPhase.RUNNING
    ]
    if overdue_at is not None and uploads and latest is None and repository.backup_failure is None:
        overdue_at = max(overdue_at, Instant(uploads[0].started_at + FIRST_UPLOAD_OVERDUE_AFTER_S))
    health = evolve(
        subject, latest=latest, checked_at=repository.checked_at, is_uploading=bool(uploads), overdue_at=overdue_at
    )
    # A failed image backup is not retried once no service needs the image, so its error would stay forever.
    if target is not None and repository.path == IMAGES_REPOSITORY and repository.backup_failure is not None:
        is_missing = not find_needed_images(view).keys() <= find_target_images(view, target).keys()
        repository = repository if is_missing else evolve(repository, backup_failure=None)
    if repository.backup_failure is not None and find_abandoned_member(view, repository.volumes):
        repository = evolve(repository, backup_failure=None)  # this is not retried either
    label = format_list(health.volumes) or health.name
    # The cluster retries nothing in a read-only target, so the earlier failures there would stay forever.
    problems = [] if target is not None and target.is_read_only else [*_find_failures(label, health, repository, now)]
    scope = None if target is None else BackupScope(label, target, repository, group, latest)
    results = [] if scope is None else [find(view, scope, now) for find in PROBLEM_FINDERS]
    problems += [it for it in results if isinstance(it, BackupProblem)]
    times = [it.at if isinstance(it, Deadline) else it.certain_at for it in results if it is not None]
    return evolve(
        health,
        verifications=repository.verifications,
        problems=tuple(sorted(problems, key=lambda it: it.kind.rank)),
        changes_at=find_earliest(time for time in times if time is not None and time > now),
    )


def _find_failures(
    subject: str, health: BackupHealth, repository: BackupRepository, now: Instant
) -> Iterator[BackupProblem]:
    age = (
        "there is no backup"
        if health.latest is None
        else f"the last backup is {_format_age(now - health.latest.at)} old"
    )
    cause = repository.backup_failure
    reason = (
        "an upload is still running"
        if health.is_uploading
        else f"the scheduled backup to {health.target} has not started"
    )
    text = f"{subject}: {age}; {reason if cause is None else cause.error}"
    if failure := repository.backup_failure:
        yield BackupProblem(BackupProblemKind.FAILED, text, failure.at)
    if health.overdue_at is not None and now >= health.overdue_at:
        yield BackupProblem(BackupProblemKind.OVERDUE, text, health.overdue_at)
    if failure := repository.check_failure:
        text = f"{subject}: the check of the backups failed; {failure.error}"
        remedy = f"swarm backup-target check {quote(health.target)}"
        yield BackupProblem(BackupProblemKind.CHECK_FAILED, text, failure.at, remedy)
    if failure := repository.maintenance_failure:
        text = f"{subject}: old backups cannot be listed or deleted; {failure.error}"
        yield BackupProblem(BackupProblemKind.MAINTENANCE_FAILED, text, failure.at)


def _format_age(age_s: float) -> str:
    """Format an age in hours for up to three days, so that one missed daily backup differs from two."""
    return f"{age_s // _HOUR_S:.0f} hours" if 2 * _HOUR_S <= age_s < 72 * _HOUR_S else format_span(age_s)
