"""Defines the local messages of a node's `proxy` actor, and the state that it shares with the rest of the node."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field

from swarm.classes import frozen
from swarm.plan.ingress.access_log import LogChunk
from swarm.plan.ingress.proxy_state import ProxyState, RouteCounters
from swarm.runtime import Message, Request

PROXY_ACTOR_NAME = "proxy"
INGRESS_ACTOR_NAME = "ingress"


@frozen
class ProxyAssignment:
    """The managers' decision on whether this node runs a proxy."""

    serves_routes: bool | None = None
    """Whether the cluster has routes and this is an ingress node, or None until a leader that supports routes has sent
    the value. While the value is None, an existing proxy keeps its routes.
    """
    session_id: str = ""
    """The ID of the agent's session. A new session may mean a new leader, so the `proxy` actor subscribes to the routes
    again when the ID changes.
    """


@frozen
class ProxyAssignmentChanged(Message):
    """A notification that the node has a new `ProxyAssignment`."""


@frozen
class RemoveProxy(Request[None]):
    """A request to stop the proxy for good and delete its keys, because the node is leaving its cluster."""


@frozen
class ProxyStatus:
    """The current status of a node's proxy."""

    is_wanted: bool = False
    is_running: bool = False
    counters: tuple[RouteCounters, ...] = ()
    state: ProxyState | None = field(default=None, repr=False)
    """The state that this daemon last applied, without the certificates, or None if it has applied none."""


@frozen
class ReadProxyStatus(Request[ProxyStatus]):
    """A request for the status and the counters of this node's proxy."""


@frozen
class ReadProxyLog(Request[LogChunk]):
    """A request for the lines in the log of this node's proxy that follow the byte position `offset`."""

    offset: int


@define
class ProxyReport:
    """The proxy's part of the node description. The `proxy` actor writes it, and the agent reads it when it builds the
    description.
    """

    error: str = ""
    refused_certificates: tuple[tuple[str, str], ...] = ()
    is_outdated: Callable[[], bool] = lambda: False
    """A function that returns True if the proxy's binary was replaced on disk. It is called at each refresh of the node
    description.
    """
