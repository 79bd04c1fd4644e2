"""Resets connections through published ports to tasks that the cluster has given up because their node is DOWN.

The clients' sockets are on other machines, so this node cannot abort them. Instead, it deletes each connection's
conntrack flow and *prompts* the client: it makes the client send a packet, which another task or this host answers with
a reset. As on cluster networks, a task that still answers keeps its connections.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

import trio

from swarm.model.addresses.published_ports import get_mesh_address, has_mesh_address
from swarm.model.ids import NodeId
from swarm.model.states import PortProtocol
from swarm.plan.networks.lost_peers import TcpConnection
from swarm.plan.published_ports.entries import MeshTable
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.runtime import Actor
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy

log = logging.getLogger("swarm.mesh")

CHECK_INTERVAL_S = 4.0
"""Seconds between checks while a task that was given up still has connections."""
PROBE_ATTEMPTS = 2
PROMPTS, PROMPT_INTERVAL_S = 6, 3.0
"""The number of prompts, and the seconds between them. Together they must outlast `NO_BACKEND_GRACE_S`, during which a
port without tasks drops all packets.
"""


class LostClients:
    """The part of the `mesh` actor that checks the connections to nodes that are DOWN."""

    def __init__(
        self, actor: Actor, node_id: NodeId, plane: DataPlane, table: MeshTable, retry: ReconcileRetryPolicy[LinkError]
    ) -> None:
        self._actor = actor
        self._node_id = node_id
        self._plane = plane
        self._table = table
        self.reconciler = Reconciler(actor, self._plan_operation, self._handle_result, self._log_problem, retry)

    def _list_lost_targets(self) -> set[tuple[str, int]]:
        """Return a (mesh address, port) pair for each DOWN node and each published TCP port for which it has no task
        left.
        """
        me = self._table.get_node_number(self._node_id)
        return {
            (get_mesh_address(peer.number, me), port[1])
            for peer in self._table.peers.values()
            if peer.kept_ports is not None
            and peer.number != me
            and has_mesh_address(peer.number)
            and has_mesh_address(me)
            for port in self._table.list_ports()
            if port[0] == PortProtocol.TCP and port[1] not in peer.kept_ports and not self._table.is_hidden(port)
        }

    def _plan_operation(self) -> Operation[bool] | None:
        return self._reset_clients if self._list_lost_targets() else None

    async def _reset_clients(self) -> bool:
        """Reset the connections to lost tasks that do not answer. Return False if there was no connection to check."""
        by_target: dict[tuple[str, int], list[TcpConnection]] = {}
        for connection in await self._plane.list_clients(self._list_lost_targets()):
            by_target.setdefault((connection.peer, connection.remote[1]), []).append(connection)
        for target, connections in by_target.items():
            if not await self._is_answering(*target) and target in self._list_lost_targets():
                await self._plane.forget_clients(connections)
                await self._actor.call_in_turn(self._start_prompting, connections)
        return bool(by_target)

    async def _is_answering(self, address: str, port: int) -> bool:
        for _ in range(PROBE_ATTEMPTS):
            if await self._plane.is_listening(address, port):
                return True
        return False

    def _start_prompting(self, connections: Sequence[TcpConnection]) -> None:
        self._actor.job(self._prompt, connections)

    async def _prompt(self, connections: Sequence[TcpConnection]) -> None:
        for _ in range(PROMPTS):
            await self._plane.prompt_clients(connections)
            await trio.sleep(PROMPT_INTERVAL_S)

    def _handle_result(self, outcome: bool | LinkError) -> None:
        if outcome is True:
            self.reconciler.requeue_after(CHECK_INTERVAL_S)

    def _log_problem(self, problem: str) -> None:
        log.warning("connections through published ports to lost tasks may hang: %s", problem)
