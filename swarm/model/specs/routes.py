"""Defines routes, which give a service a host name on every ingress node, and the cluster's ingress settings."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, Reader, since
from swarm.model.ids import FileNumber
from swarm.model.visibility import Shown, Visibility

LETS_ENCRYPT_URL = "https://acme-v02.api.letsencrypt.org/directory"


class RouteProtocol(StrEnum):
    """The protocol between the proxy and a task."""

    HTTP = "http"
    H2C = "h2c"
    """HTTP/2 without TLS, which gRPC servers speak."""


@frozen(weakref_slot=False)
class Route:
    """A rule that sends the requests for a host and path to a port of the service's tasks, or to another host."""

    host: Shown[str]
    """A lowercase ASCII host name without a trailing dot. A leading `*.` stands for exactly one label."""
    port: Shown[int] = field(default=0, metadata=since(Feature.ROUTES, needs=Reader.NODE))
    """The port on which the tasks listen, or 0 for a redirect."""
    path: Shown[str] = ""
    """A path prefix such as `/api`, without a trailing slash, or empty for all paths. It matches whole segments."""
    protocol: Shown[RouteProtocol] = RouteProtocol.HTTP
    share: Shown[int] = 0
    """The percentage of requests that this route receives as a canary, or 0 if it is not a canary. The remaining
    requests go to the primary route: another service's route with the same host and path.
    """
    auth: Annotated[str, Visibility.SECRET_NAME] = ""
    """The name of a secret with `user:password` lines for HTTP Basic authentication, or empty. The login is required
    for all paths in `auth_scope`, whatever this route's path is.
    """
    auth_number: Shown[FileNumber] = FileNumber(0)
    """The version of the `auth` secret. The leader replaces 0 with the latest version."""
    allow: Shown[tuple[str, ...]] = ()
    """The client address ranges, in CIDR notation, that may reach the host. If empty, all clients may."""
    redirect: Shown[str] = ""
    """The host to which requests are redirected, with their path and query."""
    has_tls: Shown[bool] = True
    """Whether the host is served over HTTPS. If so, plain HTTP requests are redirected."""
    hidden_port: Shown[int] = 0
    """The routing mesh port through which the proxies reach `port`, or 0 for a redirect.

    The leader sets this field whenever it creates a revision, and ignores the value that a client sends.
    """
    auth_scope: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.ROUTE_OPTIONS))
    """The host's path prefixes that `auth` covers, in lowercase and sorted. If empty, it covers the whole host."""
    allow_scope: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.ROUTE_OPTIONS))
    """The same as `auth_scope`, for `allow`."""
    strips_prefix: Shown[bool] = field(default=False, metadata=since(Feature.ROUTE_OPTIONS))
    """Whether the proxy removes `path` from a request, and passes it in `X-Forwarded-Prefix`."""
    timeout_s: Shown[float] = field(default=0.0, metadata=since(Feature.ROUTE_OPTIONS))
    """Seconds for which a response or a WebSocket may be idle, or 0 for the proxy's defaults."""
    compresses: Shown[bool] = field(default=False, metadata=since(Feature.ROUTE_OPTIONS))
    """Whether the proxy compresses text responses."""

    @property
    def address(self) -> str:
        """The host and path, as in `shop.example.com/api`, which identify the route within its service."""
        return self.host + self.path


@frozen(weakref_slot=False)
class IngressSettings:
    """The cluster-wide settings of the proxies and of automatic certificates."""

    acme_url: Annotated[str, Visibility.URL] = LETS_ENCRYPT_URL
    """The URL of the ACME directory of the CA that issues certificates."""
    acme_root: Shown[str] = ""
    """The PEM certificates with which to verify the ACME server, or empty for the host's trust store."""
    trusted_proxies: Shown[tuple[str, ...]] = ()
    """The address ranges, in CIDR notation, whose forwarding headers are trusted."""
    constraints: Shown[tuple[str, ...]] = ()
    """The placement constraints that select the ingress nodes. If empty, every node is an ingress node."""
    http_port: Shown[int] = 80
    https_port: Shown[int] = 443
    has_access_log: Shown[bool] = False
    """Whether the proxies log every request, and not only the failed ones."""
    has_proxy_protocol: Shown[bool] = field(default=False, metadata=since(Feature.PROXY_PROTOCOL))
    """Whether connections from `trusted_proxies` begin with a PROXY protocol header."""
