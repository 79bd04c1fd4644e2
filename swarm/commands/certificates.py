"""Implements `swarm cert`, which manages the TLS certificates of routed hosts."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, exit_with_usage_error
from swarm.commands.common.input import SECRET_BYTES_MAX, describe_read_error, read_at_most
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import Done, Failed, Goal, Pending, Status, WaitOptions, poll, wait_for
from swarm.model.certificates import to_wildcard
from swarm.model.ingress.names import find_host_problem, normalize_host
from swarm.model.released_phrases import is_released_polling_problem
from swarm.plan.formatting import format_list
from swarm.wire.messages.certificates import (
    CertificateView,
    ListCertificates,
    RemoveCertificates,
    RenewCertificate,
    SetCertificate,
)

RENEWAL_WAIT_S = 120.0


def list_certificates(context: Context, now: float) -> None:
    header = ("HOST", "TYPE", "STATE", "ISSUER", "EXPIRES", "RENEWS", "PROBLEM")
    rows = partial(map, partial(_build_row, now))
    keys = {
        "host": lambda certificate: [certificate.host],
        "type": lambda certificate: [_get_type(certificate)],
        "state": lambda certificate: [_get_state(certificate, now)],
    }
    certificates = context.ask(ListCertificates())
    listing.show_list(context, certificates, Listing(header, rows, lambda each: each.host, keys))


def _get_type(certificate: CertificateView) -> str:
    return "custom" if certificate.is_custom else "automatic"


def _get_state(certificate: CertificateView, now: float) -> str:
    if certificate.is_ordering:
        return "ordering"
    if not certificate.not_after:
        return "missing"
    if certificate.not_after <= now:
        return "expired"
    return "valid" if certificate.is_used else "unused"


def _format_relative_time(instant: float, now: float) -> str:
    return f"in {output.format_age(instant, now)}" if instant > now else f"{output.format_age(now, instant)} ago"


def _describe_problem(certificate: CertificateView) -> str:
    if not certificate.next_attempt_at or certificate.is_polling or is_released_polling_problem(certificate.problem):
        return certificate.problem
    return f"{certificate.problem}; next attempt at {output.format_time(certificate.next_attempt_at)}"


def _build_row(now: float, certificate: CertificateView) -> tuple[str, ...]:
    expires = _format_relative_time(certificate.not_after, now) if certificate.not_after else ""
    renews = ""
    if certificate.renew_at and certificate.is_used:
        renews = _format_relative_time(certificate.renew_at, now) if certificate.renew_at > now else "due"
    kind, state = _get_type(certificate), _get_state(certificate, now)
    return certificate.host, kind, state, certificate.issuer, expires, renews, _describe_problem(certificate)


def _read_pem(option: str, source: str) -> bytes:
    try:
        return read_at_most(source, SECRET_BYTES_MAX)
    except (OSError, ValueError) as error:
        # If the user passed PEM text instead of a file name, do not print it: a private key could end up in a log.
        name = "its value, which must be a file name" if "-----" in source else source
        exit_with_usage_error(f"{option}: cannot read {name}: {describe_read_error(error)}")


def set_certificate(context: Context, host: str, chain_source: str, key_source: str) -> None:
    chain = _read_pem("--cert", chain_source)
    key = chain if key_source == chain_source else _read_pem("--key", key_source)
    certificate = context.ask(SetCertificate(normalize_host(host), chain, key))
    context.show(certificate, [certificate.host])
    if not context.quiet:
        unused = "" if certificate.is_used else "; no route uses it yet"
        expiry = output.format_time(certificate.not_after)
        output.note(f"the certificate expires at {expiry} and is not renewed automatically{unused}")
        if names := _list_unserved_names(context, certificate, chain):
            files = f"--cert {shlex.quote(chain_source)} --key {shlex.quote(key_source)}"
            output.note(
                f"note: the certificate is also valid for {format_list(names)}, but is used only for {certificate.host}; "
                f"to use it for another name, run `swarm cert set {shlex.quote(names[0])} {files}`"
            )


def _list_unserved_names(context: Context, stored: CertificateView, chain: bytes) -> list[str]:
    """Return the other names in the chain that have no certificate, or only a custom one that expires earlier."""
    from swarm.ca.server_certificates import list_certificate_names  # slow to import

    names = [name for name in dict.fromkeys(list_certificate_names(chain)) if not find_host_problem(name)]
    candidates = {name: (name, to_wildcard(name)) for name in names if stored.host not in (name, to_wildcard(name))}
    if not candidates:
        return []
    found = context.ask(ListCertificates(tuple({host for hosts in candidates.values() for host in hosts})))
    served = {
        each.host for each in found if each.not_after >= stored.not_after or (each.not_after and not each.is_custom)
    }
    return [name for name, hosts in candidates.items() if served.isdisjoint(hosts)]


def remove_certificates(context: Context, hosts: Sequence[str]) -> None:
    removed = context.ask(RemoveCertificates(tuple(map(normalize_host, hosts))))
    context.show(removed, [certificate.host for certificate in removed])


def renew_certificate(context: Context, host: str, wait: WaitOptions) -> None:
    """Request a certificate, and wait for the outcome unless the command is detached. Exit with 1 if the order fails."""
    certificate = context.ask(RenewCertificate(normalize_host(host)))
    if not wait.detach:
        certificate = _wait_for_order(context, certificate.host, wait.apply_default_timeout(RENEWAL_WAIT_S))
    context.show(certificate, [certificate.host])


def _wait_for_order(context: Context, host: str, wait: WaitOptions) -> CertificateView:
    def describe(found: Sequence[CertificateView]) -> Status:
        if not found:
            return Failed(f"the order for {host} was dropped, because its route or certificate has changed")
        if found[0].is_ordering:
            return Pending(f"ordering a certificate for {host}")
        if found[0].failing_since:
            return Failed(f"no certificate was issued for {host}: {_describe_problem(found[0])}")
        return Done()

    goal = Goal(f"the order for {host}", "run `swarm cert ls` to see the certificate's state")
    return wait_for(poll(context, lambda ask: ask(ListCertificates((host,)))), describe, wait, goal)[0]
