"""Audits the Docker API requests that go to an engine. Cluster requests become messages, which the router audits.

Exec and file copies are recorded for everyone. Other changes to an engine are recorded for admins who connect through
`swarm docker-socket`, but not for local operators: they have access to the engine's own socket, and their tools send
thousands of requests.
"""

from __future__ import annotations

from collections.abc import AsyncIterable
from typing import Final
from urllib.parse import unquote

from attrs import evolve

from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.rehearsal import REHEARSAL_REJECTION, is_allowed_in_rehearsal
from swarm.actors.engine_api.remote_containers import RemoteContainers
from swarm.actors.engine_api.user_requests import EXEC_CREATE_FIELDS, build_exec_spec, parse_fields
from swarm.executors.exec import FileCopySpec
from swarm.http.routes import split_version
from swarm.http.values import BufferedBody, HandlerResult, Headers, HttpRejection, HttpRequest, Response
from swarm.model.store.node_names import format_task_name
from swarm.runtime.errors import SwarmError
from swarm.wire.audit_rules import AuditOperation, describe_access
from swarm.wire.messages.exec import describe_exec

_CLUSTER_AND_ENGINE_PATHS: Final = ("/networks", "/volumes")
_CONTENT_READ_SEGMENTS: Final = ("export", "ws", "get")
"""The last path segments of GET requests that return a container's files, its terminal, or an image."""


async def record_engine_request(
    remote_containers: RemoteContainers, cluster: ClusterClient, request: HttpRequest
) -> HttpRequest | HttpRejection:
    """Write an operator's or admin's request to the audit log before it is forwarded to an engine. Return the request
    with its body still readable, or a rejection if the request must not be forwarded.
    """
    if cluster.node.file.is_rehearsal and not is_allowed_in_rehearsal(request):
        return REHEARSAL_REJECTION
    # Match the path as the engine will: it decodes first, and redirects paths that need cleaning.
    parts = unquote(request.path).split("/")
    is_container = len(parts) >= 4 and parts[1] == "containers"
    name, verb = "/".join(parts[2:-1]), parts[-1]
    if is_container and (request.method, verb) == ("POST", "exec"):
        body = await request.body.read()
        if isinstance(body, HttpRejection):
            return body
        request, (kind, name) = (
            evolve(request, body=BufferedBody(body)),
            await _resolve_audit_subject(remote_containers, name),
        )
        operation = _describe_exec_body(kind, name, body)
    elif is_container and verb == "archive" and request.method in ("GET", "PUT"):
        kind, name = await _resolve_audit_subject(remote_containers, name)
        operation = describe_exec(
            kind, name, FileCopySpec(request.get_query_value("path"), is_written=request.method == "PUT")
        )
    elif request.path.startswith(_CLUSTER_AND_ENGINE_PATHS):
        return request  # the router or `AuditingEngineBackend` records it
    elif cluster.person is not None and _is_audited_for_admins(request.method, parts):
        operation = _describe_engine_request(cluster, request.method, request.path, name if is_container else "")
    else:
        return request
    await cluster.record_first(operation)
    return request


class AuditingEngineBackend(EngineBackend):
    """An engine backend for one admin connection that audits changes to the engine's own networks and volumes.

    The cluster and the engine share the URL paths for networks and volumes. A request is therefore known to be for the
    engine only once it reaches this backend.
    """

    def __init__(self, engine: EngineBackend, cluster: ClusterClient) -> None:
        super().__init__(cluster.node.ports.dial_engine)
        self.api_version = engine.api_version
        self._cluster = cluster

    async def open(
        self, method: str, target: str, headers: Headers = (), body: bytes | AsyncIterable[bytes] = b""
    ) -> Response | HttpRejection:
        await self._audit_request(method, split_version(target.partition("?")[0])[1])
        return await super().open(method, target, headers, body)

    async def hand_over(self, request: HttpRequest, body: bytes | None = None) -> HandlerResult:
        await self._audit_request(request.method, request.path)
        return await super().hand_over(request, body)

    async def _audit_request(self, method: str, path: str) -> None:
        if method not in ("GET", "HEAD") and path.startswith(_CLUSTER_AND_ENGINE_PATHS):
            await self._cluster.record_first(_describe_engine_request(self._cluster, method, path))


def _describe_engine_request(cluster: ClusterClient, method: str, path: str, container: str = "") -> AuditOperation:
    """Describe a request without its query and body, which may hold build arguments and passwords."""
    objects = (f"node/{cluster.node.node_id}", *([f"container/{container}"] if container else []))
    return evolve(describe_access("engine.request", detail=f"{method} {path}"), objects=objects)


def _is_audited_for_admins(method: str, path_segments: list[str]) -> bool:
    if method in ("GET", "HEAD"):
        return path_segments[-1] in _CONTENT_READ_SEGMENTS
    # these continue an operation that is already recorded
    return path_segments[1] != "exec" and path_segments[-1] not in ("resize", "wait")


async def _resolve_audit_subject(remote_containers: RemoteContainers, name: str) -> tuple[str, str]:
    task = await remote_containers.find_task(name)
    return (
        ("container", name)
        if task is None
        else ("task", format_task_name(remote_containers.cluster.manager.view(), task))
    )


def _describe_exec_body(kind: str, name: str, body: bytes) -> AuditOperation:
    try:
        return describe_exec(kind, name, build_exec_spec(parse_fields(body, EXEC_CREATE_FIELDS)))
    except SwarmError:
        return describe_access(f"{kind}.exec", name, detail="unreadable command")
