"""The network port of a manager: accepts connections through `ports.network` as links. Their calls go to the router.

It also ends the links of nodes that were removed or whose role has changed. An outdated certificate is valid until it
expires; a link need not stay open that long.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from attrs import frozen

from swarm.actors.accepting import AcceptingActor
from swarm.ports.network.net import Listener, Net
from swarm.runtime.actor import on
from swarm.runtime.message import Message, Request
from swarm.runtime.turn import Turn
from swarm.wire.routing.links import Links

PENDING_MAX = 256
"""Most connections that have not said Hello. More wait in the operating system's queue, at most a second behind silent
ones."""


@frozen
class GetBoundAddress(Request[str]):
    """Get the host:port at which the listener answers. Port 0 is replaced by the real one."""


@frozen
class EndLinks(Message):
    """End the links of these nodes, and tell them why, except links with the role `keep_role` (a `PeerRole` value;
    empty: none)."""

    node_ids: tuple[str, ...]
    reason: str
    keep_role: str = ""


class ListenerActor(AcceptingActor):
    """Listens on `address`. A failed start raises `DialError`: port taken, not permitted, no such address.

    Its end closes no links; those that use them do.
    """

    def __init__(self, net: Net, address: str, links: Links) -> None:
        super().__init__(links, PENDING_MAX)
        self._net = net
        self._wanted = address
        self._address = ""

    @asynccontextmanager
    async def _open(self) -> AsyncGenerator[Listener, None]:
        async with self._net.listen(self._wanted) as listener:
            self._address = listener.address
            yield listener

    @on(GetBoundAddress)
    def bound_address(self, request: GetBoundAddress, turn: Turn[str]) -> str:
        return self._address

    @on(EndLinks)
    def end_links(self, message: EndLinks, turn: Turn[None]) -> None:
        """End both accepted and dialled links."""
        nodes = frozenset(message.node_ids)
        self._links.close_where(
            lambda link: link.peer.node_id in nodes and link.peer.role.value != message.keep_role, message.reason
        )
