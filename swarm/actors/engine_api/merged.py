"""Merges the cluster's and the engine's responses for `/info`, `/networks`, `/volumes` and `/events`.

The cluster's part comes from its ordinary routes, and is the whole response if there is no engine. The engine knows
cluster networks as bridges with their own IDs. These bridges are hidden, and a request for one returns the cluster
network. CSI volumes belong to the cluster, and all other volumes to the engine.
"""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any
from urllib.parse import quote, unquote, urlencode

import trio
from attrs import evolve

from swarm.actors.engine_api.bridges import BridgeFinder
from swarm.actors.engine_api.engine import NO_ENGINE_REJECTION, EngineBackend, EngineResponse
from swarm.docker_api.bridges import translate_event
from swarm.docker_api.csi_volume_json import CLUSTER_VOLUME_SPEC_KEY
from swarm.docker_api.filters import parse_filters_with_any_keys
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NAME, LABEL_NETWORK_NUMBER
from swarm.http.client import HttpClientError
from swarm.http.values import (
    JSON_CONTENT_TYPE,
    BufferedBody,
    Handler,
    HandlerResult,
    HttpRejection,
    HttpRequest,
    Response,
    json_response,
    parse_json_response,
)
from swarm.model.ids import is_id
from swarm.ports.clock import Clock
from swarm.runtime.errors import SwarmError

log = logging.getLogger(__name__)

ENGINE_FALLBACK_HTTP_STATUSES = (404, 503)
"""The HTTP statuses that cause a request to fall back from the cluster to the engine. 404 means that the cluster has no
such object, and 503 that this node is not a manager.
"""
EVENTS_RETRY_DELAY_S = 1.0
"""Seconds between attempts to subscribe to cluster events while this node is not a manager."""
TRANSLATED_NETWORK_FILTERS = ("id", "name", "driver", "scope")
"""The network filters that a worker applies itself instead of passing them to its engine. The worker translates these
fields in its responses, so the engine would match against different values.
"""
EVENT_BUFFER_SIZE = 16
"""The number of events to buffer for a slow client. When the buffer is full, the event sources block."""
UNSAFE_PRUNE_FILTER_REJECTION = HttpRejection(
    400,
    "the `label!` filter would also remove the bridges of the cluster's networks; prune without this filter, or "
    "remove networks by name",
)


class MergedResponseHandlers:
    """Handlers that query both `cluster` and `engine`. `start_job` runs a function until the returned scope is canceled."""

    def __init__(
        self, cluster: Handler, engine: EngineBackend, start_job: Callable[..., trio.CancelScope], clock: Clock
    ) -> None:
        self._cluster = cluster
        self._engine = engine
        self._start_job = start_job
        self._bridges = BridgeFinder(cluster, engine)
        self._clock = clock

    async def _query_engine(self, request: HttpRequest) -> EngineResponse | HttpRejection:
        return await self._engine.ask(request.method, await self._engine.negotiate_target(request))

    async def _try_cluster_then_engine(self, request: HttpRequest, body: bytes | None = None) -> HandlerResult:
        """Return the cluster's response, or the engine's if the cluster has no such object. For `body`, see `hand_over`."""
        cluster_result = await self._cluster(request if body is None else evolve(request, body=BufferedBody(body)))
        if not isinstance(cluster_result, HttpRejection) or cluster_result.status not in ENGINE_FALLBACK_HTTP_STATUSES:
            return cluster_result
        engine_result = await self._engine.hand_over(request, body)
        return cluster_result if engine_result is NO_ENGINE_REJECTION else engine_result

    async def get_info(self, request: HttpRequest) -> HandlerResult:
        """Return the engine's `/info` response, with its `Swarm` section replaced by the cluster's."""
        cluster_result, engine_result = await self._cluster(request), await self._query_engine(request)
        if not isinstance(engine_result, EngineResponse) or engine_result.status != 200:
            return cluster_result
        if not isinstance(cluster_result, Response):
            return engine_result.response
        return json_response({**engine_result.value, **parse_json_response(cluster_result)})

    # --- networks --------------------------------------------------------------------------------------------------
    async def list_networks(self, request: HttpRequest) -> HandlerResult:
        """List the cluster's networks, followed by the engine's own."""
        cluster_result = await self._cluster(request)
        if isinstance(cluster_result, HttpRejection) and cluster_result.status not in ENGINE_FALLBACK_HTTP_STATUSES:
            return cluster_result
        if not isinstance(cluster_result, Response):
            return await self._list_networks_on_worker(request, cluster_result)
        engine_result = await self._query_engine(request)
        if isinstance(engine_result, HttpRejection):
            return cluster_result if engine_result is NO_ENGINE_REJECTION else engine_result
        if engine_result.status != 200:
            return engine_result.response
        local_networks = [
            network for network in engine_result.value if not _get_labels(network).get(LABEL_NETWORK_NUMBER)
        ]
        return json_response([*parse_json_response(cluster_result), *local_networks])

    async def _list_networks_on_worker(self, request: HttpRequest, cluster_result: HandlerResult) -> HandlerResult:
        """List the engine's networks on a worker. Filters on translated fields are applied here, not by the engine."""
        filters = parse_filters_with_any_keys(request.get_query_value("filters"))
        others = {
            key: dict.fromkeys(values, True)
            for key, values in filters.values.items()
            if key not in TRANSLATED_NETWORK_FILTERS
        }
        engine_result = await self._query_engine(_replace_filters(request, others))
        if isinstance(engine_result, HttpRejection):
            return cluster_result if engine_result is NO_ENGINE_REJECTION else engine_result
        if engine_result.status != 200:
            return engine_result.response
        networks = [
            network
            for network in map(present_as_overlay, engine_result.value)
            if filters.matches_regex("id", network["Id"])
            and filters.matches_regex("name", network["Name"])
            and filters.matches_any("driver", network.get("Driver", "").__eq__)
            and filters.matches_any("scope", network.get("Scope", "").__eq__)
        ]
        return json_response(networks)

    async def inspect_network(self, request: HttpRequest) -> HandlerResult:
        """Return the requested cluster network, including its containers on this node. If there is no such cluster
        network, return the engine's network instead.
        """
        cluster_result = await self._cluster(request)
        if isinstance(cluster_result, Response):
            return await self._add_local_containers(request, parse_json_response(cluster_result))
        if not isinstance(cluster_result, HttpRejection) or cluster_result.status not in ENGINE_FALLBACK_HTTP_STATUSES:
            return cluster_result
        # The cluster does not know this name, but it may be the name or ID of a cluster network's bridge.
        bridge = await self._bridges.find_bridge(request, unquote(request.path.rpartition("/")[2]))
        if bridge is None:
            engine_result = await self._query_engine(request)
            return (
                (cluster_result if engine_result is NO_ENGINE_REJECTION else engine_result)
                if isinstance(engine_result, HttpRejection)
                else engine_result.response
            )
        cluster_result = await self._cluster(evolve(request, path=f"/networks/{quote(bridge.network, safe='')}"))
        if isinstance(cluster_result, Response):
            return await self._add_local_containers(request, parse_json_response(cluster_result))
        # A worker cannot ask the cluster, so it describes the network from the bridge.
        engine_result = await self._engine.ask("GET", f"/networks/{bridge.name}")
        if not isinstance(engine_result, EngineResponse):
            return engine_result
        return (
            json_response(present_as_overlay(engine_result.value))
            if engine_result.status == 200
            else engine_result.response
        )

    async def _add_local_containers(self, request: HttpRequest, network: dict[str, Any]) -> HandlerResult:
        bridge = await self._bridges.find_bridge(request, network["Id"])
        if bridge is not None and (bridge_json := await self._engine.get_json(f"/networks/{bridge.name}")):
            network["Containers"] = bridge_json["Containers"]
        return json_response(network)

    async def create_network(self, request: HttpRequest) -> HandlerResult:
        """Create an overlay or swarm-scoped network in the cluster, and any other network on the engine."""
        return await self._engine.route_create_request(
            request, self._cluster, lambda body: body.get("Driver") == "overlay" or body.get("Scope") == "swarm"
        )

    async def remove_network(self, request: HttpRequest) -> HandlerResult:
        """Remove the requested cluster network or, if there is none, the engine's network. Refuse if standalone
        containers are attached to the network.
        """
        bridge = await self._bridges.find_bridge(request, unquote(request.path.rpartition("/")[2]))
        if bridge is not None and (bridge_json := await self._engine.get_json(f"/networks/{bridge.name}")):
            names = [container["Name"] for container in bridge_json["Containers"].values()]
            if guests := sorted(name for name in names if not is_id(name.rpartition(".")[2])):
                text = f"network {bridge.network} id {bridge.id} has active endpoints: {', '.join(guests)}"
                return HttpRejection(403, f"error while removing network: {text}")
        return await self._try_cluster_then_engine(request)

    async def prune_networks(self, request: HttpRequest) -> HandlerResult:
        """Prune unused cluster and engine networks, but keep the bridges of cluster networks that currently have no tasks.

        The engine removes a network unless it has all the labels in the `label!` filters. A client's `label!` filter
        therefore cannot be combined with the one that protects the bridges.
        """
        filters = parse_filters_with_any_keys(request.get_query_value("filters")).values
        engine_filters = {
            key: dict.fromkeys(values, True) for key, values in filters.items()
        }  # engines refuse mixed forms
        bridges = await self._bridges.list_bridges(request)
        if not engine_filters.get("label!"):
            engine_filters["label!"] = {LABEL_NETWORK_NUMBER: True}
        elif bridges:
            return UNSAFE_PRUNE_FILTER_REJECTION
        engine_result = await self._query_engine(_replace_filters(request, engine_filters))
        if isinstance(engine_result, EngineResponse) and engine_result.status != 200:
            return engine_result.response
        used = []
        for bridge in bridges.values():
            bridge_json = await self._engine.get_json(f"/networks/{bridge.name}")
            if bridge_json is None or bridge_json["Containers"]:
                used.append(bridge.network)
        cluster_result = await self._cluster(evolve(request, query={**request.query, "used": tuple(used)}))
        if not isinstance(cluster_result, Response):
            return engine_result.response if isinstance(engine_result, EngineResponse) else cluster_result
        removed = engine_result.value.get("NetworksDeleted") or [] if isinstance(engine_result, EngineResponse) else []
        return json_response({"NetworksDeleted": [*parse_json_response(cluster_result)["NetworksDeleted"], *removed]})

    # --- volumes ---------------------------------------------------------------------------------------------------
    async def list_volumes(self, request: HttpRequest) -> HandlerResult:
        """List the engine's volumes, followed by the cluster's CSI volumes."""
        cluster_result = await self._cluster(request)
        engine_result = await self._engine.ask("GET", await self._engine.negotiate_target(request))
        if not isinstance(engine_result, EngineResponse):
            return cluster_result if engine_result is NO_ENGINE_REJECTION else engine_result
        if engine_result.status != 200 or not isinstance(cluster_result, Response):
            return engine_result.response
        listing: dict[str, Any] = engine_result.value
        return json_response(
            {**listing, "Volumes": [*(listing.get("Volumes") or ()), *parse_json_response(cluster_result)["Volumes"]]}
        )

    async def create_volume(self, request: HttpRequest) -> HandlerResult:
        """Create a CSI volume in the cluster if the request has a cluster volume spec, and otherwise a volume on the
        engine.
        """
        return await self._engine.route_create_request(
            request, self._cluster, lambda body: body.get(CLUSTER_VOLUME_SPEC_KEY) is not None
        )

    async def handle_volume_request(self, request: HttpRequest) -> HandlerResult:
        """Inspect, update or remove a volume, trying the cluster first and then the engine."""
        body = await request.body.read()
        return body if isinstance(body, HttpRejection) else await self._try_cluster_then_engine(request, body)

    # --- events ----------------------------------------------------------------------------------------------------
    async def stream_events(self, request: HttpRequest) -> HandlerResult:
        """Stream cluster and engine events as they arrive, for as long as the engine's stream lasts.

        Cluster events are included whenever this node is a manager.
        """
        cluster_result = await self._cluster(request)
        engine_result = await self._engine.open("GET", await self._bridges.translate_target(request))
        if isinstance(engine_result, HttpRejection):
            return (
                engine_result
                if isinstance(cluster_result, HttpRejection) and engine_result is not NO_ENGINE_REJECTION
                else cluster_result
            )
        if engine_result.status != 200 or (
            isinstance(cluster_result, HttpRejection) and cluster_result.status not in ENGINE_FALLBACK_HTTP_STATUSES
        ):
            return engine_result
        return Response(
            200,
            (("Content-Type", JSON_CONTENT_TYPE),),
            self._merge_event_streams(request, cluster_result, engine_result),
        )

    async def _merge_event_streams(
        self, request: HttpRequest, cluster_result: HandlerResult, engine_response: Response
    ) -> AsyncGenerator[bytes, None]:
        """Yield the lines of the cluster's and the engine's event streams as they arrive. Stop when the engine's stream
        ends or, if the request has an `until` parameter, when both streams have ended.

        The streams are read by jobs because a generator cannot own tasks: it may be abandoned at any yield.
        """
        sender, receiver = trio.open_memory_channel[bytes | None](EVENT_BUFFER_SIZE)
        scopes = [
            self._start_job(_send_lines_and_end_marker, engine_response, sender),
            self._start_job(self._send_cluster_events, request, cluster_result, sender),
        ]
        ends_awaited = 2 if "until" in request.query else 1
        try:
            while ends_awaited:
                line = await receiver.receive()
                if line is None:
                    ends_awaited -= 1
                else:
                    yield await self._bridges.translate_line(request, line, translate_event)
        finally:
            for scope in scopes:
                scope.cancel()

    async def _send_cluster_events(
        self, request: HttpRequest, cluster_result: HandlerResult, sender: trio.MemorySendChannel[bytes | None]
    ) -> None:
        """Send cluster events whenever this node is a manager, resubscribing after each interruption."""
        while "until" not in request.query:
            await _send_lines(cluster_result, sender)
            since = (str(self._clock.now()),)
            await trio.sleep(EVENTS_RETRY_DELAY_S)
            cluster_result = await self._cluster(evolve(request, query={**request.query, "since": since}))
        await _send_lines_and_end_marker(cluster_result, sender)


async def _send_lines_and_end_marker(result: HandlerResult, sender: trio.MemorySendChannel[bytes | None]) -> None:
    """Send the lines of an event source's final response to `sender`, followed by None to mark the end."""
    await _send_lines(result, sender)
    await sender.send(None)


async def _send_lines(result: HandlerResult, sender: trio.MemorySendChannel[bytes | None]) -> None:
    """Send a response body to `sender` as complete lines. If the result is an HTTP rejection, send nothing."""
    if not isinstance(result, Response):
        return
    rest = b""
    if isinstance(result.body, bytes):
        await sender.send(result.body)
    else:
        async with aclosing(result.body) as parts:
            try:
                async for part in parts:
                    *lines, rest = (rest + part).split(b"\n")
                    for line in lines:
                        await sender.send(line + b"\n")
            except (HttpClientError, SwarmError) as error:
                log.debug("an event stream ended: %s", error)
            except Exception:  # a bug in the source must only end the client's stream
                log.exception("an event stream failed")


def present_as_overlay(network: dict[str, Any]) -> dict[str, Any]:
    """Present a cluster network's bridge as an overlay network. Used on workers, which cannot ask the cluster.

    Portainer's agent relies on the `swarm` scope to find its own address.
    """
    name = _get_labels(network).get(LABEL_NETWORK_NAME)
    return {**network, "Name": name, "Scope": "swarm", "Driver": "overlay"} if name else network


def _replace_filters(request: HttpRequest, filters: dict[str, dict[str, bool]]) -> HttpRequest:
    """Return the request with its query string replaced by these filters."""
    return evolve(request, target=f"{request.target.partition('?')[0]}?{urlencode({'filters': json.dumps(filters)})}")


def _get_labels(network: dict[str, Any]) -> dict[str, str]:
    return network.get("Labels") or {}
