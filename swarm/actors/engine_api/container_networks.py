"""Handles container requests that involve cluster networks: `docker run`, `docker network connect`, list and inspect.

The Docker Engine knows a cluster network as a bridge with a different name. These handlers translate the name in
requests and responses. A standalone container resolves service names through the node, unless its request specifies
other DNS servers.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

import trio
from attrs import evolve

from swarm.actors.engine_api.bridges import BridgeFinder
from swarm.actors.engine_api.engine import EngineBackend
from swarm.docker_api.bridges import Bridge, Bridges, translate_container
from swarm.http.values import Handler, HandlerResult, HttpRejection, HttpRequest, Response, parse_json_response

BUILTIN_NETWORKS = frozenset({"", "default", "bridge", "host", "none"})
"""The network names that every Docker Engine provides."""
ATTACH_TIMEOUT_S = 10.0
"""Seconds to wait for this node to join an attachable network, since clients often use a network right after creating it."""
ATTACH_POLL_INTERVAL_S = 0.1


class ContainerNetworkHandlers:
    """Handlers for container requests that refer to networks. `cluster` handles requests about the cluster's networks."""

    def __init__(self, cluster: Handler, engine: EngineBackend) -> None:
        self._cluster = cluster
        self._engine = engine
        self._bridges = BridgeFinder(cluster, engine)

    async def list_containers(self, request: HttpRequest) -> HandlerResult:
        """List the engine's containers that match the filters, showing cluster network names instead of bridge names."""
        return await self._bridges.forward_translated(
            request, lambda containers, bridges: [translate_container(container, bridges) for container in containers]
        )

    async def inspect_container(self, request: HttpRequest) -> HandlerResult:
        return await self._bridges.forward_translated(request, translate_container)

    async def get_disk_usage(self, request: HttpRequest) -> HandlerResult:
        """Return the engine's disk usage. In the listed containers, bridge names are replaced with cluster network names."""

        def translate_disk_usage(usage_json: dict[str, Any], bridges: Bridges) -> dict[str, Any]:
            return {
                **usage_json,
                "Containers": [
                    translate_container(container, bridges) for container in usage_json.get("Containers") or ()
                ],
            }

        return await self._bridges.forward_translated(request, translate_disk_usage)

    async def create_container(self, request: HttpRequest) -> HandlerResult:
        """Create a container, replacing any cluster networks in the request with their bridges."""
        body = await request.body.read()
        if isinstance(body, HttpRejection):
            return body
        try:
            config = json.loads(body)
        except (ValueError, RecursionError):
            # Let the engine report the malformed body.
            return await self._engine.hand_over(request, body)
        bridges: dict[str, Bridge] = {}
        for name in list_requested_networks(config):
            bridge = await self._resolve_bridge(request, name)
            if isinstance(bridge, HttpRejection):
                return bridge
            if bridge is not None:
                bridges[name] = bridge
        return await self._engine.hand_over(
            request, json.dumps(substitute_bridges(config, bridges)).encode() if bridges else body
        )

    async def connect_or_disconnect_container(self, request: HttpRequest) -> HandlerResult:
        """Connect a container to a network, or disconnect it from one."""
        name = request.parameters["id"]
        bridge = await self._resolve_bridge(request, name)
        if isinstance(bridge, HttpRejection):
            return bridge
        if bridge is not None:
            head, _, action = request.target.rpartition("/")
            request = evolve(request, target=f"{head.rpartition('/')[0]}/{bridge.name}/{action}")
        return await self._engine.hand_over(request)

    async def _resolve_bridge(self, request: HttpRequest, name: str) -> Bridge | HttpRejection | None:
        """Return the bridge for the named cluster network. Return None if the name refers to an engine network, or an
        HTTP rejection if this node is not attached to the cluster network.
        """
        if name in BUILTIN_NETWORKS or name.startswith("container:"):
            return None
        response = await self._cluster(
            evolve(request, method="GET", path=f"/networks/{quote(name, safe='')}", query={})
        )
        network = parse_json_response(response) if isinstance(response, Response) else {}
        give_up_at = trio.current_time() + (ATTACH_TIMEOUT_S if network.get("Attachable") else 0.0)
        while True:
            bridge = await self._bridges.find_bridge(request, network.get("Id", name))
            if bridge is not None or not network:
                return bridge
            if trio.current_time() >= give_up_at:
                break
            await trio.sleep(ATTACH_POLL_INTERVAL_S)
        return HttpRejection(
            409,
            f"network {network['Name']} is not connected to this node: no task on this node uses the network, "
            "and it was not created with --attachable",
        )


def list_requested_networks(config: Any) -> list[str]:
    """Return the distinct network names in a container creation request."""
    if not isinstance(config, dict):
        return []
    mode = _get_nested_object(config, "HostConfig").get("NetworkMode") or ""
    return list(
        dict.fromkeys(
            [str(mode), *_get_nested_object(_get_nested_object(config, "NetworkingConfig"), "EndpointsConfig")]
        )
    )


def substitute_bridges(config: dict[str, Any], bridges: Mapping[str, Bridge]) -> dict[str, Any]:
    """Return the container creation request with cluster networks replaced by their bridges. Other networks are unchanged."""
    host, networking = _get_nested_object(config, "HostConfig"), _get_nested_object(config, "NetworkingConfig")
    mode = host.get("NetworkMode") or ""
    endpoints = {
        bridges[name].name if name in bridges else name: endpoint
        for name, endpoint in _get_nested_object(networking, "EndpointsConfig").items()
    }
    servers = host.get("Dns") or [bridge.gateway for bridge in bridges.values()]
    return {
        **config,
        "HostConfig": {**host, "NetworkMode": bridges[mode].name if mode in bridges else mode, "Dns": servers},
        "NetworkingConfig": {**networking, "EndpointsConfig": endpoints},
    }


def _get_nested_object(config: Mapping[str, Any], key: str) -> dict[str, Any]:
    """Return the JSON object under `key`, or an empty dict if the value is missing or has the wrong type. Reporting a
    wrong type is left to the engine.
    """
    value = config.get(key)
    return value if isinstance(value, dict) else {}
