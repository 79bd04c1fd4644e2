"""Provides the DNS sockets: for queries from containers, and for queries to the host's upstream resolvers.

This module only moves bytes; `actors/networks/dns.py` interprets them. Each query runs in its own task, so one that
waits for an upstream resolver does not delay the others.
"""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Protocol, TypeAlias

import trio

from swarm.classes import frozen
from swarm.ports.network.sockets import close_on_error

DNS_PORT = 53
QUERY_BYTES_MAX = 4_096
"""The largest query datagram that is read. A query with all its options takes a few hundred bytes."""
REPLY_BYTES_MAX = 65_535
TCP_CLIENTS_MAX = 32
"""The maximum number of TCP connections per listening address; further ones are closed immediately. TCP is used only
for replies that do not fit in a datagram.
"""
TCP_CONNECTION_TIMEOUT_S = 30.0
"""Seconds after which a TCP connection is closed, even if it is active."""
DRAIN_TIMEOUT_S = 2.0
"""Seconds for which a server that is stopping waits for its last replies. A client that gets none asks again."""
UPSTREAMS_MAX = 3
"""The maximum number of upstream resolvers, matching the C library's limit."""
SEARCH_DOMAINS_MAX = 6
"""The maximum number of search domains, matching the traditional C library limit. When a name does not exist, each
search domain costs an extra query.
"""
RESOLV_CONF = Path("/etc/resolv.conf")
SYSTEMD_RESOLV_CONF = Path("/run/systemd/resolve/resolv.conf")
"""The file that lists systemd-resolved's upstream servers. /etc/resolv.conf lists only its loopback stub, which a
daemon in its own network namespace cannot reach.
"""


@frozen
class DnsRequest:
    """An incoming DNS query and its origin."""

    query: bytes
    asker: str
    """The client's IP address."""
    by_tcp: bool = False


DnsHandler: TypeAlias = Callable[[DnsRequest], Awaitable[bytes | None]]
"""A function that returns the reply to a DNS query, or None to send no reply."""


class DnsListenError(Exception):
    """Raised when the DNS server cannot bind an address at the moment. The message gives the reason."""


class DnsNet(Protocol):
    """The interface for receiving DNS queries from containers and for querying the host's resolvers."""

    async def serve(self, address: str, client_subnet: IPv4Network, handler: DnsHandler) -> None:
        """Serve DNS on `address` until canceled, calling `handler` for each query from the subnet `client_subnet`. Other
        clients are ignored.

        Raise `DnsListenError` if the address cannot be bound.
        """
        ...

    def list_upstreams(self) -> Sequence[str]:
        """Return the current IP addresses of the host's resolvers, in the order in which to try them."""
        ...

    def list_search_domains(self) -> Sequence[str]:
        """Return the host's current search domains."""
        ...

    async def ask(self, server: str, query: bytes, *, by_tcp: bool) -> bytes | None:
        """Send a query to a resolver and return its reply, or None if it is unreachable. There is no timeout."""
        ...


@frozen
class GatewaySockets:
    """The UDP socket and the listening TCP socket of one address. Several processes may read from the same sockets."""

    datagrams: socket.socket
    listener: socket.socket

    @classmethod
    def bind(cls, address: str, port: int) -> GatewaySockets:
        """Bind both sockets. Raise `DnsListenError` if either cannot be bound."""
        try:
            with close_on_error(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as datagrams:
                datagrams.bind((address, port))
                return cls(datagrams, socket.create_server((address, port)))
        except OSError as error:
            raise DnsListenError(f"{address} port {port}: {_describe_bind_error(error)}") from None

    @classmethod
    def adopt(cls, datagrams: int, listener: int) -> GatewaySockets:
        """Take ownership of the `descriptors` that another process has passed."""
        return cls(socket.socket(fileno=datagrams), socket.socket(fileno=listener))

    @property
    def address(self) -> str:
        return str(self.datagrams.getsockname()[0])

    @property
    def descriptors(self) -> tuple[int, int]:
        return self.datagrams.fileno(), self.listener.fileno()

    def duplicate(self) -> GatewaySockets:
        """Return the same sockets under new descriptors. Raise `DnsListenError` if the process has too many."""
        try:
            # `socket.dup` would switch the socket to blocking mode, for every process that shares it.
            with close_on_error(socket.socket(fileno=os.dup(self.datagrams.fileno()))) as datagrams:
                return GatewaySockets(datagrams, socket.socket(fileno=os.dup(self.listener.fileno())))
        except OSError as error:
            raise DnsListenError(f"{self.address}: {_describe_bind_error(error)}") from None

    def close(self) -> None:
        self.datagrams.close()
        self.listener.close()


class SystemDnsNet:
    """The `DnsNet` that uses the host's real network. `port` is used both for listening and for upstream queries.

    `open_gateway` returns the sockets for an address, which `serve` closes when it ends. By default, it binds new ones.
    """

    def __init__(
        self,
        port: int = DNS_PORT,
        resolv_conf: Path = RESOLV_CONF,
        systemd_resolv_conf: Path = SYSTEMD_RESOLV_CONF,
        open_gateway: Callable[[str], GatewaySockets] | None = None,
    ) -> None:
        self.port = port
        self._resolv_conf = resolv_conf
        self._systemd_resolv_conf = systemd_resolv_conf
        self._open_gateway = open_gateway or partial(GatewaySockets.bind, port=port)
        self._readers: dict[trio.CancelScope, trio.Event] = {}
        """For each call of `serve`, the scope in which it reads, and the event that is set after its last reply."""

    async def serve(self, address: str, client_subnet: IPv4Network, handler: DnsHandler) -> None:
        """Listen on both UDP and TCP, and fail if either cannot be bound."""
        sockets = self._open_gateway(address)
        reading, finished = trio.CancelScope(), trio.Event()
        self._readers[reading] = finished
        serve_client = partial(_serve_client, client_subnet, handler, trio.CapacityLimiter(TCP_CLIENTS_MAX))
        try:
            with (
                trio.socket.from_stdlib_socket(sockets.datagrams) as datagrams,
                trio.socket.from_stdlib_socket(sockets.listener) as listener,
            ):
                async with trio.open_nursery() as queries:
                    with reading:
                        async with trio.open_nursery() as readers:
                            accept = partial(trio.serve_listeners, handler_nursery=queries)
                            readers.start_soon(accept, serve_client, [trio.SocketListener(listener)])
                            while True:
                                query, sender = await datagrams.recvfrom(QUERY_BYTES_MAX)
                                if IPv4Address(sender[0]) in client_subnet:
                                    queries.start_soon(_serve_datagram, datagrams, handler, query, sender)
        finally:
            del self._readers[reading]
            finished.set()
        await trio.sleep_forever()

    async def drain(self) -> None:
        """Leave new queries to the other processes that have the sockets, and wait for the replies to those already read."""
        readers = dict(self._readers)
        for reading in readers:
            reading.cancel()
        with trio.move_on_after(DRAIN_TIMEOUT_S):
            for finished in readers.values():
                await finished.wait()

    def list_upstreams(self) -> Sequence[str]:
        """Return the resolvers from resolv.conf. The file is reread on each call, which takes microseconds, because
        hosts move between networks.
        """
        servers = _read_nameservers(self._resolv_conf)
        if any(server.startswith("127.") for server in servers):
            servers += _read_nameservers(self._systemd_resolv_conf)
        return list(dict.fromkeys(servers))[:UPSTREAMS_MAX]

    def list_search_domains(self) -> Sequence[str]:
        """Return the search domains, rereading resolv.conf on each call. As in the C library, if several lines set the
        search domains, the last line wins.
        """
        lines = [words[1:] for words in _read_directives(self._resolv_conf) if words[0] in ("search", "domain")]
        return lines[-1][:SEARCH_DOMAINS_MAX] if lines else []

    async def ask(self, server: str, query: bytes, *, by_tcp: bool) -> bytes | None:
        """Send a query from a new source port, which an attacker would have to guess in order to forge a reply."""
        kind = socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM
        try:
            # AI_NUMERICHOST avoids a lookup, but still resolves the interface of a link-local address.
            address_infos = socket.getaddrinfo(server, self.port, type=kind, flags=socket.AI_NUMERICHOST)
            family, _, _, _, address = address_infos[0]
            with trio.socket.socket(family, kind) as connection:
                await connection.connect(address)
                if by_tcp:
                    stream = trio.SocketStream(connection)
                    await _send_message(stream, query)
                    return await _receive_message(stream)
                await connection.send(query)
                return await connection.recv(REPLY_BYTES_MAX)
        except (OSError, trio.BrokenResourceError):
            return None


def _read_nameservers(file: Path) -> list[str]:
    return [words[1] for words in _read_directives(file) if words[0] == "nameserver"]


def _read_directives(file: Path) -> list[list[str]]:
    """Split each line of the file into words, and return the lines that have at least two words."""
    try:
        lines = file.read_text(errors="replace").splitlines()
    except OSError:
        return []
    return [words for line in lines if len(words := line.split()) > 1]


def _describe_bind_error(error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return "another program is already listening on this address and port"
    return (os.strerror(error.errno) if error.errno else str(error)).lower()


async def _serve_datagram(
    datagrams: trio.socket.SocketType, handler: DnsHandler, query: bytes, sender: tuple[str, int]
) -> None:
    reply = await handler(DnsRequest(query, sender[0]))
    if reply is not None:
        with suppress(OSError):  # the client is gone or unreachable
            await datagrams.sendto(reply, sender)


async def _serve_client(
    client_subnet: IPv4Network, handler: DnsHandler, client_limiter: trio.CapacityLimiter, stream: trio.SocketStream
) -> None:
    """Serve one TCP client. Anyone can connect to the host's addresses, so clients outside `client_subnet` are dropped
    before they count toward the connection limit.
    """
    async with stream:
        with suppress(OSError, trio.BrokenResourceError, trio.WouldBlock), trio.move_on_after(TCP_CONNECTION_TIMEOUT_S):
            client_address = stream.socket.getpeername()[0]
            if IPv4Address(client_address) not in client_subnet:
                return
            client_limiter.acquire_nowait()
            try:
                while query := await _receive_message(stream):
                    reply = await handler(DnsRequest(query, client_address, by_tcp=True))
                    if reply is None:
                        return
                    await _send_message(stream, reply)
            finally:
                client_limiter.release()


async def _send_message(stream: trio.SocketStream, message: bytes) -> None:
    await stream.send_all(len(message).to_bytes(2) + message)


async def _receive_message(stream: trio.SocketStream) -> bytes | None:
    """Return the next length-prefixed message, or None if the peer has closed the connection."""
    length = await _receive_exactly(stream, 2)
    return await _receive_exactly(stream, int.from_bytes(length)) if length else None


async def _receive_exactly(stream: trio.SocketStream, size: int) -> bytes | None:
    received = b""
    while len(received) < size:
        part = await stream.receive_some(size - len(received))
        if not part:
            return None
        received += part
    return received
