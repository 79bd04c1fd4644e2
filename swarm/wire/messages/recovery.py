"""The message with which `swarm recover` follows its progress."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.backups.recovery import RecoveryStatus
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("control.recovery.get", to="control", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class GetRecoveryStatus(Request[RecoveryStatus]):
    """Get the state of the images and volumes that a recovery brings back."""
