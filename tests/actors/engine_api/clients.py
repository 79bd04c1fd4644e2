"""Docker API clients for a simulated cluster, with real daemons, the real HTTP server and in-memory connections."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import quote

from swarm.testing.world import World, run_world
from tests.http.client import Client, ReceivedResponse


class Docker:
    """A client of a node's Docker API socket."""

    def __init__(self, client: Client) -> None:
        self.client = client

    async def ask(self, method: str, path: str, body: object = None, **query: object) -> ReceivedResponse:
        """Send a request and return the response. Query values that are not strings are sent as JSON."""
        values = {key: value if isinstance(value, str) else json.dumps(value) for key, value in query.items()}
        target = path + "?" * bool(values) + "&".join(f"{key}={quote(value)}" for key, value in values.items())
        if body is None:
            return await self.client.ask(method, target)
        return await self.client.ask(method, target, json.dumps(body).encode(), ("Content-Type", "application/json"))

    async def get(self, path: str, **query: object) -> Any:
        """Send a GET request and return the decoded response."""
        return self._value(await self.ask("GET", path, **query))

    async def post(self, path: str, body: object = None, **query: object) -> Any:
        """Send a POST request that must succeed, and return the decoded response."""
        return self._value(await self.ask("POST", path, body if body is not None else {}, **query))

    async def delete(self, path: str) -> None:
        """Remove an object."""
        self._value(await self.ask("DELETE", path))

    async def refusal(self, method: str, path: str, body: object = None, **query: object) -> tuple[int, str]:
        """Send a request that is expected to fail, and return its status and error message."""
        got = await self.ask(method, path, body, **query)
        return got.status, json.loads(got.body)["message"]

    @staticmethod
    def _value(got: ReceivedResponse) -> Any:
        assert got.status < 300, got
        return json.loads(got.body) if got.body else None


@asynccontextmanager
async def docker(world: World, node: str) -> AsyncGenerator[Docker, None]:
    """Yield a client connected to the given node's Docker API socket."""
    stream = world.nodes[node].machine.docker.connect()
    async with stream:
        yield Docker(Client(stream))


def run_on_cluster(
    story: Callable[[World, Docker], Awaitable[None]], managers: int = 1, workers: int = 0, node: str = "m1"
) -> None:
    """Boot a cluster and run `story` with a client of one node."""

    async def run(world: World) -> None:
        await world.boot(managers=managers, workers=workers)
        async with docker(world, node) as client:
            await story(world, client)

    assert run_world("docker", run).violations == []
