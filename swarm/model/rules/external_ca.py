"""Validates the URLs of external certificate authorities."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlsplit

from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.text.quote import quoted

SIGNERS_MAX = 3
"""External CAs. They are asked one after the other, and a node that joins waits 15 s."""
URL_LENGTH_MAX = 1000


def check_urls(urls: Sequence[str]) -> None:
    """Raise INVALID for what cannot be the URLs of external CAs."""
    if len(urls) > SIGNERS_MAX:
        raise SwarmError(ErrorCode.INVALID, f"--external-ca may be given {SIGNERS_MAX} times, not {len(urls)}")
    for url in urls:
        _check_url(url)


def _check_url(url: str) -> None:
    try:
        parts = urlsplit(url)
        is_usable = parts.scheme == "https" and parts.hostname and (parts.port or 443) and url.isascii()
        (parts.hostname or "").encode("idna")  # fails for what cannot be looked up, such as ca..example
    except ValueError:
        is_usable = False
    if not is_usable or len(url) > URL_LENGTH_MAX or not url.isprintable() or " " in url:
        raise SwarmError(ErrorCode.INVALID, f"--external-ca: {quoted(url[:80])} is not a URL that begins with https://")
