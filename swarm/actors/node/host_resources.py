"""Holds the resources that a daemon keeps open while its host joins and leaves clusters: the state directory and the
local sockets.

A client may hold or open a connection at any point during such a change. Both sockets are opened only once, so the
client always reaches the daemon.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

import trio

from swarm.actors.context import NodeConfig, NodePorts
from swarm.actors.engine_api.engine_api import DockerApi, open_docker_api
from swarm.classes import frozen
from swarm.ports.storage.state_dir import StateDir

if TYPE_CHECKING:
    from swarm.ports.network.net import Transport
    from swarm.wire.local import LocalListener


class LocalSocket:
    """The socket that the `swarm` command connects to. The most recently opened gateway accepts its connections."""

    def __init__(self, ports: NodePorts, exit_stack: AsyncExitStack) -> None:
        self._ports = ports
        self._opened = exit_stack
        self._listener: LocalListener | None = None
        self._lease: _ListenerLease | None = None

    @asynccontextmanager
    async def open(self, path: str) -> AsyncGenerator[LocalListener, None]:
        """Accept connections until another gateway takes over. Raise `DialError` if the socket cannot be opened."""
        if self._listener is None:
            self._listener = await self._opened.enter_async_context(self._ports.open_local(path))
        self.release()
        self._lease = _ListenerLease(self._listener)
        yield self._lease

    def release(self) -> None:
        """Stop the current gateway from accepting connections."""
        if self._lease is not None:
            self._lease.end()

    async def wait_until_released(self) -> None:
        """Wait until the current gateway has stopped accepting connections, either because it released the socket or
        because another gateway took over.
        """
        assert self._lease is not None, "the local socket must be opened before waiting for its release"
        await self._lease.over.wait()


class _ListenerLease:
    """One gateway's temporary use of the shared listener."""

    def __init__(self, listener: LocalListener) -> None:
        self._listener = listener
        self._accepting = trio.CancelScope()
        self.over = trio.Event()

    def end(self) -> None:
        """Stop accepting connections, so that another gateway can take over the socket."""
        self.over.set()
        self._accepting.cancel()

    async def accept(self) -> Transport:
        """Accept the next connection. Block forever if this gateway no longer owns the socket."""
        if not self.over.is_set():
            with trio.CancelScope() as self._accepting:
                return await self._listener.accept()
        await trio.sleep_forever()
        raise AssertionError


@frozen
class HostResources:
    """The resources that a daemon holds on its host, whether or not it is running a node."""

    state: StateDir
    docker: DockerApi
    local: LocalSocket


@asynccontextmanager
async def open_host_resources(config: NodeConfig, ports: NodePorts) -> AsyncGenerator[HostResources, None]:
    """Open the daemon's host resources for the duration of the context. Raise `StateDirError` if the state directory
    cannot be used.
    """
    state = ports.open_state(config.state_dir)
    try:
        async with AsyncExitStack() as opened, open_docker_api(ports) as docker:
            yield HostResources(state, docker, LocalSocket(ports, opened))
    finally:
        state.close()
