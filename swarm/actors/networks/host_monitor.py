"""Implements the `host_network` actor, which keeps the MTU and the routes in this node's description up to date."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection

import trio
from attrs import define, field

from swarm.ports.network.host_names import ResolveHost, remember_addresses
from swarm.ports.network.host_network import HostNetwork, HostNetworkFacts
from swarm.ports.network.tools import LinkError
from swarm.runtime import Actor

log = logging.getLogger("swarm.networks")

MEASUREMENT_INTERVAL_S = 30.0
"""Seconds between measurements while no route changes. A change of a device's MTU is noticed only in this way."""
FIRST_MEASUREMENT_WAIT_S = 2.0
"""Seconds for which the node's start waits for the first measurement."""
PAUSE_FACTOR = 20
"""The pause after a measurement, as a multiple of its duration. It limits the cost on a host whose routes keep changing."""


@define
class HostNetworkReport:
    """The latest measurement. The `host_network` actor writes it, and the node description reads it."""

    facts: HostNetworkFacts = field(factory=HostNetworkFacts)


class HostNetworkMonitor(Actor):
    """The `host_network` actor. It calls `on_change` after it has changed `report`.

    `list_hosts` returns the host names or addresses of the managers and of this node.
    """

    def __init__(
        self,
        host: HostNetwork,
        list_hosts: Callable[[], Collection[str]],
        resolve_host: ResolveHost,
        report: HostNetworkReport,
        on_change: Callable[[], None],
    ) -> None:
        self._host = host
        self._list_hosts = list_hosts
        self._resolve_host = remember_addresses(resolve_host)
        self._report = report
        self._on_change = on_change

    async def on_start(self) -> None:
        """Measure before the node registers, so that its very first network already fits the host."""
        with trio.move_on_after(FIRST_MEASUREMENT_WAIT_S):
            await self._measure()
        self.job(self._monitor)

    async def _monitor(self) -> None:
        try:
            while True:
                started_at = trio.current_time()
                await self._measure()
                await trio.sleep(min(PAUSE_FACTOR * (trio.current_time() - started_at), MEASUREMENT_INTERVAL_S))
                with trio.move_on_after(MEASUREMENT_INTERVAL_S):
                    await self._host.wait_for_change()
        finally:
            self._host.close()

    async def _measure(self) -> None:
        addresses = [await self._resolve_host(host) for host in self._list_hosts()]
        try:
            facts = await self._host.measure(sorted(filter(None, addresses)))
        except LinkError as error:
            log.debug("cannot measure the host's network: %s", error)
            return
        if facts != self._report.facts:
            self._report.facts = facts
            self._on_change()
