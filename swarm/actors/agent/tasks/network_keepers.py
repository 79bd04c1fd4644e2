"""Gives the agent and its tasks access to the `networks` and `mesh` actors, which connect this node and open its
published ports.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.tasks.routed_ports import RoutedPorts
from swarm.actors.networks.balancer import BalancerActor
from swarm.actors.networks.messages import (
    JoinNetworks,
    LeaveNetworks,
    NameServer,
    NetworksAssigned,
    OutlivesDaemon,
    WaitForNetworkSync,
)
from swarm.actors.networks.networks import NetworksActor
from swarm.actors.pollers import PollingClientTracker
from swarm.actors.published_ports.mesh import Mesh
from swarm.actors.published_ports.messages import HiddenPortStatus, LeaveMesh, PortsAssigned, WaitForMeshSync
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.capabilities import LoadBalancing, Networking
from swarm.model.ids import NodeId, TaskId
from swarm.model.readiness import list_routed_ports
from swarm.plan.networks.names import NameTable
from swarm.plan.networks.versioned_table import compute_batch_interval_s
from swarm.plan.published_ports.entries import MeshChange, MeshTable, format_stopping_id
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import ResolveHost
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import ErrorCode, Ref, Request, Scope, SwarmError
from swarm.wire.messages.dispatcher import Assignments, AwaitTaskDeregistration, ConfirmNetworks

JOIN_TIMEOUT_S = 60.0
"""Seconds that a task waits for its networks before its status is updated with the reason for the delay."""
LEAVE_TIMEOUT_S = 10.0
DEREGISTRATION_TIMEOUT_S = 25.0
"""The maximum number of seconds that a stopping task waits for other nodes to stop routing to it.

Another node may be too busy to update its packet tables, or may run a proxy that polls for tasks only every 15 seconds.
"""
DEREGISTRATION_RETRY_DELAY_S = 0.5
CONCURRENT_DEREGISTRATIONS_MAX = 4
"""The maximum number of concurrent `AwaitTaskDeregistration` requests from this node to the leader.

The requests queued behind them are usually answered immediately. Without a limit, stopping a large service could
saturate the connection between two managers.
"""
SETTLE_TIMEOUT_S = 60.0
PACKET_TABLE_SYNC_TIMEOUT_S = 10.0
"""The maximum number of seconds that a stopping task waits for the local packet tables to be updated. The limit is
needed because the update may never succeed.
"""


class NetworkKeeper:
    """The agent's interface to the networks of one node. The agent forwards assignments, and supervisors call `join`
    from their jobs.
    """

    def __init__(
        self,
        node_id: NodeId,
        networking: Networking | None,
        name_server: NameServer | None,
        resolve_host: ResolveHost,
        entropy: Entropy,
        underlay: Underlay,
        pollers: PollingClientTracker | None = None,
    ) -> None:
        """Initialize the keeper. `pollers` tracks the clients that poll this node for task addresses."""
        self._pollers = pollers or PollingClientTracker()
        self._node_id = node_id
        self._networking = networking
        """The executor's networking support, or None if no executor supports networking. If None, the `networks` actor
        is not started.
        """
        self._server = name_server
        self._address_of = resolve_host
        self._entropy = entropy
        self._underlay = underlay
        self.table = NameTable()
        self.session: SessionUp | None = None
        """The agent's current session."""
        self._actor: Ref | None = None
        self._unconfirmed: tuple[SessionUp, Assignments, float] | None = None
        """The latest assignments whose network changes have not been confirmed to the leader yet, as a tuple of the
        session, the assignments and their arrival time.

        The session is needed because sequence numbers start at 1 in each session.
        """
        self._is_confirming = False
        self._departing = trio.CapacityLimiter(CONCURRENT_DEREGISTRATIONS_MAX)

    async def open(self, scope: Scope, store: TaskStore) -> None:
        """Start the `networks` actor with the networks that the previous daemon knew."""
        networking = self._networking
        if networking is None:
            return
        persisted = await store.networks()
        for network in persisted:
            self.table.apply_change(network)
        if isinstance(self._server, OutlivesDaemon) and await self._server.take_over(self.table):
            # After a crash, the disk lacks the last changes.
            removed = [network.name for network in persisted if self.table.get(network.name) is None]
            with suppress(SwarmError):  # The first update from the managers is saved again.
                await store.record_networks([state.to_full_change() for state in self.table.all()], removed)
        balancer = None
        if isinstance(networking, LoadBalancing):
            balancer = await scope.start("balancer", partial(BalancerActor, networking, self.table, self._entropy))
        parts = self._server, self._address_of, self.table, store, self._entropy, self._underlay, balancer
        self._actor = await scope.start("networks", partial(NetworksActor, self._node_id, networking, *parts))

    async def forward_assignments(self, assignments: Assignments) -> None:
        """Forward the network changes in `assignments` to the `networks` actor."""
        if self._actor is not None and (assignments.full or assignments.networks or assignments.networks_left):
            await self._actor.tell(NetworksAssigned(assignments.full, assignments.networks, assignments.networks_left))

    async def confirm(self, session: SessionUp, assignments: Assignments) -> None:
        """Notify the leader once this node and its proxies have applied all network changes up to and including
        `assignments`.

        Calls made while a confirmation is in progress are coalesced, and only the latest assignments are confirmed.
        """
        if not session.awaits_networks:
            return
        self._unconfirmed = session, assignments, trio.current_time()
        if self._is_confirming:
            return
        self._is_confirming = True
        while (newest := self._unconfirmed) is not None:
            session, assignments, came_s = newest
            if session is self.session and not await self._try_confirm_network_changes(session, assignments, came_s):
                await trio.sleep(DEREGISTRATION_RETRY_DELAY_S)
            elif newest is self._unconfirmed:
                # Clear the entry only if no newer assignments replaced it during the confirmation.
                self._unconfirmed = None
        self._is_confirming = False

    async def _try_confirm_network_changes(
        self, session: SessionUp, assignments: Assignments, received_at_s: float
    ) -> bool:
        """Wait for network changes to take effect on this node, then confirm them to the leader. Return False if the
        packet tables or the leader did not respond.
        """
        network = [network for change in assignments.networks if (network := self.table.get(change.name)) is not None]
        nodes = max([len(network.get_other_peers(self._node_id)) for network in network], default=0)
        try:
            if self._actor is not None:
                await self._actor.ask(WaitForNetworkSync(), timeout_s=SETTLE_TIMEOUT_S)
            await trio.sleep(self._entropy.uniform(0.0, compute_batch_interval_s(nodes)))
            await self._pollers.wait_for_next_polls(received_at_s)
            request = ConfirmNetworks(session.session_id, assignments.sequence)
            await session.dispatcher.ask(request, timeout_s=DEREGISTRATION_TIMEOUT_S)
        except SwarmError:
            return False
        return True

    async def catch_up(self) -> None:
        """Wait until DNS names and packet tables reflect all changes forwarded so far, or until updating them has failed."""
        await _ask_best_effort(self._actor, WaitForNetworkSync(), SETTLE_TIMEOUT_S)

    async def wait_for_deregistration(self, task_id: TaskId) -> None:
        """Wait until no node's DNS names or virtual IPs route to the task, for at most `DEREGISTRATION_TIMEOUT_S`."""
        with trio.move_on_after(DEREGISTRATION_TIMEOUT_S):
            while True:
                async with self._departing:
                    if await self._is_task_deregistered(task_id):
                        return
                await trio.sleep(DEREGISTRATION_RETRY_DELAY_S)

    async def _is_task_deregistered(self, task_id: TaskId) -> bool:
        """Return True if the leader confirms that no node routes to the task anymore, or if the leader runs an older
        version that does not track deregistration. Return False if no leader responds.
        """
        session = self.session
        if session is None:
            return False
        if session.awaits_networks:
            try:
                request = AwaitTaskDeregistration(session.session_id, task_id)
                await session.dispatcher.ask(request, timeout_s=DEREGISTRATION_TIMEOUT_S)
            except SwarmError:
                return False
        return True

    async def join(self, workload: Workload, last_error: str) -> Workload:
        """Wait until this node is connected to the task's networks, and return the workload with this node's subnet of
        each network.

        `last_error` is the reason for waiting that the task last reported. Raise `TemporaryError` if the task must keep
        waiting, or `ExecutorError` if this node cannot join one of the networks.
        """
        if self._actor is None:
            raise ExecutorError("no executor on this node can connect tasks to cluster networks")
        names = tuple(use.name for use in workload.spec.task.networks)
        try:
            networks = await self._actor.ask(JoinNetworks(names, last_error), timeout_s=JOIN_TIMEOUT_S)
        except SwarmError as error:
            if error.code is ErrorCode.PRECONDITION:
                raise ExecutorError(error.text) from None
            waiting = last_error or f"waiting for this node to connect to network {', '.join(names)}"
            raise TemporaryError(waiting if error.code is ErrorCode.TIMEOUT else error.text) from None
        return evolve(workload, networks=networks)

    async def leave(self) -> None:
        """Leave all networks, on a best-effort basis."""
        await _ask_best_effort(self._actor, LeaveNetworks(), LEAVE_TIMEOUT_S)


class MeshKeeper:
    """The agent's interface to the routing mesh of one node. `data_plane` is None on hosts that cannot serve published ports."""

    def __init__(
        self,
        node_id: NodeId,
        data_plane: DataPlane | None,
        resolve_host: ResolveHost,
        entropy: Entropy,
        underlay: Underlay,
        refresh_description: Callable[[], None],
        hidden_ports: HiddenPortStatus | None = None,
    ) -> None:
        """Initialize the keeper. `refresh_description` is called to send the managers a new description of this node."""
        self._plane, self._table = data_plane, MeshTable()
        more = self._table, entropy, underlay, refresh_description, hidden_ports
        self._make = None if data_plane is None else partial(Mesh, node_id, data_plane, resolve_host, *more)
        self._actor: Ref | None = None

    async def open(self, scope: Scope) -> None:
        """Start the `mesh` actor if this host supports it."""
        if self._make is not None:
            self._actor = await scope.start("mesh", self._make)

    def make_routed_ports(self, workload: Workload, clock: Clock) -> RoutedPorts | None:
        """Return the watcher of a task's routed ports, or None if no route leads to the task."""
        if self._plane is None or not list_routed_ports(workload.spec):
            return None
        return RoutedPorts(workload, self._plane, self._table, clock, self._remove_stopping_backend)

    async def forward_assignments(self, assignments: Assignments) -> None:
        """Forward any change to the published ports in `assignments` to the `mesh` actor."""
        if self._actor is not None and assignments.mesh is not None:
            await self._actor.tell(PortsAssigned(assignments.mesh))

    async def update_backend_address(self, task_id: TaskId, address: str) -> None:
        """Send a restarted task's traffic to its new address, which only this node uses. The engine cannot give a
        container its former address outside the cluster's networks.
        """
        backend = self._table.find_backend(task_id)
        if self._actor is not None and backend is not None and address and backend.address != address:
            change = MeshChange(backends=(evolve(backend, address=address),), port=self._table.port)
            await self._actor.tell(PortsAssigned(change))

    async def _remove_stopping_backend(self, task_id: TaskId) -> None:
        """Remove a stopping task from this node's packet tables, without waiting for the leader to remove its entry."""
        if self._actor is not None and self._table.is_stopping(task_id):
            with suppress(SwarmError):
                change = MeshChange(gone=(format_stopping_id(task_id),), port=self._table.port)
                await self._actor.tell(PortsAssigned(change))
            await self.catch_up()

    async def catch_up(self) -> None:
        """Wait until the packet tables reflect all changes forwarded so far, for at most `PACKET_TABLE_SYNC_TIMEOUT_S`."""
        await _ask_best_effort(self._actor, WaitForMeshSync(), PACKET_TABLE_SYNC_TIMEOUT_S)

    async def leave(self) -> None:
        """Remove all routing mesh state, on a best-effort basis."""
        await _ask_best_effort(self._actor, LeaveMesh(), LEAVE_TIMEOUT_S)


async def _ask_best_effort(actor: Ref | None, request: Request[None], timeout_s: float) -> None:
    """Send a request to the actor, if this node runs it, and wait for the reply. Errors are ignored."""
    if actor is not None:
        with suppress(SwarmError):
            await actor.ask(request, timeout_s=timeout_s)
