"""The command line's requests about the cluster's root certificate, and about its replacement."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import Instant, NodeId
from swarm.model.states import NodeState
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import OPERATORS, At, wire_message

GRACE_S = 86400.0
"""Seconds for which absent nodes keep the old root, unless the operator says otherwise."""


@frozen
class WaitingFor:
    """A node that has no certificate of the new root yet."""

    node_id: NodeId
    name: str
    state: NodeState
    until: Instant
    """When the old root is dropped without it. Meaningless while the node is ready: it is waited for then."""


@frozen
class RotationView:
    """The progress of the root's replacement."""

    certificate: bytes
    """PEM of the new root."""
    fingerprint: str
    started_at: Instant
    nodes: int
    moved: int
    """Nodes with a certificate of the new root."""
    waiting_for: tuple[WaitingFor, ...] = ()
    """The first of the others: those that are ready, then those that are away."""
    signers: tuple[str, ...] = ()


@frozen
class RootView:
    """The cluster's root certificate."""

    certificate: bytes
    """PEM."""
    fingerprint: str
    """SHA-256 of the certificate, as `openssl x509 -fingerprint -sha256` prints it."""
    valid_from: Instant
    expires_at: Instant
    rotation: RotationView | None = None
    signers: tuple[str, ...] = ()
    """URLs of external CAs that sign certificates. Empty if the managers have the key."""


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
