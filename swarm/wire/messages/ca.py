"""Messages for issuing and renewing node certificates. Most of them may be sent by peers without a certificate."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.states import Availability
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.registry import ANYONE, MANAGERS, NODES, At, wire_message


@frozen
class RootCertificate:
    """A PEM bundle of the cluster's trust roots. The caller verifies it against the digest in its join token."""

    pem: bytes
    cluster_id: str


@wire_message("ca.root", to="ca", at=At.MANAGER, roles=ANYONE)
@audited(AuditScope.DENIALS)
@frozen
class GetRootCertificate(Request[RootCertificate]):
    """Get the cluster's trust roots."""


@frozen
class IssuedCertificate:
    """A certificate and chain for the caller's key, with the caller's node ID."""

    node_id: NodeId
    pem: bytes
    root_pem: bytes
    managers: tuple[str, ...] = ()
    """The addresses (host:port) of all managers. The caller needs them because the manager that replied may become
    unavailable before the caller has opened a session.
    """


@wire_message("ca.join", to="ca", at=At.LEADER, roles=ANYONE)
@audited(lambda m: describe_change("node.join"))
@frozen
class JoinWithToken(Request[IssuedCertificate]):
    """Join the cluster with the role that the token grants. Fails with DENIED unless it is a current token of this cluster.

    The joining node generates `nonce` once, so that a retry after a lost reply does not create a second node.
    """

    token: str = field(repr=False)
    csr_pem: bytes
    nonce: str = field(repr=False)
    labels: dict[str, str]
    availability: Availability = Availability.ACTIVE


@wire_message("ca.renew", to="ca", at=At.LEADER, roles=NODES)
@frozen
class RenewCertificate(Request[IssuedCertificate]):
    """Get a new certificate for the caller's node ID and its current observed role. No token is required."""

    csr_pem: bytes


@wire_message("ca.retire", to="ca", at=At.LEADER, roles=MANAGERS)
@frozen
class RetireCertificates(Request[None]):
    """Revoke all of the calling manager's certificates that are older than the given certificate. The caller has
    already stored the given certificate.

    Fails with OUT_OF_DATE if another certificate has been issued since, and with PRECONDITION if a manager runs a
    version that cannot revoke certificates.
    """

    certificate_pem: bytes


@wire_message("ca.renew_expired", to="ca", at=At.LEADER, roles=ANYONE)
@audited(AuditScope.DENIALS)  # daemons send it
@frozen
class RenewExpiredCertificate(Request[IssuedCertificate]):
    """Get a new certificate for a node whose certificate has expired. TLS treats such a node as anonymous.

    The CSR must use the old certificate's key, which proves that the caller owns it. Fails with DENIED if the
    certificate expired too long ago or belongs to another cluster or key, or if the node was removed.
    """

    certificate_pem: bytes
    csr_pem: bytes
