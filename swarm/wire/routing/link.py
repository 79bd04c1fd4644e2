"""A link to one peer: up to three connections that share one lifetime.

Each lane (control, calls, bulk) has its own connection, so that a heartbeat never waits behind a snapshot. The dialer
opens a lane when something is first sent on it. The accepting side cannot dial, so it requests the lane over an
established connection. Peers without a certificate and local clients use a single connection for everything.

A link is up only after the peer's Hello. It closes when one of its connections closes, when the peer has been silent
for too long, or when the peer's certificate expires according to the clock port.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import trio
from attrs import evolve

from swarm.ca.identity import Peer, PeerRole
from swarm.model.error_causes import ErrorCause
from swarm.ports.clock import Clock
from swarm.ports.network.net import Transport
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Caller
from swarm.wire.authorize import describe_peer
from swarm.wire.calls import RequestHandler
from swarm.wire.connection import Connection
from swarm.wire.errors import make_connection_error
from swarm.wire.mux.frames import Frame
from swarm.wire.mux.state import DEFAULT_MUX_LIMITS, MuxLimits
from swarm.wire.registry import Lane
from swarm.wire.remote import RemoteRef

SINGLE_LANE = "single"
"""The lane name of a link that has only one connection."""
LANE_NAMES = frozenset(lane.value for lane in Lane)
PING_INTERVAL_S = 10.0
"""Seconds between liveness checks. A connection that has been silent since the previous check is pinged."""
WORKER_PING_INTERVAL_S = 60.0
"""Seconds between liveness checks on a link between a worker and a manager. The interval can be long because heartbeats
detect failures on such links sooner.

With this interval, an idle connection carries traffic every two minutes, which is often enough for cloud gateways that
drop idle connections after four to six minutes. With a 10 s interval, pinging 5,000 workers would use a tenth of a CPU
core on the leader.
"""
SILENT_CHECKS_MAX = 3
"""The number of consecutive liveness checks without any incoming data after which a connection is considered dead."""
ANONYMOUS_LINK_LIFETIME_S = 60.0
"""Seconds that a peer without a certificate has to complete all its calls."""
ANONYMOUS_MUX_LIMITS = MuxLimits(calls=8, held_bytes=256 * 1024, outbox_bytes=64 * 1024, outbox_bytes_max=1024 * 1024)


class LinkOwner(Protocol):
    """The interface that a link needs from the `Links` that owns it."""

    clock: Clock
    handler: RequestHandler

    @property
    def node_id(self) -> str:
        """This node's ID. Empty until it has one."""
        ...

    @property
    def role(self) -> PeerRole:
        """This node's role."""
        ...

    def start_connection(
        self, link: Link, connection: Connection, transport: Transport, initial_frames: Sequence[Frame]
    ) -> None:
        """Run a connection in its own task."""
        ...

    def dial_lane(self, link: Link, connection: Connection) -> None:
        """Dial an additional connection for an outbound link, in its own task."""
        ...


class Link:
    """A link to one peer, whose identity `peer` is proven by its certificate."""

    def __init__(
        self, owner: LinkOwner, peer: Peer, address: str, session: str, *, is_dialer: bool, is_single_lane: bool
    ) -> None:
        self.peer = peer
        self.caller = Caller(
            peer.node_id,
            peer.role.value,
            peer.cluster_id,
            address,
            self.ref,
            credential=peer.credential,
            login_name=peer.login_name,
        )
        """The peer's identity, in the form that is passed to the actors that handle its messages."""
        self.remote_address = address
        """The peer's host:port: the address that was dialed, or the source address of its first connection."""
        self.session = session
        self.is_dialer = is_dialer
        self.is_single_lane = is_single_lane
        self.owner = owner
        self.connections: dict[str, Connection] = {}
        self.reason = ""
        """The reason the link was closed. Empty while it is open."""
        self._cause = ""
        self._running = 0
        self._limits = ANONYMOUS_MUX_LIMITS if peer.role is PeerRole.ANONYMOUS and not is_dialer else DEFAULT_MUX_LIMITS
        self._closing = trio.Event()
        self._closed = trio.Event()

    def __str__(self) -> str:
        return f"{describe_peer(self.peer)} at {self.remote_address}"

    def __repr__(self) -> str:
        return f"<Link to {self}{': ' + self.reason if self.reason else ''}>"

    @property
    def handler(self) -> RequestHandler:
        """The handler for calls from the peer."""
        return self.owner.handler

    @property
    def is_open(self) -> bool:
        """Whether calls can be made on the link."""
        return not self.reason

    def ref(self, actor_name: str) -> RemoteRef:
        """Return a reference to the peer's actor named `actor_name`."""
        return RemoteRef(self, actor_name)

    async def wait_closed(self) -> str:
        """Wait until the link has closed, and return the reason."""
        await self._closed.wait()
        return self.reason

    def close(self, reason: str, cause: str = "") -> None:
        """Close the link and send the peer the reason, with an optional `ErrorCause` value.

        Calls in both directions fail immediately; `wait_closed` returns once everything is flushed.
        """
        if self.reason:
            return
        self.reason = reason
        # A manager that tells a peer "this node was removed" must not conclude that it was removed itself.
        self._cause = ErrorCause.CLOSED_LOCALLY.value if cause else self._find_peer_cause()
        self._closing.set()
        for connection in self.connections.values():
            connection.end(reason, cause)
        self._finish_if_stopped()

    def make_closed_error(self, reason: str = "") -> SwarmError:
        """Return the error for calls that fail because this link is closed."""
        close_reason = self.reason or reason or "the connection was closed"
        return make_connection_error(
            f"the link to {self} has ended: {close_reason}", self._cause or self._find_peer_cause()
        )

    def _find_peer_cause(self) -> str:
        return next(filter(None, (connection.mux.peer_cause for connection in self.connections.values())), "")

    # --- lanes ------------------------------------------------------------------------------------------------------
    def connection(self, lane: Lane) -> Connection:
        """Return the connection for a lane. Calls are queued on the connection until it is established. Raises UNAVAILABLE."""
        connection = self.connections.get(SINGLE_LANE if self.is_single_lane else lane.value)
        if connection is not None:
            if connection.mux.over:
                raise self.make_closed_error(connection.mux.over)
            return connection
        if self.reason or self.is_single_lane:
            raise self.make_closed_error()
        connection = self.add_connection(lane.value)
        if self.is_dialer:
            self.owner.dial_lane(self, connection)
        else:
            self._request_lane(lane.value)
        return connection

    def add_connection(self, lane: str) -> Connection:
        """Add a connection for a lane that has none. Its transport is attached later."""
        connection = Connection(self, lane, is_dialer=self.is_dialer, limits=self._limits)
        self.connections[lane] = connection
        return connection

    def handle_lane_request(self, lane: str) -> None:
        """Open the lane that the accepting side requested. The request is ignored unless this side is the dialer.

        Nothing needs to be done if the lane already exists: either its connection is still being dialed, or the
        connection has closed and the whole link is about to close.
        """
        if (
            self.is_dialer
            and not self.is_single_lane
            and self.is_open
            and lane in LANE_NAMES
            and lane not in self.connections
        ):
            self.connection(Lane(lane))

    def _request_lane(self, lane: str) -> None:
        for connection in self.connections.values():
            if connection.is_attached and not connection.mux.over:
                connection.mux.request_lane(lane)
                connection.kick()
                return

    def attach(self, lane: str, transport: Transport, initial_frames: Sequence[Frame]) -> bool:
        """Attach a transport to a lane. `initial_frames` holds the frames that were already read from it.

        Return False if the lane already has a transport or the link is closed.
        """
        connection = self.connections.get(lane)
        if self.reason or (connection is not None and connection.is_attached):
            return False
        self.owner.start_connection(self, connection or self.add_connection(lane), transport, initial_frames)
        return True

    # --- lifecycle ------------------------------------------------------------------------------------------------------
    def on_connection_started(self) -> None:
        """Record that a connection has started running."""
        self._running += 1

    def on_connection_stopped(self, reason: str) -> None:
        """Record that a connection has stopped, and close the link."""
        self._running -= 1
        self.close(reason)
        self._finish_if_stopped()

    def _finish_if_stopped(self) -> None:
        if not self._running:
            self._closed.set()
            # Break reference cycles: unread megabytes would otherwise wait for the garbage collector.
            self.connections.clear()
            self.caller = evolve(self.caller, reach=None)

    async def watch(self) -> None:
        """Monitor the link until it closes: ping silent connections, and check the expiry of the peer's certificate."""
        born = trio.current_time()
        silent_since: dict[str, float] = {}
        heard: dict[str, int] = {}
        activity: dict[str, int] = {}
        while not self.reason:
            ping_s = WORKER_PING_INTERVAL_S if PeerRole.WORKER in (self.peer.role, self.owner.role) else PING_INTERVAL_S
            now = trio.current_time()
            if self._is_certificate_expired():
                peer_name = describe_peer(self.peer)
                return self.close(
                    f"the certificate of {peer_name} has expired: either it was not renewed or a system clock is wrong"
                )
            if self._limits is ANONYMOUS_MUX_LIMITS and now - born >= ANONYMOUS_LINK_LIFETIME_S:
                return self.close(f"connections without a certificate are closed after {ANONYMOUS_LINK_LIFETIME_S:g} s")
            for lane, connection in self.connections.items():
                if self.peer.role is PeerRole.LOCAL:
                    # the kernel reports when a local client exits, and one that is waiting for its user may be silent
                    break
                if connection.activity != activity.get(lane) or not connection.is_attached:
                    silent_since[lane] = now
                elif now - silent_since.get(lane, now) >= SILENT_CHECKS_MAX * ping_s:
                    return self.close(f"no response from the peer for {SILENT_CHECKS_MAX * ping_s:g} s")
                # A peer that is still sending one long message is pinged too, or it would give up on this side.
                if connection.is_attached and connection.heard == heard.get(lane):
                    connection.ping()
                heard[lane], activity[lane] = connection.heard, connection.activity
            with trio.move_on_after(ping_s):
                await self._closing.wait()
        return None

    def _is_certificate_expired(self) -> bool:
        return bool(self.peer.expires_at) and self.owner.clock.now() >= self.peer.expires_at
