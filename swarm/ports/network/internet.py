"""Defines the port through which a manager reaches certificate authorities, webhooks and routed hosts."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Protocol

from attrs import field

from swarm.ca.credentials import Credentials
from swarm.classes import frozen

RESPONSE_BYTES_MAX = 128 * 1024


class InternetFailure(Enum):
    """The step at which a request failed."""

    URL = auto()
    LOOKUP = auto()
    CONNECTION = auto()
    HANDSHAKE = auto()
    CERTIFICATE = auto()
    RESPONSE = auto()


class InternetError(Exception):
    """A request or lookup failed. The message is a fixed phrase that quotes neither the URL nor the server."""

    def __init__(self, text: str, failure: InternetFailure = InternetFailure.CONNECTION, reason: str = "") -> None:
        super().__init__(text)
        self.failure = failure
        self.reason = reason
        """The cause in the words of the operating system or OpenSSL, for callers that write their own message."""


class NoRouteError(InternetError):
    """This host has no route to the address, for example because it lacks IPv6."""


@frozen
class InternetRequest:
    """An HTTP request to a server outside the cluster."""

    method: str
    url: str = field(repr=False)  # a webhook's URL is a credential
    body: bytes = field(default=b"", repr=False)
    content_type: str = ""
    address: str = ""
    """The IP address to connect to instead of resolving the URL's host. The server's certificate is then not verified."""
    roots: str = ""
    """The PEM certificates with which to verify the server, or empty for the host's trust store."""
    body_bytes_max: int = RESPONSE_BYTES_MAX
    """The number of bytes after which the response's body is cut off. With 0, the body is not waited for."""
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    credentials: Credentials | None = None
    """For a server that the cluster's root CA has signed: the roots to trust in place of `roots`, and the client
    certificate to present, if any. No other request presents a certificate.
    """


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
