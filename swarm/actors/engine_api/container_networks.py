"""Containers on the cluster's networks: those that are connected by `docker run` and `docker network connect`, and all
that clients list or inspect.

The engine knows a network of the cluster as a bridge with another name. This replaces the name in requests and answers.
A container that is no task resolves services' names through the node, unless its request names other servers.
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
from swarm.docker_api.bridges import Bridge, Bridges, container_of_cluster
from swarm.http.values import Answer, Handler, HttpRequest, Refusal, Response, json_of

OF_ENGINE = frozenset({"", "default", "bridge", "host", "none"})
"""Networks that every engine has."""
CONNECTED_S = 10.0
"""Seconds to wait for this node to be on an attachable network. Programs create one and use it at once."""
CONNECTED_RETRY_S = 0.1


class Attached:
    """Handlers for requests that name networks. `cluster` answers requests about its own networks."""

    def __init__(self, cluster: Handler, engine: EngineBackend) -> None:
        self._cluster = cluster
        self._engine = engine
        self._bridges = BridgeFinder(cluster, engine)

    async def containers(self, request: HttpRequest) -> Answer:
        """All containers of the engine that the filters let through."""
        return await self._bridges.translated(
            request, lambda found, bridges: [container_of_cluster(it, bridges) for it in found]
        )

    async def container(self, request: HttpRequest) -> Answer:
        return await self._bridges.translated(request, container_of_cluster)

    async def usage(self, request: HttpRequest) -> Answer:
        """What uses the engine's disk. It lists the containers, too."""

        def shown(found: dict[str, Any], bridges: Bridges) -> dict[str, Any]:
            return {**found, "Containers": [container_of_cluster(it, bridges) for it in found.get("Containers") or ()]}

        return await self._bridges.translated(request, shown)

    async def create_container(self, request: HttpRequest) -> Answer:
        """Create a container, whose networks may be the cluster's."""
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        try:
            config = json.loads(body)
        except (ValueError, RecursionError):
            return await self._engine.hand_over(request, body)
        bridges: dict[str, Bridge] = {}
        for name in networks_of(config):
            bridge = await self._bridge(request, name)
            if isinstance(bridge, Refusal):
                return bridge
            if bridge is not None:
                bridges[name] = bridge
        return await self._engine.hand_over(
            request, json.dumps(on_bridges(config, bridges)).encode() if bridges else body
        )

    async def change(self, request: HttpRequest) -> Answer:
        """Connect a container to a network, or disconnect it."""
        name = request.parameters["id"]
        bridge = await self._bridge(request, name)
        if isinstance(bridge, Refusal):
            return bridge
        if bridge is not None:
            head, _, action = request.target.rpartition("/")
            request = evolve(request, target=f"{head.rpartition('/')[0]}/{bridge.name}/{action}")
        return await self._engine.hand_over(request)

    async def _bridge(self, request: HttpRequest, name: str) -> Bridge | Refusal | None:
        """The bridge of a network of the cluster. None for the engine's own networks."""
        if name in OF_ENGINE or name.startswith("container:"):
            return None
        ours = await self._cluster(evolve(request, method="GET", path=f"/networks/{quote(name, safe='')}", query={}))
        shown = json_of(ours) if isinstance(ours, Response) else {}
        give_up_at = trio.current_time() + (CONNECTED_S if shown.get("Attachable") else 0.0)
        while True:
            bridge = await self._bridges.one(request, shown.get("Id", name))
            if bridge is not None or not shown:
                return bridge
            if trio.current_time() >= give_up_at:
                break
            await trio.sleep(CONNECTED_RETRY_S)
        return Refusal(
            409,
            f"network {shown['Name']} is not connected to this node: no task on it runs here, and it was not made with "
            "--attachable",
        )


def networks_of(config: Any) -> list[str]:
    """The networks that a request for a container names, each once."""
    if not isinstance(config, dict):
        return []
    mode = _part(config, "HostConfig").get("NetworkMode") or ""
    return list(dict.fromkeys([str(mode), *_part(_part(config, "NetworkingConfig"), "EndpointsConfig")]))


def on_bridges(config: dict[str, Any], bridges: Mapping[str, Bridge]) -> dict[str, Any]:
    """The request with bridges in place of the cluster's networks. Other networks stay."""
    host, networking = _part(config, "HostConfig"), _part(config, "NetworkingConfig")
    mode = host.get("NetworkMode") or ""
    endpoints = {
        bridges[name].name if name in bridges else name: endpoint
        for name, endpoint in _part(networking, "EndpointsConfig").items()
    }
    servers = host.get("Dns") or [bridge.gateway for bridge in bridges.values()]
    return {
        **config,
        "HostConfig": {**host, "NetworkMode": bridges[mode].name if mode in bridges else mode, "Dns": servers},
        "NetworkingConfig": {**networking, "EndpointsConfig": endpoints},
    }


def _part(config: Mapping[str, Any], key: str) -> dict[str, Any]:
    """An object within the request; empty if it is missing or has a wrong type, which the engine reports."""
    found = config.get(key)
    return found if isinstance(found, dict) else {}
