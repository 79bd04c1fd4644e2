"""Ends the connections between this node's containers and lost tasks, by the rules in `plan/networks/lost_peers.py`.

A *sweep* lists the containers' connections and checks their peers. It runs when a session begins or a remote address
loses its holder, and repeats while a connection is *in doubt*: its peer's address has no holder, or a new one. At other
times, no connections are listed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

import trio

from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import ContainerConnections
from swarm.model.addresses.subnets import NodeNetwork
from swarm.plan.networks.lost_peers import AddressHolders, TcpConnection, is_remote_container
from swarm.plan.networks.names import NetworkState
from swarm.runtime import Actor
from swarm.runtime.reconciler import Reconciler, ReconcileRetryPolicy

log = logging.getLogger("swarm.networks")

SWEEP_INTERVAL_MIN_S = 1.0
"""The minimum time between two sweeps, each of which lists the sockets of all containers on the network."""
RECHECK_INTERVAL_S = 4.0
"""Seconds between sweeps while a connection is in doubt."""
CONCURRENT_PROBES_MAX = 256
"""The maximum number of addresses that are probed at once. Each probe needs a socket. The limit is high enough to probe
all containers of one lost node together.
"""


class ConnectionSweeper:
    """The part of the `networks` actor that checks the connections on one network."""

    def __init__(
        self,
        actor: Actor,
        connections: ContainerConnections,
        get_state: Callable[[], NetworkState | None],
        retry: ReconcileRetryPolicy[ExecutorError],
    ) -> None:
        self._connections = connections
        self._get_state = get_state
        self._state: NetworkState | None = None
        self._holders = AddressHolders()
        self._has_doubts = False
        self.reconciler: Reconciler[None, ExecutorError] = Reconciler(
            actor, lambda: self._sweep, self._handle_result, self._log_problem, retry, SWEEP_INTERVAL_MIN_S
        )

    async def _sweep(self) -> None:
        state, now = self._get_state(), trio.current_time()
        if state is None or (holders := state.map_address_holders()) is None:
            self._has_doubts = False
            return
        # A new state object comes from a full update, so this node may have missed changes, and other nodes may even
        # have aborted their connections to it. Treat every address's holder as new.
        if state is not self._state:
            self._state, self._holders, self._has_doubts = state, AddressHolders(), True
        released = self._holders.update(holders, now)
        self._has_doubts |= any(is_remote_container(state.place, address) for address in released)
        if not self._has_doubts:
            return
        doubtful = await self._list_doubtful(state.place, now)
        self._has_doubts = bool(doubtful)
        if doubtful:
            await self._connections.prompt([it for it in doubtful if not it.is_connecting])
            await self._abort_unreachable([it for it in doubtful if it.peer not in holders])

    async def _list_doubtful(self, place: NodeNetwork, now: float) -> list[TcpConnection]:
        # A socket that is still connecting matters only if it connects to a virtual IP, because conntrack then sends
        # every retry to the same task.
        listed = await self._connections.list_open(place)
        connections = [it for it in listed if not it.is_connecting or it.peer != it.remote[0]]
        unsettled = {it.peer for it in connections if not self._holders.is_settled(it.peer, now)}
        peers = {peer for peer in unsettled if is_remote_container(place, peer)}
        return [it for it in connections if it.peer in peers]

    async def _abort_unreachable(self, connections: Sequence[TcpConnection]) -> None:
        silent, limiter = set[str](), trio.CapacityLimiter(CONCURRENT_PROBES_MAX)

        async def probe(connection: TcpConnection) -> None:
            async with limiter:
                if await self._connections.is_peer_silent(connection):
                    silent.add(connection.peer)

        async with trio.open_nursery() as nursery:
            for connection in {it.peer: it for it in connections}.values():
                nursery.start_soon(probe, connection)
        # An address may have been given to a new container during the probes.
        state = self._get_state()
        if (
            state is not None
            and (holders := state.map_address_holders()) is not None
            and (lost := silent - holders.keys())
        ):
            await self._connections.abort([it for it in connections if it.peer in lost])
            log.info(
                "aborted the connections with lost tasks on network %s: %s", state.place.name, ", ".join(sorted(lost))
            )

    def _handle_result(self, error: ExecutorError | None) -> None:
        if error is None and self._has_doubts:
            self.reconciler.requeue_after(RECHECK_INTERVAL_S)

    def _log_problem(self, problem: str) -> None:
        log.warning("connections with lost tasks may hang: %s", problem)
