"""Dispatches each Docker API request to the cluster, the node's engine, or both."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import cache, partial
from typing import TypeAlias
from urllib.parse import quote, unquote

import trio
from attrs import evolve

from swarm.actors.engine_api.container_networks import ContainerNetworkHandlers
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.handshake import HandshakeHandlers
from swarm.actors.engine_api.merged import MergedResponseHandlers
from swarm.actors.engine_api.refusals import to_http_rejection
from swarm.actors.engine_api.versions import check_api_version
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NUMBER
from swarm.http.routes import NOT_FOUND, Route, RouteMatch, Routes
from swarm.http.values import (
    BufferedBody,
    ConnectionTakeover,
    HandlerResult,
    HttpRejection,
    HttpRequest,
    Response,
    parse_json_response,
    rejection_to_response,
)
from swarm.ports.clock import Clock
from swarm.runtime.errors import SwarmError, unwrap_swarm_errors

CLUSTER_PATHS = frozenset({"swarm", "nodes", "services", "tasks", "secrets", "configs"})
"""The first path segments of requests that are never sent to the engine."""
ENGINE_NETWORK_REJECTION = HttpRejection(404, "this network is managed by the local Docker Engine, not by the cluster")

RequestAuditor: TypeAlias = Callable[[HttpRequest], Awaitable[HttpRequest | HttpRejection]]
"""A function that writes a request to the audit log, and returns the request with its body still readable."""


class ApiDispatcher:
    """The entry point for all Docker API requests. `start_job` runs a function until the returned scope is canceled."""

    def __init__(self, engine: EngineBackend, start_job: Callable[..., trio.CancelScope], clock: Clock) -> None:
        self._engine = engine
        self._start_job = start_job
        self._clock = clock

    def set_routes(
        self,
        routes: Iterable[Route],
        get_swarm_state: Callable[[], str],
        unknown_route_response: HttpRejection = NOT_FOUND,
        extra_routes: Iterable[Route] = (),
        forward_remote: Callable[[HttpRequest], Awaitable[HandlerResult | None]] | None = None,
        audit_request: RequestAuditor | None = None,
    ) -> None:
        """Install the routes and hooks that handle all later requests.

        - `routes`: the cluster's routes, which are consumed on the first request.
        - `get_swarm_state`: returns the value of the `Swarm` header.
        - `unknown_route_response`: the response for cluster paths that have no route.
        - `extra_routes`: routes that are not part of the Docker API.
        - `forward_remote`: handles requests about containers on other nodes.
        - `audit_request`: writes requests for an engine to the audit log.
        """
        self._forward_remote = forward_remote
        self._audit_request = audit_request
        engine = self._engine
        self._handshake = HandshakeHandlers(get_swarm_state, engine)
        self._cluster = cache(partial(Routes, routes))
        self._unknown_route_response = unknown_route_response
        attached = ContainerNetworkHandlers(self._dispatch_to_cluster_unless_shadowed, engine)
        merged = MergedResponseHandlers(self._dispatch_to_cluster_unless_shadowed, engine, self._start_job, self._clock)
        self._shared_routes = Routes(
            (
                Route("GET", "/_ping", self._handshake.ping),
                Route("GET", "/version", self._handshake.get_version),
                Route("GET", "/info", merged.get_info),
                Route("GET", "/events", merged.stream_events),
                Route("GET", "/networks", merged.list_networks),
                Route("GET", "/networks/{id}", merged.inspect_network),
                Route("POST", "/networks/create", merged.create_network),
                Route("POST", "/networks/prune", merged.prune_networks),
                Route("DELETE", "/networks/{id}", merged.remove_network),
                Route("POST", "/networks/{id}/connect", attached.connect_or_disconnect_container),
                Route("POST", "/networks/{id}/disconnect", attached.connect_or_disconnect_container),
                Route("GET", "/volumes", merged.list_volumes),
                Route("POST", "/volumes/create", merged.create_volume),
                *[
                    Route(method, "/volumes/{name}", merged.handle_volume_request)
                    for method in ("GET", "PUT", "DELETE")
                ],
                Route("POST", "/containers/create", attached.create_container),
                Route("GET", "/containers/json", attached.list_containers),
                Route("GET", "/containers/{id}/json", attached.inspect_container),
                Route("GET", "/system/df", attached.get_disk_usage),
                *extra_routes,
            )
        )

    async def handle_request(self, request: HttpRequest) -> HandlerResult:
        """Check the API version, dispatch the request, and add the common headers to the response."""
        return self.add_common_headers(check_api_version(request.version) or await self.dispatch(request))

    def add_common_headers(self, result: HandlerResult) -> HandlerResult:
        """Return the response with the headers that every response has. A hijacked connection is returned unchanged."""
        if isinstance(result, ConnectionTakeover):
            return result
        response = rejection_to_response(result) if isinstance(result, HttpRejection) else result
        return response.copy_with_headers(*self._handshake.headers)

    async def dispatch(self, request: HttpRequest) -> HandlerResult:
        """Send the request to the cluster, a remote engine, a shared handler or the local engine, and return the response."""
        if request.path.split("/")[1] in CLUSTER_PATHS:
            return await self.dispatch_to_cluster(request)
        if self._audit_request is not None:
            recorded = await self._audit_request(request)
            if isinstance(recorded, HttpRejection):
                return recorded
            request = recorded
        if self._forward_remote is not None and (response := await self._forward_remote(request)) is not None:
            return response
        route_match = self._shared_routes.find(request)
        if isinstance(route_match, HttpRejection):
            body = request.body.data if isinstance(request.body, BufferedBody) else None
            return await self._engine.hand_over(request, body)
        return await _call_handler(route_match)

    async def dispatch_to_cluster(self, request: HttpRequest) -> HandlerResult:
        """Handle the request with the cluster's routes only."""
        route_match = self._cluster().find(request)
        return (
            self._unknown_route_response if isinstance(route_match, HttpRejection) else await _call_handler(route_match)
        )

    async def _dispatch_to_cluster_unless_shadowed(self, request: HttpRequest) -> HandlerResult:
        """Handle the request like `dispatch_to_cluster`, but respond with 404 if an engine network has exactly the given name.

        Clients may specify a network by an ID prefix. As in Docker, an exact name takes precedence: `docker network rm
        db` removes the engine's network `db`, even if a cluster network's ID starts with `db`.
        """
        parts = request.path.split("/")
        names_one = request.method != "POST" and parts[1] == "networks" and len(parts) == 3
        if names_one and await self._is_shadowed_by_engine(unquote(parts[2]), request):
            return ENGINE_NETWORK_REJECTION
        return await self.dispatch_to_cluster(request)

    async def _is_shadowed_by_engine(self, name: str, request: HttpRequest) -> bool:
        path = f"/networks/{quote(name, safe='')}"
        cluster_result = await self.dispatch_to_cluster(evolve(request, method="GET", path=path, query={}))
        if isinstance(cluster_result, Response):
            cluster_network = parse_json_response(cluster_result)
            if name == cluster_network["Id"] or name.casefold() == cluster_network["Name"].casefold():
                return False
        elif (
            not isinstance(cluster_result, HttpRejection) or cluster_result.status != 400
        ):  # 400 means an ambiguous ID prefix
            return False
        engine_network = await self._engine.get_json(path)
        return (
            engine_network is not None
            and engine_network["Name"] == name
            and LABEL_NETWORK_NUMBER not in (engine_network.get("Labels") or {})
        )


async def _call_handler(route_match: RouteMatch) -> HandlerResult:
    """Call the route's handler, converting a `SwarmError` to an HTTP error response."""
    try:
        with unwrap_swarm_errors():
            return await route_match.handler(route_match.request)
    except SwarmError as error:
        return to_http_rejection(error)
