"""Listens on a manager's network port through `ports.network`. Each accepted connection becomes a link whose calls go
to the router.

The listener also closes the links of nodes that were removed or whose role has changed. An outdated certificate remains
valid until it expires, but a link does not have to stay open that long.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from swarm.actors.accepting import AcceptingActor
from swarm.classes import frozen
from swarm.ports.network.net import Listener, Net
from swarm.runtime.actor import handles
from swarm.runtime.message import Message, Request
from swarm.runtime.turn import Turn
from swarm.wire.routing.links import Links

PENDING_CONNECTIONS_MAX = 256
"""The maximum number of connections that have not sent their Hello message yet. Additional connections wait in the
kernel's accept queue. Connections that stay silent delay them by at most a second.
"""


@frozen
class GetBoundAddress(Request[str]):
    """A request for the host:port on which the listener is bound. Port 0 is replaced by the actual port."""


@frozen
class CloseLinks(Message):
    """An instruction to close the links of the given nodes and send them the reason.

    Links with the role `keep_role`, a `PeerRole` value, stay open. If it is empty, all links are closed.
    """

    node_ids: tuple[str, ...]
    reason: str
    keep_role: str = ""
    cause: str = ""
    """The `ErrorCause` value to send with the reason, if any."""


class ListenerActor(AcceptingActor):
    """The actor that listens on `address`. Startup raises `DialError` if the port is in use, access is denied, or the
    address does not exist.

    Stopping this actor does not close any links. The actors that use them do that.
    """

    def __init__(self, net: Net, address: str, links: Links) -> None:
        super().__init__(links, PENDING_CONNECTIONS_MAX)
        self._net = net
        self._listen_address = address
        self._address = ""

    @asynccontextmanager
    async def _open_listener(self) -> AsyncGenerator[Listener, None]:
        async with self._net.listen(self._listen_address) as listener:
            self._address = listener.address
            yield listener

    @handles(GetBoundAddress)
    def get_bound_address(self, request: GetBoundAddress, turn: Turn[str]) -> str:
        return self._address

    @handles(CloseLinks)
    def close_links(self, message: CloseLinks, turn: Turn[None]) -> None:
        """Close the nodes' links, whether they were accepted or dialed."""
        nodes = frozenset(message.node_ids)
        self._links.close_where(
            lambda link: link.peer.node_id in nodes and link.peer.role.value != message.keep_role,
            message.reason,
            message.cause,
        )
