"""The CLI's requests about the cluster's root certificate and root rotation."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.reports.views import RootView as RootView
from swarm.model.reports.views import RotationView as RotationView
from swarm.model.reports.views import UnrotatedNode as UnrotatedNode
from swarm.model.users import UserRole
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message

DEFAULT_ROTATION_GRACE_S = 86400.0
"""The default number of seconds for which the old root CA stays trusted, so that offline nodes can still reconnect."""


@wire_message("root.get", to="roots", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetRoot(Request[RootView]):
    """Get the root certificate and the progress of any rotation."""


@wire_message("root.rotate", to="roots", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)
@audited(lambda m: describe_change("ca.rotate"))
@frozen
class RotateRoot(Request[RootView]):
    """Start a root rotation, superseding any rotation in progress.

    Fails with PRECONDITION if any nodes run an older version; the error names those nodes. Fails with INVALID if the
    certificate cannot be used as a root CA.
    """

    certificate: bytes = field(default=b"", repr=False)
    """The new root certificate in PEM format, or empty to have the managers generate one.

    The field is omitted from the repr because an operator may have passed the key file by mistake.
    """
    key: bytes = field(default=b"", repr=False)
    grace_s: float = DEFAULT_ROTATION_GRACE_S
    signers: tuple[str, ...] = ()
    """The URLs of the external CAs that hold the root CA's private key. When external CAs are used, the managers do not
    hold the key.
    """


@wire_message("root.progress", to="roots", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class WatchRoot(Subscribe[RootView]):
    """Stream the root CA and the progress of its rotation: once at the start, then on every change, until the rotation
    completes.
    """
