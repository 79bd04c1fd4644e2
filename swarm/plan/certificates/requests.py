"""Builds the transactions of `swarm cert set`, `rm` and `renew`. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.ca.server_certificates import validate_server_certificate
from swarm.ca.signing import CertificateError
from swarm.model.certificates import HostCertificate
from swarm.model.changes import Change, Delete, Kind, Transaction
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NEVER, Instant
from swarm.model.ingress.names import find_host_problem
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.plan.certificates import steps
from swarm.plan.certificates.orders import set_certificate
from swarm.plan.ingress.certificate_health import has_tls_route

CUSTOM_CERTIFICATES_MAX = 10_000
"""The maximum number of custom certificates. Every manager keeps them in memory."""


def _check_host(host: str) -> None:
    if problem := find_host_problem(host):
        raise SwarmError(ErrorCode.INVALID, problem)


def set_custom_certificate(view: StoreView, host: str, chain: bytes, key: bytes, now: Instant) -> Transaction:
    """Return the changes that store a custom certificate, or an empty transaction if it is already stored.

    Raises `SwarmError` if the host, chain or key is invalid, or if the cluster has too many custom certificates.
    """
    _check_host(host)
    try:
        certificate = validate_server_certificate(host, chain, key, now)
    except CertificateError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    record = steps.get_record(view, host)
    if not record.is_custom and sum(each.is_custom for each in view.certificates.all()) >= CUSTOM_CERTIFICATES_MAX:
        text = f"a cluster can have at most {CUSTOM_CERTIFICATES_MAX} custom certificates"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "remove unused ones with `swarm cert rm`"})
    custom = evolve(set_certificate(record, certificate), is_custom=True, directory_url="", renew_at=NEVER)
    return (*steps.save_record(view, custom, now), *steps.abandon_order(view, record, now))


def remove_certificates(view: StoreView, hosts: Iterable[str]) -> tuple[list[HostCertificate], Transaction]:
    """Return the certificates of these hosts, and the transaction that deletes them.

    Raises `SwarmError` if one of the hosts has no certificate of its own, or has an automatic certificate that a route
    needs.
    """
    removed: list[HostCertificate] = []
    changes: list[Change] = []
    for host in dict.fromkeys(hosts):
        record = view.certificates.get(host)
        # Removing an automatic certificate would leave a routed host without one, and would reset the backoff.
        if steps.needs_automatic_certificate(view, host):
            text = f"the certificate of {host} is automatic, and a route uses it"
            hint = f"remove the route first, or replace the certificate with `swarm cert renew {host}`"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
        if record is None or not record.chain:
            covering = view.certificates.find_covering(host)
            hint = (
                f"it uses the certificate of {covering.host}" if covering else "`swarm cert ls` lists the certificates"
            )
            raise SwarmError(ErrorCode.NOT_FOUND, f"{quote_input(host)} has no certificate of its own", {"hint": hint})
        removed.append(record)
        changes.append(Delete(Kind.CERTIFICATE, host, record.version))
    return removed, tuple(changes)


def request_renewal(view: StoreView, host: str, now: Instant) -> Transaction:
    """Return the transaction that makes the leader order the host's certificate as soon as the rate limits allow.

    Raises `SwarmError` if the host is invalid, has a custom certificate, is not routed with TLS, or cannot get a
    certificate from the CA.
    """
    _check_host(host)
    if (custom := view.certificates.find_custom(host)) is not None:
        hint = f"replace it with `swarm cert set`, or run `swarm cert rm '{custom.host}'` to get automatic ones"
        raise SwarmError(ErrorCode.PRECONDITION, f"{host} has a custom certificate", {"hint": hint})
    if not has_tls_route(view, host):
        hint = "`swarm route ls` lists the routes"
        raise SwarmError(ErrorCode.NOT_FOUND, f"no route serves {host} over HTTPS", {"hint": hint})
    if reason := steps.find_unorderable_reason(host, get_ingress_settings(view).acme_url):
        raise SwarmError(ErrorCode.PRECONDITION, reason)
    return steps.save_record(view, evolve(steps.get_record(view, host), is_requested=True), now)
