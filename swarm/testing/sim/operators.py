"""Simulates the operators of a cluster. Operators connect to the daemons' local sockets and never handle incoming calls."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Any

from swarm.ports.entropy import SeededEntropy
from swarm.ports.network.net import Transport
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.sim.machine import SimClock
from swarm.testing.sim.net import DaemonIncarnation, SimNetwork
from swarm.wire.calls import IncomingCall
from swarm.wire.routing.links import Links, open_links


def open_operators(network: SimNetwork, seed: str) -> AbstractAsyncContextManager[Links]:
    """Open the links between operators and the daemons on this network."""
    return open_links(
        _LocalSocketNet(network), _RejectingCallHandler(), clock=SimClock(), entropy=SeededEntropy(f"operator {seed}")
    )


class _LocalSocketNet:
    """A `Net` that can dial only local sockets."""

    def __init__(self, network: SimNetwork) -> None:
        self._network = network
        self._life = DaemonIncarnation("operator")

    def listen(self, address: str) -> Any:
        """Raise `NotImplementedError`; operators do not accept connections."""
        raise NotImplementedError

    async def dial(self, address: str, *, anonymous: bool = False, timeout_s: float) -> Transport:
        return await self._network.dial_local(self._life, address)


class _RejectingCallHandler:
    """A call handler that rejects every call."""

    def handle(self, incoming: IncomingCall) -> None:
        incoming.fail(SwarmError(ErrorCode.DENIED, "a simulated operator client does not accept incoming calls"))
