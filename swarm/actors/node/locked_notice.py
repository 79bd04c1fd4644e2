"""Tells the other managers that this one is locked, so that `swarm doctor` can name the command that helps.

The others see only a manager that does not answer. This one has no usable certificate, since its key is sealed, so it
dials without one. It trusts the cluster's roots, which are public, sends nothing but its node ID, and serves nothing.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.actors.context import NodePorts
from swarm.actors.doctor.examiner import ACTOR
from swarm.actors.identity.join import AnonymousDialler
from swarm.ca.certificates import CertificateError, normalise_bundle
from swarm.ports.network.net import DialError
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import Incoming
from swarm.wire.messages.doctor import WaitsForKey
from swarm.wire.routing.links import open_links

NOTICE_S = 15.0
"""Seconds between two notices."""
TELL_S_MAX = 10.0
_SERVES_NOTHING = SwarmError(ErrorCode.PRECONDITION, "this manager is locked")


class _Refuses:
    """The handler of calls that come back over these links."""

    def handle(self, incoming: Incoming) -> None:
        """See `RequestHandler`."""
        incoming.fail(_SERVES_NOTHING)


async def keep_telling(node: NodeFile, root_pem: bytes, ports: NodePorts) -> None:
    """Tell every manager that this node knows, again and again, until cancelled. Returns at once if the roots are damaged,
    which the node reports when it is unlocked."""
    try:
        roots = normalise_bundle(root_pem)
    except CertificateError:
        return
    others = [address for address in node.managers if address != node.advertise]
    async with (
        ports.open_net() as net,
        open_links(net, _Refuses(), clock=ports.clock, entropy=ports.entropy) as links,
    ):
        dialler = AnonymousDialler(net, links)
        dialler.trust(roots)
        while True:
            async with trio.open_nursery() as nursery:
                for address in others:
                    nursery.start_soon(_tell, address, WaitsForKey(node.node_id), dialler)
            await trio.sleep(NOTICE_S)


async def _tell(address: str, notice: WaitsForKey, dialler: AnonymousDialler) -> None:
    """The manager may be off, locked itself, or too old to know the message. Nothing is lost then."""
    with suppress(DialError, SwarmError), trio.move_on_after(TELL_S_MAX):
        link = await dialler.dial(address, timeout_s=TELL_S_MAX)
        try:
            await link.ref(ACTOR).tell(notice)
        finally:
            link.close("the notice was sent")
