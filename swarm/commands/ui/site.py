"""Handles the HTTP requests of `swarm ui`: the page's files and the data that it loads. All endpoints are read-only.

| path | response |
|---|---|
| `/` and files of `page/` | the page |
| `/changes` | the cluster state, then its changes; one JSON document per line |
| `/why/ID` | the reasons for the placement of a service's tasks |
| `/history/ID` | who changed a service, and how |
| `/routes` | the state and the recent traffic of all routes |
| `/output/ID` | the recent output of a service or task, then new output; one JSON document per line |
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from importlib.resources import files
from typing import Any, TypeVar

from attrs import field

from swarm.classes import frozen
from swarm.commands.ui.daemon import DaemonConnection
from swarm.commands.ui.guard import SECURITY_HEADERS, check_request
from swarm.commands.ui.live_rows import LiveRows, build_changes_document
from swarm.commands.ui.route_rows import build_routes_document
from swarm.commands.ui.rows import group_explanations
from swarm.http.routes import Route, Routes
from swarm.http.values import (
    ConnectionTakeover,
    HandlerResult,
    HttpRejection,
    HttpRequest,
    Response,
    json_response,
    rejection_to_response,
)
from swarm.model.error_causes import describe_interruption
from swarm.model.ids import NodeId
from swarm.model.logs import Stream
from swarm.model.objects import Revision
from swarm.model.store.node_names import build_node_names, format_revision_author
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Subscribe
from swarm.wire.messages.control import ExplainService, FollowLogs, ListNodes, ListRevisions, LogItem
from swarm.wire.messages.overview import WatchCluster
from swarm.wire.messages.routes import ListRoutes
from swarm.wire.messages.traffic import GetTraffic

T = TypeVar("T")

CONTENT_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
NDJSON_CONTENT_TYPE = "application/x-ndjson; charset=utf-8"
DAEMON_REQUEST_TIMEOUT_S = 20.0
LOG_TAIL_LINES = 200
"""The number of earlier output lines to show."""
LINE_LENGTH_MAX = 4_000
"""The maximum number of characters shown per line. A program that prints megabytes on one line would freeze the browser."""


@frozen
class StaticFile:
    type: str
    data: bytes = field(repr=False)


def load_page_files() -> dict[str, StaticFile]:
    """Load the page's files, keyed by URL path."""
    by_path = {}
    for entry in files("swarm.commands.ui").joinpath("page").iterdir():
        path = "/" if entry.name == "index.html" else f"/{entry.name}"
        by_path[path] = StaticFile(CONTENT_TYPES[entry.name.rpartition(".")[2]], entry.read_bytes())
    return by_path


class UiRequestHandler:
    """Handles the browser's HTTP requests. `key` is the secret access key from the URL that `swarm ui` printed."""

    def __init__(self, daemon: DaemonConnection, key: str) -> None:
        self._daemon = daemon
        self._key = key
        self._files = load_page_files()
        self._routes = Routes(
            (
                Route("GET", "/changes", self._handle_changes),
                Route("GET", "/why/{id}", self._handle_placement_explanation),
                Route("GET", "/history/{id}", self._handle_history),
                Route("GET", "/routes", self._handle_routes),
                Route("GET", "/output/{id}", self._handle_log_stream),
            )
        )

    async def answer(self, request: HttpRequest) -> HandlerResult:
        answer = await self._route_request(request)
        if isinstance(answer, ConnectionTakeover):
            return answer
        response = rejection_to_response(answer) if isinstance(answer, HttpRejection) else answer
        return response.copy_with_headers(*SECURITY_HEADERS)

    async def _route_request(self, request: HttpRequest) -> HandlerResult:
        file = self._files.get(request.path)
        refusal = check_request(request, self._key, is_public=file is not None)
        if refusal is not None:
            return refusal
        if file is not None:
            if request.method not in ("GET", "HEAD"):
                return HttpRejection(405, f"{request.path} does not support {request.method}")
            return Response(200, (("Content-Type", file.type),), file.data)
        match = self._routes.find(request)
        try:
            return match if isinstance(match, HttpRejection) else await match.handler(match.request)
        except SwarmError as error:
            return HttpRejection(503, error.text)

    async def _handle_changes(self, request: HttpRequest) -> HandlerResult:
        rows = LiveRows()
        return self._stream_json(WatchCluster(), lambda item: build_changes_document(rows.apply(item)))

    async def _handle_placement_explanation(self, request: HttpRequest) -> HandlerResult:
        link = await self._daemon.get_link()
        explanation = await link.ask(ExplainService(request.parameters["id"]), timeout_s=DAEMON_REQUEST_TIMEOUT_S)
        return json_response(group_explanations(explanation))

    async def _handle_history(self, request: HttpRequest) -> HandlerResult:
        link = await self._daemon.get_link()
        revisions = await link.ask(ListRevisions(request.parameters["id"]), timeout_s=DAEMON_REQUEST_TIMEOUT_S)
        nodes = await link.ask(ListNodes(), timeout_s=DAEMON_REQUEST_TIMEOUT_S)
        return json_response(build_history_document(revisions, build_node_names([view.node for view in nodes])))

    async def _handle_routes(self, request: HttpRequest) -> HandlerResult:
        link = await self._daemon.get_link()
        traffic = await link.ask(GetTraffic(), timeout_s=DAEMON_REQUEST_TIMEOUT_S)
        routes = await link.ask(ListRoutes(), timeout_s=DAEMON_REQUEST_TIMEOUT_S)
        return json_response(build_routes_document(routes, traffic))

    async def _handle_log_stream(self, request: HttpRequest) -> HandlerResult:
        return self._stream_json(
            FollowLogs(request.parameters["id"], follow=True, tail=LOG_TAIL_LINES), build_log_document
        )

    def _stream_json(self, request: Subscribe[T], build_document: Callable[[T], Any]) -> Response:
        """Return an HTTP response that streams JSON documents. An error is reported as the final document, because the
        HTTP status has already been sent by then.
        """

        async def body() -> AsyncGenerator[bytes, None]:
            try:
                link = await self._daemon.get_link()
                async with link.stream(request) as stream:
                    async for item in stream:
                        yield _encode_json_line(build_document(item))
            except SwarmError as error:
                yield _encode_json_line({"error": describe_interruption(error)})

        return Response(200, (("Content-Type", NDJSON_CONTENT_TYPE),), body())


def build_history_document(revisions: Iterable[Revision], names: Mapping[NodeId, str]) -> list[dict[str, Any]]:
    """Convert a service's revisions to JSON objects for the page, newest first."""
    return [
        {
            "number": revision.number,
            "at": revision.created_at,
            "by": format_revision_author(names, revision.author),
            "note": revision.note,
        }
        for revision in revisions
    ]


def build_log_document(item: LogItem) -> dict[str, Any]:
    """Convert a line of output, or a note, to a JSON object for the page."""
    line = item.line
    if line is None:
        return {"note": item.note}
    text = line.data.decode(errors="replace")
    return {
        "task": item.task_name,
        "node": item.node_name,
        "text": text[:LINE_LENGTH_MAX],
        "is_error": line.stream is Stream.STDERR,
        "at": line.at,
    }


def _encode_json_line(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"
