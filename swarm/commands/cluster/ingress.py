"""Parses the ingress flags of `swarm cluster update`, and formats the ingress settings for `swarm cluster inspect`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from swarm.commands.common.input import PAYLOAD_BYTES_MAX, describe_read_error, read_at_most
from swarm.model.ingress.names import normalize_address_range
from swarm.model.placement.constraints import NODE_LABEL_PREFIX, parse
from swarm.model.rules.ingress_settings import PEM_CERTIFICATE_PATTERN, find_ingress_settings_problems
from swarm.model.specs import IngressSettings
from swarm.model.text.quote import quote_input
from swarm.plan.formatting import format_list

RESET_WORDS = ("default", "none")
"""The flag values that restore a setting's default."""
_DEFAULTS = IngressSettings()
_MANAGER_CONTROLLED_KEYS = ("node.id", "node.role")
"""The constraint keys, besides node labels, whose values a node cannot choose for itself."""


def parse_ingress_flags(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the new values of the `IngressSettings` fields that the flags change. Raises `ValueError`."""
    _refuse_empty_values(flags)
    changes: dict[str, Any] = {}
    if (url := flags.get("acme_url")) is not None:
        # `none` is not accepted here, because it reads as "no CA" and would select a public one.
        changes["acme_url"] = _DEFAULTS.acme_url if url == "default" else url
    if (path := flags.get("acme_root")) is not None:
        changes["acme_root"] = "" if path in RESET_WORDS else _read_certificates(path)
    if (values := flags.get("trusted_proxies")) is not None:
        ranges = [text for value in _drop_reset_word(values) for text in value.replace(",", " ").split()]
        changes["trusted_proxies"] = tuple(dict.fromkeys(map(normalize_address_range, ranges)))
    if (values := flags.get("ingress_constraint")) is not None:
        changes["constraints"] = tuple(dict.fromkeys(_drop_reset_word(values)))
    if (ports := flags.get("ingress_ports")) is not None:
        changes["http_port"], changes["https_port"] = _parse_ports(ports)
    if (has_access_log := flags.get("access_log")) is not None:
        changes["has_access_log"] = has_access_log
    if problems := [*find_ingress_settings_problems(IngressSettings(**changes))]:
        raise ValueError("; ".join(problems))
    # Only the leader can validate this setting, because it depends on the stored trusted proxies.
    if (has_proxy_protocol := flags.get("proxy_protocol")) is not None:
        changes["has_proxy_protocol"] = has_proxy_protocol
    return changes


def _refuse_empty_values(flags: Mapping[str, Any]) -> None:
    """Raise `ValueError` if `--acme-root`, `--trusted-proxies` or `--ingress-constraint` has an empty value.

    An unset shell variable must not clear a setting. For example, `--ingress-constraint "$UNSET"` would otherwise make
    every node an ingress node, and so send every node the certificates' private keys.
    """
    for name in ("acme_root", "trusted_proxies", "ingress_constraint"):
        values = flags.get(name)
        if any(not text.replace(",", "").strip() for text in ([values] if isinstance(values, str) else values or ())):
            raise ValueError(f"--{name.replace('_', '-')} is empty: write none to clear the setting")


def _drop_reset_word(values: Sequence[str]) -> Sequence[str]:
    return () if len(values) == 1 and values[0] in RESET_WORDS else values


def _read_certificates(path: str) -> str:
    """Return the certificates in a PEM file, without the comments that bundles have between them."""
    try:
        text = read_at_most(path, PAYLOAD_BYTES_MAX).decode(errors="replace")
    except (OSError, ValueError) as error:
        raise ValueError(f"--acme-root: {path} cannot be read: {describe_read_error(error)}") from None
    if "PRIVATE KEY-----" in text:
        raise ValueError(f"--acme-root: {path} contains a private key: specify a file with only the CA's certificate")
    certificates = PEM_CERTIFICATE_PATTERN.findall(text)
    if not certificates or len(certificates) != text.count("-----BEGIN "):
        raise ValueError(f"--acme-root: {path} must contain one or more complete certificates in PEM format")
    return "".join(f"{certificate}\n" for certificate in certificates).replace("\r", "")


def _parse_ports(text: str) -> tuple[int, int]:
    if text == "default":
        return _DEFAULTS.http_port, _DEFAULTS.https_port
    match = re.fullmatch(r"([0-9]{1,9}), *([0-9]{1,9})", text)
    if match is None:
        raise ValueError(f"--ingress-ports {quote_input(text)} is not valid: write HTTP,HTTPS, as in 8080,8443")
    return int(match[1]), int(match[2])


def list_ingress_warnings(changes: Mapping[str, Any]) -> list[str]:
    """Return a warning for each valid change that weakens security in a way that is easy to overlook."""
    keys = [parse(expression).key for expression in changes.get("constraints", ())]
    warnings = [
        f"a node reports its own {key}, so a compromised node can match the constraint and receive the certificates' "
        "keys: prefer node.labels, node.role or node.id"
        for key in keys
        if key.lower() not in _MANAGER_CONTROLLED_KEYS and not key.lower().startswith(NODE_LABEL_PREFIX)
    ]
    return warnings + [
        f"--trusted-proxies {text} lets every client forge its address and so pass the `allow` list of any route"
        for text in changes.get("trusted_proxies", ())
        if text.endswith("/0")
    ]


def list_proxy_protocol_warnings(old: IngressSettings, new: IngressSettings) -> list[str]:
    """Return a warning if the change requires a matching change in the load balancer."""
    before, after = (each.trusted_proxies if each.has_proxy_protocol else () for each in (old, new))
    if added := [text for text in after if text not in before]:
        return [
            f"connections from {format_list(added)} now fail without a PROXY protocol header: enable it in the load "
            "balancer, for both ports and for its health checks; `swarm route logs` shows the failures"
        ]
    if kept := [text for text in before if text in new.trusted_proxies and not after]:
        return [
            f"connections from {format_list(kept)} now fail with a PROXY protocol header: disable it in the load "
            "balancer. If that forwards TCP, also remove it from --trusted-proxies, or its clients can forge their "
            "addresses"
        ]
    return []


def build_ingress_fields(settings: IngressSettings) -> Iterator[tuple[str, str]]:
    """Yield the ingress settings as (name, text) pairs."""
    yield "Ingress nodes", ", ".join(settings.constraints) or "all"
    yield "Ingress ports", f"{settings.http_port} for HTTP, {settings.https_port} for HTTPS"
    yield "Trusted proxies", ", ".join(settings.trusted_proxies) or "none"
    yield "PROXY protocol", "required from trusted proxies" if settings.has_proxy_protocol else "off"
    yield "Access log", "all requests" if settings.has_access_log else "failed requests only"
    yield "ACME directory", settings.acme_url
    if roots := len(PEM_CERTIFICATE_PATTERN.findall(settings.acme_root)):
        yield "ACME root", "1 custom certificate" if roots == 1 else f"{roots} custom certificates"
