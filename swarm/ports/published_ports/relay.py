"""Forwards connections and datagrams from published ports in a separate process, for cases that the host's nftables
rules cannot handle.

    python -m swarm.ports.published_ports.relay [ipv6]      # started by the daemon, through `relay_process.py`

The relay is used on nodes without root or `nft`. With `ipv6`, it serves only IPv6 clients, since tasks have only IPv4.
The task sees this node as the client. A hidden port, such as `"hidden 61000"`, is the port through which the node's
proxy reaches a routed service. It is served only to clients on this node's loopback addresses.

The daemon sends commands over an inherited socket. Each line is a JSON object that maps ports, such as `"tcp 80"`, to
their new destinations, such as `["127.0.0.1:8080"]`, or to null to stop serving the port. The reply is a line with the
ports that could not be served, and the reasons. When the daemon exits, the relay releases all ports and exits after its
last connection closes.
"""

from __future__ import annotations

import json
import os
import random
import resource
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import TypeAlias

import trio

from swarm.model.addresses.published_ports import RELAY_TTL
from swarm.plan.published_ports.relay_targets import HIDDEN_PROTOCOL
from swarm.ports.network.sockets import close_on_error

Address: TypeAlias = tuple[str, int]

CONTROL_FD = 3
"""The file descriptor of the control socket to the daemon."""
LISTEN_BACKLOG = 512
COPY_BUFFER_BYTES = 1 << 18
CONNECT_TIMEOUT_S = 1.0
"""Seconds to wait for a task to accept a connection before trying the next task."""
UDP_IDLE_TIMEOUT_S = 60.0
"""Seconds without traffic in either direction after which a UDP sender is no longer pinned to its task."""
UDP_SENDERS_MAX = 1024
"""The maximum number of concurrent UDP senders per port. Datagrams from additional senders are dropped."""
DATAGRAM_BYTES_MAX = 65_535


class PortRelay:
    """The userspace proxy for all published ports. Connections run in the `clients` nursery, so that they stay open
    after the relay stops serving their port.
    """

    def __init__(self, client_nursery: trio.Nursery, *, is_ipv6_only: bool = False) -> None:
        self._clients = client_nursery
        self._is_ipv6_only = is_ipv6_only
        self._has_ipv6 = is_ipv6_only or socket.has_dualstack_ipv6()
        self._targets: dict[str, list[Address]] = {}
        self._listeners: dict[str, tuple[trio.CancelScope, trio.socket.SocketType]] = {}
        """The cancel scope and listening socket of each port."""

    def update_ports(self, changes: Mapping[str, Sequence[str] | None]) -> dict[str, str]:
        """Start, update or stop serving these ports. Return the error for each port that cannot be served."""
        problems = {}
        for port_key, targets in changes.items():
            if targets is None:
                self._targets.pop(port_key, None)
                if port_key in self._listeners:
                    scope, bound = self._listeners.pop(port_key)
                    scope.cancel()
                    bound.close()  # close now: a client arriving after our reply would be accepted, then cut off
                continue
            self._targets[port_key] = [_parse_address(target) for target in targets]
            if port_key not in self._listeners:
                try:
                    self._listeners[port_key] = self._open_port(port_key)
                except OSError as error:
                    problems[port_key] = os.strerror(error.errno or 0)
        return problems

    def close(self) -> None:
        """Release all ports."""
        self.update_ports(dict.fromkeys(self._targets))

    def _open_port(self, port_key: str) -> tuple[trio.CancelScope, trio.socket.SocketType]:
        protocol, _, port = port_key.partition(" ")
        scope = trio.CancelScope()
        if protocol in ("tcp", HIDDEN_PROTOCOL):
            server = self._listen_tcp(int(port)) if protocol == "tcp" else _listen_on_loopback(int(port))
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(server))
            self._clients.start_soon(self._accept_connections, port_key, scope, listener)
            return scope, listener.socket
        bound = trio.socket.from_stdlib_socket(self._bind_udp(int(port)))
        self._clients.start_soon(self._forward_datagrams, port_key, scope, bound)
        return scope, bound

    def _listen_tcp(self, port: int) -> socket.socket:
        family = socket.AF_INET6 if self._has_ipv6 else socket.AF_INET
        # Without a free file descriptor, `socket.create_server` raises `ValueError` for a dual-stack socket.
        with close_on_error(socket.socket(family, socket.SOCK_STREAM)) as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
            if self._has_ipv6:
                server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, self._is_ipv6_only)
            server.bind(("", port))
            server.listen(LISTEN_BACKLOG)
        return server

    def _bind_udp(self, port: int) -> socket.socket:
        family = socket.AF_INET6 if self._has_ipv6 else socket.AF_INET
        with close_on_error(socket.socket(family, socket.SOCK_DGRAM)) as bound:
            if self._has_ipv6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, self._is_ipv6_only)
            bound.bind(("", port))
        return bound

    # --- connections -------------------------------------------------------------------------------------------------
    async def _accept_connections(self, port_key: str, scope: trio.CancelScope, listener: trio.SocketListener) -> None:
        async def serve_client(client: trio.SocketStream) -> None:
            await self._forward_connection(port_key, client)

        with scope:
            await trio.serve_listeners(serve_client, [listener], handler_nursery=self._clients)

    async def _forward_connection(self, port_key: str, client: trio.SocketStream) -> None:
        targets = self._targets.get(port_key, [])
        is_hidden = port_key.startswith(HIDDEN_PROTOCOL)
        connect = connect_to_hidden_port if is_hidden else trio.open_tcp_stream
        async with client:
            if is_hidden and not _is_loopback_connection(client):
                return
            for host, port in random.sample(targets, len(targets)):
                with suppress(OSError, trio.TooSlowError):
                    with trio.fail_after(CONNECT_TIMEOUT_S):
                        server = await connect(host, port)
                    await _splice(client, server)
                    return

    # --- datagrams ---------------------------------------------------------------------------------------------------
    async def _forward_datagrams(
        self, port_key: str, scope: trio.CancelScope, udp_socket: trio.socket.SocketType
    ) -> None:
        """Forward a port's datagrams to tasks. A separate socket is used for each sender, so that a task's replies can
        be returned to the right sender.
        """
        senders: dict[Address, UdpSession] = {}
        with scope, udp_socket:
            async with trio.open_nursery() as nursery:
                while True:
                    data, client = await udp_socket.recvfrom(DATAGRAM_BYTES_MAX)
                    targets = self._targets.get(port_key, [])
                    sender = senders.get(client)
                    # Pick a task for a new sender, or for one whose task has gone away.
                    if sender is None or sender.target not in targets:
                        if not targets or (sender is None and len(senders) >= UDP_SENDERS_MAX):
                            continue
                        if sender is not None:
                            sender.scope.cancel()
                        try:
                            sender = senders[client] = UdpSession(client, random.choice(targets))
                        except OSError:  # no route to that task, or out of file descriptors
                            continue
                        nursery.start_soon(sender.forward_replies, udp_socket, senders)
                    sender.send(data)


class UdpSession:
    """The association between one UDP sender and the task that receives its datagrams."""

    def __init__(self, client: Address, target: Address) -> None:
        self.client = client
        self.target = target
        self.scope = trio.CancelScope(deadline=trio.current_time() + UDP_IDLE_TIMEOUT_S)
        self._socket = socket.socket(socket.AF_INET6 if ":" in target[0] else socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        with close_on_error(self._socket):
            self._socket.connect(target)

    def send(self, data: bytes) -> None:
        """Forward a datagram to the task, dropping it if it cannot be sent immediately."""
        self.scope.deadline = trio.current_time() + UDP_IDLE_TIMEOUT_S
        with suppress(OSError):
            self._socket.send(data)

    async def forward_replies(self, udp_socket: trio.socket.SocketType, sessions: dict[Address, UdpSession]) -> None:
        """Forward the task's replies until neither side has sent anything for `UDP_IDLE_TIMEOUT_S`."""
        with self.scope, self._socket:
            while True:
                await trio.lowlevel.wait_readable(self._socket)
                with suppress(OSError):  # the task is not listening, or the client is gone
                    await udp_socket.sendto(self._socket.recv(DATAGRAM_BYTES_MAX), self.client)
                self.scope.deadline = trio.current_time() + UDP_IDLE_TIMEOUT_S
        if sessions.get(self.client) is self:
            del sessions[self.client]


def _listen_on_loopback(port: int) -> socket.socket:
    """Return a socket that listens on `port` at every IPv4 loopback address.

    A socket cannot be bound to an address range, so this one is bound to 0.0.0.0 and restricted to the loopback device.
    Before Linux 5.7, that restriction needs root and is skipped without it. The caller must therefore check each
    connection with `_is_loopback_connection`.
    """
    with close_on_error(socket.socket(socket.AF_INET, socket.SOCK_STREAM)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
        if sys.platform == "linux":
            with suppress(PermissionError):
                server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        server.bind(("0.0.0.0", port))
        server.listen(LISTEN_BACKLOG)
    return server


def _is_loopback_connection(client: trio.SocketStream) -> bool:
    """Return True if both ends of the connection have loopback addresses."""
    try:
        return all(host.startswith("127.") for host, _ in (client.socket.getsockname(), client.socket.getpeername()))
    except OSError:  # the client has already reset the connection
        return False


async def connect_to_hidden_port(host: str, port: int) -> trio.SocketStream:
    """Connect to a route's hidden port on another node. The connection uses the IP time to live `RELAY_TTL`, which that
    node requires as proof that the packets come directly from a relay and were not forwarded.
    """
    server = trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    with ExitStack() as on_failure:
        on_failure.enter_context(server)
        server.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, RELAY_TTL)
        await server.connect((host, port))
        on_failure.pop_all()
    return trio.SocketStream(server)


async def _splice(client: trio.SocketStream, server: trio.SocketStream) -> None:
    """Copy data in both directions until both streams reach EOF. If one connection breaks, close the other connection too."""
    async with server:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy_stream, client, server)
                nursery.start_soon(_copy_stream, server, client)
        except* (trio.BrokenResourceError, trio.ClosedResourceError):
            pass


async def _copy_stream(source: trio.SocketStream, target: trio.SocketStream) -> None:
    while data := await source.receive_some(COPY_BUFFER_BYTES):
        await target.send_all(data)
    await target.send_eof()


def _parse_address(address: str) -> Address:
    host, _, port = address.rpartition(":")
    return host, int(port)


async def _serve_commands(control_stream: trio.SocketStream, relay: PortRelay) -> None:
    """Execute the daemon's commands until it disconnects."""
    rest = b""
    try:
        async for data in control_stream:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                await control_stream.send_all(json.dumps(relay.update_ports(json.loads(line))).encode() + b"\n")
    except trio.BrokenResourceError:
        pass
    relay.close()


async def _main(*, is_ipv6_only: bool) -> None:
    async with (
        trio.SocketStream(trio.socket.from_stdlib_socket(socket.socket(fileno=CONTROL_FD))) as daemon,
        trio.open_nursery() as clients,
    ):
        await _serve_commands(daemon, PortRelay(clients, is_ipv6_only=is_ipv6_only))


if __name__ == "__main__":
    if os.fork():
        os._exit(0)
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # each connection needs two descriptors
    trio.run(lambda: _main(is_ipv6_only="ipv6" in sys.argv[1:]))
