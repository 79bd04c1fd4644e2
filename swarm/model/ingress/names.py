"""Normalizes and validates the host names, paths and address ranges that routes contain.

These values become keys of HAProxy's maps and arguments of its runtime API, where whitespace and punctuation separate
entries and commands. They are therefore checked against a list of allowed characters and never escaped:

- a host has lowercase letters, digits, `-` and `.`, and may begin with `*.`;
- a path has ASCII letters, digits, `-._~@+/`, and `%80` to `%FF`;
- an address range has lowercase hex digits and `.:/`.

The `normalize_` functions convert a user's notation to the stored form, and leave invalid text for the `find_` functions
to report. The `find_` functions accept only the stored form, so that each value has a single canonical form.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv6Network, ip_network
from urllib.parse import quote

from swarm.model.text.quote import quote_input

HOST_LENGTH_MAX = 253
"""The maximum length of a DNS name in text form (RFC 1035, section 2.3.4)."""
PATH_LENGTH_MAX = 255
"""The maximum length of a route's path. A whole map entry must fit into one command of HAProxy's runtime API."""
WILDCARD_PREFIX = "*."

_DNS_LABEL_PATTERN = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_PATH_PATTERN = re.compile(r"(?:[A-Za-z0-9._~@+/-]|%[89A-F][0-9A-F])*")
"""The characters allowed in a path. ASCII characters must not be percent-encoded, because clients send them unencoded."""
_PERCENT_ESCAPE_PATTERN = re.compile(r"%[0-9a-fA-F]{2}")
_NON_ASCII_PATTERN = re.compile(r"[^\x00-\x7f\ud800-\udfff]+")
_RANGE_PATTERN = re.compile(r"[0-9a-fA-F.:]{2,45}(?:/[0-9]{1,3})?")
"""The characters of an address range. `ipaddress` alone would accept an IPv6 zone, which may contain any text."""


def normalize_host(text: str) -> str:
    """Return a host name in lowercase, without a trailing dot, and with non-ASCII labels in Punycode (UTS 46)."""
    if text.isascii():
        return text.lower().removesuffix(".")
    # The standard library implements IDNA 2003, which turns `straße.de` into another domain than browsers do.
    import idna  # its tables take long to load, and few hosts need them

    prefix = WILDCARD_PREFIX if text.startswith(WILDCARD_PREFIX) else ""
    try:
        return prefix + idna.encode(text.removeprefix(prefix), uts46=True).decode().removesuffix(".")
    except UnicodeError:
        return text


def find_host_problem(host: str) -> str:
    """Return the reason why `host` is not a normalized host name, wildcard or IPv4 address, or an empty string."""
    if not host:
        return "the host is missing"
    if len(host) > HOST_LENGTH_MAX:
        return f"host {quote_input(host)} has {len(host)} characters; at most {HOST_LENGTH_MAX} are allowed"
    labels = host.removeprefix(WILDCARD_PREFIX).split(".")
    if any("*" in label for label in labels):
        return f"host {quote_input(host)} is not valid: a wildcard must be the whole first label, as in *.example.com"
    if not all(map(_DNS_LABEL_PATTERN.fullmatch, labels)):
        return (
            f"host {quote_input(host)} is not valid: use labels of 1 to 63 lowercase letters, digits and inner "
            "hyphens, separated by dots"
        )
    if labels[-1].isdecimal() and not is_ipv4_address(host):
        return f"host {quote_input(host)} is neither a host name nor an IPv4 address"
    if host.startswith(WILDCARD_PREFIX) and len(labels) < 2:
        return f"host {quote_input(host)} covers a whole top-level domain: name a domain, as in *.example.com"
    return ""


def is_ipv4_address(host: str) -> bool:
    """Return True if the host is an IPv4 address rather than a name."""
    try:
        IPv4Address(host)
    except ValueError:
        return False
    return True


def normalize_route_path(text: str) -> str:
    """Return a path without a trailing slash, and with non-ASCII characters percent-encoded as browsers send them."""
    text = _PERCENT_ESCAPE_PATTERN.sub(lambda escape: escape[0].upper(), text)
    return _NON_ASCII_PATTERN.sub(lambda characters: quote(characters[0]), text).removesuffix("/")


def find_path_problem(path: str) -> str:
    """Return the reason why `path` is not a normalized path prefix, or an empty string. The empty path is valid."""
    if len(path) > PATH_LENGTH_MAX:
        return f"path {quote_input(path)} has {len(path)} characters; at most {PATH_LENGTH_MAX} are allowed"
    if path and not path.startswith("/"):
        return f"path {quote_input(path)} must begin with a slash"
    if "*" in path:
        return f"path {quote_input(path)} cannot have a wildcard: a path such as /api also matches everything below it"
    if not _PATH_PATTERN.fullmatch(path):
        return f"path {quote_input(path)} is not valid: use letters, digits and the characters - . _ ~ @ + /"
    if any(segment in ("", ".", "..") for segment in path.split("/")[1:]):
        return f"path {quote_input(path)} cannot have an empty, `.` or `..` segment"
    return ""


def normalize_address_range(text: str) -> str:
    """Return an address or a range in the shortest CIDR notation, as in `192.0.2.7/32`."""
    try:
        return str(ip_network(text)) if _RANGE_PATTERN.fullmatch(text) else text
    except ValueError:
        return text


def find_address_range_problem(text: str) -> str:
    """Return the reason why `text` is not a normalized address range, or an empty string."""
    try:
        network = ip_network(text, strict=False) if _RANGE_PATTERN.fullmatch(text) else None
    except ValueError:
        network = None
    if network is None:
        return f"{quote_input(text)} is not an IP address or a range such as 192.0.2.0/24"
    if isinstance(network, IPv6Network) and network.network_address.ipv4_mapped is not None:
        return f"{quote_input(text)} is an IPv4-mapped range: write it in IPv4 notation"
    if str(network) != text:
        return f"{quote_input(text)} is not a range in CIDR notation: did you mean {network}?"
    return ""
