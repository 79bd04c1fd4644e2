"""Defines the stored certificates of routed hosts, and the cluster's account with an ACME certificate authority.

The progress of an order and the time of the next attempt are stored too, so that a new leader continues the order and
an election cannot reset the backoff.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since
from swarm.model.ids import NEVER, Instant, Version
from swarm.model.union_tags import union_tag


class CertificateProblem(StrEnum):
    """The kind of problem that keeps a host from getting or using a certificate."""

    NONE = ""
    NO_DNS = "no-dns"
    """None of the host's addresses points at this cluster. This is expected when a service is deployed before DNS is
    changed.
    """
    WRONG_ADDRESS = "wrong-address"
    """One of the addresses of the host belongs to another server."""
    PORT_CLOSED = "port-closed"
    CAA = "caa"
    RATE_LIMIT = "rate-limit"
    FRONT_PROXY = "front-proxy"
    """A CDN or other proxy in front of the cluster does not forward the CA's HTTP-01 challenge requests."""
    REDIRECT_LOOP = "redirect-loop"
    """A proxy in front of the cluster connects over plain HTTP, so the redirect to HTTPS repeats forever. This also
    affects hosts that have a certificate.
    """
    NEEDS_CUSTOM = "needs-custom"
    """The host is a wildcard, or the CA refuses its name. An admin must run `swarm cert set`."""
    NO_PROXY = "no-proxy"
    """No ingress node is ready to answer the challenge."""
    CA_ERROR = "ca-error"
    """The CA cannot be reached, or it reported an error that fits none of the other kinds."""


@frozen(weakref_slot=False)
class AcmeOrder:
    """An open order for a certificate. It is stored before it is sent to the CA, so that a new leader can continue it."""

    directory_url: str
    key: str = field(repr=False)
    """The private key of the future certificate, in PEM format. It stays with the managers until the order completes."""
    started_at: Instant
    url: str = ""
    """The order's URL, or empty until the CA has created the order."""
    buckets: tuple[str, ...] = ()
    """The IDs of the `AcmeRateBucket`s from which this order took a token that is refunded if no certificate is issued."""


@class_since(Feature.ROUTES)
@union_tag("HostCertificate")
@frozen(weakref_slot=False)
class HostCertificate:
    """The record of a host's TLS certificate and of the attempts to obtain or renew it. Its store key is the host."""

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
    """The time at which the next order is placed after a failure, or `NEVER`."""
    problem_kind: CertificateProblem = CertificateProblem.NONE
    directory_url: str = ""
    """The ACME directory URL of the CA that issued `chain`. Empty for a custom certificate."""
    renew_at: Instant = NEVER
    """The time at which renewal begins. `NEVER` for a custom certificate."""
    order: AcmeOrder | None = None
    failures: int = 0
    """The number of consecutive orders that have failed."""
    awaits_check: bool = False
    """Whether the last address check failed, in which the leader tests that the host's DNS records point at this
    cluster. If a later check passes, the order is placed without waiting for `next_attempt_at`.
    """
    is_requested: bool = False
    """Whether an admin has requested an order with `swarm cert renew` and the leader has not placed that order yet."""
    ca_digest: str = ""
    """A digest of the cluster's ACME settings at the time of the last attempt. If the settings change, the leader
    retries without waiting for `next_attempt_at`.
    """
    changed_at: Instant = NEVER
    version: Version = Version(0)

    @property
    def id(self) -> str:
        return self.host


@class_since(Feature.ROUTES)
@union_tag("AcmeAccount")
@frozen(weakref_slot=False)
class AcmeAccount:
    """The cluster's account with an ACME certificate authority. Its store key is the URL of the CA's directory."""

    directory_url: str
    key: str = field(repr=False)
    """The account's private key, in PEM format. It never leaves the managers."""
    thumbprint: str
    """The thumbprint of the key (RFC 7638), from which the proxies compute their answers to HTTP-01 challenges."""
    terms_url: str = ""
    """The URL of the CA's terms of service, or empty if the CA has none or has not been reached yet."""
    url: str = ""
    """The account's URL, or empty until the key has been registered with the CA."""
    created_at: Instant = NEVER
    version: Version = Version(0)

    @property
    def id(self) -> str:
        return self.directory_url


@class_since(Feature.ROUTES)
@union_tag("AcmeRateBucket")
@frozen(weakref_slot=False)
class AcmeRateBucket:
    """The cluster's local model of one of the token buckets with which the CA enforces its rate limits.

    A bucket that is absent from the store is full.
    """

    id: str
    full_at: Instant
    """The time at which the bucket will be full again. Taking a token makes this time later."""
    version: Version = Version(0)


def to_wildcard(host: str) -> str:
    """Return the wildcard that covers a host, such as `*.example.com` for `shop.example.com`."""
    return "*." + host.partition(".")[2]
