"""Users on their own machines in a simulated cluster, with a real login and Docker clients that use the real endpoint."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager

import trio
import trio.testing
from attrs import frozen

from swarm.ca.certificates import KEY_RANDOM_BYTES, create_csr, generate_key
from swarm.ca.credentials import Credentials
from swarm.commands.docker.api_socket import ClientInputHandler, relay_replies
from swarm.model.users import UserRole
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.local_link import DaemonLink, open_link_over_transport
from swarm.wire.messages.users import LogIn, WriteUser
from tests.actors.engine_api.clients import Docker
from tests.http.client import Client

TIMEOUT_S = 10.0


@frozen
class Laptop:
    """A logged-in user's machine outside the cluster."""

    world: World
    name: str
    credentials: Credentials

    @asynccontextmanager
    async def link(
        self, manager: str = "m1", handler: ClientInputHandler | None = None
    ) -> AsyncGenerator[DaemonLink, None]:
        """Open a link to a manager, as `swarm` commands do."""
        outside = self.world.nodes["m1"].ports
        assert outside is not None
        async with AsyncExitStack() as opened:
            net = await opened.enter_async_context(outside.open_net())
            net.set_credentials(self.credentials)
            address = self.world.nodes[manager].machine.address
            transport = await net.dial(address, timeout_s=TIMEOUT_S)
            yield await opened.enter_async_context(open_link_over_transport(transport, address, handler))

    @asynccontextmanager
    async def docker(self, manager: str = "m1") -> AsyncGenerator[Docker, None]:
        """Yield a Docker client that connects the way `swarm docker-socket` does."""
        ours, theirs = trio.testing.memory_stream_pair()
        async with trio.open_nursery() as nursery:
            typed = ClientInputHandler(theirs, nursery, f"{self.name} {manager} {trio.current_time()} {id(ours)}")
            async with self.link(manager, typed) as link:
                nursery.start_soon(_forward_connection, link, typed)
                yield Docker(Client(ours))
                nursery.cancel_scope.cancel()


async def _forward_connection(link: DaemonLink, typed: ClientInputHandler) -> None:
    refusal = await relay_replies(link, typed)
    assert refusal is None, refusal
    await typed.client.aclose()


async def log_in(world: World, name: str, access: UserRole, *stacks: str) -> Laptop:
    """Add a user, log them in, and return their laptop."""
    invited = await world.ask("m1", WriteUser(name, access, stacks), to="people")
    key = generate_key(SeededEntropy(name).bytes(KEY_RANDOM_BYTES))
    outside = world.nodes["m1"].ports
    assert outside is not None
    async with outside.open_net() as net:
        address = world.nodes["m1"].machine.address
        transport = await net.dial(address, anonymous=True, timeout_s=TIMEOUT_S)
        async with open_link_over_transport(transport, address) as link:
            try:
                issued = await link.ask(LogIn(invited.token, create_csr(key)), timeout_s=TIMEOUT_S)
            except SwarmError as error:
                raise AssertionError(error.text) from error
    return Laptop(world, name, Credentials(issued.pem, key, issued.root_pem))
