"""Assesses the certificates of routed hosts, for the state of routes and for alerts. Pure.

Every threshold is a fraction of the certificate's lifetime, because lifetimes range from 160 hours to over a year.
"""

from __future__ import annotations

from datetime import UTC, datetime

from attrs import evolve

from swarm.ca.server_certificates import list_certificate_names
from swarm.model.certificates import CertificateProblem, HostCertificate, to_wildcard
from swarm.model.ids import Instant
from swarm.model.reports.routes import CertificateState, ProblemKind, RouteProblem, Severity
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_span

EXPIRING_FRACTION = 0.1
"""The remaining fraction of its lifetime at which a certificate counts as expiring: 9 of 90 days, or 16 of 160 hours.

Renewal begins much earlier, both in this cluster and in the usual ACME clients that supply custom certificates.
"""
RENEWAL_GRACE_FRACTION = 0.01
"""The fraction of a certificate's lifetime for which renewal must fail before an alert fires: 22 hours of 90 days, or
96 minutes of 160 hours. Most outages of a CA are shorter.
"""
_DAY_S = 86_400
_WEEKDAYS = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")


def get_expiring_time(certificate: HostCertificate) -> Instant:
    """Return the time from which the certificate counts as expiring."""
    return Instant(certificate.not_after - EXPIRING_FRACTION * _get_lifetime_s(certificate))


def get_renewal_alert_time(certificate: HostCertificate) -> Instant:
    """Return the time at which a failing renewal has lasted long enough for an alert."""
    return Instant(certificate.failing_since + RENEWAL_GRACE_FRACTION * _get_lifetime_s(certificate))


def _get_lifetime_s(certificate: HostCertificate) -> float:
    return certificate.not_after - certificate.not_before


def is_renewal_failing(certificate: HostCertificate) -> bool:
    """Return True if the host has an automatic certificate, and the attempts to renew it fail."""
    is_automatic = bool(certificate.chain) and not certificate.is_custom
    return is_automatic and bool(certificate.failing_since and certificate.problem)


def has_tls_route(view: StoreView, host: str) -> bool:
    """Return True if the proxies serve exactly this host or wildcard over HTTPS."""
    return any(use.route.has_tls for use in view.routes.list_uses(host))


def is_certificate_in_use(view: StoreView, certificate: HostCertificate) -> bool:
    """Return True if the proxies present the certificate for a routed host."""
    name = certificate.host
    hosts = (host for host in view.routes.list_hosts() if to_wildcard(host) == name) if "*" in name else (name,)
    presented = (view.certificates.find_covering(host) for host in hosts if has_tls_route(view, host))
    # Compare by name, because `certificate` may be an updated copy of the stored record.
    return any(each is not None and each.host == name for each in presented)


def assess_certificate(view: StoreView, host: str, now: Instant) -> tuple[CertificateState, list[RouteProblem]]:
    """Return the state and the problems of the certificate of a host that is served over HTTPS.

    None of these problems has the severity `OUTAGE`, so a certificate never fails a command.
    """
    record, certificate = view.certificates.get(host), view.certificates.find_covering(host)
    if certificate is None:
        problem = _explain_missing_certificate(host, record, now)
        if problem.severity != Severity.PENDING and (related := _find_related_certificate(view, host, now)):
            advice = (
                f"the certificate of {related.host} is valid for it: run `swarm cert set '{host}'` with the same files"
            )
            problem = evolve(problem, text=f"{problem.text}; {advice}")
        return CertificateState.PENDING if problem.severity == Severity.PENDING else CertificateState.MISSING, [problem]
    is_expiring = now >= get_expiring_time(certificate)
    texts = [describe_expiry(certificate, now)] if is_expiring or is_renewal_failing(certificate) else []
    # A redirect loop makes the host unusable even with a valid certificate.
    is_looping = record is not None and record.problem_kind is CertificateProblem.REDIRECT_LOOP
    if record is not None and is_looping and not is_renewal_failing(certificate):
        texts.append(record.problem)
    state = CertificateState.EXPIRING if is_expiring else CertificateState.VALID
    problems = [RouteProblem(ProblemKind.CERTIFICATE, Severity.WARNING, text) for text in texts]
    return CertificateState.EXPIRED if now >= certificate.not_after else state, problems


def _find_related_certificate(view: StoreView, host: str, now: Instant) -> HostCertificate | None:
    """Return a custom certificate that was set for another name but is valid for this host, or None.

    Only the names that usually share a certificate are tried, because each one has to be parsed.
    """
    for name in (f"*.{host}", f"www.{host}", host.partition(".")[2]):
        related = view.certificates.get(name)
        if related is None or not related.is_custom or related.not_after <= now:
            continue
        if {host, to_wildcard(host)}.intersection(list_certificate_names(related.chain.encode())):
            return related
    return None


def _explain_missing_certificate(host: str, record: HostCertificate | None, now: Instant) -> RouteProblem:
    if host.startswith("*."):
        text = (
            f"{host} has no certificate, and a wildcard cannot get one automatically: "
            f"run `swarm cert set '{host}' --cert FILE --key FILE`"
        )
        return RouteProblem(ProblemKind.CERTIFICATE, Severity.WARNING, text)
    if record is None or not record.problem:
        return RouteProblem(ProblemKind.CERTIFICATE, Severity.PENDING, f"the certificate of {host} is being ordered")
    if record.problem_kind is CertificateProblem.NO_DNS:
        return RouteProblem(ProblemKind.NO_DNS, Severity.NOTE, record.problem)
    # The leader's own check can give a false negative behind NAT, so the first order may succeed in spite of the
    # problem.
    is_first_order = record.order is not None and not record.failures
    cause = _describe_cause(record, now)
    text = cause if cause.startswith(f"{host} ") else f"{host} has no certificate: {cause}"
    return RouteProblem(ProblemKind.CERTIFICATE, Severity.PENDING if is_first_order else Severity.WARNING, text)


def describe_expiry(certificate: HostCertificate, now: Instant) -> str:
    """Return a message that says when the certificate expires, and why it has not been replaced."""
    left_s = certificate.not_after - now
    when = f"expires in {format_span(left_s)}" if left_s > 0 else f"expired {format_span(-left_s)} ago"
    text = f"the certificate of {certificate.host} {when}"
    if certificate.is_custom:
        return f"{text}; it is not renewed automatically: replace it with `swarm cert set`"
    if is_renewal_failing(certificate):
        since = _format_past_time(certificate.failing_since, now)
        return f"{text}; renewal has failed since {since}: {_describe_cause(certificate, now)}"
    return f"{text}; it has not been renewed yet"


def _describe_cause(record: HostCertificate, now: Instant) -> str:
    """Return the text of the record's problem, followed by the time of the next attempt.

    The time is omitted if it has passed, or if the leader will order earlier as soon as the host's address check
    passes.
    """
    if record.awaits_check or record.next_attempt_at <= now:
        return record.problem
    moment, is_today = (
        datetime.fromtimestamp(record.next_attempt_at, UTC),
        record.next_attempt_at // _DAY_S == now // _DAY_S,
    )
    return f"{record.problem}; next attempt at {moment.strftime('%H:%M' if is_today else '%Y-%m-%d %H:%M')} UTC"


def _format_past_time(instant: Instant, now: Instant) -> str:
    """Format a past time in UTC as `14:20 UTC` on the same day, `Monday` within a week, and otherwise as a date."""
    moment, days = datetime.fromtimestamp(instant, UTC), now // _DAY_S - instant // _DAY_S
    if days < 1:
        return f"{moment:%H:%M} UTC"
    return _WEEKDAYS[moment.weekday()] if days < len(_WEEKDAYS) else f"{moment:%Y-%m-%d}"
