"""Listens and dials in the simulated network, verifying both certificates as TLS would."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarm.ca.certificates import CertificateError, parse_peer, verify_chain
from swarm.ca.credentials import Credentials
from swarm.ca.identity import ANONYMOUS, Peer, PeerRole
from swarm.ports.clock import Clock
from swarm.ports.network.net import DialError, Listener, Transport
from swarm.testing.sim.net import DaemonIncarnation, SimListener, SimNetwork, SimTransport


class SimNet:
    """The `actors.context.NodeNet` of one incarnation of a simulated node."""

    def __init__(self, network: SimNetwork, life: DaemonIncarnation, clock: Clock) -> None:
        self._network = network
        self._life = life
        self._clock = clock
        self._credentials: Credentials | None = None
        self._listeners: list[SimListener] = []

    def set_credentials(self, credentials: Credentials | None) -> None:
        """Use these credentials for new connections."""
        self._credentials = credentials
        for listener in self._listeners:
            listener.credentials = credentials

    @asynccontextmanager
    async def listen(self, address: str) -> AsyncIterator[Listener]:
        host, _, port = address.rpartition(":")
        bound = f"{host}:{self._network.allocate_port()}" if port == "0" else address
        listener = self._network.bind(self._life, bound, self._credentials)
        self._listeners.append(listener)
        try:
            yield listener
        finally:
            self._listeners.remove(listener)
            self._network.unbind(listener)

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        """Connect to an address, verifying the certificates of both sides."""
        await trio.lowlevel.checkpoint()
        await self._life.check()
        listener = await self._reach_listener(address, timeout_s)
        credentials = None if anonymous else self._credentials
        server_peer = self._verify_server(address, listener, anonymous)
        client_peer = ANONYMOUS
        if credentials is not None:
            assert listener.credentials is not None, "the listener must have credentials once the server is verified"
            try:
                client_peer = verify_chain(
                    credentials.certificate_pem, listener.credentials.root_pem, self._clock.now()
                )
            except CertificateError as error:
                raise DialError(
                    f"cannot connect to {address}: the server refused this node's certificate: {error}"
                ) from None
        forth, back = self._network.connect(self._life, listener.life)
        server_end = SimTransport(
            listener.life, client_peer, f"{self._life.host}:{self._network.allocate_port()}", back, forth
        )
        try:
            with trio.fail_after(timeout_s):
                await listener.queue.send(server_end)
        except (trio.ClosedResourceError, trio.BrokenResourceError, trio.TooSlowError):
            raise DialError(f"cannot connect to {address}: the server stopped listening") from None
        return SimTransport(self._life, server_peer, address, forth, back)

    async def _reach_listener(self, address: str, timeout_s: float) -> SimListener:
        """Wait as long as the handshakes would take, and return the listener at the address. Raise `DialError` if it is
        unreachable.
        """
        network, source, target = self._network, self._life.host, address.rpartition(":")[0]
        with trio.move_on_after(timeout_s):
            await trio.sleep(3 * network.draw_latency(source, target))
            await network.wait_until_unblocked(source, target)
            listener = network.find_listener(address)
            if listener is None or target in network.refusing:
                raise DialError(f"cannot connect to {address}: connection refused; is swarm running there?")
            return listener
        raise DialError(f"cannot connect to {address}: no response within {timeout_s:g} s")

    def _verify_server(self, address: str, listener: SimListener, anonymous: bool) -> Peer:
        credentials = listener.credentials
        if credentials is None:
            raise DialError(f"cannot connect to {address}: the server has no certificate")
        try:
            if self._credentials is None or (anonymous and not self._credentials.root_pem):
                peer = parse_peer(credentials.certificate_pem)
            else:
                peer = verify_chain(credentials.certificate_pem, self._credentials.root_pem, self._clock.now())
        except CertificateError as error:
            raise DialError(f"cannot connect to {address}: {error}") from None
        if peer.role is not PeerRole.MANAGER:
            raise DialError(f"cannot connect to {address}: the server's certificate is not a manager certificate")
        return peer
