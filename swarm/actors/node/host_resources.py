"""What a daemon keeps open while its machine joins clusters and leaves them: the state directory, and the sockets of this
machine's programs.

A program may hold a connection, or open one, at any moment of a change. Both sockets are opened once, so it finds the
daemon each time.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

import trio
from attrs import frozen

from swarm.actors.context import NodeConfig, NodePorts
from swarm.actors.engine_api.engine_api import DockerApi, open_docker_api
from swarm.ports.storage.state_dir import StateDir

if TYPE_CHECKING:
    from swarm.ports.network.net import Transport
    from swarm.wire.local import LocalListener


class LocalSocket:
    """The socket of the `swarm` command. The gateway that was opened last accepts its connections."""

    def __init__(self, ports: NodePorts, opened: AsyncExitStack) -> None:
        self._ports = ports
        self._opened = opened
        self._listener: LocalListener | None = None
        self._turn: _Turn | None = None

    @asynccontextmanager
    async def open(self, path: str) -> AsyncGenerator[LocalListener, None]:
        """Accept connections until another gateway does. Raises `DialError` if the socket cannot be opened."""
        if self._listener is None:
            self._listener = await self._opened.enter_async_context(self._ports.open_local(path))
        self.give_up()
        self._turn = _Turn(self._listener)
        yield self._turn

    def give_up(self) -> None:
        """End the turn of the present gateway."""
        if self._turn is not None:
            self._turn.end()

    async def given_up(self) -> None:
        """Return when another gateway accepts the connections."""
        assert self._turn is not None, "a gateway is open"
        await self._turn.over.wait()


class _Turn:
    """The listener as one gateway has it."""

    def __init__(self, listener: LocalListener) -> None:
        self._listener = listener
        self._accepting = trio.CancelScope()
        self.over = trio.Event()

    def end(self) -> None:
        """Leave the next connections to another gateway."""
        self.over.set()
        self._accepting.cancel()

    async def accept(self) -> Transport:
        """See `LocalListener`."""
        if not self.over.is_set():
            with trio.CancelScope() as self._accepting:
                return await self._listener.accept()
        await trio.sleep_forever()
        raise AssertionError


@frozen
class Machine:
    """A daemon's machine, whether it is a node or not."""

    state: StateDir
    docker: DockerApi
    local: LocalSocket


@asynccontextmanager
async def open_machine(config: NodeConfig, ports: NodePorts) -> AsyncGenerator[Machine, None]:
    """The machine, as long as the context lasts. `StateDirError` says why the directory cannot be used."""
    state = ports.open_state(config.state_dir)
    try:
        async with AsyncExitStack() as opened, open_docker_api(ports) as docker:
            yield Machine(state, docker, LocalSocket(ports, opened))
    finally:
        state.close()
