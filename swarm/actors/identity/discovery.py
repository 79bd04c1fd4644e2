"""Asks a manager which cluster it belongs to, without consuming a join token."""

from __future__ import annotations

from swarm.actors.identity.join import AnonymousDialer, fetch_root_certificate
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall
from swarm.wire.routing.links import open_links
from swarm.wire.websocket.net import open_net


async def fetch_cluster_id(address: str, *, clock: Clock, entropy: Entropy) -> str:
    """Return the cluster ID that the manager at `address` reports. The reply is not authenticated. Raise `SwarmError`
    on failure.
    """
    async with open_net() as net, open_links(net, _RejectingRequestHandler(), clock=clock, entropy=entropy) as links:
        try:
            return (await fetch_root_certificate(AnonymousDialer(net, links), address, lambda text: None)).cluster_id
        except SwarmError as error:
            failure = error  # Raise it outside the nurseries, which would wrap it in an exception group.
    raise failure


class _RejectingRequestHandler:
    """A `RequestHandler` that refuses every call."""

    def handle(self, incoming: IncomingCall) -> None:
        """Refuse the call."""
        incoming.fail(SwarmError(ErrorCode.NOT_FOUND, "this client does not accept calls"))
