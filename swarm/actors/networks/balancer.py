"""Implements the `balancer` actor, which routes the virtual IPs of services to their tasks for this node's containers.

A name resolves to a virtual IP only while this node serves that IP, and otherwise to the addresses of the tasks. Each
network has its own `Reconciler`.
"""

from __future__ import annotations

import logging
from functools import partial

import trio
from attrs import define, field

from swarm.actors.networks.messages import ServicesChanged, WaitForNetworkSync
from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import LoadBalancing
from swarm.plan.networks.names import NameTable
from swarm.ports.entropy import Entropy
from swarm.runtime import Actor, Turn, handles
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy

log = logging.getLogger("swarm.networks")

UPDATE_INTERVAL_MIN_S = 0.03
"""The minimum time between two updates. The first update after an idle period is applied immediately."""
RETRY_S, RETRY_S_MAX = 0.5, 30.0
"""The initial and maximum retry delay after a failure, in seconds."""
NO_BACKEND_GRACE_S = 10.0
"""Seconds for which connections to a service without tasks wait for a new task. After that, they are refused."""


@define(eq=False)
class _BalancedNetwork:
    """The load-balancing state of one network."""

    reconciler: Reconciler[None, ExecutorError]
    wanted: frozenset[str] = frozenset()
    """The virtual IPs that the last update tried to configure, including virtual IPs that refuse connections."""
    addresses: frozenset[str] = frozenset()
    """The virtual IPs that this node currently serves."""
    empty: dict[str, trio.CancelScope | None] = field(factory=dict)
    """The virtual IPs that have no tasks. Each maps to the timer after which connections are refused, or to None once
    that timer has fired.
    """


class BalancerActor(Actor):
    """The actor that serves the virtual IPs of each network in `table`. It starts serving a network when it receives
    the first `ServicesChanged` message for that network.
    """

    def __init__(self, balancing: LoadBalancing, table: NameTable, entropy: Entropy) -> None:
        self._balancing = balancing
        self._table = table
        self._retry = ReconcileRetryPolicy(ExecutorError, RETRY_S, RETRY_S_MAX, entropy.uniform)
        self._served: dict[str, _BalancedNetwork] = {}
        """The state of each network, by case-folded name."""

    @handles(ServicesChanged)
    def handle_services_changed(self, message: ServicesChanged, turn: Turn[None]) -> None:
        network = message.network.casefold()
        if network not in self._served:
            apply, ended, report = (
                partial(self._plan_operation, network),
                partial(self._handle_balance_result, network),
                partial(self._log_problem, network),
            )
            self._served[network] = _BalancedNetwork(
                Reconciler(self, apply, ended, report, self._retry, UPDATE_INTERVAL_MIN_S)
            )
        self._served[network].reconciler.trigger()

    @handles(WaitForNetworkSync)
    def settle(self, request: WaitForNetworkSync, turn: Turn[None]) -> None:
        """Reply once every pending update has been applied or has failed. After a failure, names resolve directly to
        the tasks.
        """
        self.answer_in_job(turn, self._wait_for_reconcilers, [served.reconciler for served in self._served.values()])

    async def _wait_for_reconcilers(self, reconcilers: list[Reconciler[None, ExecutorError]]) -> None:
        for reconciler in reconcilers:
            await reconciler.wait_until_attempted()

    def _plan_operation(self, network: str) -> Operation[None] | None:
        """Return the operation that updates the network's virtual IPs. If this node has left the network, discard the
        network's state instead.
        """
        state, served = self._table.get(network), self._served[network]
        services = {} if state is None else state.get_vip_backends()
        # Cancel the timer of each virtual IP that has tasks again or no longer exists.
        for address in [address for address in served.empty if services.get(address, "gone")]:
            if (timer := served.empty.pop(address)) is not None:
                timer.cancel()
        if state is None:
            del self._served[network]
            self._publish_served_vips()
            return None
        for address, tasks in services.items():
            if not tasks and address not in served.empty:
                served.empty[address] = self.call_later(NO_BACKEND_GRACE_S, self._refuse_connections, served, address)
        served.wanted = frozenset(services)
        refused = {address for address, timer in served.empty.items() if timer is None}
        backends = {address: tasks for address, tasks in services.items() if address not in refused}
        return partial(self._balancing.balance, state.place, backends)

    def _refuse_connections(self, network: _BalancedNetwork, address: str) -> None:
        """Start refusing connections to a service that has had no task for `NO_BACKEND_GRACE_S`."""
        network.empty[address] = None
        network.reconciler.trigger()

    def _log_problem(self, network: str, problem: str) -> None:
        if self._served[network].wanted:
            text = "on network %s, service names resolve to task addresses instead of virtual IPs: %s"
            log.warning(text, network, problem)

    def _handle_balance_result(self, network: str, error: ExecutorError | None) -> None:
        """Update the name table with the virtual IPs that are served after an operation."""
        served = self._served[network]
        served.addresses = served.wanted if error is None else frozenset()
        self._publish_served_vips()

    def _publish_served_vips(self) -> None:
        self._table.set_served_vips(frozenset().union(*(served.addresses for served in self._served.values())))
