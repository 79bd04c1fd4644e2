"""Defines the reasons why backups are not healthy, and the signature of the functions that find them. Pure."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.groups import BackupGroup


class BackupProblemKind(StrEnum):
    """The problems that a repository can have, most important first."""

    FAILED = "failed"
    """The latest attempt to make a backup failed."""
    OVERDUE = "overdue"
    """A scheduled backup is missing, whether or not an attempt has failed."""
    DAMAGED = "damaged"
    """Some backups need data that the repository has lost."""
    CHECK_FAILED = "check-failed"
    OTHER_WRITER = "other-writer"
    """Another cluster writes to the target."""
    VANISHED = "vanished"
    """Something other than the cluster has deleted backups."""
    VERIFY_FAILED = "verify-failed"
    """The newest backup has failed its verification."""
    INCOMPLETE = "incomplete"
    """A task keeps its data outside the volumes that are backed up."""
    EMPTY = "empty"
    """The newest backup has no data."""
    SHRUNK = "shrunk"
    """The newest backup is much smaller than the one before it."""
    NO_ROOM = "no-room"
    """A restore of the newest backup would fit on no node."""
    VERIFY_OVERDUE = "verify-overdue"
    """A scheduled verification has not come to a verdict."""
    READ_ONLY = "read-only"
    """No backups are made, because the target is read-only."""
    MAINTENANCE_FAILED = "maintenance-failed"
    """Synchronizing the catalog, forgetting backups or pruning failed."""

    @property
    def rank(self) -> int:
        """The position in the order of importance, from 1."""
        return list(BackupProblemKind).index(self) + 1


@frozen
class BackupProblem:
    kind: BackupProblemKind
    text: str
    """A description that starts with the names of the volumes, or with `TARGET/cluster` or `TARGET/images`."""
    since: Instant
    """The estimated start of the problem."""
    remedy: str = ""
    """Shell commands that diagnose or fix the problem. The default inspects the volume or the target."""
    certain_at: Instant | None = NEVER
    """The time until which the state may be intended, so that it is only a warning and raises no alert. None is forever."""

    def is_certain(self, now: Instant) -> bool:
        return self.certain_at is not None and self.certain_at <= now


@frozen
class BackupScope:
    """The backups in one repository, as a `ProblemFinder` examines them."""

    label: str
    """The start of each problem's text."""
    target: BackupTarget
    repository: BackupRepository
    """The stored object, or a blank one before the repository's first operation."""
    group: BackupGroup | None
    """None for the `cluster` and `images` repositories."""
    latest: Backup | None
    """The backup that is reported as the newest."""


@frozen
class Deadline:
    """The result of a finder that has found no problem, but may find one at `at` even if the store does not change."""

    at: Instant


ProblemFinder: TypeAlias = Callable[[StoreView, BackupScope, Instant], BackupProblem | Deadline | None]
"""A function in `health.PROBLEM_FINDERS`. `plan/conditions/changes.py` must know the events that change its result."""
