"""The actor `balancer`: connects the virtual addresses of services to their tasks, for the containers of this node.

Names resolve to a virtual address only while this node serves it, and otherwise to the addresses of the tasks. Each
network has a `Reconciler`.
"""

from __future__ import annotations

import logging
from functools import partial

import trio
from attrs import define, field

from swarm.actors.networks.messages import ServicesChanged, SettleNetworks
from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import Balancing
from swarm.plan.networks.names import NameTable
from swarm.ports.entropy import Entropy
from swarm.runtime import Actor, Turn, on
from swarm.runtime.reconciler import Operation, Reconciler, Retry

log = logging.getLogger("swarm.networks")

GATHER_S = 0.03
"""Least time between two operations. The first change after a quiet time does not wait."""
RETRY_S, RETRY_S_MAX = 0.5, 30.0
"""First and longest pause after a failure."""
EMPTY_S = 10.0
"""Seconds for which connections to a service without tasks wait for the next one. After that they are refused."""


@define(eq=False)
class _Served:
    """One network's state."""

    reconciler: Reconciler[None, ExecutorError]
    wanted: frozenset[str] = frozenset()
    """The virtual addresses of the last operation, including those where connections are refused."""
    addresses: frozenset[str] = frozenset()
    """Those that this node serves."""
    empty: dict[str, trio.CancelScope | None] = field(factory=dict)
    """Those without tasks: the timer until connections are refused, and None from then on."""


class BalancerActor(Actor):
    """Serves the virtual addresses of all networks in `table`, once `ServicesChanged` has named them."""

    def __init__(self, balancing: Balancing, table: NameTable, entropy: Entropy) -> None:
        self._balancing = balancing
        self._table = table
        self._retry = Retry(ExecutorError, RETRY_S, RETRY_S_MAX, entropy.uniform)
        self._served: dict[str, _Served] = {}
        """By case-folded network name."""

    @on(ServicesChanged)
    def services_changed(self, message: ServicesChanged, turn: Turn[None]) -> None:
        network = message.network.casefold()
        if network not in self._served:
            apply, ended, report = (
                partial(self._apply, network),
                partial(self._ended, network),
                partial(self._report, network),
            )
            self._served[network] = _Served(Reconciler(self, apply, ended, report, self._retry, GATHER_S))
        self._served[network].reconciler.want()

    @on(SettleNetworks)
    def settle(self, request: SettleNetworks, turn: Turn[None]) -> None:
        """Answer when all changes were applied, or have failed: names then lead to the tasks themselves."""
        self.answer_in_job(turn, self._settle, [served.reconciler for served in self._served.values()])

    async def _settle(self, reconcilers: list[Reconciler[None, ExecutorError]]) -> None:
        for reconciler in reconcilers:
            await reconciler.tried()

    def _apply(self, network: str) -> Operation[None] | None:
        """Serve the addresses of the network's services, or forget the network if this node has left it."""
        known, served = self._table.get(network), self._served[network]
        services = {} if known is None else known.services()
        for address in [address for address in served.empty if services.get(address, "gone")]:
            if (timer := served.empty.pop(address)) is not None:
                timer.cancel()
        if known is None:
            del self._served[network]
            self._tell_names()
            return None
        for address, tasks in services.items():
            if not tasks and address not in served.empty:
                served.empty[address] = self.after(EMPTY_S, self._refuse, served, address)
        served.wanted = frozenset(services)
        refused = {address for address, timer in served.empty.items() if timer is None}
        wanted = {address: tasks for address, tasks in services.items() if address not in refused}
        return partial(self._balancing.balance, known.place, wanted)

    def _refuse(self, served: _Served, address: str) -> None:
        """Refuse connections to a service that has had no task for `EMPTY_S`."""
        served.empty[address] = None
        served.reconciler.want()

    def _report(self, network: str, problem: str) -> None:
        if self._served[network].wanted:
            text = "on network %s, names lead to the addresses of all tasks instead of the service's own: %s"
            log.warning(text, network, problem)

    def _ended(self, network: str, error: ExecutorError | None) -> None:
        """Make names resolve to the addresses that are served now."""
        served = self._served[network]
        served.addresses = served.wanted if error is None else frozenset()
        self._tell_names()

    def _tell_names(self) -> None:
        self._table.serve(frozenset().union(*(served.addresses for served in self._served.values())))
