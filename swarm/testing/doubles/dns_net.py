"""An in-memory DNS port for a simulated host. Containers send queries through `ask_gateway`, and the test defines the
upstream resolvers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from ipaddress import IPv4Address, IPv4Network

import trio
from attrs import define, field

from swarm.ports.network.dns_net import DnsHandler, DnsListenError, DnsRequest


@define
class MemoryDnsNet:
    """An in-memory `ports.network.dns_net.DnsNet`."""

    resolvers: dict[str, Callable[[bytes], bytes | None]] = field(factory=dict)
    """The host's resolvers by address, in order. Each maps a query to its reply, or to None if it does not respond."""
    searched: tuple[str, ...] = ()
    """The host's DNS search domains."""
    taken: set[str] = field(factory=set)
    """The addresses that are in use by other programs."""
    gateways: dict[str, tuple[IPv4Network, DnsHandler]] = field(factory=dict, init=False)
    """The gateway addresses being served, each with its clients' subnet and its query handler."""

    async def serve(self, address: str, askers: IPv4Network, answer: DnsHandler) -> None:
        """Serve DNS queries at an address until canceled."""
        await trio.lowlevel.checkpoint()
        if address in self.taken or address in self.gateways:
            raise DnsListenError(f"{address} port 53: the address is in use by another program")
        self.gateways[address] = askers, answer
        try:
            await trio.sleep_forever()
        finally:
            del self.gateways[address]

    def list_upstreams(self) -> Sequence[str]:
        return list(self.resolvers)

    def list_search_domains(self) -> Sequence[str]:
        return self.searched

    async def ask(self, server: str, query: bytes, *, by_tcp: bool) -> bytes | None:
        """Send a query to one of `resolvers`. Return its reply at once, or block forever if it does not respond."""
        await trio.lowlevel.checkpoint()
        reply = self.resolvers[server](query)
        if reply is None:
            await trio.sleep_forever()
        return reply

    async def ask_gateway(self, gateway: str, asker: str, query: bytes, *, by_tcp: bool = False) -> bytes | None:
        """Send a query to a gateway from the container with the address `asker`, and return the reply.

        Return None if there is no reply or nothing is listening on the gateway.
        """
        if gateway not in self.gateways:
            return None
        askers, answer = self.gateways[gateway]
        return await answer(DnsRequest(query, asker, by_tcp)) if IPv4Address(asker) in askers else None
