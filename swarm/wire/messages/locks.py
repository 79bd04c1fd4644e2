"""Messages for autolock: getting the unlock key, and unlocking a manager."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.reports.views import UnlockKeyView as UnlockKeyView
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_credential_request
from swarm.wire.permissions import allow
from swarm.wire.registry import LOCAL_ONLY, OPERATORS, At, wire_message


@wire_message("control.unlock_key", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)
@audited(lambda m: describe_credential_request("unlock-key", m.rotate))
@frozen
class GetUnlockKey(Request[UnlockKeyView]):
    """Get the key that a locked manager will require after its next restart.

    `rotate` replaces the key. Fails with PRECONDITION if autolock is disabled.
    """

    rotate: bool = False
    stale: bool = False
    """Whether to return this manager's local copy of the key instead of asking the leader. This lets the last running
    manager, which has no quorum, provide the key that unlocks the others.
    """


@wire_message("node.unlock", to="node", at=At.NODE, roles=LOCAL_ONLY)
@audited(AuditScope.DENIALS)  # a locked manager can reach neither its own log nor the leader
@frozen
class UnlockNode(Request[None]):
    """Unlock this manager. Fails with DENIED if the key is wrong, and with PRECONDITION if the manager is not locked."""

    key: str = field(repr=False)
