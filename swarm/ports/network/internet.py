"""Defines the port through which the leader reaches a certificate authority and the public addresses of routed hosts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from attrs import field

from swarm.classes import frozen

RESPONSE_BYTES_MAX = 128 * 1024


class InternetError(Exception):
    """A request or lookup failed. The message is a fixed phrase that quotes nothing from the server."""


class NoRouteError(InternetError):
    """This host has no route to the address, for example because it lacks IPv6."""


@frozen
class InternetRequest:
    """An HTTP request to a server outside the cluster."""

    method: str
    url: str
    body: bytes = field(default=b"", repr=False)
    content_type: str = ""
    address: str = ""
    """The IP address to connect to instead of resolving the URL's host. The server's certificate is then not verified."""
    roots: str = ""
    """The PEM certificates with which to verify the server, or empty for the host's trust store."""
    body_bytes_max: int = RESPONSE_BYTES_MAX
    """The number of bytes after which the response's body is cut off."""


@frozen
class InternetResponse:
    """An HTTP response. The names of its headers are in lowercase."""

    status: int
    headers: Mapping[str, str] = field(factory=dict)
    body: bytes = field(default=b"", repr=False)


class Internet(Protocol):
    """Access to DNS and to HTTP servers. The caller sets the timeouts."""

    async def resolve(self, host: str) -> tuple[str, ...]:
        """Return the host's IPv4 and IPv6 addresses, or nothing if it has none. Raises `InternetError`."""
        ...

    async def send(self, request: InternetRequest) -> InternetResponse:
        """Send one request, without following redirects. Raises `InternetError`."""
        ...
