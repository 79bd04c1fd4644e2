"""Validates the cluster's ingress settings."""

from __future__ import annotations

import re
from collections.abc import Iterator
from urllib.parse import urlsplit

from swarm.model.addresses.published_ports import HIDDEN_FIRST, HIDDEN_LAST
from swarm.model.ingress.names import find_address_range_problem
from swarm.model.placement.constraints import ConstraintError, find_key_problem, parse
from swarm.model.rules.external_ca import is_https_url
from swarm.model.rules.limits import CONSTRAINTS_MAX, TEXT_LENGTH_MAX
from swarm.model.specs import IngressSettings
from swarm.model.text.quote import quote_input

ACME_ROOT_LENGTH_MAX = 64 << 10
"""The maximum size of `--acme-root`, about 40 certificates. The value is stored again with every change to the cluster
object.
"""
TRUSTED_PROXIES_MAX = 1_000
"""The maximum number of trusted address ranges. Large CDNs publish a few hundred."""
PEM_CERTIFICATE_PATTERN = re.compile(r"-----BEGIN CERTIFICATE-----\r?\n[A-Za-z0-9+/=\r\n]+-----END CERTIFICATE-----")
_PORT_MAX = 65_535


def find_ingress_settings_problems(settings: IngressSettings) -> Iterator[str]:
    """Yield a message for each problem with the ingress settings. Each message names the flag that sets the value."""
    if not is_https_url(settings.acme_url):
        yield f"--acme-url: {quote_input(settings.acme_url)} is not a URL that begins with https://"
    elif "@" in urlsplit(settings.acme_url).netloc:
        # The URL appears in error messages about routes, which every user can read and every webhook receives.
        yield "--acme-url must not contain a user name or password; ACME authenticates with the account's key"
    if settings.acme_root and (problem := _find_acme_root_problem(settings.acme_root)):
        yield f"--acme-root: {problem}"
    if len(settings.trusted_proxies) > TRUSTED_PROXIES_MAX:
        yield f"--trusted-proxies: {len(settings.trusted_proxies)} ranges; at most {TRUSTED_PROXIES_MAX} are allowed"
    elif problem := next(filter(None, map(find_address_range_problem, settings.trusted_proxies)), ""):
        yield f"--trusted-proxies: {problem}"
    if settings.has_proxy_protocol and not settings.trusted_proxies:
        yield (
            "the PROXY protocol is accepted only from trusted proxies: name the load balancer's addresses with "
            "--trusted-proxies, or use --no-proxy-protocol"
        )
    if len(settings.constraints) > CONSTRAINTS_MAX:
        yield f"--ingress-constraint: {len(settings.constraints)} constraints; at most {CONSTRAINTS_MAX} are allowed"
    elif problem := next(filter(None, map(_find_constraint_problem, settings.constraints)), ""):
        yield f"--ingress-constraint: {problem}"
    yield from (f"--ingress-ports: {problem}" for problem in _check_ports(settings.http_port, settings.https_port))


def _find_acme_root_problem(text: str) -> str:
    if len(text) > ACME_ROOT_LENGTH_MAX:
        return f"the certificates have {len(text)} bytes; at most {ACME_ROOT_LENGTH_MAX} are allowed"
    # Every user can read the settings, so a private key must not be stored along with a certificate.
    if PEM_CERTIFICATE_PATTERN.sub("", text).strip():
        return "expected only certificates in PEM format"
    import ssl  # slow to import, and most commands do not need it

    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, TypeError):  # TypeError is raised for whitespace outside of ASCII
        return "a certificate is damaged or truncated"
    return ""


def _find_constraint_problem(expression: str) -> str:
    if len(expression) > TEXT_LENGTH_MAX:
        return f"constraint {quote_input(expression)} has more than {TEXT_LENGTH_MAX} characters"
    try:
        return find_key_problem(parse(expression)) or ""
    except ConstraintError as error:
        return str(error)


def _check_ports(http_port: int, https_port: int) -> Iterator[str]:
    if http_port == https_port:
        yield "HTTP and HTTPS need different ports"
    for port in dict.fromkeys((http_port, https_port)):
        if not 1 <= port <= _PORT_MAX:
            yield f"port {port} must be between 1 and {_PORT_MAX}"
        elif HIDDEN_FIRST <= port <= HIDDEN_LAST:
            yield f"port {port} is in the range {HIDDEN_FIRST}-{HIDDEN_LAST}, through which the proxies reach tasks"
