"""HTTP clients for simulated nodes."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from swarm.testing.world import World
from tests.http.client import Client, ReceivedResponse


@asynccontextmanager
async def open_docker_client(world: World, node: str) -> AsyncGenerator[Client, None]:
    """Yield a client that is connected to a node's Docker API socket."""
    async with world.nodes[node].machine.docker.connect() as stream:
        yield Client(stream)


async def get(world: World, node: str, path: str, *headers: tuple[str, str]) -> ReceivedResponse:
    """Send a GET request to a node's Docker API socket and return the response."""
    async with open_docker_client(world, node) as client:
        return await client.ask("GET", path, b"", *headers)
