"""Computes the changes for `swarm volume verify`. Pure.

A deployer needs the same rights as for a restore in place, and for a check command also those of `swarm exec`.
"""

from __future__ import annotations

from typing import Protocol

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.verification import Verification, VerificationResult
from swarm.model.changes import Transaction
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NEVER, Instant, NodeId
from swarm.model.store.node_names import format_author_name, format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.users import User, UserRole
from swarm.model.visibility import Shown
from swarm.plan.access.revisions import find_root_access
from swarm.plan.backups.restores import cancel_restore
from swarm.plan.backups.verdicts import list_consumers
from swarm.plan.backups.verifications import (
    choose_verification_node,
    get_result,
    list_running_verifications,
    queue_verification,
)
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.refusals import refuse_requirements
from swarm.plan.requests.volume_restores import (
    authorize_restore,
    find_named_node,
    is_reading_volume,
    list_sources,
    select_backup,
)

COMMAND_BYTES_MAX = 8192
"""The maximum size of a check command, which is stored."""


class VerifyParameters(Protocol):
    """The fields of a request to verify a backup."""

    @property
    def name(self) -> str: ...
    @property
    def at(self) -> Instant | None: ...
    @property
    def snapshot(self) -> str: ...
    @property
    def node(self) -> str: ...
    @property
    def command(self) -> tuple[str, ...]: ...


@frozen
class VerificationView:
    """A verification, with the backup that it reads."""

    id: Shown[str]
    """The ID of its operation."""
    volumes: Shown[tuple[str, ...]]
    target: Shown[str]
    backup: Shown[str]
    backup_at: Shown[Instant]
    size_bytes: Shown[int]
    node: Shown[str]
    result: Shown[VerificationResult | None] = None
    is_copy_deleted: Shown[bool] = False
    """Whether the node has confirmed that the copies are gone."""


def start_verification(
    view: StoreView, request: VerifyParameters, author: NodeId, id: str, now: Instant
) -> tuple[str, Transaction]:
    """Return the ID of the verification, and the transaction that creates it as `id`.

    A request joins a verification that is already doing the same, so an interrupted command can be repeated.
    """
    user = find_author(view, author)
    chosen = select_backup(view, request.name, request.at, request.snapshot, now)
    authorize_restore(view, user, chosen.volumes, chosen.volumes, "verify")
    if request.command:
        _check_command(view, user, request.command, chosen.volumes)
    named = find_named_node(view, user, request.node)
    for other in list_running_verifications(view):
        if other.repository != chosen.backup.repository or other.verification is None:
            continue
        is_same = (other.snapshot, other.verification.command) == (chosen.backup.snapshot, request.command)
        if is_same and (named is None or named.id == other.node_id):
            return other.id, ()
        hint = f"wait for it, or run `swarm volume verify {request.name} --cancel`"
        text = f"backup {other.snapshot} of volume {request.name} is being verified"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    repository = view.backups.get_repository(chosen.backup.repository)
    assert repository is not None, "a listed backup has a repository"
    node = named or choose_verification_node(view, repository)
    verification, name = Verification(author, command=request.command), format_author_name(view, author)
    return id, queue_verification(view, repository, chosen.backup, node, verification, id, now, name)


def _check_command(view: StoreView, user: User | None, command: tuple[str, ...], volumes: tuple[str, ...]) -> None:
    if sum(len(word.encode()) + 1 for word in command) > COMMAND_BYTES_MAX:
        text = f"the check command is longer than {COMMAND_BYTES_MAX} bytes"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": "put it in a script, and mount that as a config"})
    if user is not None and user.access is not UserRole.ADMIN:
        for spec in (consumer.service.spec for consumer in list_consumers(view, volumes)):
            action = f"run programs in {spec.name}, whose tasks have"
            refuse_requirements(user, find_root_access(view, user, spec), action)


def cancel_verifications(
    view: StoreView, name: str, author: NodeId, now: Instant
) -> tuple[tuple[VerificationView, ...], Transaction]:
    """Return a volume's unfinished verifications, and the transaction that cancels them. Raises NOT_FOUND."""
    ids = [it.id for it in list_running_verifications(view) if is_reading_volume(view, it, name)]
    if not ids:
        raise SwarmError(ErrorCode.NOT_FOUND, f"no backup of volume {quote_input(name)} is being verified")
    operations = [find_verification(view, id, find_author(view, author)) for id in ids]
    reason = f"canceled by {format_author_name(view, author)}"
    changes = [change for operation in operations for change in cancel_restore(view, operation, reason, now)]
    return tuple([build_verification_view(view, operation) for operation in operations]), tuple(changes)


def find_verification(view: StoreView, id: str, user: User | None) -> BackupOperation:
    """Return a verification's operation. Raises NOT_FOUND, or DENIED if it is not the user's own."""
    operation = view.backups.get_operation(id)
    if operation is None or operation.verification is None:
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no verification {quote_input(id)}")
    authorize_restore(view, user, list_sources(view, operation), operation.destinations, "verify")
    return operation


def build_verification_view(view: StoreView, operation: BackupOperation) -> VerificationView:
    """Describe a verification for the command."""
    backups = view.backups.list_backups(operation.repository)
    return VerificationView(
        operation.id,
        list_sources(view, operation),
        operation.repository.partition("/")[0],
        operation.snapshot,
        next((backup.at for backup in backups if backup.snapshot == operation.snapshot), NEVER),
        operation.size_bytes,
        format_node_name(view, operation.node_id),
        get_result(view, operation),
    )
