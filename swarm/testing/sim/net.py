"""Simulates a network with faults in virtual time: delays, broken connections, partitions (including one-way) and
refused connections.

Messages on a connection may arrive late or never, but always in order, as with TCP. A blocked direction between two
hosts holds its messages, as retransmission would, until it is unblocked or the connection is closed. A `SimNetwork`
does not choose faults; callers inject them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Concatenate, ParamSpec, TypeVar

import trio
from attrs import define, field

from swarm.ca.credentials import Credentials
from swarm.ca.identity import LOCAL, Peer, PeerRole
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError, Transport, TransportClosed
from swarm.testing.sim.virtual_time import call_at
from swarm.wire.local import LocalListener

P = ParamSpec("P")
R = TypeVar("R")

SEND_WINDOW_MESSAGES_MAX = 64
"""The maximum number of messages in transit in one direction of a connection. Beyond that the sender blocks, as on a
full socket buffer.
"""
LISTEN_BACKLOG = 128
EPHEMERAL_PORT_BASE = 40_000
SLOW_MESSAGE_FRACTION = 0.02
"""The fraction of messages that take ten times as long as usual."""


@define
class DaemonIncarnation:
    """One incarnation of a node's daemon, from start to exit. Once it is revoked, nothing that the daemon does has any
    effect.
    """

    host: str
    revoked: bool = False

    async def check(self) -> None:
        """Block forever if this incarnation has been revoked; otherwise return at once."""
        if self.revoked:
            await trio.sleep_forever()


def make_revocable_method(
    method: Callable[Concatenate[Any, P], Awaitable[R]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    """Build a port method that delegates to the method of the same name on `self._inner`. Once the daemon incarnation
    in `self._life` has been revoked by a crash, the method blocks forever instead.
    """
    name = method.__name__

    async def call_unless_revoked(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        await self._life.check()
        result: R = await getattr(self._inner, name)(*args, **kwargs)
        return result

    return call_unless_revoked


@define(eq=False)
class SimPipe:
    """One direction of a simulated connection."""

    network: SimNetwork
    source: str
    target: str
    messages: deque[tuple[float, bytes]] = field(factory=deque)
    closed: bool = False
    """Whether the sender has closed the pipe. Messages in transit still arrive."""
    broken: bool = False
    """Whether the connection is broken, which both ends notice at once."""
    _reader: trio.lowlevel.Task | None = None
    """The task that is waiting for a message. There is only one reader."""
    _writers: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)
    """The tasks that are waiting for space in the window."""
    _last: float = 0.0

    def wake_waiters(self) -> None:
        """Wake the reader and the writers after a state change."""
        if (reader := self._reader) is not None:
            self._reader = None
            trio.lowlevel.reschedule(reader)
        if self._writers:
            self._writers.unpark_all()

    def close(self, *, broken: bool = False) -> None:
        """Close this direction of the connection gracefully. If `broken` is set, reset it instead and drop the messages
        in transit.
        """
        self.closed = True
        if broken:
            self.broken = True
            self.messages.clear()
        self.wake_waiters()

    async def put(self, data: bytes) -> None:
        """Send a message, waiting for space in the window."""
        await trio.lowlevel.checkpoint()
        while not self.offer(data):
            await self._writers.park()

    def offer(self, data: bytes) -> bool:
        """Send a message without blocking. Return False if the window is full."""
        if self.closed:
            raise TransportClosed(f"the connection to {self.target} is closed")
        if len(self.messages) >= SEND_WINDOW_MESSAGES_MAX:
            return False
        # A message never overtakes an earlier one, whatever its own latency.
        self._last = max(self._last, trio.current_time() + self.network.draw_latency(self.source, self.target))
        self.messages.append((self._last, data))
        # This saves the reader a deadline, which would cost more than everything else here.
        call_at(self._last, self.wake_waiters)
        return True

    async def get(self) -> bytes:
        """Wait for the next message to arrive, and return it."""
        yielded = False
        while True:
            if self.broken:
                raise TransportClosed(f"connection reset by {self.source}")
            if not self.network.is_blocked(self.source, self.target):
                if self.messages:
                    if self.messages[0][0] <= trio.current_time():
                        if yielded:
                            break
                        await trio.lowlevel.checkpoint()
                        yielded = True
                        continue  # The power may have been cut during the checkpoint.
                elif self.closed:
                    raise TransportClosed(f"connection closed by {self.source}")
            assert self._reader is None, "only one task may read from a pipe at a time"
            self._reader = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort_read)
            yielded = True
        if len(self.messages) == SEND_WINDOW_MESSAGES_MAX:
            self.wake_waiters()
        return self.messages.popleft()[1]

    def _abort_read(self, _: object) -> trio.lowlevel.Abort:
        self._reader = None
        return trio.lowlevel.Abort.SUCCEEDED


class SimTransport:
    """One end of a simulated connection."""

    def __init__(self, life: DaemonIncarnation, peer: Peer, address: str, out: SimPipe, into: SimPipe) -> None:
        self._life = life
        self.peer = peer
        self.remote_address = address
        self._out = out
        self._into = into
        self._unsent = b""
        """The message that `start_send` could not send."""

    async def send(self, data: bytes) -> None:
        await self._life.check()
        await self._out.put(data)

    def start_send(self, data: bytes) -> bool:
        """Try to send a message without blocking.

        Return False if the daemon has crashed or the window is full, and occasionally at random, as with a busy kernel.
        """
        if self._life.revoked or self._out.network.is_congested() or not self._out.offer(data):
            self._unsent = data
            return False
        return True

    async def finish_send(self) -> None:
        """Send the message that `start_send` could not send."""
        await self.send(self._unsent)

    async def receive(self) -> bytes:
        await self._life.check()
        return await self._into.get()

    async def aclose(self) -> None:
        """Close both directions. The other side can still read the messages in transit."""
        if not self._life.revoked:
            self._out.close()
            self._into.close(broken=True)
        await trio.lowlevel.checkpoint()


@define(eq=False)
class SimListener:
    """A simulated listener on a network address or a node's local socket."""

    life: DaemonIncarnation
    address: str
    credentials: Credentials | None
    queue: trio.MemorySendChannel[Any]
    """The queue of incoming transports, or of byte streams at level BYTES."""
    accepted: trio.MemoryReceiveChannel[Any]

    async def accept(self) -> Transport:
        accepted: Transport = await self.accepted.receive()
        return accepted


class SimNetwork:
    """The simulated network that all nodes share, with its listeners, blocked directions and open connections."""

    def __init__(self, entropy: Entropy, *, latency_s: tuple[float, float] = (0.0002, 0.002)) -> None:
        self._entropy = entropy
        self.latency_s = latency_s
        self.listeners: dict[str, SimListener] = {}
        self.connections: dict[tuple[SimPipe, SimPipe], None] = {}
        self.blocked: dict[tuple[str, str], int] = {}
        """The number of active faults that block each (source host, target host) direction."""
        self.slow: dict[str, float] = {}
        """For each slow host, the extra seconds that each message from or to it takes."""
        self.refusing: set[str] = set()
        """The hosts that refuse new connections."""
        self.closed: set[str] = set()
        """The published ports that do not accept connections, as `host:port`. All other published ports accept them."""
        self.sent = 0
        self._unblocked = trio.Event()
        self._next_port = EPHEMERAL_PORT_BASE

    # --- network faults --------------------------------------------------------------------------------------------
    def is_blocked(self, source: str, target: str) -> bool:
        """Return True if messages in this direction are blocked."""
        return (source, target) in self.blocked

    def block(self, source: str, target: str) -> None:
        """Block this direction until `unblock` is called. Blocks are counted, so each needs its own `unblock`."""
        self.blocked[source, target] = self.blocked.get((source, target), 0) + 1

    def unblock(self, source: str, target: str) -> None:
        """Undo one `block`."""
        remaining = self.blocked.get((source, target), 0) - 1
        if remaining > 0:
            self.blocked[source, target] = remaining
            return
        self.blocked.pop((source, target), None)
        self._unblocked.set()
        self._unblocked = trio.Event()
        for pipe in self._list_pipes():
            if (pipe.source, pipe.target) == (source, target):
                pipe.wake_waiters()

    async def wait_until_unblocked(self, source: str, target: str) -> None:
        """Wait until neither direction is blocked, so that a handshake can complete."""
        while self.is_blocked(source, target) or self.is_blocked(target, source):
            await self._unblocked.wait()

    def heal(self) -> None:
        """Remove all faults."""
        for source, target in list(self.blocked):
            self.blocked[source, target] = 1
            self.unblock(source, target)
        self.slow.clear()
        self.refusing.clear()

    def cut(self, host: str, other: str | None = None) -> int:
        """Break all of a host's connections, or only those with `other`. Return how many were broken."""
        count = 0
        for pair in list(self.connections):
            ends = {pair[0].source, pair[0].target}
            if host in ends and (other is None or other in ends):
                del self.connections[pair]
                count += not pair[0].broken
                for pipe in pair:
                    pipe.close(broken=True)
        return count

    def power_off_host(self, host: str) -> None:
        """Simulate a host's power loss. Its connections stay open for their peers, but never carry another message.

        This applies to inbound and outbound connections, until `power_on_host` is called.
        """
        for pipe in self._list_pipes():
            if host not in (pipe.source, pipe.target):
                continue
            pipe.messages.clear()
            if pipe.target == host:
                pipe.target = _make_powered_off_host_name(host)
            else:
                pipe.source = _make_powered_off_host_name(host)
                self.block(pipe.source, pipe.target)

    def power_on_host(self, host: str) -> None:
        """Simulate a host coming back after a power loss. The host no longer knows about its old connections, so it
        resets them.
        """
        self.cut(_make_powered_off_host_name(host))

    def draw_latency(self, source: str, target: str) -> float:
        """Return a random latency in seconds for the next message."""
        self.sent += 1
        low, high = self.latency_s
        delay = self._entropy.uniform(low, high)
        if self.draw() < SLOW_MESSAGE_FRACTION:
            delay *= 10
        return delay + self.slow.get(source, 0.0) + self.slow.get(target, 0.0)

    def is_congested(self) -> bool:
        """Decide at random whether to simulate congestion. Return True if the sender must wait even though the send
        window has space.
        """
        return self.draw() < SLOW_MESSAGE_FRACTION

    def draw(self) -> float:
        """Return a random number between 0 and 1, for other parts of the simulated network."""
        return self._entropy.uniform(0.0, 1.0)

    # --- connections -----------------------------------------------------------------------------------------------
    def allocate_port(self) -> int:
        """Return an unused port number."""
        self._next_port += 1
        return self._next_port

    def connect(self, near: DaemonIncarnation, far: DaemonIncarnation) -> tuple[SimPipe, SimPipe]:
        """Create a connection, and return its two directions."""
        self.connections = {pair: None for pair in self.connections if not (pair[0].closed and pair[1].closed)}
        pair = SimPipe(self, near.host, far.host), SimPipe(self, far.host, near.host)
        self.connections[pair] = None
        return pair

    def bind(self, life: DaemonIncarnation, address: str, credentials: Credentials | None) -> SimListener:
        """Listen on an address. Raise `DialError` if it is in use."""
        existing = self.listeners.get(address)
        if existing is not None and not existing.life.revoked:
            raise DialError(f"cannot listen on {address}: address already in use; choose another with --listen")
        listener = self.listeners[address] = SimListener(
            life, address, credentials, *trio.open_memory_channel[Any](LISTEN_BACKLOG)
        )
        return listener

    def unbind(self, listener: SimListener) -> None:
        """Remove a listener, so that it accepts no more connections."""
        if self.listeners.get(listener.address) is listener:
            del self.listeners[listener.address]
        listener.queue.close()
        listener.accepted.close()

    def find_listener(self, address: str) -> SimListener | None:
        """Return the listener at this address, or None if there is none."""
        listener = self.listeners.get(address)
        return None if listener is None or listener.life.revoked else listener

    async def dial_local(self, life: DaemonIncarnation, path: str) -> Transport:
        """Connect to a node's local socket, as an operator does."""
        await trio.lowlevel.checkpoint()
        listener = self.find_listener(path)
        if listener is None:
            raise DialError(f"no daemon is listening on {path}")
        forth, back = self.connect(life, listener.life)
        server_end = SimTransport(listener.life, LOCAL, "the local socket", back, forth)
        try:
            listener.queue.send_nowait(server_end)
        except (trio.WouldBlock, trio.ClosedResourceError, trio.BrokenResourceError):
            raise DialError(f"no daemon is listening on {path}") from None
        return SimTransport(life, Peer(PeerRole.MANAGER), path, forth, back)

    def _list_pipes(self) -> list[SimPipe]:
        return [pipe for pair in self.connections for pipe in pair]


def _make_powered_off_host_name(host: str) -> str:
    """Return the placeholder host name that marks the dead end of a connection after that host has lost power."""
    return f"{host} (gone)"


@asynccontextmanager
async def listen_local_simulated(
    network: SimNetwork, life: DaemonIncarnation, path: str
) -> AsyncIterator[LocalListener]:
    """Listen on a simulated node's local socket for the duration of the context."""
    listener = network.bind(life, path, None)
    try:
        yield listener
    finally:
        network.unbind(listener)
