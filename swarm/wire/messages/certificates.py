"""The CLI's requests about the certificates of routed hosts. No reply contains a private key."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import Instant
from swarm.model.ingress.names import find_host_problem
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditOperation, AuditScope, audited, describe_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class CertificateView:
    """The status of a host's certificate, or of the attempts to obtain one. A timestamp that does not apply is 0."""

    host: Shown[str]
    is_custom: Shown[bool]
    is_used: Shown[bool]
    """Whether a route needs the certificate."""
    is_ordering: Shown[bool]
    """Whether an order is in progress or about to begin."""
    issuer: Shown[str]
    not_before: Shown[Instant]
    not_after: Shown[Instant]
    renew_at: Shown[Instant]
    problem: Redacted[str]
    failing_since: Shown[Instant]
    next_attempt_at: Shown[Instant]
    is_polling: Shown[bool] = field(default=False, metadata=ungated("`problem` says the same"))
    """Whether the leader keeps checking the host's address, and orders as soon as it points at the cluster."""


@wire_message("certificates.list", to="certificates", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListCertificates(Request[tuple[CertificateView, ...]]):
    """List the certificates of the given hosts, or all of them, sorted by host."""

    hosts: tuple[str, ...] = ()


def _describe_certificate_change(action: str, *hosts: str) -> AuditOperation:
    """Describe a change to certificates. An argument that is not a valid host name is left out of the audit log,
    because it may be a private key that was passed by mistake.
    """
    return describe_change(action, *[host for host in hosts if not find_host_problem(host)])


@wire_message("certificates.set", to="certificates", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: _describe_certificate_change("certificate.set", m.host))
@frozen
class SetCertificate(Request[CertificateView]):
    """Store a custom certificate for a host or wildcard. The chain and key are in PEM format, and may be the same file."""

    host: str
    chain: bytes = field(repr=False)
    key: bytes = field(repr=False)


@wire_message("certificates.remove", to="certificates", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: _describe_certificate_change("certificate.remove", *m.hosts))
@frozen
class RemoveCertificates(Request[tuple[CertificateView, ...]]):
    """Remove certificates, all or nothing, and return them."""

    hosts: tuple[str, ...]


@wire_message("certificates.renew", to="certificates", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: _describe_certificate_change("certificate.renew", m.host))
@frozen
class RenewCertificate(Request[CertificateView]):
    """Order a host's automatic certificate now, even if renewal is not due, a retry delay is in effect, or the leader's
    check of the host's addresses fails. The CA's rate limits still apply.
    """

    host: str
