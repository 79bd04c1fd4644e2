"""The agent's and its tasks' way to the actors `networks` and `mesh`, which connect this node and open published ports."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.actors.agent.session import SessionUp
from swarm.actors.networks.balancer import BalancerActor
from swarm.actors.networks.messages import JoinNetworks, LeaveNetworks, NameServer, NetworksAssigned, SettleNetworks
from swarm.actors.networks.networks import NetworksActor
from swarm.actors.pollers import Pollers
from swarm.actors.published_ports.mesh import Mesh
from swarm.actors.published_ports.messages import CatchUp, LeaveMesh, PortsAssigned
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.capabilities import Balancing, Networking
from swarm.model.ids import NodeId, TaskId
from swarm.plan.networks.names import NameTable
from swarm.plan.networks.versioned_table import gathering_s
from swarm.plan.published_ports.entries import MeshTable
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import AddressOf
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import ErrorCode, Ref, Request, Scope, SwarmError
from swarm.wire.messages.dispatcher import Assignments, AwaitDeparture, ConfirmNetworks

JOIN_TIMEOUT_S = 60.0
"""Seconds to wait for the networks before the task reports again what it waits for."""
LEAVE_TIMEOUT_S = 10.0
DEPARTURE_S_MAX = 25.0
"""Longest wait of a task's stop for other nodes. They may be too busy to change their packet tables, or have a proxy that
looks for tasks every 15 s."""
DEPARTURE_RETRY_S = 0.5
DEPARTURES_AT_ONCE = 4
"""Tasks whose departure this node waits for at the leader. Those behind them are answered at once in most cases. Without
a limit, the calls of a large service that stops could fill the connection between two managers."""
SETTLE_TIMEOUT_S = 60.0
CATCH_UP_S_MAX = 10.0
"""Longest wait of a task's stop for the packet tables, which may be impossible to change."""


class NetworkKeeper:
    """Keeps the networks of one node. The agent passes on assignments; supervisors call `join` from their jobs."""

    def __init__(
        self,
        node_id: NodeId,
        networking: Networking | None,
        server: NameServer | None,
        address_of: AddressOf,
        entropy: Entropy,
        underlay: Underlay,
        pollers: Pollers | None = None,
    ) -> None:
        """`pollers` are the programs that read the addresses of tasks from this node."""
        self._pollers = pollers or Pollers()
        self._node_id = node_id
        self._networking = networking
        """None when no executor supports networks: then the actor `networks` does not run."""
        self._server = server
        self._address_of = address_of
        self._entropy = entropy
        self._underlay = underlay
        self.table = NameTable()
        self.session: SessionUp | None = None
        """The agent's present session."""
        self._actor: Ref | None = None
        self._unconfirmed: tuple[SessionUp, Assignments, float] | None = None
        """The last message with changes that the leader has yet to hear of, its session, since each counts from 1, and
        when it came."""
        self._is_confirming = False
        self._departing = trio.CapacityLimiter(DEPARTURES_AT_ONCE)

    async def open(self, scope: Scope, store: TaskStore) -> None:
        """Start the actor `networks` with the recorded networks."""
        networking = self._networking
        if networking is None:
            return
        for network in await store.networks():
            self.table.take(network)
        balancer = None
        if isinstance(networking, Balancing):
            balancer = await scope.start("balancer", partial(BalancerActor, networking, self.table, self._entropy))
        parts = self._server, self._address_of, self.table, store, self._entropy, self._underlay, balancer
        self._actor = await scope.start("networks", partial(NetworksActor, self._node_id, networking, *parts))

    async def tell(self, assignments: Assignments) -> None:
        """Pass on what a session said about this node's networks."""
        if self._actor is not None and (assignments.full or assignments.networks or assignments.networks_left):
            await self._actor.tell(NetworksAssigned(assignments.full, assignments.networks, assignments.networks_left))

    async def confirm(self, session: SessionUp, assignments: Assignments) -> None:
        """Let the leader know when this node and its proxies follow the changes of its networks up to this message of the
        session.

        While one confirmation is under way, only the last message counts.
        """
        if not session.awaits_networks:
            return
        self._unconfirmed = session, assignments, trio.current_time()
        if self._is_confirming:
            return
        self._is_confirming = True
        while (newest := self._unconfirmed) is not None:
            session, assignments, came_s = newest
            if session is self.session and not await self._has_confirmed(session, assignments, came_s):
                await trio.sleep(DEPARTURE_RETRY_S)
            elif newest is self._unconfirmed:
                self._unconfirmed = None
        self._is_confirming = False

    async def _has_confirmed(self, session: SessionUp, assignments: Assignments, came_s: float) -> bool:
        """False when the packet tables or the leader gave no answer."""
        known = [known for change in assignments.networks if (known := self.table.get(change.name)) is not None]
        nodes = max([len(one.peers_of(self._node_id)) for one in known], default=0)
        try:
            if self._actor is not None:
                await self._actor.ask(SettleNetworks(), timeout_s=SETTLE_TIMEOUT_S)
            await trio.sleep(self._entropy.uniform(0.0, gathering_s(nodes)))
            await self._pollers.caught_up(came_s)
            request = ConfirmNetworks(session.session_id, assignments.sequence)
            await session.dispatcher.ask(request, timeout_s=DEPARTURE_S_MAX)
        except SwarmError:
            return False
        return True

    async def catch_up(self) -> None:
        """Wait until names and packet tables follow everything that was told before, or could not be changed."""
        await _try(self._actor, SettleNetworks(), SETTLE_TIMEOUT_S)

    async def depart(self, task_id: TaskId) -> None:
        """Wait until no node's names and virtual addresses lead to the task, for `DEPARTURE_S_MAX` at most."""
        with trio.move_on_after(DEPARTURE_S_MAX):
            while True:
                async with self._departing:
                    if await self._has_departed(task_id):
                        return
                await trio.sleep(DEPARTURE_RETRY_S)

    async def _has_departed(self, task_id: TaskId) -> bool:
        """Whether the leader says so, or is too old to know. False when no leader answers now."""
        session = self.session
        if session is None:
            return False
        if session.awaits_networks:
            try:
                request = AwaitDeparture(session.session_id, task_id)
                await session.dispatcher.ask(request, timeout_s=DEPARTURE_S_MAX)
            except SwarmError:
                return False
        return True

    async def join(self, workload: Workload, said: str) -> Workload:
        """The workload with this node's part of each network, once this node is connected. `said` is what the task last
        reported that it waits for.

        `TemporaryError`: it is still waiting. `ExecutorError`: this node cannot join one of the networks.
        """
        if self._actor is None:
            raise ExecutorError("no executor of this node can connect tasks to cluster networks")
        names = tuple(use.name for use in workload.spec.task.networks)
        try:
            places = await self._actor.ask(JoinNetworks(names, said), timeout_s=JOIN_TIMEOUT_S)
        except SwarmError as error:
            if error.code is ErrorCode.PRECONDITION:
                raise ExecutorError(error.text) from None
            waiting = said or f"waiting for {', '.join(names)}: this node is being connected"
            raise TemporaryError(waiting if error.code is ErrorCode.TIMEOUT else error.text) from None
        return evolve(workload, networks=places)

    async def leave(self) -> None:
        """Leave all networks, if that is possible now."""
        await _try(self._actor, LeaveNetworks(), LEAVE_TIMEOUT_S)


class MeshKeeper:
    """Keeps the published ports of one node. `plane` is None on machines that cannot serve them."""

    def __init__(
        self,
        node_id: NodeId,
        plane: DataPlane | None,
        address_of: AddressOf,
        entropy: Entropy,
        underlay: Underlay,
        describe: Callable[[], None],
    ) -> None:
        """`describe` sends the managers a new description of this node."""
        self._make = (
            None
            if plane is None
            else partial(Mesh, node_id, plane, address_of, MeshTable(), entropy, underlay, describe)
        )
        self._actor: Ref | None = None

    async def open(self, scope: Scope) -> None:
        """Start the actor `mesh`, if this machine can use it."""
        if self._make is not None:
            self._actor = await scope.start("mesh", self._make)

    async def tell(self, assignments: Assignments) -> None:
        """Pass on a change of the published ports from a session."""
        if self._actor is not None and assignments.mesh is not None:
            await self._actor.tell(PortsAssigned(assignments.mesh))

    async def catch_up(self) -> None:
        """Wait until the packet tables hold everything that was told before, for `CATCH_UP_S_MAX` at most."""
        await _try(self._actor, CatchUp(), CATCH_UP_S_MAX)

    async def leave(self) -> None:
        """Remove everything that belongs to the mesh, if that is possible now."""
        await _try(self._actor, LeaveMesh(), LEAVE_TIMEOUT_S)


async def _try(actor: Ref | None, request: Request[None], timeout_s: float) -> None:
    """Wait for the actor's answer, if this machine has the actor. A refusal ends the wait too."""
    if actor is not None:
        with suppress(SwarmError):
            await actor.ask(request, timeout_s=timeout_s)
