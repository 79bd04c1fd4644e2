"""A link to one peer: up to three connections that live and end together.

Each lane (control, calls, bulk) has its own connection, so that a heartbeat never waits behind a snapshot. The dialler
opens a lane when something is first sent on it. The accepting side cannot dial, so it asks for the lane over a
connection that is up. Peers without a certificate and local callers use a single connection for everything.

A link is up only after the peer's Hello. It ends when one of its connections ends, when the peer has been silent too
long, or when the peer's certificate expires by the clock port.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import trio
from attrs import evolve

from swarm.ca.identity import Peer, PeerRole
from swarm.ports.clock import Clock
from swarm.ports.network.net import Transport
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller
from swarm.wire.authorize import describe
from swarm.wire.calls import RequestHandler
from swarm.wire.connection import Connection
from swarm.wire.mux.frames import Frame
from swarm.wire.mux.state import LIMITS, MuxLimits
from swarm.wire.registry import Lane
from swarm.wire.remote import RemoteRef

SINGLE = "single"
"""The lane of a link that has only one connection."""
LANES = frozenset(lane.value for lane in Lane)
PING_S = 10.0
"""Seconds between checks. A connection on which nothing has arrived since the last one gets a ping."""
WORKER_PING_S = 60.0
"""The same between a worker and a manager. Heartbeats find a lost one sooner. An idle connection carries something every two
minutes, and the gateways of clouds forget one after four to six. At 10 s, the pings of 5,000 workers would take a tenth of
the leader's core."""
SILENT_CHECKS = 3
"""A connection that has been silent for so many checks counts as dead."""
ANONYMOUS_S = 60.0
"""Seconds that a peer without a certificate has for all its calls."""
ANONYMOUS_LIMITS = MuxLimits(calls=8, held_bytes=256 * 1024, outbox_bytes=64 * 1024, outbox_bytes_max=1024 * 1024)


class Owner(Protocol):
    """What a link needs from the `Links` that it belongs to."""

    clock: Clock
    handler: RequestHandler

    @property
    def node_id(self) -> str:
        """This node's id; empty before it has one."""
        ...

    @property
    def role(self) -> PeerRole:
        """This node's role."""
        ...

    def carry(self, link: Link, connection: Connection, transport: Transport, first: Sequence[Frame]) -> None:
        """Run a connection in its own task."""
        ...

    def dial_lane(self, link: Link, connection: Connection) -> None:
        """Dial another connection of a link that this side dialled, in its own task."""
        ...


class Link:
    """A link to the peer that `peer` identifies, as proved by its certificate."""

    def __init__(self, owner: Owner, peer: Peer, address: str, session: str, *, dialler: bool, single: bool) -> None:
        self.peer = peer
        self.caller = Caller(peer.node_id, peer.role.value, peer.cluster_id, address, self.ref)
        """The peer as actors see it."""
        self.remote_address = address
        """host:port of the peer: the address that was dialled, or the source of its first connection."""
        self.session = session
        self.dialler = dialler
        self.single = single
        self.owner = owner
        self.connections: dict[str, Connection] = {}
        self.reason = ""
        """Why the link ended; empty while it is open."""
        self._running = 0
        self._limits = ANONYMOUS_LIMITS if peer.role is PeerRole.ANONYMOUS and not dialler else LIMITS
        self._over = trio.Event()
        self._closed = trio.Event()

    def __str__(self) -> str:
        return f"{describe(self.peer)} at {self.remote_address}"

    def __repr__(self) -> str:
        return f"<Link to {self}{': ' + self.reason if self.reason else ''}>"

    @property
    def handler(self) -> RequestHandler:
        """Answers the peer's calls."""
        return self.owner.handler

    @property
    def is_open(self) -> bool:
        """Whether calls can be made on the link."""
        return not self.reason

    def ref(self, to: str) -> RemoteRef:
        """A ref to the peer's actor `to`."""
        return RemoteRef(self, to)

    async def closed(self) -> str:
        """Wait until the link has ended, and return the reason."""
        await self._closed.wait()
        return self.reason

    def close(self, reason: str) -> None:
        """End the link and tell the peer the reason.

        Calls of both sides fail at once; `closed` returns once all is flushed.
        """
        if self.reason:
            return
        self.reason = reason
        self._over.set()
        for connection in self.connections.values():
            connection.end(reason)
        self._leave_if_ended()

    def gone(self, reason: str = "") -> SwarmError:
        """The error for calls that this link can no longer carry."""
        why = self.reason or reason or "it was closed"
        return SwarmError(ErrorCode.UNAVAILABLE, f"the link to {self} has ended: {why}")

    # --- lanes ------------------------------------------------------------------------------------------------------
    def connection(self, lane: Lane) -> Connection:
        """The connection of a lane. If it is not up yet, calls queue in it. Raises UNAVAILABLE."""
        connection = self.connections.get(SINGLE if self.single else lane.value)
        if connection is not None:
            if connection.mux.over:
                raise self.gone(connection.mux.over)
            return connection
        if self.reason or self.single:
            raise self.gone()
        connection = self.add(lane.value)
        if self.dialler:
            self.owner.dial_lane(self, connection)
        else:
            self._ask_for(lane.value)
        return connection

    def add(self, lane: str) -> Connection:
        """Add a connection for a lane that has none; its transport follows later."""
        connection = Connection(self, lane, dialler=self.dialler, limits=self._limits)
        self.connections[lane] = connection
        return connection

    def wanted(self, lane: str) -> None:
        """Open the lane that the accepting side asks for. Only diallers can; other requests are ignored.

        A lane that exists is being dialled already, or has ended and is about to end the link.
        """
        if self.dialler and not self.single and self.is_open and lane in LANES and lane not in self.connections:
            self.connection(Lane(lane))

    def _ask_for(self, lane: str) -> None:
        for connection in self.connections.values():
            if connection.attached and not connection.mux.over:
                connection.mux.want(lane)
                connection.kick()
                return

    def attach(self, lane: str, transport: Transport, first: Sequence[Frame]) -> bool:
        """Give a lane its transport, whose first frames were already read.

        False when the lane has one, or the link is over.
        """
        connection = self.connections.get(lane)
        if self.reason or (connection is not None and connection.attached):
            return False
        self.owner.carry(self, connection or self.add(lane), transport, first)
        return True

    # --- its life ---------------------------------------------------------------------------------------------------
    def started(self) -> None:
        """A connection has started."""
        self._running += 1

    def stopped(self, why: str) -> None:
        """A connection has ended, which ends the link."""
        self._running -= 1
        self.close(why)
        self._leave_if_ended()

    def _leave_if_ended(self) -> None:
        if not self._running:
            self._closed.set()
            # Break reference cycles: unread megabytes would otherwise wait for the garbage collector.
            self.connections.clear()
            self.caller = evolve(self.caller, reach=None)

    async def watch(self) -> None:
        """Watch the link until it is over: ping silent connections, and check the peer's certificate."""
        born = trio.current_time()
        silent_since: dict[str, float] = {}
        heard: dict[str, int] = {}
        while not self.reason:
            ping_s = WORKER_PING_S if PeerRole.WORKER in (self.peer.role, self.owner.role) else PING_S
            now = trio.current_time()
            if self._certificate_expired():
                who = describe(self.peer)
                return self.close(
                    f"the certificate of {who} has expired: it must renew the certificate, or one of the clocks is wrong"
                )
            if self._limits is ANONYMOUS_LIMITS and now - born >= ANONYMOUS_S:
                return self.close(f"a peer without a certificate is served for {ANONYMOUS_S:g} s only")
            for lane, connection in self.connections.items():
                if self.peer.role is PeerRole.LOCAL:
                    break  # the kernel reports the end of a local client, and one that waits for its user may be silent
                if connection.heard != heard.get(lane) or not connection.attached:
                    heard[lane] = connection.heard
                    silent_since[lane] = now
                elif now - silent_since.get(lane, now) >= SILENT_CHECKS * ping_s:
                    return self.close(f"no sign of life for {SILENT_CHECKS * ping_s:g} s")
                else:
                    connection.ping()
            with trio.move_on_after(ping_s):
                await self._over.wait()
        return None

    def _certificate_expired(self) -> bool:
        return bool(self.peer.expires_at) and self.owner.clock.now() >= self.peer.expires_at
