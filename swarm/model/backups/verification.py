"""Defines the records of a verification, which restores a backup as a temporary copy and starts its service on it.

A verification is a restore whose `BackupOperation.verification` is set. Its copy is never a `Volume`, so nothing backs
it up, replicates it or waits for it. The node deletes the copy once the operation has finished.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.directory_content import DirectoryContent
from swarm.model.ids import NEVER, NO_NODE, Instant, NodeId, Slot, TaskId
from swarm.model.visibility import Redacted, Shown, Withheld


@frozen(weakref_slot=False)
class DatabaseDirectory:
    """A database that was found in a volume."""

    path: str
    """The path from the volume's root. It is empty or ends in a slash."""
    content: DirectoryContent
    start_stamp: int = 0
    """The modification time of the file that the server writes when it starts, or 0 if there is no such file."""
    damage: str = ""
    """A description of a missing or truncated file, if one was found."""


@frozen(weakref_slot=False)
class VolumeSurvey:
    """The content of one volume, as its node has read it."""

    name: str
    """The volume's name in the engine."""
    content: DirectoryContent
    databases: tuple[DatabaseDirectory, ...] = ()
    target: str = ""
    """The mount point, if the volume was read through a container."""
    shortage: str = ""
    """What the node lacked to make the copy, such as disk space, if anything. That says nothing about the backup."""


@frozen(weakref_slot=False)
class StartReport:
    """A node's observations of a verification's task."""

    has_started: bool = False
    has_health_check: bool = False
    volumes: tuple[VolumeSurvey, ...] = ()
    """The container's volumes after the start, including anonymous ones."""
    output: tuple[str, ...] = ()
    """The last lines of the task or of the check command, if that has failed."""
    is_out_of_memory: bool = False
    check_exit_code: int | None = None
    """The exit code of the check command, if it has run."""


@frozen(weakref_slot=False)
class VerificationTask:
    """The settings that make a one-off task the task of a verification. See `model/sandbox.py`."""

    operation_id: str
    copies: tuple[tuple[str, str], ...] = ()
    """Pairs of a mount's source, as the spec has it, and the copy that replaces it."""
    command: tuple[str, ...] = field(default=(), repr=False)
    """The check command, which runs in the task once it is healthy."""


class VerificationOutcome(StrEnum):
    STARTED = "started"
    """The service has started on the backup."""
    RESTORED = "restored"
    """The backup was restored and has data, but no service can be started on it in isolation."""
    FAILED = "failed"
    INCONCLUSIVE = "inconclusive"
    """The verification has ended for a reason that says nothing about the backup, such as a lost node."""

    @property
    def has_passed(self) -> bool:
        return self in (VerificationOutcome.STARTED, VerificationOutcome.RESTORED)


@frozen(weakref_slot=False)
class VerificationResult:
    """The verdict on one backup."""

    outcome: Shown[VerificationOutcome]
    reason: Redacted[str] = ""
    """Why the backup has not passed."""
    remedy: Redacted[str] = ""
    output: Redacted[tuple[str, ...]] = ()
    """The task's last lines. The text comes from the task, and may contain control characters."""
    limits: Redacted[tuple[str, ...]] = ()
    """Descriptions of what was not proven."""
    service: Shown[str] = ""
    """The name of the service that was started, if one was."""
    has_health_check: Shown[bool] = False
    snapshot: Shown[str] = ""
    at: Shown[Instant] = NEVER
    revision: Shown[int] = 0
    """The revision of `service` that was started."""


@frozen(weakref_slot=False)
class Verification:
    """The progress of a verification."""

    author: Shown[NodeId] = NO_NODE
    """The user or node that requested it. Empty if a schedule did."""
    is_of_newest: Shown[bool] = True
    """Whether the backup was its repository's newest. Only then does the result affect the health of the backups."""
    command: Withheld[tuple[str, ...]] = field(default=(), repr=False)
    copies: Withheld[tuple[VolumeSurvey, ...]] = ()
    """The content of each copy before any task has used it, in the order of `BackupOperation.destinations`."""
    service: Shown[str] = ""
    slot: Shown[Slot] = Slot(0)
    task_id: Shown[TaskId] = TaskId("")
    """The latest task. Empty until the copies have passed their inspection."""
    suspicion: Shown[VerificationResult | None] = None
    """The failure of the first task, while a second one finds out whether the service starts on empty volumes."""
    result: Shown[VerificationResult | None] = None
    """The verdict. The operation finishes once the task is gone."""
    is_canceled: Shown[bool] = False


@frozen(weakref_slot=False)
class VerificationHistory:
    """The results that a repository keeps of its verifications."""

    started: Shown[VerificationResult | None] = None
    """The latest verification in which a service started."""
    verdict: Shown[VerificationResult | None] = None
    """The latest verification of a newest backup that has passed or failed."""
    inconclusive: Shown[VerificationResult | None] = None
    """The latest scheduled verification since `verdict`, if it was inconclusive."""
    attempts: Shown[int] = 0
    """The number of consecutive verifications that have not passed."""


def build_copy_name(volume: str, operation_id: str) -> str:
    """Return the name of a volume's copy. It starts with the volume's name, and so belongs to the same stack."""
    return f"{volume}.verify-{operation_id}"
