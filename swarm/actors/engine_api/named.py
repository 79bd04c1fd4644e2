"""Decides whose network a client means if both the cluster and the engine have a match.

Clients may name a network by the beginning of its id. As in Docker, a complete name takes precedence: `docker network
rm db` removes the engine's network `db`, even if the id of one of the cluster's networks begins with `db`.
"""

from __future__ import annotations

import json
from urllib.parse import quote, unquote

from attrs import evolve, frozen

from swarm.actors.engine_api.engine import EngineBackend, Got
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NUMBER
from swarm.http.values import Answer, Handler, HttpRequest, Refusal, Response

OF_ENGINE = Refusal(404, "this network is the engine's")


@frozen
class WholeNames:
    """The cluster's handler, except that it does not find a network if the engine has one with exactly the given
    name."""

    cluster: Handler
    engine: EngineBackend

    async def ask(self, request: HttpRequest) -> Answer:
        """The cluster's answer."""
        parts = request.path.split("/")
        names_one = request.method != "POST" and parts[1] == "networks" and len(parts) == 3
        if names_one and await self._is_engines(unquote(parts[2]), request):
            return OF_ENGINE
        return await self.cluster(request)

    async def _is_engines(self, name: str, request: HttpRequest) -> bool:
        path = f"/networks/{quote(name, safe='')}"
        ours = await self.cluster(evolve(request, method="GET", path=path, query={}))
        if isinstance(ours, Response) and isinstance(ours.body, bytes):
            shown = json.loads(ours.body)
            if name == shown["Id"] or name.casefold() == shown["Name"].casefold():
                return False
        elif not isinstance(ours, Refusal) or ours.status != 400:  # 400: the beginning of several ids
            return False
        found = await self.engine.ask("GET", path)
        if not isinstance(found, Got) or found.status != 200:
            return False
        return bool(found.value["Name"] == name and LABEL_NETWORK_NUMBER not in (found.value.get("Labels") or {}))
