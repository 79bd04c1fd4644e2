"""A container engine for tests: an HTTP server in memory, whose answers the test chooses."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import unquote_plus

import trio
import trio.testing

from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.versions import version_text
from swarm.http.routes import split_version
from swarm.http.server import Server
from swarm.http.values import (
    Answer,
    Handler,
    HttpRequest,
    ReadBody,
    Refusal,
    Response,
    json_response,
    refusal_response,
)


class FakeEngine:
    """Answers by target without version and query. Everything else is 404."""

    def __init__(self, answers: dict[str, Any], version: str = "1.41") -> None:
        self.answers = answers
        self.version = version
        self.asked: list[str] = []
        """The method and target of each request."""

    async def answer(self, request: HttpRequest) -> Answer:
        self.asked.append(f"{request.method} {request.target}")
        found = self.answers.get(request.path, Refusal(404, f"the engine has no {request.path}"))
        if request.version is not None and version_text(request.version) > self.version:
            found = Refusal(400, f"client version is too new. Maximum supported API version is {self.version}")
        if isinstance(found, Response | Refusal):
            answer: Answer = found
        elif callable(found):
            answer = await found(request)
        else:
            answer = json_response(found)
        if isinstance(answer, Refusal):
            answer = refusal_response(answer)
        return answer.with_headers(("Api-Version", self.version)) if isinstance(answer, Response) else answer


@asynccontextmanager
async def engine_of(fake: FakeEngine) -> AsyncGenerator[EngineBackend, None]:
    """The engine as the room sees it."""
    server = Server(fake.answer)
    async with trio.open_nursery() as nursery:

        async def dial() -> trio.abc.HalfCloseableStream:
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(server.take, theirs)
            return ours

        yield EngineBackend(dial)
        nursery.cancel_scope.cancel()


def networks_of(*networks: dict[str, Any]) -> Handler:
    """The engine's `/networks`, with its filter for labels."""

    async def answer(request: HttpRequest) -> Answer:
        labels = json.loads(unquote_plus(request.value("filters") or "{}")).get("label", ())
        return json_response([it for it in networks if all(label in it["Labels"] for label in labels)])

    return answer


async def no_engine() -> None:
    """A `dial` that finds none."""


def jobs(nursery: trio.Nursery) -> Callable[..., trio.CancelScope]:
    """As an actor's `job`."""

    def job(function: Callable[..., Any], *args: Any) -> trio.CancelScope:
        scope = trio.CancelScope()

        async def run() -> None:
            with scope:
                await function(*args)

        nursery.start_soon(run)
        return scope

    return job


def request(method: str, target: str, body: bytes = b"", *headers: tuple[str, str]) -> HttpRequest:
    """A request as the server makes it."""
    path, _, query = target.partition("?")
    version, path = split_version(path)
    values = {name: (value,) for name, _, value in (part.partition("=") for part in query.split("&") if part)}
    return HttpRequest(method, target, path, values, headers, ReadBody(body), version)


def cluster_of(answers: dict[str, Any]) -> Handler:
    """The cluster's part, by path."""

    async def answer(request: HttpRequest) -> Answer:
        found = answers.get(request.path, Refusal(404, f"the cluster has no {request.path}"))
        if callable(found):
            return await found(request)  # type: ignore[no-any-return]  # a handler
        return found if isinstance(found, Response | Refusal) else json_response(found)

    return answer
