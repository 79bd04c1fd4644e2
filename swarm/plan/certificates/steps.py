"""Decides the next step in obtaining, renewing or deleting a host's certificate. Pure.

The decision depends only on the store and the time, so a new leader continues where the previous one stopped. A host's
*record* is its stored `HostCertificate`.

| the host | step |
|---|---|
| has a record that no longer fits its routes, the settings or the time | `UPDATE_RECORD` |
| has an open order | `CONTINUE_ORDER`, once the backoff has passed |
| needs a certificate | `CHECK_ADDRESSES`, which may start an order (`orders.py`) |
| has a certificate that is not due | `MONITOR`: ask for the renewal window, and look for a redirect loop |
| is not routed with TLS | `WAIT` until its certificate expires |
"""

from __future__ import annotations

import hashlib
from enum import Enum, auto
from math import inf

from attrs import evolve

from swarm.classes import frozen
from swarm.model.certificates import CertificateProblem, HostCertificate, to_wildcard
from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.ids import NEVER, Instant
from swarm.model.specs import IngressSettings
from swarm.model.specs.routes import LETS_ENCRYPT_URL
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.certificates.problems import Problem
from swarm.plan.certificates.rate_limits import HOUR_S, get_failure_limit, take_tokens
from swarm.plan.ingress.certificate_health import has_tls_route, is_certificate_in_use

CLOCK_TOLERANCE_S = 600.0
"""Seconds by which a record's `changed_at` may lie in the future. Beyond that, the record is assumed to have been
written by a leader with a wrong clock, and its backoff is canceled.
"""
UNROUTED_CERTIFICATES_MAX = 5000
"""The maximum number of automatic certificates that are kept for hosts without a route. Each takes about 4 KB on every
manager.
"""
_PRIVATE_SUFFIXES = (".local", ".localhost", ".internal", ".home.arpa")


class StepKind(Enum):
    WAIT = auto()
    UPDATE_RECORD = auto()
    CHECK_ADDRESSES = auto()
    CONTINUE_ORDER = auto()
    MONITOR = auto()


@frozen
class HostStep:
    """The next action that the leader takes for a host's certificate."""

    kind: StepKind
    until: float = inf
    """The time at which a `WAIT` or `MONITOR` step ends."""
    changes: Transaction = ()
    """The changes of an `UPDATE_RECORD` step."""


def compute_ca_digest(settings: IngressSettings) -> str:
    """Return a digest of the ACME URL, the ACME root certificates and the HTTP port. Changing one may fix a failed order."""
    return hashlib.sha256(f"{settings.acme_url} {settings.http_port} {settings.acme_root}".encode()).hexdigest()[:16]


def find_unorderable_reason(host: str, directory_url: str) -> str:
    """Return the reason why the CA cannot issue a certificate for the host, or an empty string."""
    if host.startswith("*."):
        return f"{host} is a wildcard, which gets no automatic certificate: provide one with swarm cert set"
    if directory_url == LETS_ENCRYPT_URL and ("." not in host or host.endswith(_PRIVATE_SUFFIXES)):
        return f"{host} is not a public name: provide a certificate with swarm cert set, or set tls to off"
    return ""


def needs_automatic_certificate(view: StoreView, host: str) -> bool:
    """Return True if the leader orders and renews the host's certificate."""
    return (
        has_tls_route(view, host)
        and view.certificates.is_automatic(host)
        and not find_unorderable_reason(host, get_ingress_settings(view).acme_url)
    )


def get_record(view: StoreView, host: str) -> HostCertificate:
    """Return the host's stored `HostCertificate`, or a new, empty one if the store has none."""
    return view.certificates.get(host) or HostCertificate(host)


def save_record(view: StoreView, record: HostCertificate, now: Instant) -> Transaction:
    """Return the transaction that stores the record. The transaction is empty if the record is unchanged.

    A record that has no certificate, problem, order, renewal request or failures is deleted instead.
    """
    stored = view.certificates.get(record.host)
    if not (record.chain or record.problem or record.order or record.is_requested or record.failures):
        return () if stored is None else (Delete(Kind.CERTIFICATE, stored.host, stored.version),)
    if record == stored:
        return ()
    record = evolve(record, changed_at=now)
    return (Create(record),) if stored is None else (Update(record),)


def set_problem(record: HostCertificate, problem: Problem | None) -> HostCertificate:
    if problem is None:
        return evolve(record, problem="", problem_kind=CertificateProblem.NONE)
    return evolve(record, problem=problem.text, problem_kind=problem.kind)


def clear_attempts(record: HostCertificate) -> HostCertificate:
    """Return the record with its open order, renewal request, backoff and problem cleared.

    A redirect loop is unrelated to orders, so that problem is kept, unless it came from a failed address check.
    """
    if record.problem_kind is not CertificateProblem.REDIRECT_LOOP or record.awaits_check:
        record = set_problem(record, None)
    return evolve(
        record, order=None, failures=0, failing_since=NEVER, next_attempt_at=NEVER, awaits_check=False,
        is_requested=False, ca_digest="",
    )  # fmt: skip


def abandon_order(view: StoreView, record: HostCertificate, now: Instant) -> Transaction:
    """Return the changes that count the record's open order against the CA's rate limit on failed validations.

    Call this when dropping the order; the changes do not modify the record itself. An order that the CA has created
    counts even if its outcome is unknown, because it may have failed validation. Without such an order, the result is
    empty.
    """
    order = record.order
    return take_tokens(view, [get_failure_limit(order.directory_url, record.host)], now) if order and order.url else ()


def decide_step(view: StoreView, host: str, now: Instant) -> HostStep:
    """Return the next step for the host's certificate. The host need not have a route or a stored record."""
    record, is_automatic = get_record(view, host), needs_automatic_certificate(view, host)
    wanted = _reconcile_attempts(view, record, now) if is_automatic else _reconcile_unordered(view, record, now)
    if wanted != record:
        abandonment = abandon_order(view, record, now) if wanted.order is None else ()
        return HostStep(StepKind.UPDATE_RECORD, changes=(*save_record(view, wanted, now), *abandonment))
    if not is_automatic:
        is_served = has_tls_route(view, host) and view.certificates.find_covering(host) is not None
        kind = StepKind.MONITOR if is_served and not host.startswith("*.") else StepKind.WAIT
        # Check an expired certificate every hour, so that it is deleted once no route uses it.
        until = record.not_after if now < record.not_after else now + HOUR_S
        return HostStep(kind, until if record.chain and not record.is_custom else inf)
    is_backing_off = now < record.next_attempt_at and not record.is_requested
    if record.order is not None:
        return HostStep(StepKind.WAIT, record.next_attempt_at) if is_backing_off else HostStep(StepKind.CONTINUE_ORDER)
    is_current = record.directory_url == get_ingress_settings(view).acme_url and now < record.renew_at
    if is_current and not record.is_requested and not record.failing_since:
        return HostStep(StepKind.MONITOR, record.renew_at)
    if is_backing_off and not record.awaits_check:
        return HostStep(StepKind.WAIT, record.next_attempt_at)
    return HostStep(StepKind.CHECK_ADDRESSES)


def _reconcile_attempts(view: StoreView, record: HostCertificate, now: Instant) -> HostCertificate:
    """Return the record of a host that gets automatic certificates, with any obsolete backoff canceled.

    A backoff is obsolete if the ACME settings have changed, if the host was not eligible for a certificate before, or
    if the record was written by a leader whose clock was ahead.
    """
    settings = get_ingress_settings(view)
    has_other_ca = record.ca_digest not in ("", compute_ca_digest(settings))
    was_unorderable = record.problem_kind is CertificateProblem.NEEDS_CUSTOM and not record.ca_digest
    if has_other_ca or was_unorderable:
        return evolve(clear_attempts(record), is_requested=record.is_requested)
    if record.changed_at > now + CLOCK_TOLERANCE_S and record.next_attempt_at > now:
        return evolve(record, next_attempt_at=now, failing_since=min(record.failing_since, now))
    return record


def _reconcile_unordered(view: StoreView, record: HostCertificate, now: Instant) -> HostCertificate:
    """Return the updated record of a host that gets no automatic certificate.

    Its order and backoff are cleared, and its certificate is dropped if it is automatic, expired and unused. A host
    that is routed with TLS and has no custom certificate gets the problem `NEEDS_CUSTOM`.
    """
    host, is_routed = record.host, has_tls_route(view, record.host)
    record = clear_attempts(record)
    if not is_routed:
        record = set_problem(record, None)
    # The certificate may only appear expired because the clock is wrong. So keep it if a routed host uses it, or if it
    # is a custom certificate, which the cluster cannot obtain again.
    if record.chain and not record.is_custom and record.not_after <= now and not is_certificate_in_use(view, record):
        kept = HostCertificate(host, changed_at=record.changed_at, version=record.version)
        record = evolve(kept, problem=record.problem, problem_kind=record.problem_kind)
    if is_routed and view.certificates.find_custom(host) is None:
        reason = find_unorderable_reason(host, get_ingress_settings(view).acme_url)
        return set_problem(record, Problem(CertificateProblem.NEEDS_CUSTOM, reason))
    return record


def needs_cleanup(view: StoreView) -> bool:
    """Return True if the store may have objects to clean up: rate limit buckets, which eventually become obsolete, or
    more certificates than `UNROUTED_CERTIFICATES_MAX`.
    """
    return bool(view.certificates.list_buckets()) or len(view.certificates.all()) > UNROUTED_CERTIFICATES_MAX


def list_surplus_certificates(view: StoreView) -> list[Delete]:
    """Return the deletions that reduce the automatic certificates of hosts without a TLS route to
    `UNROUTED_CERTIFICATES_MAX`. The certificates that expire first are deleted.
    """
    automatic = (each for each in view.certificates.all() if each.chain and not each.is_custom)
    unrouted = [each for each in automatic if not has_tls_route(view, each.host)]
    unrouted.sort(key=lambda each: each.not_after)
    return [Delete(Kind.CERTIFICATE, each.host, each.version) for each in unrouted[:-UNROUTED_CERTIFICATES_MAX]]


def list_covered_hosts(view: StoreView, name: str) -> list[str]:
    """Return the routed hosts for which a certificate with this name is valid, sorted."""
    if not name.startswith("*."):
        return [name] if name in view.routes.list_hosts() else []
    return sorted(host for host in view.routes.list_hosts() if to_wildcard(host) == name)
