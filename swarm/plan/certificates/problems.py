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


def describe_stale_record(host: str, address: str) -> Problem:
    record = "AAAA" if ":" in address else "A"
    text = f"{host} also leads to {address}, which is not this cluster: correct or remove that {record} record"
    return Problem(CertificateProblem.WRONG_ADDRESS, text)


def describe_closed_port(address: str, http_port: int) -> Problem:
    endpoint = f"[{address}]:80" if ":" in address else f"{address}:80"
    forwarding = "" if http_port == 80 else f"; forward it to port {http_port} of the nodes"
    text = f"{endpoint} does not answer: the CA needs port 80, also for renewals{forwarding}"
    return Problem(CertificateProblem.PORT_CLOSED, text)


def describe_front_proxy(status: int) -> Problem:
    text = f"a proxy in front answers {status}: exempt {CHALLENGE_PATH} from its redirect, or use swarm cert set"
    return Problem(CertificateProblem.FRONT_PROXY, text)


def describe_redirect_loop(host: str) -> Problem:
    text = f"{host} redirects to itself: let the proxy in front use HTTPS, or add it to --trusted-proxies"
    return Problem(CertificateProblem.REDIRECT_LOOP, text)


def explain_acme_error(error: AcmeError, host: str, caa_identity: str, http_port: int) -> Problem:
    """Convert an error from the CA into a `Problem` for users. The text includes the CA's message unless the remedy is
    certain.

    `caa_identity` is the domain by which CAA records name this CA, or empty if it is unknown.
    """
    address = _find_validated_address(error.text)
    match error.type:
        case "caa" if caa_identity and "SERVFAIL" not in error.text:
            named = re.search(r"CAA record for ([a-z0-9.-]+)", error.text)
            text = f'a CAA record of {named[1] if named else host} excludes this CA: add 0 issue "{caa_identity}"'
            return Problem(CertificateProblem.CAA, text)
        case "caa":
            return Problem(CertificateProblem.CAA, error.text)
        case "rateLimited":
            return Problem(CertificateProblem.RATE_LIMIT, error.text)
        case "rejectedIdentifier" | "unsupportedIdentifier":
            return Problem(CertificateProblem.NEEDS_CUSTOM, f"{host} needs swarm cert set; {error.text}")
        case "externalAccountRequired":
            text = "the CA requires external account binding, which is not supported: choose another --acme-url"
            return Problem(CertificateProblem.CA_ERROR, text)
        case "dns" if "NXDOMAIN" in error.text or "no valid A records" in error.text:
            return Problem(CertificateProblem.NO_DNS, f"{host} has no public address yet; {error.text}")
        case "connection" if address:
            return describe_closed_port(address, http_port)
        case "connection":
            return Problem(CertificateProblem.PORT_CLOSED, f"the CA needs port 80, also for renewals; {error.text}")
        case "unauthorized" | "incorrectResponse" if not error.status:  # a failed validation, not a refused request
            status = next((each for each in FRONT_PROXY_STATUSES if error.text.endswith(f" {each}")), 0)
            if status:
                return describe_front_proxy(status)
            if ":" in address:
                return describe_stale_record(host, address)
            return Problem(CertificateProblem.WRONG_ADDRESS, f"{host} leads the CA to another server; {error.text}")
    return Problem(CertificateProblem.CA_ERROR, error.text)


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
