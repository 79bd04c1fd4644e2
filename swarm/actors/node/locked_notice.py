"""Notifies the other managers that this manager is locked, so that `swarm doctor` can suggest the right command.

Otherwise they would only see a manager that does not respond. A locked manager cannot use its certificate, because its
key is encrypted, so it dials without one. It trusts the cluster's roots, which are public, sends only its node ID, and
serves no calls.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from swarm.actors.context import NodePorts
from swarm.actors.doctor.examiner import EXAMINER_ACTOR_NAME
from swarm.actors.identity.join import AnonymousDialer
from swarm.ca.certificates import CertificateError, normalize_bundle
from swarm.ports.network.net import DialError
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall
from swarm.wire.messages.doctor import ReportManagerLocked
from swarm.wire.routing.links import open_links

NOTICE_INTERVAL_S = 15.0
"""Seconds between notices that this manager is locked."""
SEND_TIMEOUT_S = 10.0
_MANAGER_LOCKED_ERROR = SwarmError(ErrorCode.PRECONDITION, "this manager is locked")


class _LockedCallHandler:
    """A `RequestHandler` that refuses any call that arrives over the links used for notices."""

    def handle(self, incoming: IncomingCall) -> None:
        """Refuse the call."""
        incoming.fail(_MANAGER_LOCKED_ERROR)


async def send_locked_notices(node: NodeFile, root_pem: bytes, ports: NodePorts) -> None:
    """Periodically notify every known manager that this manager is locked, until canceled.

    Return immediately if the root certificates are corrupt. The node reports the corruption once it is unlocked.
    """
    try:
        roots = normalize_bundle(root_pem)
    except CertificateError:
        return
    others = [address for address in node.managers if address != node.advertise]
    async with (
        ports.open_net() as net,
        open_links(net, _LockedCallHandler(), clock=ports.clock, entropy=ports.entropy) as links,
    ):
        dialler = AnonymousDialer(net, links)
        dialler.trust(roots)
        while True:
            async with trio.open_nursery() as nursery:
                for address in others:
                    nursery.start_soon(_send_notice, address, ReportManagerLocked(node.node_id), dialler)
            await trio.sleep(NOTICE_INTERVAL_S)


async def _send_notice(address: str, notice: ReportManagerLocked, dialer: AnonymousDialer) -> None:
    """Notify one other manager that this manager is locked. Errors are harmless and are ignored: the other manager may
    be down, locked, or running a version that does not know the message.
    """
    with suppress(DialError, SwarmError), trio.move_on_after(SEND_TIMEOUT_S):
        link = await dialer.dial(address, timeout_s=SEND_TIMEOUT_S)
        try:
            await link.ref(EXAMINER_ACTOR_NAME).tell(notice)
        finally:
            link.close("finished reporting that this manager is locked")
