"""Answers that are merged from the cluster's and the engine's: `/info`, `/networks`, `/volumes` and `/events`.

The cluster's part is an ordinary answer of the routes, and the only one without an engine. The engine knows the
cluster's networks as bridges with ids of their own. They are left out, and asking for one shows the cluster's network.
Volumes that drivers make are the cluster's, all others the engine's.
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
from swarm.actors.engine_api.engine import NO_ENGINE, EngineBackend, Got
from swarm.docker_api.bridges import event_of_cluster
from swarm.docker_api.csi_volume_json import SPEC
from swarm.docker_api.filters import read_any_filters
from swarm.executors.docker.cluster_networks.config import LABEL_NETWORK_NAME, LABEL_NETWORK_NUMBER
from swarm.http.client import BadAnswer
from swarm.http.values import (
    JSON_TYPE,
    Answer,
    Handler,
    HttpRequest,
    ReadBody,
    Refusal,
    Response,
    json_of,
    json_response,
)
from swarm.model.ids import is_id
from swarm.ports.clock import Clock
from swarm.runtime.errors import SwarmError

log = logging.getLogger(__name__)

ABSENT = (404, 503)
"""If the cluster answers with one of these, the engine is asked: there is no such object, or this node is not a
manager."""
EVENTS_RETRY_S = 1.0
"""Seconds between two attempts to follow the cluster's events, on a machine that is not a manager."""
SHOWN_OTHERWISE = ("id", "name", "driver", "scope")
"""What a worker shows of the cluster's networks in another way than its engine."""
EVENTS_AHEAD = 16
"""Events that are buffered for a slow client. After that, their sources wait."""
BRIDGES_IN_DANGER = Refusal(
    400,
    "label!: this filter would also remove the bridges of the cluster's networks; prune without it, or remove networks "
    "by name",
)


class Merged:
    """Handlers that ask both `cluster` and `engine`. `job` runs a function until its scope is cancelled."""

    def __init__(
        self, cluster: Handler, engine: EngineBackend, job: Callable[..., trio.CancelScope], clock: Clock
    ) -> None:
        self._cluster = cluster
        self._engine = engine
        self._job = job
        self._bridges = BridgeFinder(cluster, engine)
        self._clock = clock

    async def _ask_engine(self, request: HttpRequest) -> Got | Refusal:
        return await self._engine.ask(request.method, await self._engine.target(request))

    async def _ours_or_theirs(self, request: HttpRequest, body: bytes | None = None) -> Answer:
        """The cluster's answer, or the engine's if the cluster has no such object. `body`: see `hand_over`."""
        ours = await self._cluster(request if body is None else evolve(request, body=ReadBody(body)))
        if not isinstance(ours, Refusal) or ours.status not in ABSENT:
            return ours
        theirs = await self._engine.hand_over(request, body)
        return ours if theirs is NO_ENGINE else theirs

    async def info(self, request: HttpRequest) -> Answer:
        """The engine's answer, with the cluster's `Swarm` in its place."""
        ours, theirs = await self._cluster(request), await self._ask_engine(request)
        if not isinstance(theirs, Got) or theirs.status != 200:
            return ours
        if not isinstance(ours, Response):
            return theirs.response
        return json_response({**theirs.value, **json_of(ours)})

    # --- networks --------------------------------------------------------------------------------------------------
    async def networks(self, request: HttpRequest) -> Answer:
        """The cluster's networks, then the engine's own."""
        ours = await self._cluster(request)
        if isinstance(ours, Refusal) and ours.status not in ABSENT:
            return ours
        if not isinstance(ours, Response):
            return await self._networks_of_worker(request, ours)
        theirs = await self._ask_engine(request)
        if isinstance(theirs, Refusal):
            return ours if theirs is NO_ENGINE else theirs
        if theirs.status != 200:
            return theirs.response
        own = [network for network in theirs.value if not _labels(network).get(LABEL_NETWORK_NUMBER)]
        return json_response([*json_of(ours), *own])

    async def _networks_of_worker(self, request: HttpRequest, ours: Answer) -> Answer:
        """The engine's networks. It knows the cluster's by other names, so those are compared here."""
        filters = read_any_filters(request.value("filters"))
        others = {
            key: dict.fromkeys(values, True) for key, values in filters.values.items() if key not in SHOWN_OTHERWISE
        }
        theirs = await self._ask_engine(_with_filters(request, others))
        if isinstance(theirs, Refusal):
            return ours if theirs is NO_ENGINE else theirs
        if theirs.status != 200:
            return theirs.response
        found = [
            it
            for it in map(as_overlay, theirs.value)
            if filters.match("id", it["Id"])
            and filters.match("name", it["Name"])
            and filters.some("driver", it.get("Driver", "").__eq__)
            and filters.some("scope", it.get("Scope", "").__eq__)
        ]
        return json_response(found)

    async def network(self, request: HttpRequest) -> Answer:
        """A network of the cluster with its containers on this node, else one of the engine."""
        ours = await self._cluster(request)
        if isinstance(ours, Response):
            return await self._with_containers(request, json_of(ours))
        if not isinstance(ours, Refusal) or ours.status not in ABSENT:
            return ours
        bridge = await self._bridges.one(request, unquote(request.path.rpartition("/")[2]))
        if bridge is None:
            theirs = await self._ask_engine(request)
            return (ours if theirs is NO_ENGINE else theirs) if isinstance(theirs, Refusal) else theirs.response
        ours = await self._cluster(evolve(request, path=f"/networks/{quote(bridge.network, safe='')}"))
        if isinstance(ours, Response):
            return await self._with_containers(request, json_of(ours))
        theirs = await self._engine.ask("GET", f"/networks/{bridge.name}")
        if not isinstance(theirs, Got):
            return theirs
        return json_response(as_overlay(theirs.value)) if theirs.status == 200 else theirs.response

    async def _with_containers(self, request: HttpRequest, network: dict[str, Any]) -> Answer:
        bridge = await self._bridges.one(request, network["Id"])
        if bridge is not None and (theirs := await self._engine.get(f"/networks/{bridge.name}")):
            network["Containers"] = theirs["Containers"]
        return json_response(network)

    async def create_network(self, request: HttpRequest) -> Answer:
        """Overlay networks are the cluster's."""
        return await self._engine.create(
            request, self._cluster, lambda asked: asked.get("Driver") == "overlay" or asked.get("Scope") == "swarm"
        )

    async def remove_network(self, request: HttpRequest) -> Answer:
        """Remove a network of the cluster, else one of the engine. Containers that are no tasks keep it."""
        bridge = await self._bridges.one(request, unquote(request.path.rpartition("/")[2]))
        if bridge is not None and (found := await self._engine.get(f"/networks/{bridge.name}")):
            names = [it["Name"] for it in found["Containers"].values()]
            if guests := sorted(name for name in names if not is_id(name.rpartition(".")[2])):
                text = f"network {bridge.network} id {bridge.id} has active endpoints: {', '.join(guests)}"
                return Refusal(403, f"error while removing network: {text}")
        return await self._ours_or_theirs(request)

    async def prune_networks(self, request: HttpRequest) -> Answer:
        """Remove the unused networks of both, but not the bridges of the cluster's that are without tasks at the moment.

        An engine removes a network unless it has all labels of the filters `label!`. So one of the client's cannot be
        combined with the one that spares our bridges.
        """
        filters = read_any_filters(request.value("filters")).values
        wanted = {key: dict.fromkeys(values, True) for key, values in filters.items()}  # engines refuse mixed forms
        bridges = await self._bridges.all(request)
        if not wanted.get("label!"):
            wanted["label!"] = {LABEL_NETWORK_NUMBER: True}
        elif bridges:
            return BRIDGES_IN_DANGER
        theirs = await self._ask_engine(_with_filters(request, wanted))
        if isinstance(theirs, Got) and theirs.status != 200:
            return theirs.response
        used = []
        for bridge in bridges.values():
            found = await self._engine.get(f"/networks/{bridge.name}")
            if found is None or found["Containers"]:
                used.append(bridge.network)
        ours = await self._cluster(evolve(request, query={**request.query, "used": tuple(used)}))
        if not isinstance(ours, Response):
            return theirs.response if isinstance(theirs, Got) else ours
        removed = theirs.value.get("NetworksDeleted") or [] if isinstance(theirs, Got) else []
        return json_response({"NetworksDeleted": [*json_of(ours)["NetworksDeleted"], *removed]})

    # --- volumes ---------------------------------------------------------------------------------------------------
    async def volumes(self, request: HttpRequest) -> Answer:
        """The engine's volumes, then the cluster's."""
        ours = await self._cluster(request)
        theirs = await self._engine.ask("GET", await self._engine.target(request))
        if not isinstance(theirs, Got):
            return ours if theirs is NO_ENGINE else theirs
        if theirs.status != 200 or not isinstance(ours, Response):
            return theirs.response
        found: dict[str, Any] = theirs.value
        return json_response({**found, "Volumes": [*(found.get("Volumes") or ()), *json_of(ours)["Volumes"]]})

    async def create_volume(self, request: HttpRequest) -> Answer:
        """A volume of a driver has a specification of its own."""
        return await self._engine.create(request, self._cluster, lambda asked: asked.get(SPEC) is not None)

    async def volume(self, request: HttpRequest) -> Answer:
        """Show, change or remove one."""
        body = await request.body.read()
        return body if isinstance(body, Refusal) else await self._ours_or_theirs(request, body)

    # --- events ----------------------------------------------------------------------------------------------------
    async def events(self, request: HttpRequest) -> Answer:
        """The events of both in one stream, as they arrive. It lasts as long as the engine's. The cluster's part begins
        when this machine becomes a manager, and ends when it is none."""
        ours = await self._cluster(request)
        theirs = await self._engine.open("GET", await self._bridges.target(request))
        if isinstance(theirs, Refusal):
            return theirs if isinstance(ours, Refusal) and theirs is not NO_ENGINE else ours
        if theirs.status != 200 or (isinstance(ours, Refusal) and ours.status not in ABSENT):
            return theirs
        return Response(200, (("Content-Type", JSON_TYPE),), self._both(request, ours, theirs))

    async def _both(self, request: HttpRequest, ours: Answer, theirs: Response) -> AsyncGenerator[bytes, None]:
        """The lines of both, until the engine's end; with a time `until`, until both have ended.

        Jobs read the answers, since a generator cannot own tasks: it may be abandoned between two parts.
        """
        sender, receiver = trio.open_memory_channel[bytes | None](EVENTS_AHEAD)
        scopes = [self._job(_send_last, theirs, sender), self._job(self._send_ours, request, ours, sender)]
        left = 2 if "until" in request.query else 1
        try:
            while left:
                line = await receiver.receive()
                if line is None:
                    left -= 1
                else:
                    yield await self._bridges.line(request, line, event_of_cluster)
        finally:
            for scope in scopes:
                scope.cancel()

    async def _send_ours(
        self, request: HttpRequest, ours: Answer, sender: trio.MemorySendChannel[bytes | None]
    ) -> None:
        """Send the cluster's events whenever this machine is a manager."""
        while "until" not in request.query:
            await _send_lines(ours, sender)
            since = (str(self._clock.now()),)
            await trio.sleep(EVENTS_RETRY_S)
            ours = await self._cluster(evolve(request, query={**request.query, "since": since}))
        await _send_last(ours, sender)


async def _send_last(answer: Answer, sender: trio.MemorySendChannel[bytes | None]) -> None:
    """Send the lines of a source's last answer, and None for its end."""
    await _send_lines(answer, sender)
    await sender.send(None)


async def _send_lines(answer: Answer, sender: trio.MemorySendChannel[bytes | None]) -> None:
    """Send an answer's lines, each whole. A refusal has none."""
    if not isinstance(answer, Response):
        return
    rest = b""
    if isinstance(answer.body, bytes):
        await sender.send(answer.body)
    else:
        async with aclosing(answer.body) as parts:
            try:
                async for part in parts:
                    *lines, rest = (rest + part).split(b"\n")
                    for line in lines:
                        await sender.send(line + b"\n")
            except (BadAnswer, SwarmError) as error:
                log.debug("a stream of events has ended: %s", error)
            except Exception:  # this supervises the source: a bug in it ends the client's stream
                log.exception("a stream of events has failed")


def as_overlay(network: dict[str, Any]) -> dict[str, Any]:
    """A network of the engine as a worker shows it, since it cannot ask the cluster. Portainer's agent finds its own
    address by this scope."""
    name = _labels(network).get(LABEL_NETWORK_NAME)
    return {**network, "Name": name, "Scope": "swarm", "Driver": "overlay"} if name else network


def _with_filters(request: HttpRequest, filters: dict[str, dict[str, bool]]) -> HttpRequest:
    """The request for the engine, with these in place of its query."""
    return evolve(request, target=f"{request.target.partition('?')[0]}?{urlencode({'filters': json.dumps(filters)})}")


def _labels(network: dict[str, Any]) -> dict[str, str]:
    return network.get("Labels") or {}
