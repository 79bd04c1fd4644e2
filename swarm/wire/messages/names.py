"""Messages that list object names for shell completion."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@wire_message("control.names", to="control", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetNames(Request[tuple[str, ...]]):
    """Get the sorted names of one kind of object, for shell completion."""

    what: str
    """The kind of object: `service`, `stack`, `node`, `task`, `network`, `volume`, `secret` or `config`."""
    stale: bool = False
    """Whether any manager may reply from its own, possibly stale, state."""
