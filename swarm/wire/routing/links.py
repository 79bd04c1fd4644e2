"""Manages all links of a node: dials them, groups accepted connections into sessions, and runs their tasks.

All tasks of all links run in one nursery here. The holder of a `Link` therefore manages no tasks, and no link outlives
`open_links`. This module does not inspect messages; they go to the router.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress

import trio

from swarm.ca.identity import Peer, PeerRole
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError, Net, Transport, TransportClosed
from swarm.wire.authorize import CERTIFICATE_REPLACED_MESSAGE, describe_peer
from swarm.wire.calls import RequestHandler
from swarm.wire.connection import FLUSH_TIMEOUT_S, Connection
from swarm.wire.mux.frames import FRAME_KIND_INDEX, GO_AWAY, HELLO, Frame, FrameError, Hello, decode_batch, encode_batch
from swarm.wire.registry import Lane
from swarm.wire.routing.accepted import AcceptedLinks
from swarm.wire.routing.link import LANE_NAMES, SINGLE_LANE, Link

HELLO_TIMEOUT_S = 10.0
"""Seconds to wait for the Hello on an accepted connection."""
LANE_DIAL_TIMEOUT_S = 10.0
"""Seconds to wait when dialing an additional connection for an established link."""
SESSION_ID_BYTES = 16


class Links:
    """The set of all links of a node. Use `open_links` to create it."""

    def __init__(
        self,
        nursery: trio.Nursery,
        net: Net,
        handler: RequestHandler,
        clock: Clock,
        entropy: Entropy,
        node_id: Callable[[], str],
        role: Callable[[], PeerRole] = lambda: PeerRole.MANAGER,
    ) -> None:
        self.net = net
        self.handler = handler
        self.clock = clock
        self._nursery = nursery
        self._entropy = entropy
        self._node_id = node_id
        self._role = role
        self._accepted = AcceptedLinks()
        self._dialed: dict[Link, None] = {}
        self.certificates_since: Mapping[str, float] = {}
        """The certificate revocation cutoffs from `Cluster.certificates_since`. A peer whose certificate is older than
        its cutoff is rejected, on both inbound and outbound links.
        """
        self._shared: dict[str, Link] = {}
        self._dialing: dict[str, trio.Event] = {}

    @property
    def node_id(self) -> str:
        """This node's ID. Empty until it has one."""
        return self._node_id()

    @property
    def role(self) -> PeerRole:
        return self._role()

    @property
    def all(self) -> list[Link]:
        """All open links, inbound and outbound."""
        return [*self._accepted.all, *self._dialed]

    # --- dialing ----------------------------------------------------------------------------------------------------
    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Link:
        """Dial a new link to the manager at `address`, and return it once the manager has sent its Hello.

        Raises `DialError`, which says what failed and what to do. `anonymous` uses a single connection without this
        node's certificate. The caller must close the link.
        """
        give_up_at = trio.current_time() + timeout_s
        lane = SINGLE_LANE if anonymous else Lane.CONTROL.value
        transport = await self._connect(address, anonymous=anonymous, timeout_s=timeout_s)
        session = self._entropy.bytes(SESSION_ID_BYTES).hex()
        link = Link(self, transport.peer, address, session, is_dialer=True, is_single_lane=anonymous)
        connection = link.add_connection(lane)
        self._dialed[link] = None
        self._nursery.start_soon(self._supervise_link, link)
        self.start_connection(link, connection, transport, ())
        try:
            with trio.move_on_at(give_up_at):
                await connection.up.wait()
        finally:
            has_timed_out = link.is_open and not connection.up.is_set()
            if has_timed_out:
                link.close("timed out waiting for Hello")
        if not connection.mux.over and link.is_open:
            return link
        if has_timed_out:
            raise DialError(
                f"cannot connect to {address}: the server did not send a Hello message within {timeout_s:g} s"
            )
        raise DialError(f"cannot connect to {address}: {connection.mux.over}")

    async def _connect(self, address: str, *, anonymous: bool, timeout_s: float) -> Transport:
        transport = await self.net.dial(address, anonymous=anonymous, timeout_s=timeout_s)
        if self._has_replaced_certificate(transport.peer):
            await transport.aclose()
            raise DialError(
                f"cannot connect to {address}: {describe_peer(transport.peer)} presented a certificate that "
                "was replaced when its disk was locked; it may be running from an old copy of the disk"
            )
        return transport

    async def get_or_dial(self, address: str, *, timeout_s: float) -> Link:
        """Return the shared link to the manager at `address`, dialing it if none is open."""
        # Concurrent callers wait for the dial in progress instead of each opening a link.
        if address in self._dialing:
            with trio.move_on_after(timeout_s):
                while address in self._dialing:
                    await self._dialing[address].wait()
        link = self._shared.get(address)
        if link is not None and link.is_open:
            return link
        if address in self._dialing:
            raise DialError(
                f"cannot connect to {address}: an earlier connection attempt is still in progress after {timeout_s:g} s"
            )
        done = self._dialing[address] = trio.Event()
        try:
            link = self._shared[address] = await self.dial(address, timeout_s=timeout_s)
        finally:
            del self._dialing[address]
            done.set()
        return link

    def dial_lane(self, link: Link, connection: Connection) -> None:
        """Dial an additional connection for a link, in its own task. If that fails, the link is closed."""
        self._nursery.start_soon(self._dial_lane, link, connection)

    async def _dial_lane(self, link: Link, connection: Connection) -> None:
        try:
            transport = await self._connect(link.remote_address, anonymous=False, timeout_s=LANE_DIAL_TIMEOUT_S)
        except DialError as error:
            link.close(str(error))
            return
        if not link.is_open or transport.peer.node_id != link.peer.node_id:
            await transport.aclose()
            link.close(f"a different node is now listening at {link.remote_address}")
            return
        self.start_connection(link, connection, transport, ())

    # --- accepting --------------------------------------------------------------------------------------------------
    async def accept(self, transport: Transport) -> Link | None:
        """Add an accepted connection to the link that its Hello names, and return that link.

        If the connection is rejected, send the peer the reason and return None. This does not wait for the connection
        to close.
        """
        try:
            with trio.fail_after(HELLO_TIMEOUT_S):
                frames = decode_batch(await transport.receive())
            hello = _parse_hello(frames)
        except (TransportClosed, FrameError, trio.TooSlowError) as error:
            await self._reject_connection(transport, f"no Hello message received: {str(error) or 'no data arrived'}")
            return None
        refusal = self._find_rejection_reason(transport.peer, hello)
        if not refusal:
            link = self._get_or_create_link(transport, hello)
            if link.attach(hello.lane, transport, frames):
                return link
            refusal = f"this session already has a {hello.lane} connection"
        await self._reject_connection(transport, refusal)
        return None

    def _find_rejection_reason(self, peer: Peer, hello: Hello) -> str:
        single = hello.lane == SINGLE_LANE
        if not single and (hello.lane not in LANE_NAMES or peer.role not in (PeerRole.WORKER, PeerRole.MANAGER)):
            return f"connection lane {hello.lane!r} is not available to {describe_peer(peer)}"
        if peer.expires_at and self.clock.now() >= peer.expires_at:
            return (
                f"the certificate of {describe_peer(peer)} has expired; compare the clocks of both machines, or "
                "join the cluster again"
            )
        if self._has_replaced_certificate(peer):
            return CERTIFICATE_REPLACED_MESSAGE
        return self._accepted.check_capacity(peer, hello.session)

    def _has_replaced_certificate(self, peer: Peer) -> bool:
        return peer.valid_from < self.certificates_since.get(peer.node_id, 0.0)

    def _get_or_create_link(self, transport: Transport, hello: Hello) -> Link:
        peer = transport.peer
        link = self._accepted.find(peer, hello.session)
        if link is None:
            single = hello.lane == SINGLE_LANE
            link = Link(self, peer, transport.remote_address, hello.session, is_dialer=False, is_single_lane=single)
            self._accepted.add(link)
            self._nursery.start_soon(self._supervise_link, link)
        return link

    async def _reject_connection(self, transport: Transport, reason: str) -> None:
        with suppress(TransportClosed), trio.move_on_after(FLUSH_TIMEOUT_S):
            await transport.send(encode_batch([(GO_AWAY, reason)]))
        await transport.aclose()

    # --- running ----------------------------------------------------------------------------------------------------
    def start_connection(
        self, link: Link, connection: Connection, transport: Transport, initial_frames: Sequence[Frame]
    ) -> None:
        """Run a connection in its own task."""
        link.on_connection_started()
        self._nursery.start_soon(self._run_connection, link, connection, transport, initial_frames)

    async def _run_connection(
        self, link: Link, connection: Connection, transport: Transport, initial_frames: Sequence[Frame]
    ) -> None:
        reason = "this node is stopping"
        try:
            reason = await connection.run(transport, initial_frames)
        finally:
            link.on_connection_stopped(reason)

    async def _supervise_link(self, link: Link) -> None:
        try:
            await link.watch()
            await link.wait_closed()
        finally:
            if link.is_dialer:
                self._dialed.pop(link, None)
            else:
                self._accepted.remove(link)
            for address in [address for address, shared in self._shared.items() if shared is link]:
                del self._shared[address]

    def close_where(self, condition: Callable[[Link], bool], reason: str, cause: str = "") -> None:
        """Close all links that match `condition`, and send their peers the reason."""
        for link in [link for link in self.all if condition(link)]:
            link.close(reason, cause)

    @property
    def has_unanswered_calls(self) -> bool:
        """Whether any peer is waiting for a reply. Streams are not counted, because they may never end."""
        return any(connection.has_unanswered_calls for link in self.all for connection in link.connections.values())

    async def aclose(self, reason: str) -> None:
        """Close all links, send their peers the reason, and wait until the links have closed. The wait is not much
        longer than `FLUSH_TIMEOUT_S`.
        """
        links = self.all
        for link in links:
            link.close(reason)
        for link in links:
            await link.wait_closed()


def _parse_hello(frames: list[Frame]) -> Hello:
    if not frames or frames[0][FRAME_KIND_INDEX] != HELLO:
        raise FrameError("the first frame is not a Hello")
    return Hello(*frames[0][:4])


@asynccontextmanager
async def open_links(
    net: Net,
    handler: RequestHandler,
    *,
    clock: Clock,
    entropy: Entropy,
    node_id: Callable[[], str] = str,
    role: Callable[[], PeerRole] = lambda: PeerRole.MANAGER,
) -> AsyncIterator[Links]:
    """Create the link manager of a node. On exit, close all links and notify the peers that this node is stopping."""
    async with trio.open_nursery() as nursery:
        links = Links(nursery, net, handler, clock, entropy, node_id, role)
        try:
            yield links
            await links.aclose("this node is stopping")
        finally:
            nursery.cancel_scope.cancel()
