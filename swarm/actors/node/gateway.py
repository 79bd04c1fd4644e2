"""Serves a node's Unix socket for the operators on its host.

Each connection becomes a link whose caller has the LOCAL role. Its requests go through the router like any others. The
only access decision made here is who may connect, and that is determined by the socket file's mode.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from swarm.actors.accepting import AcceptingActor
from swarm.ca.identity import PeerRole
from swarm.wire.local import LocalListener, open_local_listener
from swarm.wire.routing.links import Links

PENDING_CONNECTIONS_MAX = 64
"""The maximum number of connections that have not sent their Hello message yet."""


class LocalSocketGateway(AcceptingActor):
    """The actor that serves the local socket at `path`, which it opens with `listen`."""

    def __init__(
        self,
        path: str,
        links: Links,
        listen: Callable[[str], AbstractAsyncContextManager[LocalListener]] = open_local_listener,
    ) -> None:
        super().__init__(links, PENDING_CONNECTIONS_MAX)
        self.path = path
        self._listen_at = listen

    def _open_listener(self) -> AbstractAsyncContextManager[LocalListener]:
        return self._listen_at(self.path)

    async def on_stop(self) -> None:
        """Stop accepting connections, and close the open ones after sending their last replies."""
        await super().on_stop()
        ending = [link for link in self._links.all if link.peer.role is PeerRole.LOCAL]
        for link in ending:
            link.close("the daemon is stopping")
        for link in ending:
            await link.wait_closed()
