"""The `web` actor: serves this node's HTTP endpoints on a TCP port if the node was started with `--http`.

To add a group of paths, write a class with a `routes` method and list it in `build_node_routes`. A handler may raise
`SwarmError`, which is mapped to a status as in the Docker API. The Docker API itself is not served on this port,
because anyone on the network may reach the port and Docker API clients can become root.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from attrs import evolve

from swarm.actors.context import NodeContext, NodePorts
from swarm.actors.engine_api.refusals import to_http_rejection
from swarm.actors.serving import HttpListeners, ServedSocket
from swarm.actors.web.guard import check_request_origin
from swarm.actors.web.health import HealthHandlers
from swarm.actors.web.metrics import MetricsHandlers
from swarm.http.routes import Route, Routes
from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.actor import Actor
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Ref
from swarm.wire.addresses import split_address
from swarm.wire.messages.node import NodeStatusView


def build_node_routes(read_status: Callable[[], Awaitable[NodeStatusView]], metrics: Ref) -> Sequence[Route]:
    """Return the routes that every node serves, on its Docker socket and its `--http` port. `metrics` is the metrics actor."""
    groups = (HealthHandlers(read_status), MetricsHandlers(metrics))
    return [route for group in groups for route in group.routes()]


class HttpDispatcher:
    """The dispatcher for requests to a node's HTTP port."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._routes = Routes(routes)
        self._names: frozenset[str] = frozenset()

    async def load_own_hostnames(self, file: NodeFile, ports: NodePorts) -> None:
        """Determine the node's own hostnames, which are accepted in the `Host` header."""
        hosts = [split_address(address)[0] for address in (file.http, file.advertise) if address]
        names = (*hosts, file.hostname, ports.hostname(), await ports.get_full_hostname())
        self._names = frozenset(name.lower() for name in names if name)

    async def handle_request(self, request: HttpRequest) -> HandlerResult:
        refusal = check_request_origin(request, self._names)
        if refusal is not None:
            return refusal
        route_match = self._routes.find(request)
        if isinstance(route_match, HttpRejection):
            return route_match
        try:
            return await route_match.handler(route_match.request)
        except SwarmError as error:
            return to_http_rejection(error)


class WebServer(Actor):
    """The actor that serves the routes on the node's HTTP address.

    Startup raises `DialError` if an address that was specified for this start is unusable. After any other failure, the
    node starts without the port and keeps retrying.
    """

    def __init__(self, node: NodeContext, routes: Sequence[Route]) -> None:
        self._node = node
        self._dispatcher = HttpDispatcher(routes)
        self._socket = ServedSocket(partial(node.ports.open_http, node.file.http))
        self._listeners = HttpListeners(
            HttpServer(self._dispatcher.handle_request), self.job, "cannot serve metrics and health checks"
        )

    async def on_start(self) -> None:
        """Open the port."""
        await self._dispatcher.load_own_hostnames(self._node.file, self._node.ports)
        await self._listeners.open(self._socket)
        if self._socket.failure is not None and self._node.config.http:
            # forget it, so that a typo does not break the next start too
            self._node.save_best_effort(evolve(self._node.file, http=""))
            raise self._socket.failure

    async def on_stop(self) -> None:
        """Close the port once the pending responses are sent."""
        await self._listeners.shut_down()
