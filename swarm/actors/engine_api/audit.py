"""Records the requests of Docker's API that go to an engine. Those for the cluster become messages, which the router records.

Exec and file copies are recorded for everyone. Other changes of an engine are recorded for admins who come through
`swarm docker-socket`, but not for local operators: those have the engine's own socket, and their tools send thousands.
"""

from __future__ import annotations

from collections.abc import AsyncIterable
from typing import Final
from urllib.parse import unquote

from attrs import evolve

from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.remote_containers import Elsewhere
from swarm.actors.engine_api.user_requests import EXEC_CREATE, build_program, parse_fields
from swarm.executors.exec import Copy
from swarm.http.routes import split_version
from swarm.http.values import Answer, Headers, HttpRequest, ReadBody, Refusal, Response
from swarm.model.store.node_names import task_name
from swarm.runtime.errors import SwarmError
from swarm.wire.routing.audit_rules import Operation, describe_access, describe_exec

_SHARED_PATHS: Final = ("/networks", "/volumes")
_CONTENT_READS: Final = ("export", "ws", "get")
"""The last parts of GET paths that return a container's files, its terminal, or an image."""


async def record_engine_request(
    elsewhere: Elsewhere, cluster: ClusterClient, request: HttpRequest
) -> HttpRequest | Refusal:
    """Record an operator's or admin's request before an engine gets it. Return it with a body that is still readable."""
    # Match the path as the engine will: it decodes first, and redirects paths that need cleaning.
    parts = unquote(request.path).split("/")
    is_container = len(parts) >= 4 and parts[1] == "containers"
    name, verb = "/".join(parts[2:-1]), parts[-1]
    if is_container and (request.method, verb) == ("POST", "exec"):
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        request, (kind, name) = evolve(request, body=ReadBody(body)), await _name_container(elsewhere, name)
        operation = _describe_exec_body(kind, name, body)
    elif is_container and verb == "archive" and request.method in ("GET", "PUT"):
        kind, name = await _name_container(elsewhere, name)
        operation = describe_exec(kind, name, Copy(request.value("path"), is_written=request.method == "PUT"))
    elif request.path.startswith(_SHARED_PATHS):
        return request  # the router or `RecordingEngine` records it
    elif cluster.person is not None and _is_recorded_for_admins(request.method, parts):
        operation = _describe_engine_request(cluster, request.method, request.path, name if is_container else "")
    else:
        return request
    await cluster.record_first(operation)
    return request


class RecordingEngine(EngineBackend):
    """The node's engine for one admin's connection. It records changes of the engine's own networks and volumes.

    Their paths are shared with the cluster, so only the arrival of a request here shows that it is for the engine.
    """

    def __init__(self, engine: EngineBackend, cluster: ClusterClient) -> None:
        super().__init__(cluster.node.ports.dial_engine)
        self.speaks = engine.speaks
        self._cluster = cluster

    async def open(
        self, method: str, target: str, headers: Headers = (), body: bytes | AsyncIterable[bytes] = b""
    ) -> Response | Refusal:
        await self._record(method, split_version(target.partition("?")[0])[1])
        return await super().open(method, target, headers, body)

    async def hand_over(self, request: HttpRequest, body: bytes | None = None) -> Answer:
        await self._record(request.method, request.path)
        return await super().hand_over(request, body)

    async def _record(self, method: str, path: str) -> None:
        if method not in ("GET", "HEAD") and path.startswith(_SHARED_PATHS):
            await self._cluster.record_first(_describe_engine_request(self._cluster, method, path))


def _describe_engine_request(cluster: ClusterClient, method: str, path: str, container: str = "") -> Operation:
    """Describe a request without its query and body, which may hold build arguments and passwords."""
    objects = (f"node/{cluster.node.node_id}", *([f"container/{container}"] if container else []))
    return evolve(describe_access("engine.request", detail=f"{method} {path}"), objects=objects)


def _is_recorded_for_admins(method: str, parts: list[str]) -> bool:
    if method in ("GET", "HEAD"):
        return parts[-1] in _CONTENT_READS
    return parts[1] != "exec" and parts[-1] not in ("resize", "wait")  # these continue what has a record


async def _name_container(elsewhere: Elsewhere, name: str) -> tuple[str, str]:
    task = await elsewhere.task(name)
    return ("container", name) if task is None else ("task", task_name(elsewhere.cluster.manager.view(), task))


def _describe_exec_body(kind: str, name: str, body: bytes) -> Operation:
    try:
        return describe_exec(kind, name, build_program(parse_fields(body, EXEC_CREATE)))
    except SwarmError:
        return describe_access(f"{kind}.exec", name, detail="unreadable command")
