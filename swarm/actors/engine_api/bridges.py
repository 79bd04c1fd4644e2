"""Finds the bridges of the cluster's networks on this node's engine, and shows the engine's answers with the cluster's
names and ids."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlencode

import trio
from attrs import evolve

from swarm.actors.engine_api.engine import EngineBackend, Got
from swarm.docker_api.bridges import Bridge, Bridges, filters_for_engine
from swarm.docker_api.filters import read_any_filters
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NAME, LABEL_NETWORK_NUMBER
from swarm.http.values import Answer, Handler, HttpRequest, Response, json_of, json_response
from swarm.model.addresses.subnets import BRIDGE_PREFIX

LEADER_S = 1.0
"""Seconds to wait for the cluster. `docker ps` is of use while it has no leader, too."""
_MARK = f'"{BRIDGE_PREFIX}'.encode()
"""An answer without this text names no bridge."""
_OURS = urlencode({"filters": json.dumps({"label": [LABEL_NETWORK_NUMBER]})})


class BridgeFinder:
    """`cluster` answers requests about its own networks."""

    def __init__(self, cluster: Handler, engine: EngineBackend) -> None:
        self._cluster = cluster
        self._engine = engine
        self._last: Bridges = {}
        """Those that were seen last, for events that come when they are gone."""

    async def all(self, request: HttpRequest) -> Bridges:
        """The present bridges. `request` is the client's."""
        found = {it["Name"]: it for it in await self._engine.get(f"/networks?{_OURS}") or ()}
        ids = await self._ids(request, [it["Labels"][LABEL_NETWORK_NAME] for it in found.values()]) if found else {}
        self._last = {name: _read(it, ids) for name, it in found.items()}
        return self._last

    async def _ids(self, request: HttpRequest, names: list[str]) -> dict[str, str]:
        """The cluster's ids of these networks; none on a worker. Without a leader, those that were known last: then no
        network is created."""
        asked = evolve(request, method="GET", path="/networks", query={"filters": (json.dumps({"name": names}),)})
        with trio.move_on_after(LEADER_S) as waiting:
            ours = await self._cluster(asked)
        if waiting.cancelled_caught:
            return {it.network: it.id for it in self._last.values()}
        return {it["Name"]: it["Id"] for it in json_of(ours)} if isinstance(ours, Response) else {}

    async def one(self, request: HttpRequest, who: str) -> Bridge | None:
        """The bridge of the network that the client names."""
        return next((it for it in (await self.all(request)).values() if it.is_meant(who)), None)

    async def translated(self, request: HttpRequest, change: Callable[[Any, Bridges], Any]) -> Answer:
        """The engine's answer, changed by this function if it names bridges. It may take any time, as `docker ps -s`
        does."""
        got = await self._engine.ask("GET", await self.target(request), timeout_s=None)
        if not isinstance(got, Got):
            return got
        if got.status != 200 or _MARK not in got.body:
            return got.response
        return json_response(change(got.value, await self.all(request)))

    async def target(self, request: HttpRequest) -> str:
        """The request's target for the engine, with filters that it understands."""
        filters = request.value("filters")
        if "network" in filters:
            known = filters_for_engine(read_any_filters(filters).values, await self.all(request))
            query = {**request.query, "filters": (json.dumps(known),)}
            path = request.target.partition("?")[0]
            request = evolve(request, target=f"{path}?{urlencode(query, doseq=True)}")
        return await self._engine.target(request)

    async def line(self, request: HttpRequest, line: bytes, change: Callable[[Any, Bridges], Any]) -> bytes:
        """A line of JSON, changed if it names a bridge."""
        if _MARK not in line:
            return line
        bridges = {**self._last, **await self.all(request)}
        return json.dumps(change(json.loads(line), bridges), separators=(",", ":")).encode() + b"\n"


def _read(found: dict[str, Any], ids: Mapping[str, str]) -> Bridge:
    network, config = found["Labels"][LABEL_NETWORK_NAME], (found["IPAM"].get("Config") or [{}])[0]
    return Bridge(found["Name"], network, ids.get(network, found["Id"]), config.get("Gateway", ""))
