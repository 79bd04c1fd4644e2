"""People on their own machines in a simulated cluster: a real login, and Docker's clients over the real door."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager

import trio
import trio.testing
from attrs import frozen

from swarm.ca.certificates import KEY_RANDOM_BYTES, make_request, new_key
from swarm.ca.credentials import Credentials
from swarm.commands.docker.api_socket import Typed, answer
from swarm.model.users import Access
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.local_link import DaemonLink, link_over
from swarm.wire.messages.users import LogIn, WritePerson
from tests.actors.engine_api.clients import Docker
from tests.http.client import Client

TIMEOUT_S = 10.0


@frozen
class Laptop:
    """A machine with a login. It is outside the cluster."""

    world: World
    name: str
    credentials: Credentials

    @asynccontextmanager
    async def link(self, manager: str = "m1", handler: Typed | None = None) -> AsyncGenerator[DaemonLink, None]:
        """What `swarm` commands use."""
        outside = self.world.nodes["m1"].ports
        assert outside is not None
        async with AsyncExitStack() as opened:
            net = await opened.enter_async_context(outside.open_net())
            net.set_credentials(self.credentials)
            address = self.world.nodes[manager].machine.address
            transport = await net.dial(address, timeout_s=TIMEOUT_S)
            yield await opened.enter_async_context(link_over(transport, address, handler))

    @asynccontextmanager
    async def docker(self, manager: str = "m1") -> AsyncGenerator[Docker, None]:
        """A program that uses the socket of `swarm docker-socket`."""
        ours, theirs = trio.testing.memory_stream_pair()
        async with trio.open_nursery() as nursery:
            typed = Typed(theirs, nursery, f"{self.name} {manager} {trio.current_time()} {id(ours)}")
            async with self.link(manager, typed) as link:
                nursery.start_soon(_carry, link, typed)
                yield Docker(Client(ours))
                nursery.cancel_scope.cancel()


async def _carry(link: DaemonLink, typed: Typed) -> None:
    refusal = await answer(link, typed)
    assert refusal is None, refusal
    await typed.client.aclose()


async def log_in(world: World, name: str, access: Access, *stacks: str) -> Laptop:
    """Add somebody, and log them in."""
    invited = await world.ask("m1", WritePerson(name, access, stacks), to="people")
    key = new_key(SeededEntropy(name).bytes(KEY_RANDOM_BYTES))
    outside = world.nodes["m1"].ports
    assert outside is not None
    async with outside.open_net() as net:
        address = world.nodes["m1"].machine.address
        transport = await net.dial(address, anonymous=True, timeout_s=TIMEOUT_S)
        async with link_over(transport, address) as link:
            try:
                issued = await link.ask(LogIn(invited.token, make_request(key)), timeout_s=TIMEOUT_S)
            except SwarmError as error:
                raise AssertionError(error.text) from error
    return Laptop(world, name, Credentials(issued.pem, key, issued.root_pem))
