"""Validates the URLs of external certificate authorities."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlsplit

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.text.quote import quote_input

EXTERNAL_CAS_MAX = 3
"""The maximum number of external CAs. The limit is low because the CAs are tried one after another, and a joining node
waits only 15 s.
"""
URL_LENGTH_MAX = 1000


def check_external_ca_urls(urls: Sequence[str]) -> None:
    """Raise INVALID unless these are valid external CA URLs."""
    if len(urls) > EXTERNAL_CAS_MAX:
        raise SwarmError(
            ErrorCode.INVALID, f"--external-ca may be specified at most {EXTERNAL_CAS_MAX} times, but got {len(urls)}"
        )
    for url in urls:
        if not is_https_url(url):
            raise SwarmError(
                ErrorCode.INVALID, f"--external-ca: {quote_input(url[:80])} is not a URL that begins with https://"
            )


def is_https_url(url: str) -> bool:
    """Return True if `url` is a well-formed HTTPS URL of at most `URL_LENGTH_MAX` characters."""
    try:
        parts = urlsplit(url)
        is_usable = parts.scheme == "https" and parts.hostname and (parts.port or 443) and url.isascii()
        (parts.hostname or "").encode("idna")  # fails for host names that cannot be resolved, such as ca..example
    except ValueError:
        is_usable = False
    return bool(is_usable) and len(url) <= URL_LENGTH_MAX and url.isprintable() and " " not in url
