"""Defines the desired state of a node's proxy, and the counters that the proxy reports. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import field

from swarm.classes import frozen
from swarm.model.node_offers import Limitation
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import RouteProtocol


@frozen(weakref_slot=False)
class RouteTarget:
    """The destination of the requests for one path of a host: a hidden port of the routing mesh, or another host."""

    path: str = ""
    port: int = 0
    """The hidden port (the routing mesh port through which the proxy reaches the service's tasks), or 0 for a redirect."""
    protocol: RouteProtocol = RouteProtocol.HTTP
    canary_port: int = 0
    """The hidden port of the service that receives `canary_share` percent of the requests, or 0."""
    canary_share: int = 0
    redirect: str = ""
    """The host to redirect to."""
    service: str = ""
    """The name of the service that has the route."""
    strips_prefix: bool = False
    timeout_s: float = 0.0
    """Seconds for which a response or a WebSocket may be idle, or 0 for the proxy's defaults."""
    compresses: bool = False


@frozen(weakref_slot=False)
class Site:
    """A routed host, with the routes and access rules of all services that use it."""

    host: str
    targets: tuple[RouteTarget, ...] = ()
    """The routes, sorted by path."""
    has_tls: bool = True
    answers_challenges: bool = False
    """Whether the proxy answers ACME HTTP-01 challenges, which it does only for hosts with automatic certificates."""
    allow: tuple[str, ...] = ()
    """The client address ranges that may reach the host. If empty, all clients may."""
    logins: tuple[str, ...] | None = field(default=None, repr=False)
    """The results of `hash_login` for the accepted logins, or None if the host needs no login. An empty tuple admits nobody."""
    allow_scope: tuple[str, ...] = ()
    """The path prefixes that `allow` covers, or none for the whole host. An older node ignores this field, and therefore
    protects the whole host.
    """
    login_scope: tuple[str, ...] = ()
    """The same as `allow_scope`, for `logins`."""
    maintenance_page: str = field(default="", repr=False)
    """The HTML with which the proxy answers the host's requests, or empty if the host is not in maintenance."""


@frozen(weakref_slot=False)
class ServerCertificate:
    """A certificate chain and its private key, in PEM format."""

    host: str
    chain: str
    key: str = field(repr=False)


@frozen
class ProxySettings:
    """The proxy's settings that apply to all hosts."""

    http_port: int = 80
    https_port: int = 443
    trusted_proxies: tuple[str, ...] = ()
    has_access_log: bool = False
    thumbprint: str = ""
    """The thumbprint of the ACME account's key, or empty if there is no account yet."""
    has_proxy_protocol: bool = False


@frozen
class ProxyState:
    """The complete desired state of a node's proxy."""

    settings: ProxySettings = ProxySettings()
    sites: Mapping[str, Site] = field(factory=dict)
    """The routes and access rules of each routed host, keyed by host."""
    certificates: Mapping[str, ServerCertificate] = field(factory=dict)
    """The certificates by host, which may be a wildcard."""
    empty_ports: frozenset[int] = frozenset()
    """The hidden ports for which no task is expected soon, or that the node's relay cannot serve: another program has
    bound the port, or the relay can reach none of the tasks' nodes. Requests for these ports get status 503 at once,
    except that a canary's share goes to its primary route.
    """
    held_ports: frozenset[int] = frozenset()
    """The hidden ports that are waiting for a task. Only a limited number of requests may be held for each port, and a
    canary's share goes to its primary route.
    """
    mixed_ports: frozenset[int] = frozenset()
    """The hidden ports that lead to two versions of a service. A GET or HEAD that gets status 404 is tried on both."""


SKIPPED_ROUTE_REASON = Limitation(ReleasedPhrase.ROUTE_SKIPPED)
"""The reason that a proxy reports for a host if it has skipped one of the host's routes as invalid. This happens only
if a newer leader has accepted the route.
"""

LATENCY_BOUNDS_MS = (5, 10, 25, 50, 100, 250, 500, 1000, 2500, 10000)
"""The upper bounds of the buckets of the latency histogram."""


@frozen(weakref_slot=False)
class RouteCounters:
    """The requests that one proxy has handled for one route. The counters restart at 0 when the proxy restarts."""

    host: str
    path: str = ""
    requests: int = 0
    client_errors: int = 0
    """The number of responses with a 4xx status."""
    server_errors: int = 0
    """The number of responses with a 5xx status, including those of the proxy itself."""
    latency_buckets: tuple[int, ...] = ()
    """The number of responses in each bucket of `LATENCY_BOUNDS_MS`, followed by the number of slower ones."""
    held: int | None = None
    """The number of requests that have had to wait for a task, or None if the node or a relaying manager is older."""
    unanswered: int = 0
    """The number of held requests that are still waiting, or whose clients have given up."""
