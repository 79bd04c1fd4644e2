"""A fake container engine: an in-memory HTTP server with responses chosen by the test."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import unquote_plus

import trio
import trio.testing

from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.versions import format_api_version
from swarm.http.routes import split_version
from swarm.http.server import HttpServer
from swarm.http.values import (
    BufferedBody,
    Handler,
    HandlerResult,
    HttpRejection,
    HttpRequest,
    Response,
    json_response,
    rejection_to_response,
)


class FakeEngine:
    """A fake engine that looks up its response by path, ignoring the API version and query. Unknown paths return 404."""

    def __init__(self, answers: dict[str, Any], version: str = "1.41") -> None:
        self.answers = answers
        self.version = version
        self.asked: list[str] = []
        """The method and target of each request."""

    async def answer(self, request: HttpRequest) -> HandlerResult:
        self.asked.append(f"{request.method} {request.target}")
        found = self.answers.get(request.path, HttpRejection(404, f"the engine has no {request.path}"))
        if request.version is not None and format_api_version(request.version) > self.version:
            found = HttpRejection(400, f"client version is too new. Maximum supported API version is {self.version}")
        if isinstance(found, Response | HttpRejection):
            answer: HandlerResult = found
        elif callable(found):
            answer = await found(request)
        else:
            answer = json_response(found)
        if isinstance(answer, HttpRejection):
            answer = rejection_to_response(answer)
        return answer.copy_with_headers(("Api-Version", self.version)) if isinstance(answer, Response) else answer


@asynccontextmanager
async def open_fake_engine(
    fake: FakeEngine, backend: type[EngineBackend] = EngineBackend
) -> AsyncGenerator[EngineBackend, None]:
    """Yield a `backend` that is connected to the fake engine."""
    server = HttpServer(fake.answer)
    async with trio.open_nursery() as nursery:

        async def dial() -> trio.abc.HalfCloseableStream:
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(server.serve_connection, theirs)
            return ours

        yield backend(dial)
        nursery.cancel_scope.cancel()


def make_networks_handler(*networks: dict[str, Any]) -> Handler:
    """Return a handler for the engine's `/networks` that supports the label filter."""

    async def answer(request: HttpRequest) -> HandlerResult:
        labels = json.loads(unquote_plus(request.get_query_value("filters") or "{}")).get("label", ())
        return json_response([it for it in networks if all(label in it["Labels"] for label in labels)])

    return answer


async def dial_no_engine() -> None:
    """Return None, like a `dial` function that finds no engine."""


def make_job_starter(nursery: trio.Nursery) -> Callable[..., trio.CancelScope]:
    """Return a function that starts background jobs in the nursery, like an actor's `job` method."""

    def job(function: Callable[..., Any], *args: Any) -> trio.CancelScope:
        scope = trio.CancelScope()

        async def run() -> None:
            with scope:
                await function(*args)

        nursery.start_soon(run)
        return scope

    return job


def request(method: str, target: str, body: bytes = b"", *headers: tuple[str, str]) -> HttpRequest:
    """Build a request the way the server would parse it."""
    path, _, query = target.partition("?")
    version, path = split_version(path)
    values = {name: (value,) for name, _, value in (part.partition("=") for part in query.split("&") if part)}
    return HttpRequest(method, target, path, values, headers, BufferedBody(body), version)


def make_cluster_handler(answers: dict[str, Any]) -> Handler:
    """Return a fake handler for the cluster's routes that looks up its response by path."""

    async def answer(request: HttpRequest) -> HandlerResult:
        found = answers.get(request.path, HttpRejection(404, f"the cluster has no {request.path}"))
        if callable(found):
            return await found(request)  # type: ignore[no-any-return]  # a handler
        return found if isinstance(found, Response | HttpRejection) else json_response(found)

    return answer
