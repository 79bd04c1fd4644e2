"""Tunnels a Docker API connection from a client on a user's machine to a manager."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.users import UserRole
from swarm.runtime.message import Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.messages.exec import ExecOutput
from swarm.wire.permissions import allow
from swarm.wire.registry import USERS, At, Lane, wire_message


@wire_message("docker.connect", to="docker", at=At.NODE, roles=USERS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)  # the tunneled requests are recorded individually
@frozen
class ConnectDocker(Subscribe[ExecOutput]):
    """Serve the Docker API on a tunneled connection, with the caller's permissions.

    The client's bytes are the session's input, as for `RunExec`. An output item with an exit code closes only the
    output direction.
    """

    session: str
