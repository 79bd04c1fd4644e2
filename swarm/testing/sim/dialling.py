"""Listening and dialling in the simulated network, with the checks that TLS would make of both certificates."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from swarm.ca.certificates import CertificateError, peer_of, verify_chain
from swarm.ca.credentials import Credentials
from swarm.ca.identity import ANONYMOUS, Peer, PeerRole
from swarm.ports.clock import Clock
from swarm.ports.network.net import DialError, Listener, Transport
from swarm.testing.sim.net import Life, SimListener, SimNetwork, SimTransport


class SimNet:
    """One run of a node in the network, as an `actors.context.NodeNet`."""

    def __init__(self, network: SimNetwork, life: Life, clock: Clock) -> None:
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
        bound = f"{host}:{self._network.port()}" if port == "0" else address
        listener = self._network.bind(self._life, bound, self._credentials)
        self._listeners.append(listener)
        try:
            yield listener
        finally:
            self._listeners.remove(listener)
            self._network.unbind(listener)

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        """Connect, with checks of both certificates."""
        await trio.lowlevel.checkpoint()
        await self._life.check()
        listener = await self._reach(address, timeout_s)
        mine = None if anonymous else self._credentials
        there = self._identity_of(address, listener, anonymous)
        here = ANONYMOUS
        if mine is not None:
            assert listener.credentials is not None, "checked with the server's identity"
            try:
                here = verify_chain(mine.certificate_pem, listener.credentials.root_pem, self._clock.now())
            except CertificateError as error:
                raise DialError(f"cannot connect to {address}: it refused this node's certificate: {error}") from None
        forth, back = self._network.connect(self._life, listener.life)
        far = SimTransport(listener.life, here, f"{self._life.host}:{self._network.port()}", back, forth)
        try:
            with trio.fail_after(timeout_s):
                await listener.queue.send(far)
        except (trio.ClosedResourceError, trio.BrokenResourceError, trio.TooSlowError):
            raise DialError(f"cannot connect to {address}: it stopped listening") from None
        return SimTransport(self._life, there, address, forth, back)

    async def _reach(self, address: str, timeout_s: float) -> SimListener:
        """The listener at the address, after the time that handshakes take."""
        network, source, target = self._network, self._life.host, address.rpartition(":")[0]
        with trio.move_on_after(timeout_s):
            await trio.sleep(3 * network.latency(source, target))
            await network.open_both_ways(source, target)
            listener = network.listener_at(address)
            if listener is None or target in network.refusing:
                raise DialError(f"cannot connect to {address}: connection refused; is swarm running there?")
            return listener
        raise DialError(f"cannot connect to {address}: nothing answered within {timeout_s:g} s")

    def _identity_of(self, address: str, listener: SimListener, anonymous: bool) -> Peer:
        theirs = listener.credentials
        if theirs is None:
            raise DialError(f"cannot connect to {address}: it has no certificate")
        try:
            if self._credentials is None or (anonymous and not self._credentials.root_pem):
                there = peer_of(theirs.certificate_pem)
            else:
                there = verify_chain(theirs.certificate_pem, self._credentials.root_pem, self._clock.now())
        except CertificateError as error:
            raise DialError(f"cannot connect to {address}: {error}") from None
        if there.role is not PeerRole.MANAGER:
            raise DialError(f"cannot connect to {address}: its certificate is not a manager's")
        return there
