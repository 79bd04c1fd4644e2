"""The command line's requests about the cluster's root certificate, and about its replacement."""

from __future__ import annotations

from attrs import field, frozen

from swarm.plan.requests.views import RootView as RootView
from swarm.plan.requests.views import RotationView as RotationView
from swarm.plan.requests.views import WaitingFor as WaitingFor
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import OPERATORS, At, wire_message

GRACE_S = 86400.0
"""Seconds for which absent nodes keep the old root, unless the operator says otherwise."""


@wire_message("root.get", to="roots", at=At.LEADER, roles=OPERATORS)
@frozen
class GetRoot(Request[RootView]):
    """Get the root, and the progress of its replacement."""


@wire_message("root.rotate", to="roots", at=At.LEADER, roles=OPERATORS)
@frozen
class RotateRoot(Request[RootView]):
    """Begin to replace the root. One that is being replaced already is replaced by this one instead.

    PRECONDITION names nodes of an earlier version, INVALID says why the certificate cannot be a root.
    """

    certificate: bytes = field(default=b"", repr=False)
    """PEM. Empty for a new one that the managers make. Not shown: an operator may have mixed up the files."""
    key: bytes = field(default=b"", repr=False)
    grace_s: float = GRACE_S
    signers: tuple[str, ...] = ()
    """URLs of external CAs that have the key instead."""


@wire_message("root.progress", to="roots", at=At.LEADER, roles=OPERATORS)
@frozen
class WatchRoot(Subscribe[RootView]):
    """The root and the progress of its replacement: at once, then at each change, until it is complete."""
