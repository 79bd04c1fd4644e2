"""All links of a node: dials them, groups accepted connections into sessions, and runs their tasks.

Every task of every link lives in one nursery here. The holder of a `Link` therefore manages no tasks, and no link
outlives `open_links`. Nothing here looks at messages; those go to the router.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress

import trio

from swarm.ca.identity import Peer, PeerRole
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError, Net, Transport, TransportClosed
from swarm.wire.authorize import REPLACED, describe
from swarm.wire.calls import RequestHandler
from swarm.wire.connection import FLUSH_S, Connection
from swarm.wire.mux.frames import GO_AWAY, HELLO, KIND_AT, Frame, FrameError, Hello, decode_batch, encode_batch
from swarm.wire.registry import Lane
from swarm.wire.routing.accepted import AcceptedLinks
from swarm.wire.routing.link import LANES, SINGLE, Link

HELLO_S = 10.0
"""Seconds that an accepted connection has to send its Hello."""
LANE_DIAL_S = 10.0
"""Seconds to dial another connection of a link that is up."""
SESSION_BYTES = 16


class Links:
    """All links of a node. Created by `open_links`."""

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
        self._dialled: dict[Link, None] = {}
        self.certificates_since: Mapping[str, float] = {}
        """See `Cluster.certificates_since`. Connections with an earlier certificate are turned away, and not made either."""
        self._shared: dict[str, Link] = {}
        self._dialling: dict[str, trio.Event] = {}

    @property
    def node_id(self) -> str:
        """This node's id; empty before it has one."""
        return self._node_id()

    @property
    def role(self) -> PeerRole:
        return self._role()

    @property
    def all(self) -> list[Link]:
        """All open links, accepted and dialled."""
        return [*self._accepted.all, *self._dialled]

    # --- dialling ---------------------------------------------------------------------------------------------------
    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Link:
        """A new link to the manager at `address`, which has sent its Hello.

        Raises `DialError`, which says what failed and what to do. `anonymous` uses a single connection without this
        node's certificate. The caller has to close the link.
        """
        give_up_at = trio.current_time() + timeout_s
        lane = SINGLE if anonymous else Lane.CONTROL.value
        transport = await self._connect(address, anonymous=anonymous, timeout_s=timeout_s)
        session = self._entropy.bytes(SESSION_BYTES).hex()
        link = Link(self, transport.peer, address, session, dialler=True, single=anonymous)
        connection = link.add(lane)
        self._dialled[link] = None
        self._nursery.start_soon(self._live, link)
        self.carry(link, connection, transport, ())
        try:
            with trio.move_on_at(give_up_at):
                await connection.up.wait()
        finally:
            if not connection.up.is_set():
                link.close("no Hello in time")
        if not connection.mux.over and link.is_open:
            return link
        if link.reason == "no Hello in time":
            raise DialError(f"cannot connect to {address}: it did not say Hello within {timeout_s:g} s")
        raise DialError(f"cannot connect to {address}: {connection.mux.over}")

    async def _connect(self, address: str, *, anonymous: bool, timeout_s: float) -> Transport:
        transport = await self.net.dial(address, anonymous=anonymous, timeout_s=timeout_s)
        if self._is_replaced(transport.peer):
            await transport.aclose()
            raise DialError(
                f"cannot connect to {address}: {describe(transport.peer)} answers with a certificate that was replaced when "
                "its disk was locked, so that may be an old copy of the disk"
            )
        return transport

    async def to(self, address: str, *, timeout_s: float) -> Link:
        """The shared link to the manager at `address`. Dials when none is open."""
        if address in self._dialling:
            with trio.move_on_after(timeout_s):
                while address in self._dialling:
                    await self._dialling[address].wait()
        link = self._shared.get(address)
        if link is not None and link.is_open:
            return link
        if address in self._dialling:
            raise DialError(f"cannot connect to {address}: still trying after {timeout_s:g} s")
        done = self._dialling[address] = trio.Event()
        try:
            link = self._shared[address] = await self.dial(address, timeout_s=timeout_s)
        finally:
            del self._dialling[address]
            done.set()
        return link

    def dial_lane(self, link: Link, connection: Connection) -> None:
        """Dial another connection of a link, in its own task. If that fails, the link ends."""
        self._nursery.start_soon(self._dial_lane, link, connection)

    async def _dial_lane(self, link: Link, connection: Connection) -> None:
        try:
            transport = await self._connect(link.remote_address, anonymous=False, timeout_s=LANE_DIAL_S)
        except DialError as error:
            link.close(str(error))
            return
        if not link.is_open or transport.peer.node_id != link.peer.node_id:
            await transport.aclose()
            link.close(f"another node answers at {link.remote_address} now")
            return
        self.carry(link, connection, transport, ())

    # --- accepting --------------------------------------------------------------------------------------------------
    async def accept(self, transport: Transport) -> Link | None:
        """Add an accepted connection to the link that its Hello names, and return that link.

        None when it was turned away. A peer that is turned away is told the reason. Does not wait for the end of the
        connection.
        """
        try:
            with trio.fail_after(HELLO_S):
                frames = decode_batch(await transport.receive())
            hello = _hello_of(frames)
        except (TransportClosed, FrameError, trio.TooSlowError) as error:
            await self._turn_away(transport, f"no Hello: {error or 'nothing came'}")
            return None
        refusal = self._refusal(transport.peer, hello)
        if not refusal:
            link = self._session(transport, hello)
            if link.attach(hello.lane, transport, frames):
                return link
            refusal = f"this session has a {hello.lane} connection already"
        await self._turn_away(transport, refusal)
        return None

    def _refusal(self, peer: Peer, hello: Hello) -> str:
        single = hello.lane == SINGLE
        if not single and (hello.lane not in LANES or peer.role not in (PeerRole.WORKER, PeerRole.MANAGER)):
            return f"no lane {hello.lane!r} for {describe(peer)}"
        if peer.expires_at and self.clock.now() >= peer.expires_at:
            return f"the certificate of {describe(peer)} has expired; compare the clocks, or join again"
        if self._is_replaced(peer):
            return REPLACED
        return self._accepted.refusal(peer, hello.session)

    def _is_replaced(self, peer: Peer) -> bool:
        return peer.valid_from < self.certificates_since.get(peer.node_id, 0.0)

    def _session(self, transport: Transport, hello: Hello) -> Link:
        peer = transport.peer
        link = self._accepted.find(peer, hello.session)
        if link is None:
            single = hello.lane == SINGLE
            link = Link(self, peer, transport.remote_address, hello.session, dialler=False, single=single)
            self._accepted.add(link)
            self._nursery.start_soon(self._live, link)
        return link

    async def _turn_away(self, transport: Transport, reason: str) -> None:
        with suppress(TransportClosed), trio.move_on_after(FLUSH_S):
            await transport.send(encode_batch([(GO_AWAY, reason)]))
        await transport.aclose()

    # --- running ----------------------------------------------------------------------------------------------------
    def carry(self, link: Link, connection: Connection, transport: Transport, first: Sequence[Frame]) -> None:
        """Run a connection in its own task."""
        link.started()
        self._nursery.start_soon(self._carry, link, connection, transport, first)

    async def _carry(self, link: Link, connection: Connection, transport: Transport, first: Sequence[Frame]) -> None:
        why = "this node is stopping"
        try:
            why = await connection.run(transport, first)
        finally:
            link.stopped(why)

    async def _live(self, link: Link) -> None:
        try:
            await link.watch()
            await link.closed()
        finally:
            if link.dialler:
                self._dialled.pop(link, None)
            else:
                self._accepted.remove(link)
            for address in [address for address, shared in self._shared.items() if shared is link]:
                del self._shared[address]

    def close_where(self, condition: Callable[[Link], bool], reason: str) -> None:
        """Close all links that meet `condition`, and tell the peers the reason."""
        for link in [link for link in self.all if condition(link)]:
            link.close(reason)

    @property
    def owe_answers(self) -> bool:
        """Whether any peer waits for an answer. Streams do not count: they have no end of their own."""
        return any(connection.owes_answers for link in self.all for connection in link.connections.values())

    async def aclose(self, reason: str) -> None:
        """Close all links, tell the peers the reason, and wait until they have ended: little more than `FLUSH_S`."""
        links = self.all
        for link in links:
            link.close(reason)
        for link in links:
            await link.closed()


def _hello_of(frames: list[Frame]) -> Hello:
    if not frames or frames[0][KIND_AT] != HELLO:
        raise FrameError("the first frame is another")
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
    """A node's links. Leaving the context closes them all and tells the peers that this node is stopping."""
    async with trio.open_nursery() as nursery:
        links = Links(nursery, net, handler, clock, entropy, node_id, role)
        try:
            yield links
            await links.aclose("this node is stopping")
        finally:
            nursery.cancel_scope.cancel()
