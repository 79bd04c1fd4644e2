"""Finds the bridges of cluster networks on this node's engine, and rewrites engine responses to use cluster names and IDs."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlencode

import trio
from attrs import evolve

from swarm.actors.engine_api.engine import EngineBackend, EngineResponse
from swarm.docker_api.bridges import Bridge, Bridges, translate_filters
from swarm.docker_api.filters import parse_filters_with_any_keys
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NAME, LABEL_NETWORK_NUMBER
from swarm.http.values import Handler, HandlerResult, HttpRequest, Response, json_response, parse_json_response
from swarm.model.addresses.subnets import BRIDGE_NAME_PREFIX

CLUSTER_TIMEOUT_S = 1.0
"""Seconds to wait for a reply from the cluster. The timeout is short so that `docker ps` still works while there is no
leader.
"""
_BRIDGE_MARKER = f'"{BRIDGE_NAME_PREFIX}'.encode()
"""A byte string that occurs in every response that mentions a bridge."""
_BRIDGE_FILTER_QUERY = urlencode({"filters": json.dumps({"label": [LABEL_NETWORK_NUMBER]})})


class BridgeFinder:
    """A helper that finds the engine's bridges for cluster networks. `cluster` handles requests about the cluster's
    networks.
    """

    def __init__(self, cluster: Handler, engine: EngineBackend) -> None:
        self._cluster = cluster
        self._engine = engine
        self._last_seen: Bridges = {}
        """The most recently seen bridges, needed for events that arrive after a bridge is gone."""

    async def list_bridges(self, request: HttpRequest) -> Bridges:
        """Return the engine's current bridges for cluster networks. `request` is the client request that is being served."""
        networks = {
            network["Name"]: network
            for network in await self._engine.get_json(f"/networks?{_BRIDGE_FILTER_QUERY}") or ()
        }
        ids = (
            await self._fetch_network_ids(
                request, [network["Labels"][LABEL_NETWORK_NAME] for network in networks.values()]
            )
            if networks
            else {}
        )
        self._last_seen = {name: _parse_bridge(network, ids) for name, network in networks.items()}
        return self._last_seen

    async def _fetch_network_ids(self, request: HttpRequest, names: list[str]) -> dict[str, str]:
        """Return the cluster network ID for each of the given names, or an empty mapping on a worker.

        If there is no leader, return the last known IDs. These IDs are still valid, since no network can be created
        without a leader.
        """
        list_request = evolve(
            request, method="GET", path="/networks", query={"filters": (json.dumps({"name": names}),)}
        )
        with trio.move_on_after(CLUSTER_TIMEOUT_S) as waiting:
            response = await self._cluster(list_request)
        if waiting.cancelled_caught:
            return {bridge.network: bridge.id for bridge in self._last_seen.values()}
        return (
            {network["Name"]: network["Id"] for network in parse_json_response(response)}
            if isinstance(response, Response)
            else {}
        )

    async def find_bridge(self, request: HttpRequest, name_or_id: str) -> Bridge | None:
        """Return the bridge of the network that the client named, or None."""
        return next(
            (bridge for bridge in (await self.list_bridges(request)).values() if bridge.matches(name_or_id)), None
        )

    async def forward_translated(self, request: HttpRequest, transform: Callable[[Any, Bridges], Any]) -> HandlerResult:
        """Forward a GET request to the engine, and apply `transform` to the response if it mentions a bridge.

        There is no timeout, since requests such as `docker ps -s` can take arbitrarily long.
        """
        got = await self._engine.ask("GET", await self.translate_target(request), timeout_s=None)
        if not isinstance(got, EngineResponse):
            return got
        if got.status != 200 or _BRIDGE_MARKER not in got.body:
            return got.response
        return json_response(transform(got.value, await self.list_bridges(request)))

    async def translate_target(self, request: HttpRequest) -> str:
        """Return the request target for the engine, with network filters translated to bridge names."""
        filters = request.get_query_value("filters")
        if "network" in filters:
            translated = translate_filters(
                parse_filters_with_any_keys(filters).values, await self.list_bridges(request)
            )
            query = {**request.query, "filters": (json.dumps(translated),)}
            path = request.target.partition("?")[0]
            request = evolve(request, target=f"{path}?{urlencode(query, doseq=True)}")
        return await self._engine.negotiate_target(request)

    async def translate_line(
        self, request: HttpRequest, line: bytes, transform: Callable[[Any, Bridges], Any]
    ) -> bytes:
        """Return a line of JSON, with `transform` applied if it mentions a bridge."""
        if _BRIDGE_MARKER not in line:
            return line
        bridges = {**self._last_seen, **await self.list_bridges(request)}
        return json.dumps(transform(json.loads(line), bridges), separators=(",", ":")).encode() + b"\n"


def _parse_bridge(network_json: dict[str, Any], ids: Mapping[str, str]) -> Bridge:
    network, config = network_json["Labels"][LABEL_NETWORK_NAME], (network_json["IPAM"].get("Config") or [{}])[0]
    return Bridge(network_json["Name"], network, ids.get(network, network_json["Id"]), config.get("Gateway", ""))
