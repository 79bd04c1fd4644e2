"""Turns the errors of an ACME server into messages that say what to do. Pure."""

from __future__ import annotations

import re
from ipaddress import ip_address

from attrs import field

from swarm.classes import frozen
from swarm.model.certificates import CertificateProblem
from swarm.plan.formatting import truncate_text

PROBLEM_LENGTH_MAX = 600
CHALLENGE_PATH = "/.well-known/acme-challenge/"
FRONT_PROXY_STATUSES = (525, 526)
"""The statuses with which Cloudflare reports that it does not accept the certificate of the server behind it."""
_CLOSED_PORT_PATTERN = re.compile(r"Fetching http://\S+ (Timeout during connect|Connection refused)|dial tcp \S+:80:")
"""Matches a failure to connect over plain HTTP, in the words of Let's Encrypt or of Go's dialer."""


def sanitize_text(text: str) -> str:
    """Return a server's text as one line of printable characters, truncated to `PROBLEM_LENGTH_MAX`."""
    printable = "".join(character if character.isprintable() else " " for character in text[: 2 * PROBLEM_LENGTH_MAX])
    return truncate_text(" ".join(printable.split()), PROBLEM_LENGTH_MAX)


@frozen
class Problem:
    """The reason why a host gets no certificate."""

    kind: CertificateProblem
    text: str = field(converter=sanitize_text)


class AcmeError(Exception):
    """A request to the CA failed, or the CA refused an order."""

    def __init__(self, text: str, type: str = "", *, retry_after_s: float = 0.0, ends_order: bool = False) -> None:
        self.text = sanitize_text(text)
        super().__init__(self.text)
        self.type = type
        """The error type of RFC 8555, section 6.7, without its prefix. Empty if the CA sent none."""
        self.status = 0
        """The HTTP status of the failed request, or 0 if there was no response or the request itself succeeded."""
        self.retry_after_s = retry_after_s
        self.ends_order = ends_order
        """Whether the order can no longer succeed. Otherwise, a later attempt continues it."""


def _get_record_type(address: str) -> str:
    return "AAAA" if ":" in address else "A"


def _format_endpoint(address: str) -> str:
    return f"[{address}]:80" if ":" in address else f"{address}:80"


def describe_stale_record(host: str, address: str) -> Problem:
    record = _get_record_type(address)
    text = f"{host} also leads to {address}, which is not this cluster: correct or remove that {record} record"
    return Problem(CertificateProblem.WRONG_ADDRESS, text)


def describe_silent_address(address: str) -> Problem:
    text = (
        f"{_format_endpoint(address)} does not answer from the leader, although another address does: unless NAT is the "
        f"cause, open port 80 there, or remove that {_get_record_type(address)} record"
    )
    return Problem(CertificateProblem.PORT_CLOSED, text)


def describe_closed_port(address: str, http_port: int) -> Problem:
    forwarding = "" if http_port == 80 else f"; forward it to port {http_port} of the nodes"
    text = f"{_format_endpoint(address)} does not answer: the CA needs port 80, also for renewals{forwarding}"
    return Problem(CertificateProblem.PORT_CLOSED, text)


def describe_front_proxy(status: int) -> Problem:
    text = f"a proxy in front answers {status}: exempt {CHALLENGE_PATH} from its redirect, or use swarm cert set"
    return Problem(CertificateProblem.FRONT_PROXY, text)


def describe_redirect_loop(host: str) -> Problem:
    text = f"{host} redirects to itself: let the proxy in front use HTTPS, or add it to --trusted-proxies"
    return Problem(CertificateProblem.REDIRECT_LOOP, text)


def explain_acme_error(error: AcmeError, host: str, caa_identity: str, http_port: int) -> Problem:
    """Convert an error from the CA into a `Problem` for users. The text always ends with the CA's message, because one
    error type covers several causes, and the advice before it may be wrong.

    `caa_identity` is the domain by which CAA records name this CA, or empty if it is unknown.
    """
    advice = _choose_advice(error, host, caa_identity, http_port)
    return Problem(advice.kind, "; ".join(filter(None, (advice.text, error.text))))


def _choose_advice(error: AcmeError, host: str, caa_identity: str, http_port: int) -> Problem:
    """Return the kind of the error, and advice that is empty if the CA's message says all that is known."""
    match error.type:
        case "caa" if caa_identity and (named := re.search(r"CAA record for ([a-z0-9.-]+)", error.text)):
            text = f'a CAA record of {named[1]} excludes this CA: add 0 issue "{caa_identity}"'
            return Problem(CertificateProblem.CAA, text)
        case "caa":
            return Problem(CertificateProblem.CAA, "")
        case "rateLimited":
            return Problem(CertificateProblem.RATE_LIMIT, "")
        case "rejectedIdentifier" | "unsupportedIdentifier":
            return Problem(CertificateProblem.NEEDS_CUSTOM, f"{host} needs swarm cert set")
        case "externalAccountRequired":
            text = "the CA requires external account binding, which is not supported: choose another --acme-url"
            return Problem(CertificateProblem.CA_ERROR, text)
        case "dns" if "NXDOMAIN" in error.text or "no valid A records" in error.text:
            return Problem(CertificateProblem.NO_DNS, f"{host} has no public address yet")
        case "connection" | "unauthorized" if "secondary validation" in error.text:
            text = f"the CA reaches {host} from only some of its locations: open port 80 to all countries"
            return Problem(CertificateProblem.PORT_CLOSED, text)
        case "connection":
            return _explain_failed_connection(error.text, host, http_port)
        case "unauthorized" | "incorrectResponse" if not error.status:  # a failed validation, not a refused request
            return _explain_wrong_response(error.text, host)
    return Problem(CertificateProblem.CA_ERROR, "")


def _explain_failed_connection(text: str, host: str, http_port: int) -> Problem:
    address = _find_validated_address(text)
    if address and _CLOSED_PORT_PATTERN.search(text):
        return describe_closed_port(address, http_port)
    advice = f"the CA cannot fetch {CHALLENGE_PATH} from {host}, for which it needs port 80, also for renewals"
    return Problem(CertificateProblem.PORT_CLOSED, advice)


def _explain_wrong_response(text: str, host: str) -> Problem:
    address = _find_validated_address(text)
    status = int(found[1]) if (found := re.search(r" ([0-9]{3})$", text)) else 0
    if status in FRONT_PROXY_STATUSES:
        return describe_front_proxy(status)
    # The CA prefers IPv6, so a CDN's refusal also comes from such an address. A forgotten server answers 404.
    if ":" in address and status == 404:
        return describe_stale_record(host, address)
    advice = f"{host} leads the CA to another server, or its request does not pass a proxy in front"
    return Problem(CertificateProblem.WRONG_ADDRESS, advice)


def _find_validated_address(text: str) -> str:
    """Return the IP address that the message of a failed validation names, or an empty string.

    Let's Encrypt begins its message with the address. Other CAs that are written in Go quote the dialer's error.
    """
    dialed = re.findall(r"dial tcp \[?([0-9a-f.:]+)\]?:80:", text)
    for word in (*text.split()[:8], *dialed):
        try:
            return str(ip_address(word.removesuffix(":")))
        except ValueError:
            continue
    return ""
