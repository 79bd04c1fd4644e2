"""Declares the conditions of the certificates of routed hosts. Pure.

A host that never had a certificate has none, because services are often deployed long before their DNS records point at
the cluster. The state of its routes explains why it has no certificate.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.certificates import HostCertificate
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.reports.conditions import Check, Level
from swarm.model.store.view import StoreView
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import CERTIFICATE
from swarm.plan.ingress.certificate_health import (
    describe_expiry,
    get_expiring_time,
    get_renewal_alert_time,
    is_renewal_failing,
)

EXPIRY_GRACE_S = 120.0
"""Seconds for which a certificate must be close to expiry before the alert fires. After an outage of the whole cluster,
renewal needs time to catch up.
"""


@condition("renewal-failed", CERTIFICATE, Check.ROUTE, alert=Feature.ALERTS)
def assess_renewal(view: StoreView, certificate: HostCertificate, now: Instant) -> Evaluation:
    """Report a renewal that has been failing for 1% of the certificate's lifetime. Most outages of a CA are shorter."""
    if not is_renewal_failing(certificate):
        return Healthy("renewal no longer fails")
    if now < (due_at := get_renewal_alert_time(certificate)):
        return Healthy("the certificate was renewed", expires_at=due_at)
    return Problem(Level.WARNING, "certificate renewal fails", describe_expiry(certificate, now))


@condition("renewal-delayed", CERTIFICATE, Check.ROUTE)
def assess_recent_renewal(view: StoreView, certificate: HostCertificate, now: Instant) -> Iterator[Problem]:
    """Report a certificate renewal that has only begun to fail."""
    if is_renewal_failing(certificate) and now < get_renewal_alert_time(certificate):
        yield Problem(Level.WARNING, "certificate renewal fails", describe_expiry(certificate, now))


@condition("certificate-expiring", CERTIFICATE, Check.ROUTE, alert=Feature.ALERTS)
def assess_expiry(view: StoreView, certificate: HostCertificate, now: Instant) -> Evaluation:
    """Report a host's certificate with under 10% of its lifetime left."""
    if now < (due_at := get_expiring_time(certificate)):
        return Healthy("the certificate was replaced", expires_at=due_at)
    text, since = describe_expiry(certificate, now), due_at if certificate.is_custom else None
    return Problem(Level.ERROR, "certificate needs renewal", text, grace_s=EXPIRY_GRACE_S, since=since)
