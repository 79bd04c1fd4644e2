"""Computes when a group's backups are next verified, and whether that is overdue. Pure.

As with backups, scheduled runs are not recorded: a verification is due if a scheduled time has passed since the last
verdict. A requested verification of the newest backup therefore satisfies the schedule too.
"""

from __future__ import annotations

from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.verification import VerificationResult
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import BackupGroup
from swarm.plan.backups.schedule import find_earliest, find_latest_valid_backup, find_next_time, is_misdated

RETRY_DELAYS_S = (3600.0, 6 * 3600.0, 24 * 3600.0, 7 * 86400.0)
"""Seconds until a verification that has not passed is repeated. Each attempt downloads the whole backup."""
OVERDUE_AFTER_S = 24 * 3600.0
"""Seconds after its scheduled time at which a missing verdict is overdue. Downloading a large volume takes hours."""


def is_scheduled(view: StoreView, group: BackupGroup) -> bool:
    """Return whether the cluster verifies the group's backups by itself."""
    target = view.backups.get_target(group.target)
    return target is not None and not target.is_read_only and any(policy.verify for policy in group.policies)


def find_next_attempt_time(
    view: StoreView, group: BackupGroup, repository: BackupRepository, now: Instant
) -> Instant | None:
    """Return when to start the next scheduled verification, or None if none is expected."""
    if not is_scheduled(view, group) or find_latest_valid_backup(view, repository.id, now) is None:
        return None
    history = repository.verifications
    last_at = _get_time(history.inconclusive or history.verdict, now)
    delay_s = RETRY_DELAYS_S[min(history.attempts, len(RETRY_DELAYS_S)) - 1]
    retry_at = Instant(last_at + delay_s) if history.attempts else None
    return find_earliest([_find_scheduled_time(group, last_at, now), retry_at])


def find_overdue_time(
    view: StoreView, group: BackupGroup, repository: BackupRepository, now: Instant
) -> Instant | None:
    """Return the time from which the verification is overdue unless there is a new verdict, or None."""
    backups = view.backups.list_backups(repository.id) if is_scheduled(view, group) else []
    due_at = _find_scheduled_time(group, _get_time(repository.verifications.verdict, now), now) if backups else None
    if due_at is None:
        return None
    # Nothing could be verified before the first backup.
    first_at = NEVER if repository.verifications.verdict else max(backups[-1].at, repository.created_at)
    return Instant(max(due_at, first_at) + OVERDUE_AFTER_S)


def _find_scheduled_time(group: BackupGroup, after: Instant, now: Instant) -> Instant | None:
    seed = f"{group.repository_id}/verify"  # so that `H` does not choose the minute of the backup
    return find_earliest(
        find_next_time(it.verify, seed, after if is_misdated(it.verify_since, now) else max(after, it.verify_since))
        for it in group.policies
    )


def _get_time(result: VerificationResult | None, now: Instant) -> Instant:
    return NEVER if result is None or is_misdated(result.at, now) else result.at
