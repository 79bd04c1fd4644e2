"""The unix socket of a node, for this machine's operators.

Each connection becomes a link whose caller has the role LOCAL. Their requests go through the router like all others.
The only decision here is who may connect, and the socket file's mode makes it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from swarm.actors.accepting import AcceptingActor
from swarm.ca.identity import PeerRole
from swarm.wire.local import LocalListener, open_socket
from swarm.wire.routing.links import Links

PENDING_MAX = 64
"""Most connections that have not said Hello."""


class Gateway(AcceptingActor):
    """Serves the socket at `path`, which `listen` opens."""

    def __init__(
        self,
        path: str,
        links: Links,
        listen: Callable[[str], AbstractAsyncContextManager[LocalListener]] = open_socket,
    ) -> None:
        super().__init__(links, PENDING_MAX)
        self.path = path
        self._listen_at = listen

    def _open(self) -> AbstractAsyncContextManager[LocalListener]:
        return self._listen_at(self.path)

    async def stopping(self) -> None:
        """Accept no new connections, and close the open ones after sending their last answers."""
        await super().stopping()
        ending = [link for link in self._links.all if link.peer.role is PeerRole.LOCAL]
        for link in ending:
            link.close("the daemon is stopping")
        for link in ending:
            await link.closed()
