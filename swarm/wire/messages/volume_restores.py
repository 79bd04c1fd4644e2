"""Operator requests for `swarm volume restore`. A command follows the restore with `FollowBackupOperation`."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation
from swarm.model.ids import Instant
from swarm.plan.requests.volume_restores import RestoreView as RestoreView
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message

RESTORE_API_ACTOR_NAME = "restore-api"


@wire_message("restores.start", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class RestoreVolume(Request[RestoreView]):
    """Queue the download of a volume's backup, with the other volumes in it. The default is the newest backup."""

    name: str
    at: Instant | None = None
    """Selects the last backup at or before this time."""
    snapshot: str = ""
    """Selects the backup with this ID."""
    new_name: str = ""
    """The name of a new volume that receives the data. No data is replaced then, so no confirmation is needed."""
    node: str = ""
    """The node that gets the volumes. By default, the leader chooses it."""
    is_confirmed: bool = False
    """Whether to replace the data as soon as the download is complete, without waiting for `ConfirmRestore`."""


@wire_message("restores.get", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class InspectRestore(Request[RestoreView]):
    """Get a restore, and the effects that its swap would have now."""

    operation_id: str


@wire_message("restores.confirm", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class ConfirmRestore(Request[None]):
    """Allow a restore to replace its volumes. `name` is one of those volumes, for authorization and the audit log."""

    name: str
    operation_id: str


@wire_message("restores.cancel", to=RESTORE_API_ACTOR_NAME, at=At.LEADER, roles=OPERATORS)
@frozen
class CancelRestore(Request[tuple[BackupOperation, ...]]):
    """Cancel a volume's restores that have not begun their swap, or only `operation_id`, and return them."""

    name: str
    operation_id: str = ""
