"""Messages about the requests that routes receive: their rates and the access log. The leader asks the nodes on demand."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.users import UserRole
from swarm.model.visibility import Shown
from swarm.plan.ingress.access_log import AccessLogLine
from swarm.plan.ingress.proxy_state import RouteCounters
from swarm.plan.ingress.traffic import RouteTraffic
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import MANAGERS, OPERATORS, At, Lane, wire_message


@frozen
class TrafficReport:
    """The recent traffic of the routes that have had requests."""

    routes: Shown[tuple[RouteTraffic, ...]] = ()
    silent_nodes: Shown[tuple[str, ...]] = ()
    """The names of the ingress nodes that did not respond, and whose requests are therefore missing."""


@wire_message("traffic.get", to="traffic", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class GetTraffic(Request[TrafficReport]):
    """Get each route's request rate, error rates and latency over the last few seconds. Rates need two samples of the
    proxies' counters, so the reply takes about a second longer if no client has asked recently.
    """


@frozen
class AccessLogPage:
    """Lines of the proxies' logs, oldest first."""

    lines: Shown[tuple[AccessLogLine, ...]] = ()
    offsets: Shown[dict[NodeId, int]] = field(factory=dict)
    """The position in each node's log at which the next request continues."""
    is_incomplete: Shown[bool] = False
    """Whether lines after the requested offsets were skipped, because there were too many."""
    silent_nodes: Shown[tuple[str, ...]] = ()
    has_all_requests: Shown[bool] = False
    """Whether the proxies log every request, and not only the failed ones."""


@wire_message("traffic.logs", to="traffic", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)  # like the logs of services; it has no query strings, headers or logins
@audited(AuditScope.DENIALS)
@frozen
class GetAccessLog(Request[AccessLogPage]):
    """Get the newest lines of the access logs of all ingress nodes."""

    count: int
    host: str = ""
    """The host whose requests are wanted, or empty for all."""
    offsets: dict[NodeId, int] = field(factory=dict)
    """The offsets from the previous reply. Only later lines are returned."""


@wire_message("traffic.node.counters", to="node-traffic", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadNodeCounters(Request[tuple[RouteCounters, ...]]):
    """Get the counters of a node's proxy. A manager relays the request, or fails with NOT_FOUND if it has no link to the node."""

    node_id: NodeId


@frozen
class NodeLogPage:
    """Lines of one proxy's log, and the offset that follows them."""

    lines: tuple[str, ...] = ()
    offset: int = 0
    is_incomplete: bool = False


@wire_message("traffic.node.logs", to="node-traffic", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ReadNodeLog(Request[NodeLogPage]):
    """Get the newest lines of a node's access log after `offset`. It is relayed like `ReadNodeCounters`."""

    node_id: NodeId
    count: int
    host: str = ""
    offset: int = 0
