"""Defines the stored certificates of routed hosts, and the cluster's account with an ACME certificate authority.

The progress of an order and the time of the next attempt are stored too, so that a new leader continues the order and
an election cannot reset the backoff.
"""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NEVER, Instant, Version
from swarm.model.union_tags import union_tag


@union_tag("HostCertificate")
@frozen(weakref_slot=False)
class HostCertificate:
    """The TLS certificate of a host, or the attempts to obtain one. Its store key is the host."""

    host: str
    """A host name, or a wildcard such as `*.example.com` for a custom certificate."""
    is_custom: bool = False
    """Whether an admin set the certificate with `swarm cert set`. A custom certificate is never renewed."""
    chain: str = ""
    """The leaf certificate and its intermediates in PEM format, or empty until the first one has been issued."""
    key: str = field(default="", repr=False)
    """The private key of `chain`, in PEM format. It is sent only to managers and ingress nodes."""
    issuer: str = ""
    """The name of the CA that signed the leaf certificate."""
    not_before: Instant = NEVER
    not_after: Instant = NEVER
    problem: str = ""
    """The reason why the host has no certificate or why renewal fails, with the remedy. Empty if nothing is wrong."""
    failing_since: Instant = NEVER
    """The time of the first of the current series of failed attempts, or `NEVER`."""
    next_attempt_at: Instant = NEVER
    """The time at which the next order is placed."""
    version: Version = Version(0)

    @property
    def id(self) -> str:
        return self.host


@union_tag("AcmeAccount")
@frozen(weakref_slot=False)
class AcmeAccount:
    """The cluster's account with an ACME certificate authority. Its store key is the URL of the CA's directory."""

    directory_url: str
    key: str = field(repr=False)
    """The account's private key, in PEM format. It never leaves the managers."""
    thumbprint: str
    """The thumbprint of the key (RFC 7638), from which the proxies compute their answers to HTTP-01 challenges."""
    version: Version = Version(0)

    @property
    def id(self) -> str:
        return self.directory_url
