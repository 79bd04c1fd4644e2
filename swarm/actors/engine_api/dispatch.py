"""Decides who answers a request: the cluster, the node's engine, or both."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import cache, partial
from typing import TypeAlias
from urllib.parse import quote, unquote

import trio
from attrs import evolve

from swarm.actors.engine_api.container_networks import Attached
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.handshake import Greetings
from swarm.actors.engine_api.merged import Merged
from swarm.actors.engine_api.refusals import refusal_of
from swarm.actors.engine_api.versions import wrong_version
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NUMBER
from swarm.http.routes import NOT_FOUND, Found, Route, Routes
from swarm.http.values import Answer, HttpRequest, ReadBody, Refusal, Response, Takeover, json_of, refusal_response
from swarm.ports.clock import Clock
from swarm.runtime.errors import SwarmError, unwrapping_refusals

CLUSTER_PATHS = frozenset({"swarm", "nodes", "services", "tasks", "secrets", "configs"})
"""First parts of the paths that are never sent to the engine."""
OF_ENGINE = Refusal(404, "this network is the engine's")

Recorder: TypeAlias = Callable[[HttpRequest], Awaitable[HttpRequest | Refusal]]
"""Records a request, and returns it with a body that is still readable."""


class Front:
    """The handler of all requests. `job` runs a function until its scope is cancelled."""

    def __init__(self, engine: EngineBackend, job: Callable[..., trio.CancelScope], clock: Clock) -> None:
        self._engine = engine
        self._job = job
        self._clock = clock

    def show(
        self,
        routes: Iterable[Route],
        state: Callable[[], str],
        unknown: Refusal = NOT_FOUND,
        own: Iterable[Route] = (),
        elsewhere: Callable[[HttpRequest], Awaitable[Answer | None]] | None = None,
        record: Recorder | None = None,
    ) -> None:
        """Answer with these from now on.

        `routes` are the cluster's, and made for the first request. `unknown` answers its other paths. `state` is sent in the
        header `Swarm`. `own` are paths that neither the cluster nor an engine has in Docker's API. `elsewhere` answers for
        containers of other nodes. `record` puts requests for an engine into the audit log.
        """
        self._elsewhere = elsewhere
        self._record = record
        engine = self._engine
        self._greetings = Greetings(state, engine)
        self._cluster = cache(partial(Routes, routes))
        self._unknown = unknown
        attached = Attached(self._ask_unless_engines, engine)
        merged = Merged(self._ask_unless_engines, engine, self._job, self._clock)
        self._shared = Routes(
            (
                Route("GET", "/_ping", self._greetings.ping),
                Route("GET", "/version", self._greetings.version),
                Route("GET", "/info", merged.info),
                Route("GET", "/events", merged.events),
                Route("GET", "/networks", merged.networks),
                Route("GET", "/networks/{id}", merged.network),
                Route("POST", "/networks/create", merged.create_network),
                Route("POST", "/networks/prune", merged.prune_networks),
                Route("DELETE", "/networks/{id}", merged.remove_network),
                Route("POST", "/networks/{id}/connect", attached.change),
                Route("POST", "/networks/{id}/disconnect", attached.change),
                Route("GET", "/volumes", merged.volumes),
                Route("POST", "/volumes/create", merged.create_volume),
                *[Route(method, "/volumes/{name}", merged.volume) for method in ("GET", "PUT", "DELETE")],
                Route("POST", "/containers/create", attached.create_container),
                Route("GET", "/containers/json", attached.containers),
                Route("GET", "/containers/{id}/json", attached.container),
                Route("GET", "/system/df", attached.usage),
                *own,
            )
        )

    async def answer(self, request: HttpRequest) -> Answer:
        """The answer to a client, with the headers that every answer has."""
        return self.dressed(wrong_version(request.version) or await self.choose(request))

    def dressed(self, answer: Answer) -> Answer:
        """The answer with these headers."""
        if isinstance(answer, Takeover):
            return answer
        response = refusal_response(answer) if isinstance(answer, Refusal) else answer
        return response.with_headers(*self._greetings.headers)

    async def choose(self, request: HttpRequest) -> Answer:
        """The answer of whoever the request is for."""
        if request.path.split("/")[1] in CLUSTER_PATHS:
            return await self.ask_cluster(request)
        if self._record is not None:
            recorded = await self._record(request)
            if isinstance(recorded, Refusal):
                return recorded
            request = recorded
        if self._elsewhere is not None and (theirs := await self._elsewhere(request)) is not None:
            return theirs
        found = self._shared.find(request)
        if isinstance(found, Refusal):
            body = request.body.data if isinstance(request.body, ReadBody) else None
            return await self._engine.hand_over(request, body)
        return await _tried(found)

    async def ask_cluster(self, request: HttpRequest) -> Answer:
        """The cluster's own answer."""
        found = self._cluster().find(request)
        return self._unknown if isinstance(found, Refusal) else await _tried(found)

    async def _ask_unless_engines(self, request: HttpRequest) -> Answer:
        """The same, except that the cluster does not find a network if the engine has one with exactly the given name.

        Clients may name a network by the beginning of its id. As in Docker, a complete name takes precedence: `docker network
        rm db` removes the engine's network `db`, even if the id of one of the cluster's networks begins with `db`.
        """
        parts = request.path.split("/")
        names_one = request.method != "POST" and parts[1] == "networks" and len(parts) == 3
        if names_one and await self._is_engines(unquote(parts[2]), request):
            return OF_ENGINE
        return await self.ask_cluster(request)

    async def _is_engines(self, name: str, request: HttpRequest) -> bool:
        path = f"/networks/{quote(name, safe='')}"
        ours = await self.ask_cluster(evolve(request, method="GET", path=path, query={}))
        if isinstance(ours, Response):
            shown = json_of(ours)
            if name == shown["Id"] or name.casefold() == shown["Name"].casefold():
                return False
        elif not isinstance(ours, Refusal) or ours.status != 400:  # 400: the beginning of several ids
            return False
        found = await self._engine.get(path)
        return found is not None and found["Name"] == name and LABEL_NETWORK_NUMBER not in (found.get("Labels") or {})


async def _tried(found: Found) -> Answer:
    """The handler's answer, with the cluster's error as a status."""
    try:
        with unwrapping_refusals():
            return await found.handler(found.request)
    except SwarmError as error:
        return refusal_of(error)
