"""Handles the HTTP requests of `swarm ui`: the page's files and the data that it loads. All endpoints are read-only.

| path | response |
|---|---|
| `/` and files of `page/` | the page |
| `/changes` | the cluster state, then its changes; one JSON document per line |
| `/why/ID` | the reasons for the placement of a service's tasks |
| `/history/ID` | who changed a service, and how |
| `/routes` | the state and the recent traffic of all routes |
| `/output/ID?tail=&text=` | the recent output of a service or task, then new output; one JSON document per line |
| `/usage/nodes` | the latest usage of all nodes |
| `/usage/nodes/ID?since=`, `/usage/services/NAME?since=` | the past usage of a node or a service |
| `/failures/NAME?since=&until=` | the failures of a service's tasks |
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from importlib.resources import files
from typing import Any, TypeVar

from attrs import field

from swarm.classes import frozen
from swarm.commands.ui.daemon import DaemonConnection
from swarm.commands.ui.guard import SECURITY_HEADERS, check_request
from swarm.commands.ui.incident_rows import NO_SERVERS, Servers
from swarm.commands.ui.live_rows import LiveRows, build_changes_document
from swarm.commands.ui.route_rows import build_routes_document
from swarm.commands.ui.rows import group_explanations
from swarm.commands.ui.usage_documents import (
    NO_HISTORY_NOTE,
    build_failure_marks,
    build_machine_document,
    build_series_document,
)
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
from swarm.model.ids import Instant, NodeId
from swarm.model.logs import Stream
from swarm.model.objects import Revision
from swarm.model.store.node_names import build_node_names, format_revision_author
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.wire.log_lines import filter_lines
from swarm.wire.messages.control import ExplainService, FollowLogs, ListNodes, ListRevisions, LogItem
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.overview import WatchCluster
from swarm.wire.messages.routes import ListRoutes
from swarm.wire.messages.traffic import GetTraffic
from swarm.wire.messages.usage import GetClusterUsage, GetUsageHistory

T = TypeVar("T")

CONTENT_TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
NDJSON_CONTENT_TYPE = "application/x-ndjson; charset=utf-8"
DAEMON_REQUEST_TIMEOUT_S = 20.0
NUMBER_MAX = 2**53
"""The bound on the numbers in a query, above which JavaScript has no exact integers."""
LINE_LENGTH_MAX = 4_000
"""The maximum number of characters shown per line. A program that prints megabytes on one line would freeze the browser."""


@frozen
class StaticFile:
    type: str
    data: bytes = field(repr=False)


class _BadQueryError(Exception):
    """A query parameter is missing or malformed."""


def _parse_number(request: HttpRequest, name: str) -> float:
    with suppress(ValueError):
        if 0 <= (number := float(request.get_query_value(name))) < NUMBER_MAX:
            return number
    raise _BadQueryError(f"the parameter {name} must be a number")


def load_page_files() -> dict[str, StaticFile]:
    """Load the page's files, keyed by URL path."""
    by_path = {}
    for entry in files("swarm.commands.ui").joinpath("page").iterdir():
        path = "/" if entry.name == "index.html" else f"/{entry.name}"
        by_path[path] = StaticFile(CONTENT_TYPES[entry.name.rpartition(".")[2]], entry.read_bytes())
    return by_path


class UiRequestHandler:
    """Handles the browser's HTTP requests. `key` is the secret access key from the URL that `swarm ui` printed."""

    def __init__(self, daemon: DaemonConnection, key: str, servers: Servers = NO_SERVERS) -> None:
        self._servers = servers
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
                Route("GET", "/usage/nodes", self._handle_machines),
                Route("GET", "/usage/nodes/{node}", self._handle_usage_history),
                Route("GET", "/usage/services/{service}", self._handle_usage_history),
                Route("GET", "/failures/{service}", self._handle_failures),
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
        except _BadQueryError as error:
            return HttpRejection(400, str(error))

    async def _handle_changes(self, request: HttpRequest) -> HandlerResult:
        rows = LiveRows(self._servers)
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
        text = request.get_query_value("text")
        tail = int(_parse_number(request, "tail")) if request.get_query_value("tail") else None
        logs = FollowLogs(request.parameters["id"], follow=True, tail=tail, text=text, notes_deletions=True)
        return self._stream_json(logs, partial(build_log_document, text=text))

    async def _handle_machines(self, request: HttpRequest) -> HandlerResult:
        usage = await self._ask_if_supported(GetClusterUsage())
        return json_response([] if usage is None else [*map(build_machine_document, usage.nodes)])

    async def _handle_usage_history(self, request: HttpRequest) -> HandlerResult:
        service, node_id = request.parameters.get("service"), NodeId(request.parameters.get("node", ""))
        since = Instant(_parse_number(request, "since"))
        history = await self._ask_if_supported(
            GetUsageHistory(since, services=(service,) if service else (), node_id=node_id)
        )
        if history is None:
            return json_response({"samples": [], "note": NO_HISTORY_NOTE})
        return json_response(build_series_document(history, history.services if service else history.nodes))

    async def _handle_failures(self, request: HttpRequest) -> HandlerResult:
        since, until = (Instant(_parse_number(request, name)) for name in ("since", "until"))
        link, marks = await self._daemon.get_link(), []
        async with link.stream(FollowEvents(since=since, until=until, with_output=False)) as stream:
            async for batch in stream:
                marks += build_failure_marks(batch.events, request.parameters["service"])
                if batch.index:  # the last batch of past events
                    break
        return json_response(marks)

    async def _ask_if_supported(self, request: Request[T]) -> T | None:
        """Return the reply, or None if the leader is too old to know the request."""
        link = await self._daemon.get_link()
        try:
            return await link.ask(request, timeout_s=DAEMON_REQUEST_TIMEOUT_S)
        except SwarmError as error:
            if error.code is ErrorCode.INVALID:
                return None
            raise

    def _stream_json(self, request: Subscribe[T], build_document: Callable[[T], Any]) -> Response:
        """Return an HTTP response that streams JSON documents. An error is reported as the final document, because the
        HTTP status has already been sent by then. An item for which `build_document` returns None is skipped.
        """

        async def body() -> AsyncGenerator[bytes, None]:
            try:
                link = await self._daemon.get_link()
                async with link.stream(request) as stream:
                    async for item in stream:
                        if (document := build_document(item)) is not None:
                            yield _encode_json_line(document)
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
            "kind": "release" if revision.restart is None else "restart",
            "title": f"release {revision.release}" if revision.release else f"revision {revision.number}",
        }
        for revision in revisions
    ]


def build_log_document(item: LogItem, text: str = "") -> dict[str, Any] | None:
    """Convert a line of output, or a note, to a JSON object for the page.

    Return None if the line does not contain `text`. Only older nodes, which do not filter, send such lines.
    """
    line = item.line
    if line is None:
        return {"note": item.note}
    if filter_lines(line.data, text) is None:
        return None
    return {
        "task": item.task_name,
        "node": item.node_name,
        "text": line.data.decode(errors="replace")[:LINE_LENGTH_MAX],
        "is_error": line.stream is Stream.STDERR,
        "at": line.at,
    }


def _encode_json_line(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"
