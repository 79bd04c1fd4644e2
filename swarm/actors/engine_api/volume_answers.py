"""Answers about volumes: those that drivers make are the cluster's, all others the node's engine's."""

from __future__ import annotations

import json
from typing import Any

from attrs import evolve

from swarm.actors.engine_api.engine import NO_ENGINE, EngineBackend, Got
from swarm.docker_api.volume_json import SPEC
from swarm.http.values import Answer, Handler, HttpRequest, ReadBody, Refusal, Response, json_response

ABSENT = (404, 503)
"""If the cluster answers with one of these, the engine is asked: it has no such volume, or this node is not a manager."""


class SharedVolumes:
    """Handlers that ask both `cluster` and `engine`."""

    def __init__(self, cluster: Handler, engine: EngineBackend) -> None:
        self._cluster = cluster
        self._engine = engine

    async def list(self, request: HttpRequest) -> Answer:
        """The engine's volumes, then the cluster's."""
        ours = await self._cluster(request)
        theirs = await self._engine.ask("GET", await self._engine.target(request))
        if not isinstance(theirs, Got):
            return ours if theirs is NO_ENGINE else theirs
        if theirs.status != 200 or not isinstance(ours, Response) or not isinstance(ours.body, bytes):
            return theirs.response
        found: dict[str, Any] = theirs.value
        return json_response({**found, "Volumes": [*(found.get("Volumes") or ()), *json.loads(ours.body)["Volumes"]]})

    async def create(self, request: HttpRequest) -> Answer:
        """A volume of a driver has a specification of its own."""
        return await self._engine.create(request, self._cluster, lambda asked: asked.get(SPEC) is not None)

    async def named(self, request: HttpRequest) -> Answer:
        """Show, change or remove one."""
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        ours = await self._cluster(evolve(request, body=ReadBody(body)))
        if not isinstance(ours, Refusal) or ours.status not in ABSENT:
            return ours
        theirs = await self._engine.hand_over(request, body)
        return ours if theirs is NO_ENGINE else theirs
