"""A network with faults, in virtual time: delays, broken connections, partitions (also one-way), refused dials.

Messages on a connection may arrive late or never, but always in order, as with TCP. A blocked direction between two
hosts holds its messages, as retransmission does, until it opens again or the connection is given up. A `SimNetwork`
does not choose faults; callers set them.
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

WINDOW_MESSAGES = 64
"""Messages in transit in one direction of a connection. Beyond that the sender waits, as for a full socket buffer."""
BACKLOG = 128
FIRST_PORT = 40_000
SLOW_SHARE = 0.02
"""Share of messages that take ten times as long."""


@define
class Life:
    """One run of one node's daemon. Once it is revoked, nothing that the daemon still does has an effect."""

    host: str
    revoked: bool = False

    async def check(self) -> None:
        """A checkpoint from which a revoked run never returns."""
        if self.revoked:
            await trio.sleep_forever()


def guarded(
    method: Callable[Concatenate[Any, P], Awaitable[R]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    """A method of a port for one run: it checks `self._life`, then calls the method of that name of `self._inner`."""
    name = method.__name__

    async def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        await self._life.check()
        result: R = await getattr(self._inner, name)(*args, **kwargs)
        return result

    return call


@define(eq=False)
class Pipe:
    """One direction of a connection."""

    network: SimNetwork
    source: str
    target: str
    messages: deque[tuple[float, bytes]] = field(factory=deque)
    closed: bool = False
    """No more messages will be sent; those in transit still arrive."""
    broken: bool = False
    """The connection is broken, which both ends notice at once."""
    _reader: trio.lowlevel.Task | None = None
    """The task that waits for a message. There is only one reader."""
    _writers: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)
    """Tasks that wait for room."""
    _last: float = 0.0

    def ring(self) -> None:
        """Wake the reader and writers after a change."""
        if (reader := self._reader) is not None:
            self._reader = None
            trio.lowlevel.reschedule(reader)
        if self._writers:
            self._writers.unpark_all()

    def end(self, *, broken: bool = False) -> None:
        """Close this direction in order, or break it."""
        self.closed = True
        if broken:
            self.broken = True
            self.messages.clear()
        self.ring()

    async def put(self, data: bytes) -> None:
        """Send a message, waiting for room."""
        await trio.lowlevel.checkpoint()
        while not self.offer(data):
            await self._writers.park()

    def offer(self, data: bytes) -> bool:
        """Send a message. False if there is no room."""
        if self.closed:
            raise TransportClosed(f"{self.target}: closed")
        if len(self.messages) >= WINDOW_MESSAGES:
            return False
        self._last = max(self._last, trio.current_time() + self.network.latency(self.source, self.target))
        self.messages.append((self._last, data))
        call_at(self._last, self.ring)  # spares the reader a deadline, which would cost more than all the rest
        return True

    async def get(self) -> bytes:
        """The next message, once it has arrived."""
        yielded = False
        while True:
            if self.broken:
                raise TransportClosed(f"{self.source}: connection reset")
            if not self.network.is_blocked(self.source, self.target):
                if self.messages:
                    if self.messages[0][0] <= trio.current_time():
                        if yielded:
                            break
                        await trio.lowlevel.checkpoint()
                        yielded = True
                        continue  # the power may have been cut meanwhile
                elif self.closed:
                    raise TransportClosed(f"{self.source}: closed")
            assert self._reader is None, "one reader at a time"
            self._reader = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._leave)
            yielded = True
        if len(self.messages) == WINDOW_MESSAGES:
            self.ring()
        return self.messages.popleft()[1]

    def _leave(self, _: object) -> trio.lowlevel.Abort:
        self._reader = None
        return trio.lowlevel.Abort.SUCCEEDED


class SimTransport:
    """One end of a connection."""

    def __init__(self, life: Life, peer: Peer, address: str, out: Pipe, into: Pipe) -> None:
        self._life = life
        self.peer = peer
        self.remote_address = address
        self._out = out
        self._into = into
        self._rest = b""
        """The message that `begin` could not send."""

    async def send(self, data: bytes) -> None:
        await self._life.check()
        await self._out.put(data)

    def begin(self, data: bytes) -> bool:
        """Send at once if possible.

        False for a revoked run, without room, and now and then at random, as from a busy kernel.
        """
        if self._life.revoked or self._out.network.is_congested() or not self._out.offer(data):
            self._rest = data
            return False
        return True

    async def finish(self) -> None:
        """Send the message that `begin` could not."""
        await self.send(self._rest)

    async def receive(self) -> bytes:
        await self._life.check()
        return await self._into.get()

    async def aclose(self) -> None:
        """End both directions. The other side can still read messages in transit."""
        if not self._life.revoked:
            self._out.end()
            self._into.end(broken=True)
        await trio.lowlevel.checkpoint()


@define(eq=False)
class SimListener:
    """A bound address, or a node's local socket."""

    life: Life
    address: str
    credentials: Credentials | None
    queue: trio.MemorySendChannel[Any]
    """Carries transports, or byte streams at level BYTES."""
    accepted: trio.MemoryReceiveChannel[Any]

    async def accept(self) -> Transport:
        accepted: Transport = await self.accepted.receive()
        return accepted


class SimNetwork:
    """The network that all nodes share: listeners, blocked directions, and all open connections."""

    def __init__(self, entropy: Entropy, *, latency_s: tuple[float, float] = (0.0002, 0.002)) -> None:
        self._entropy = entropy
        self.latency_s = latency_s
        self.listeners: dict[str, SimListener] = {}
        self.connections: dict[tuple[Pipe, Pipe], None] = {}
        self.blocked: dict[tuple[str, str], int] = {}
        """(from host, to host) to the number of faults that block this direction."""
        self.slow: dict[str, float] = {}
        """Host to the additional seconds that each message from or to it takes."""
        self.refusing: set[str] = set()
        """Hosts that accept no new connections."""
        self.closed: set[str] = set()
        """Published ports that give no answer at a host, as `host:port`. All others do."""
        self.sent = 0
        self._unblocked = trio.Event()
        self._next_port = FIRST_PORT

    # --- what is broken --------------------------------------------------------------------------------------------
    def is_blocked(self, source: str, target: str) -> bool:
        """Whether no messages arrive in this direction."""
        return (source, target) in self.blocked

    def block(self, source: str, target: str) -> None:
        """Block this direction until `unblock`. Several blocks add up."""
        self.blocked[source, target] = self.blocked.get((source, target), 0) + 1

    def unblock(self, source: str, target: str) -> None:
        """Undo one `block`."""
        left = self.blocked.get((source, target), 0) - 1
        if left > 0:
            self.blocked[source, target] = left
            return
        self.blocked.pop((source, target), None)
        self._unblocked.set()
        self._unblocked = trio.Event()
        for pipe in self._pipes():
            if (pipe.source, pipe.target) == (source, target):
                pipe.ring()

    async def open_both_ways(self, source: str, target: str) -> None:
        """Wait until neither direction is blocked, so that a handshake can pass."""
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
        """Break a host's connections, or only those with another host. Returns their number."""
        found = 0
        for pair in list(self.connections):
            ends = {pair[0].source, pair[0].target}
            if host in ends and (other is None or other in ends):
                del self.connections[pair]
                found += not pair[0].broken
                for pipe in pair:
                    pipe.end(broken=True)
        return found

    def silence(self, host: str) -> None:
        """Cut a host's power. Its connections stay open for their peers, but never carry a message again.

        This applies to connections in both directions, until `is_back`.
        """
        for pipe in self._pipes():
            if host not in (pipe.source, pipe.target):
                continue
            pipe.messages.clear()
            if pipe.target == host:
                pipe.target = _gone(host)
            else:
                pipe.source = _gone(host)
                self.block(pipe.source, pipe.target)

    def is_back(self, host: str) -> None:
        """Restore a host's power. It resets its old connections, which it knows nothing about."""
        self.cut(_gone(host))

    def latency(self, source: str, target: str) -> float:
        """Seconds that the next message takes."""
        self.sent += 1
        low, high = self.latency_s
        delay = self._entropy.uniform(low, high)
        if self.draw() < SLOW_SHARE:
            delay *= 10
        return delay + self.slow.get(source, 0.0) + self.slow.get(target, 0.0)

    def is_congested(self) -> bool:
        """Whether a sender has to wait although the window has room."""
        return self.draw() < SLOW_SHARE

    def draw(self) -> float:
        """A random number between 0 and 1, for other parts of the simulated network."""
        return self._entropy.uniform(0.0, 1.0)

    # --- connections -----------------------------------------------------------------------------------------------
    def port(self) -> int:
        """An unused port."""
        self._next_port += 1
        return self._next_port

    def connect(self, near: Life, far: Life) -> tuple[Pipe, Pipe]:
        """The two directions of a new connection."""
        self.connections = {pair: None for pair in self.connections if not (pair[0].closed and pair[1].closed)}
        pair = Pipe(self, near.host, far.host), Pipe(self, far.host, near.host)
        self.connections[pair] = None
        return pair

    def bind(self, life: Life, address: str, credentials: Credentials | None) -> SimListener:
        """Listen on an address. Raises `DialError` if it is in use."""
        found = self.listeners.get(address)
        if found is not None and not found.life.revoked:
            raise DialError(f"cannot listen on {address}: address already in use; choose another with --listen")
        listener = self.listeners[address] = SimListener(
            life, address, credentials, *trio.open_memory_channel[Any](BACKLOG)
        )
        return listener

    def unbind(self, listener: SimListener) -> None:
        """Accept no more connections."""
        if self.listeners.get(listener.address) is listener:
            del self.listeners[listener.address]
        listener.queue.close()
        listener.accepted.close()

    def listener_at(self, address: str) -> SimListener | None:
        """The listener at this address; None if there is none."""
        found = self.listeners.get(address)
        return None if found is None or found.life.revoked else found

    async def dial_local(self, life: Life, path: str) -> Transport:
        """Connect to a node's local socket, as an operator does."""
        await trio.lowlevel.checkpoint()
        listener = self.listener_at(path)
        if listener is None:
            raise DialError(f"{path}: no daemon answers")
        forth, back = self.connect(life, listener.life)
        far = SimTransport(listener.life, LOCAL, "the local socket", back, forth)
        try:
            listener.queue.send_nowait(far)
        except (trio.WouldBlock, trio.ClosedResourceError, trio.BrokenResourceError):
            raise DialError(f"{path}: no daemon answers") from None
        return SimTransport(life, Peer(PeerRole.MANAGER), path, forth, back)

    def _pipes(self) -> list[Pipe]:
        return [pipe for pair in self.connections for pipe in pair]


def _gone(host: str) -> str:
    """The name of a host as the end of the connections that it lost with its power."""
    return f"{host} (gone)"


@asynccontextmanager
async def listen_local_simulated(network: SimNetwork, life: Life, path: str) -> AsyncIterator[LocalListener]:
    """A node's local socket."""
    listener = network.bind(life, path, None)
    try:
        yield listener
    finally:
        network.unbind(listener)
