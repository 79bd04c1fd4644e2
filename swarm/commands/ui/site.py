"""The HTTP side of `swarm ui`: the page's files, and the streams that the page reads. It only reads.

| path | answer |
|---|---|
| `/` and files of `page/` | the page |
| `/changes` | the cluster, then its changes; a JSON document a line |
| `/why/ID` | why the tasks of a service are where they are |
| `/history/ID` | who has changed a service, and how |
| `/output/ID` | the last output of a service or task, then new output; a JSON document a line |
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from importlib.resources import files
from typing import Any, TypeVar

from attrs import field, frozen

from swarm.commands.ui.daemon import Daemon
from swarm.commands.ui.guard import HEADERS, refusal_of
from swarm.commands.ui.rows import grouped, page_changes
from swarm.executors.base import Stream
from swarm.http.routes import Route, Routes
from swarm.http.values import Answer, HttpRequest, Refusal, Response, Takeover, json_response, refusal_response
from swarm.model.ids import NodeId
from swarm.model.objects import Revision
from swarm.model.store.node_names import author_in, names_of
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Subscribe
from swarm.wire.messages.control import ExplainService, FollowLogs, ListNodes, ListRevisions, LogItem
from swarm.wire.messages.overview import WatchCluster

T = TypeVar("T")

TYPES = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
LINES_TYPE = "application/x-ndjson; charset=utf-8"
ASK_TIMEOUT_S = 20.0
TAIL = 200
"""Lines of earlier output that are shown."""
LINE_LENGTH_MAX = 4_000
"""Characters of a line that are shown. Programs that print megabytes in one line would stop the browser."""


@frozen
class File:
    type: str
    data: bytes = field(repr=False)


def page_files() -> dict[str, File]:
    """The page's files by path."""
    found = {}
    for entry in files("swarm.commands.ui").joinpath("page").iterdir():
        path = "/" if entry.name == "index.html" else f"/{entry.name}"
        found[path] = File(TYPES[entry.name.rpartition(".")[2]], entry.read_bytes())
    return found


class Site:
    """Answers a browser. `key` is the secret of the link."""

    def __init__(self, daemon: Daemon, key: str) -> None:
        self._daemon = daemon
        self._key = key
        self._files = page_files()
        self._routes = Routes(
            (
                Route("GET", "/changes", self._changes),
                Route("GET", "/why/{id}", self._why),
                Route("GET", "/history/{id}", self._history),
                Route("GET", "/output/{id}", self._output),
            )
        )

    async def answer(self, request: HttpRequest) -> Answer:
        answer = await self._answer(request)
        if isinstance(answer, Takeover):
            return answer
        response = refusal_response(answer) if isinstance(answer, Refusal) else answer
        return response.with_headers(*HEADERS)

    async def _answer(self, request: HttpRequest) -> Answer:
        file = self._files.get(request.path)
        refusal = refusal_of(request, self._key, is_public=file is not None)
        if refusal is not None:
            return refusal
        if file is not None:
            if request.method not in ("GET", "HEAD"):
                return Refusal(405, f"{request.path} does not take {request.method}")
            return Response(200, (("Content-Type", file.type),), file.data)
        found = self._routes.find(request)
        try:
            return found if isinstance(found, Refusal) else await found.handler(found.request)
        except SwarmError as error:
            return Refusal(503, error.text)

    async def _changes(self, request: HttpRequest) -> Answer:
        return self._lines(WatchCluster(), page_changes)

    async def _why(self, request: HttpRequest) -> Answer:
        link = await self._daemon.link()
        why = await link.ask(ExplainService(request.parameters["id"]), timeout_s=ASK_TIMEOUT_S)
        return json_response(grouped(why))

    async def _history(self, request: HttpRequest) -> Answer:
        link = await self._daemon.link()
        revisions = await link.ask(ListRevisions(request.parameters["id"]), timeout_s=ASK_TIMEOUT_S)
        nodes = await link.ask(ListNodes(), timeout_s=ASK_TIMEOUT_S)
        return json_response(history(revisions, names_of([view.node for view in nodes])))

    async def _output(self, request: HttpRequest) -> Answer:
        return self._lines(FollowLogs(request.parameters["id"], follow=True, tail=TAIL), output_line)

    def _lines(self, request: Subscribe[T], document_of: Callable[[T], Any]) -> Response:
        """A stream of JSON documents. A failure becomes the last one, since the status was sent before."""

        async def body() -> AsyncGenerator[bytes, None]:
            try:
                link = await self._daemon.link()
                async with link.stream(request) as inlet:
                    async for item in inlet:
                        yield _line(document_of(item))
            except SwarmError as error:
                yield _line({"error": error.text})

        return Response(200, (("Content-Type", LINES_TYPE),), body())


def history(revisions: Iterable[Revision], names: Mapping[NodeId, str]) -> list[dict[str, Any]]:
    """The revisions of a service for the page, newest first."""
    return [
        {"number": it.number, "at": it.created_at, "by": author_in(names, it.author), "note": it.note}
        for it in revisions
    ]


def output_line(item: LogItem) -> dict[str, Any]:
    """A line of output, or a note, for the page."""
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


def _line(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() + b"\n"
