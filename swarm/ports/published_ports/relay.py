"""Forwards connections and datagrams from published ports, in a process of its own, where the machine's rules cannot do
it.

    python -m swarm.ports.published_ports.relay [ipv6]      # started by the daemon, through `relay_process.py`

It is for nodes without root or `nft`. With `ipv6`, it only serves clients that use IPv6, since tasks only have IPv4.
The task sees this node as the client.

The daemon sends commands through an inherited socket. Each line is a JSON object that maps ports, such as `"tcp 80"`,
to their new destinations: `["127.0.0.1:8080"]`, or null to stop serving the port. The answer is a line with the ports
that could not be served, and why. When the daemon has ended, the relay releases all ports, and exits after its last
connection.
"""

from __future__ import annotations

import json
import os
import random
import resource
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TypeAlias

import trio

from swarm.ports.network.sockets import closed_on_error

Address: TypeAlias = tuple[str, int]

DESCRIPTOR = 3
"""The file descriptor of the socket to the daemon."""
BACKLOG = 512
BLOCK_BYTES = 1 << 18
TRY_S = 1.0
"""Seconds to wait for a task to accept a connection before the next task is tried."""
IDLE_S = 60.0
"""Datagrams of one sender go to the same task until neither has sent any for this many seconds."""
SENDERS_MAX = 1024
"""Most senders of datagrams per port at a time. Datagrams of others are dropped."""
DATAGRAM_BYTES_MAX = 65_535


class Relay:
    """All published ports. Connections belong to `clients`, so that they outlive their port."""

    def __init__(self, clients: trio.Nursery, *, is_ipv6_only: bool = False) -> None:
        self._clients = clients
        self._is_ipv6_only = is_ipv6_only
        self._has_ipv6 = is_ipv6_only or socket.has_dualstack_ipv6()
        self._targets: dict[str, list[Address]] = {}
        self._open: dict[str, tuple[trio.CancelScope, trio.socket.SocketType]] = {}
        """What serves each port, and its socket."""

    def lead(self, changes: Mapping[str, Sequence[str] | None]) -> dict[str, str]:
        """Start, change or stop serving these ports. Returns the error for each one that cannot be served."""
        problems = {}
        for place, targets in changes.items():
            if targets is None:
                self._targets.pop(place, None)
                if place in self._open:
                    scope, bound = self._open.pop(place)
                    scope.cancel()
                    bound.close()  # now: a client that came after the answer would be accepted, and then cut off
                continue
            self._targets[place] = [_address(target) for target in targets]
            if place not in self._open:
                try:
                    self._open[place] = self._start(place)
                except OSError as error:
                    problems[place] = os.strerror(error.errno or 0)
        return problems

    def close(self) -> None:
        """Give up all ports."""
        self.lead(dict.fromkeys(self._targets))

    def _start(self, place: str) -> tuple[trio.CancelScope, trio.socket.SocketType]:
        protocol, _, port = place.partition(" ")
        scope = trio.CancelScope()
        if protocol == "tcp":
            family = socket.AF_INET6 if self._has_ipv6 else socket.AF_INET
            dual = self._has_ipv6 and not self._is_ipv6_only
            server = socket.create_server(("", int(port)), family=family, backlog=BACKLOG, dualstack_ipv6=dual)
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(server))
            self._clients.start_soon(self._accept, place, scope, listener)
            return scope, listener.socket
        bound = trio.socket.from_stdlib_socket(self._datagrams(int(port)))
        self._clients.start_soon(self._exchange, place, scope, bound)
        return scope, bound

    def _datagrams(self, port: int) -> socket.socket:
        family = socket.AF_INET6 if self._has_ipv6 else socket.AF_INET
        with closed_on_error(socket.socket(family, socket.SOCK_DGRAM)) as bound:
            if self._has_ipv6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, self._is_ipv6_only)
            bound.bind(("", port))
        return bound

    # --- connections -------------------------------------------------------------------------------------------------
    async def _accept(self, place: str, scope: trio.CancelScope, listener: trio.SocketListener) -> None:
        async def serve(client: trio.SocketStream) -> None:
            await self._serve(place, client)

        with scope:
            await trio.serve_listeners(serve, [listener], handler_nursery=self._clients)

    async def _serve(self, place: str, client: trio.SocketStream) -> None:
        targets = self._targets.get(place, [])
        async with client:
            for host, port in random.sample(targets, len(targets)):
                with suppress(OSError, trio.TooSlowError):
                    with trio.fail_after(TRY_S):
                        server = await trio.open_tcp_stream(host, port)
                    await _join(client, server)
                    return

    # --- datagrams ---------------------------------------------------------------------------------------------------
    async def _exchange(self, place: str, scope: trio.CancelScope, bound: trio.socket.SocketType) -> None:
        """Forward a port's datagrams. Each sender has a socket of its own towards its task, which assigns the answers
        to senders."""
        senders: dict[Address, Sender] = {}
        with scope, bound:
            async with trio.open_nursery() as nursery:
                while True:
                    data, client = await bound.recvfrom(DATAGRAM_BYTES_MAX)
                    targets = self._targets.get(place, [])
                    sender = senders.get(client)
                    if sender is None or sender.target not in targets:
                        if not targets or (sender is None and len(senders) >= SENDERS_MAX):
                            continue
                        if sender is not None:
                            sender.scope.cancel()
                        try:
                            sender = senders[client] = Sender(client, random.choice(targets))
                        except OSError:  # no route to that task, or no file descriptor left
                            continue
                        nursery.start_soon(sender.answer, bound, senders)
                    sender.send(data)


class Sender:
    """One sender of datagrams, and the task that gets them."""

    def __init__(self, client: Address, target: Address) -> None:
        self.client = client
        self.target = target
        self.scope = trio.CancelScope(deadline=trio.current_time() + IDLE_S)
        self._socket = socket.socket(socket.AF_INET6 if ":" in target[0] else socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        with closed_on_error(self._socket):
            self._socket.connect(target)

    def send(self, data: bytes) -> None:
        """Forward a datagram. One that cannot be sent now is lost, as anywhere in a network."""
        self.scope.deadline = trio.current_time() + IDLE_S
        with suppress(OSError):
            self._socket.send(data)

    async def answer(self, bound: trio.socket.SocketType, senders: dict[Address, Sender]) -> None:
        """Forward the task's answers until neither side has sent anything for `IDLE_S`."""
        with self.scope, self._socket:
            while True:
                await trio.lowlevel.wait_readable(self._socket)
                with suppress(OSError):  # the task does not listen now, or the client is gone
                    await bound.sendto(self._socket.recv(DATAGRAM_BYTES_MAX), self.client)
                self.scope.deadline = trio.current_time() + IDLE_S
        if senders.get(self.client) is self:
            del senders[self.client]


async def _join(client: trio.SocketStream, server: trio.SocketStream) -> None:
    """Copy in both directions until both have ended. If one side breaks, the other is closed too."""
    async with server:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy, client, server)
                nursery.start_soon(_copy, server, client)
        except* (trio.BrokenResourceError, trio.ClosedResourceError):
            pass


async def _copy(source: trio.SocketStream, target: trio.SocketStream) -> None:
    while data := await source.receive_some(BLOCK_BYTES):
        await target.send_all(data)
    await target.send_eof()


def _address(written: str) -> Address:
    host, _, port = written.rpartition(":")
    return host, int(port)


async def _follow(daemon: trio.SocketStream, relay: Relay) -> None:
    """Execute the daemon's commands until it ends."""
    rest = b""
    try:
        async for data in daemon:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                await daemon.send_all(json.dumps(relay.lead(json.loads(line))).encode() + b"\n")
    except trio.BrokenResourceError:
        pass
    relay.close()


async def _main(*, is_ipv6_only: bool) -> None:
    async with (
        trio.SocketStream(trio.socket.from_stdlib_socket(socket.socket(fileno=DESCRIPTOR))) as daemon,
        trio.open_nursery() as clients,
    ):
        await _follow(daemon, Relay(clients, is_ipv6_only=is_ipv6_only))


if __name__ == "__main__":
    if os.fork():
        os._exit(0)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # two for each connection
    trio.run(lambda: _main(is_ipv6_only="ipv6" in sys.argv[1:]))
