"""Derives the events for `swarm events` from changes to backup operations and targets. Pure.

An operation has one event, when it ends. Maintenance that succeeds is routine, and has none.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.targets import BackupTarget
from swarm.model.backups.verification import VerificationOutcome
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole, owns_name

VOLUMES_ATTRIBUTE: Final = "volumes"
"""The event attribute that lists the volumes that an operation has read or written, separated by commas."""


class BackupAction(StrEnum):
    """The kind of a backup event. The values are shown to users and matched by `--filter action=`."""

    COMPLETE = "complete"
    """A backup has completed."""
    FAIL = "fail"
    """A backup has failed."""
    RESTORE = "restore"
    RESTORE_FAIL = "restore-fail"
    VERIFY = "verify"
    VERIFY_FAIL = "verify-fail"
    CHECK = "check"
    CHECK_FAIL = "check-fail"
    MAINTENANCE_FAIL = "maintenance-fail"


_BACKUP_ACTIONS: Final = (BackupAction.COMPLETE, BackupAction.FAIL)
_RESTORE_ACTIONS: Final = (BackupAction.RESTORE, BackupAction.RESTORE_FAIL)
_ACTIONS_BY_KIND: Final[Mapping[OperationKind, tuple[BackupAction | None, BackupAction]]] = {
    OperationKind.BACK_UP_VOLUMES: _BACKUP_ACTIONS,
    OperationKind.BACK_UP_IMAGE: _BACKUP_ACTIONS,
    OperationKind.BACK_UP_CLUSTER: _BACKUP_ACTIONS,
    OperationKind.RESTORE_VOLUMES: _RESTORE_ACTIONS,
    OperationKind.RESTORE_IMAGE: _RESTORE_ACTIONS,
    OperationKind.CHECK: (BackupAction.CHECK, BackupAction.CHECK_FAIL),
    OperationKind.SYNC: (None, BackupAction.MAINTENANCE_FAIL),
    OperationKind.FORGET: (None, BackupAction.MAINTENANCE_FAIL),
    OperationKind.PRUNE: (None, BackupAction.MAINTENANCE_FAIL),
    OperationKind.CHANGE_PASSWORD: (None, BackupAction.MAINTENANCE_FAIL),
}
"""The action for the success and for the failure of each kind of operation."""


@frozen
class BackupEvent:
    action: BackupAction
    name: str
    """The first volume of the repository, or `TARGET/cluster` or `TARGET/images`."""
    text: str
    attributes: dict[str, str]


def find_operation_event(view: StoreView, before: object, after: BackupOperation) -> BackupEvent | None:
    """Return the event for a change to an operation, or None unless the change ends it. `view` is the state afterwards."""
    repository = view.backups.get_repository(after.repository)
    if repository is None or not after.is_finished or (isinstance(before, BackupOperation) and before.is_finished):
        return None
    has_failed = after.phase is OperationPhase.FAILED
    on_success, on_failure = _ACTIONS_BY_KIND.get(after.kind, (None, None))
    if after.verification is not None:
        on_success, on_failure = BackupAction.VERIFY, BackupAction.VERIFY_FAIL
    action = on_failure if has_failed else on_success
    if action is None:
        return None
    attributes = {
        "target": repository.target,
        VOLUMES_ATTRIBUTE: ",".join(dict.fromkeys((*repository.volumes, *filter(None, after.destinations)))),
        "backup": after.snapshot,
        "image": after.image,
        "node": after.node_id and format_node_name(view, after.node_id),
    }
    subject = after.image or ", ".join(repository.volumes)
    if has_failed:
        names_target = after.error.startswith(f"{repository.target} ")
        text = after.error if names_target else f"target {repository.target}: {after.error}"
    elif after.verification is not None and (result := after.verification.result) is not None:
        proof = f"started {result.service} on" if result.outcome is VerificationOutcome.STARTED else "found data in"
        text = f"{proof} a copy of backup {after.snapshot} in {repository.target}"
    elif action is BackupAction.CHECK:
        text = f"read back a sample from {repository.target}"
    elif action is BackupAction.RESTORE:
        restored = ", ".join(filter(None, after.destinations))
        text = f"restored {restored or subject} from backup {after.snapshot} in {repository.target}"
    else:
        text = f"saved {subject or 'the cluster state'} as backup {after.snapshot} in {repository.target}"
    name = repository.volumes[0] if repository.volumes else repository.id
    return BackupEvent(action, name, text, {key: value for key, value in attributes.items() if value})


def describe_target_change(before: BackupTarget, after: BackupTarget) -> str:
    """Return the names of the settings that differ. The text never contains their values, which may be credentials."""
    differences = {
        "address": before.connection.url != after.connection.url,
        "credentials": evolve(before.connection, url="") != evolve(after.connection, url=""),
        "password": before.password != after.password,
        "schedule": (before.cluster_schedule, before.check_schedule) != (after.cluster_schedule, after.check_schedule),
        "retention": before.cluster_keep != after.cluster_keep,
        "read-only" if after.is_read_only else "writable": before.is_read_only != after.is_read_only,
    }
    return ", ".join(name for name, differs in differences.items() if differs)


def may_see_backup_event(user: User, attributes: Mapping[str, str]) -> bool:
    """Return True if the user owns all volumes of a backup event. Events without volumes are only for admins."""
    volumes = attributes.get(VOLUMES_ATTRIBUTE, "")
    if not volumes:
        return user.access is UserRole.ADMIN
    return all(owns_name(user, name) for name in volumes.split(","))
