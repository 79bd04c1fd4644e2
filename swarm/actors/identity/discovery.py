"""Asks a manager which cluster it belongs to, without using up a token."""

from __future__ import annotations

from swarm.actors.identity.join import AnonymousDialler, fetch_root
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import Incoming
from swarm.wire.routing.links import open_links
from swarm.wire.websocket.net import open_net


async def fetch_cluster_id(address: str, *, clock: Clock, entropy: Entropy) -> str:
    """Return the cluster ID that the manager at `address` reports. It is not authenticated. Raises `SwarmError`."""
    async with open_net() as net, open_links(net, _NoCalls(), clock=clock, entropy=entropy) as links:
        try:
            return (await fetch_root(AnonymousDialler(net, links), address, lambda text: None)).cluster_id
        except SwarmError as error:
            failure = error  # raised outside of the nurseries, which would wrap it in an exception group
    raise failure


class _NoCalls:
    """A `RequestHandler` that refuses every call."""

    def handle(self, incoming: Incoming) -> None:
        """Refuse the call."""
        incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "a program answers no calls"))
