"""The CLI's requests about the certificates of routed hosts. No reply contains a private key."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class CertificateView:
    """The status of a host's certificate, or of the attempts to obtain one. A timestamp that does not apply is 0."""

    host: str
    is_custom: bool
    is_used: bool
    """Whether a route needs the certificate."""
    is_ordering: bool
    """Whether an order is in progress or about to begin."""
    issuer: str
    not_before: Instant
    not_after: Instant
    renew_at: Instant
    problem: str
    failing_since: Instant
    next_attempt_at: Instant


@wire_message("certificates.list", to="certificates", at=At.LEADER, roles=OPERATORS)
@frozen
class ListCertificates(Request[tuple[CertificateView, ...]]):
    """List the certificates of the given hosts, or all of them, sorted by host."""

    hosts: tuple[str, ...] = ()


@wire_message("certificates.set", to="certificates", at=At.LEADER, roles=OPERATORS)
@frozen
class SetCertificate(Request[CertificateView]):
    """Store a custom certificate for a host or wildcard. The chain and key are in PEM format, and may be the same file."""

    host: str
    chain: bytes = field(repr=False)
    key: bytes = field(repr=False)


@wire_message("certificates.remove", to="certificates", at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveCertificates(Request[tuple[CertificateView, ...]]):
    """Remove certificates, all or nothing, and return them."""

    hosts: tuple[str, ...]


@wire_message("certificates.renew", to="certificates", at=At.LEADER, roles=OPERATORS)
@frozen
class RenewCertificate(Request[CertificateView]):
    """Order a host's automatic certificate now, even if renewal is not due, a retry delay is in effect, or the leader's
    check of the host's addresses fails. The CA's rate limits still apply.
    """

    host: str
