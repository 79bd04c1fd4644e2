"""Implements the `networks` actor, which connects this node to the networks that its tasks use and serves DNS on them.

The data from the managers is kept in memory and on disk. DNS needs nothing else, so it works without a manager, even
after the daemon restarts. Each network has a `Reconciler`, which also reconnects it periodically, because an engine
restart or an administrator may have undone the setup.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial

import trio
from attrs import evolve

from swarm.actors.networks.connections import ConnectionSweeper
from swarm.actors.networks.messages import (
    JoinNetworks,
    LeaveNetworks,
    NameServer,
    NetworksAssigned,
    OutlivesDaemon,
    ServicesChanged,
    WaitForNetworkSync,
)
from swarm.actors.networks.state import NetworkStateWriter, NodeAttachment, PendingJoins, cancel_if_set
from swarm.actors.tunnel.messages import TunnelRequirements, Underlay
from swarm.backoff import compute_backoff_delay_s
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import IdentifiesDnsClients, Networking, SeesConnections
from swarm.model.addresses.mtu import compute_shared_mtu
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.networks.names import NameTable, NetworkPeer, NetworkState
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import ResolveHost, remember_addresses
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import Actor, ErrorCode, Later, Ref, SwarmError, Turn, handles
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy

log = logging.getLogger("swarm.networks")

RETRY_DELAY_S = 0.5
"""The initial retry delay, in seconds. It doubles up to `RETRY_DELAY_MAX_S`, and jitter reduces each delay by up to half."""
RETRY_DELAY_MAX_S = 30.0
CHECK_INTERVAL_S = 30.0
"""Seconds between checks that a network is still connected."""
UNUSED_NETWORK_LINGER_S = 60.0
"""Seconds for which a network is kept after this node's last task has left it, since another task usually follows."""
BALANCER_SYNC_TIMEOUT_S = 60.0
"""The timeout, in seconds, for the balancer to update all nftables maps."""
SAVE_DELAY_S = 10.0
"""Seconds for which changes are batched before they are written to disk."""


class NetworksActor(Actor):
    """The actor that connects this node to all networks in `table`. The table survives a crash of the actor. Each
    network in the table has a unique network number.
    """

    shutdown_s = 10.0

    def __init__(
        self,
        node_id: NodeId,
        networking: Networking,
        name_server: NameServer | None,
        resolve_host: ResolveHost,
        table: NameTable,
        store: TaskStore,
        entropy: Entropy,
        underlay: Underlay,
        balancer: Ref | None = None,
    ) -> None:
        self._node_id = node_id
        self._networking = networking
        self._server = name_server
        self._resolve_host = remember_addresses(resolve_host)
        self._table = table
        self._state_writer = NetworkStateWriter(
            table, store, lambda: self.call_later(SAVE_DELAY_S, self._state_writer.run_scheduled_save)
        )
        self._entropy = entropy
        self._underlay = underlay
        self._balancer = balancer
        self._retry = ReconcileRetryPolicy(ExecutorError, RETRY_DELAY_S, RETRY_DELAY_MAX_S, entropy.uniform)
        self._attachments: dict[int, NodeAttachment] = {}
        """This node's network attachments, by network number."""
        self._joins = PendingJoins(self._get_join_result)
        self._leave_requests: list[Later[None]] = []
        self._has_removed_leftovers = False

    async def on_start(self) -> None:
        """Connect to the networks that are already known."""
        self._underlay.on_change.append(self._handle_address_change)
        for state in tuple(self._table.all()):
            self._request_connection(state)
        if isinstance(self._server, OutlivesDaemon):
            self.job(self._server.run)
            # Running containers need all of their networks' names at once, and must not wait for the engine.
            for state in self._table.all():
                if self._server.claim_gateway(state.place.gateway):
                    self._start_serving_names(self._attachments[state.place.number], state.place)

    async def on_stop(self) -> None:
        """Write the last changes to disk, and leave DNS to the interim resolver."""
        self._underlay.on_change.remove(self._handle_address_change)
        await self._state_writer.save()
        if isinstance(self._server, OutlivesDaemon):
            await self._server.hand_over()

    def _handle_address_change(self) -> None:
        self.call_soon(self._reconnect_all)

    # --- requests ---------------------------------------------------------------------------------------------------
    @handles(NetworksAssigned)
    def handle_networks_assigned(self, message: NetworksAssigned, turn: Turn[None]) -> None:
        """Apply an update from the dispatcher to the name table and to this node's network attachments."""
        for change in message.changes:
            before = self._table.get(change.name)
            state = self._table.apply_change(change)
            if state is None:
                continue  # a delta for an unknown network: sessions send the full state first
            # The network was recreated under the same name with a new number.
            if before is not None and before.place.number != state.place.number:
                self._request_disconnect(before.place.number)
            self._request_connection(state)
            self._check_connections(self._attachments[state.place.number])
            self._state_writer.mark_changed(change.name)
            # The peer retires its old key once this node has switched. A daemon that restarts after a crash must not
            # switch back.
            if any(len(peer.keys) > 1 for peer in change.peers):
                self.call_soon(self._state_writer.save)
            if (change.entries or change.gone) and self._attachments[state.place.number].is_served:
                self._notify_balancer(state.place)
        left_networks: Iterable[str] = message.left
        if message.is_full:
            assigned_names = {change.name.casefold() for change in message.changes}
            left_networks = [
                state.place.name for state in self._table.all() if state.place.name.casefold() not in assigned_names
            ]
            if not self._has_removed_leftovers:
                self._has_removed_leftovers = True
                self.job(self._remove_leftovers)
        for name in left_networks:
            self._schedule_leave(name)

    @handles(WaitForNetworkSync)
    def catch_up(self, request: WaitForNetworkSync, turn: Turn[None]) -> None:
        """Reply once the balancer has applied all earlier updates."""
        if self._balancer is not None:
            self.answer_in_job(turn, partial(self._balancer.ask, request, timeout_s=BALANCER_SYNC_TIMEOUT_S))

    @handles(JoinNetworks)
    def join(self, request: JoinNetworks, turn: Turn[tuple[NodeNetwork, ...]]) -> None:
        """Reply once this node is connected to all of the requested networks."""
        self._joins.add(request, turn.defer())

    def _get_join_result(self, name: str) -> NodeNetwork | SwarmError | None:
        """Return this node's allocation on the network, the error that prevents joining it, or None while connecting."""
        state = self._table.get(name)
        if state is None:
            text = f"waiting for network {name}: this node has not received its settings yet"
            return SwarmError(ErrorCode.UNAVAILABLE, text)
        part = self._attachments[state.place.number]
        return state.place if part.is_connected else part.get_join_error(name)

    @handles(LeaveNetworks)
    def leave_all(self, request: LeaveNetworks, turn: Turn[None]) -> None:
        """Disconnect from all networks immediately, skipping the usual delay because the node is leaving the cluster."""
        self._leave_requests.append(turn.defer())
        for state in tuple(self._table.all()):
            self._leave_network(state.place)
        self._complete_leave_requests()

    def _complete_leave_requests(self) -> None:
        if not self._attachments:
            for later in self._leave_requests:
                later.answer(None)
            self._leave_requests.clear()

    # --- one network ------------------------------------------------------------------------------------------------
    def _request_connection(self, network_state: NetworkState) -> None:
        """Schedule connecting to the network with its current peers, unless nothing has changed."""
        network, peers = network_state.place, network_state.get_other_peers(self._node_id)
        part = self._get_or_create_attachment(network.number)
        cancel_if_set(part.leaving)
        part.leaving = None
        own_peer = network_state.get_peer(self._node_id)
        if part.place != network:
            self._forget_replaced_network(part, network)
            self._stop_serving_network(part)
            part.is_connected = False
        elif (part.peers is peers or part.peers == peers) and part.own_peer == own_peer:
            return
        part.place, part.peers, part.own_peer = network, peers, own_peer
        self._request_tunnels()
        part.reconciler.trigger()

    def _check_connections(self, attachment: NodeAttachment) -> None:
        """Trigger a sweep that ends the network's connections with lost tasks, if the executor supports that."""

        def get_state() -> NetworkState | None:
            return None if attachment.place is None else self._table.get(attachment.place.name)

        if isinstance(self._networking, SeesConnections):
            if attachment.sweeper is None:
                attachment.sweeper = ConnectionSweeper(self, self._networking.connections, get_state, self._retry)
            attachment.sweeper.reconciler.trigger()

    def _forget_replaced_network(self, attachment: NodeAttachment, network: NodeNetwork) -> None:
        """Forget a deleted network whose network number has been reused by `network`. Otherwise, tearing down the old
        network would also tear down the new network.
        """
        if attachment.place is not None and attachment.place.name.casefold() != network.name.casefold():
            self._forget_network(attachment.place)

    def _forget_network(self, network: NodeNetwork) -> None:
        """Remove a network from the name table, and from everything that is derived from that table."""
        self._table.remove_network(network.name)
        self._notify_balancer(network)
        self._state_writer.mark_changed(network.name)

    def _schedule_leave(self, name: str) -> None:
        state = self._table.get(name)
        part = None if state is None else self._attachments[state.place.number]
        if state is not None and part is not None and part.leaving is None:
            part.leaving = self.call_later(UNUSED_NETWORK_LINGER_S, self._leave_network, state.place)

    def _leave_network(self, network: NodeNetwork) -> None:
        self._forget_network(network)
        self._request_disconnect(network.number)

    def _request_disconnect(self, network_number: int) -> None:
        part = self._attachments[network_number]
        cancel_if_set(part.leaving)
        part.place, part.is_connected, part.leaving = None, False, None
        self._request_tunnels()
        self._stop_serving_network(part)
        part.reconciler.trigger()

    def _get_or_create_attachment(self, network_number: int) -> NodeAttachment:
        """Return this node's attachment to the network with this number, creating it if necessary."""
        if network_number not in self._attachments:
            apply, ended, report = (
                partial(self._plan_operation, network_number),
                partial(self._handle_connection_result, network_number),
                partial(self._log_problem, network_number),
            )
            self._attachments[network_number] = NodeAttachment(Reconciler(self, apply, ended, report, self._retry))
        return self._attachments[network_number]

    def _request_tunnels(self) -> None:
        """Tell the `tunnel` actor which peers this node's networks need."""
        parts = [(part, part.place) for part in self._attachments.values() if part.place is not None]
        me = max([state.get_peer(self._node_id).number for state in self._table.all()], default=NodeNumber(0))
        peers = frozenset[NetworkPeer]().union(*(part.peers for part, _ in parts))
        self._underlay.set_requirements(
            "networks", TunnelRequirements(me, peers, frozenset(network.port for _, network in parts))
        )

    def _reconnect_all(self) -> None:
        """Reconnect all networks, so that their traffic goes to the peers' current addresses."""
        for part in self._attachments.values():
            if part.place is not None:
                part.reconciler.trigger()

    def _plan_operation(self, network_number: int) -> Operation[None] | None:
        """Return the operation that connects or disconnects the network."""
        part = self._attachments.get(network_number)
        if part is None:
            return None
        part.applied = part.place
        if part.place is None:
            return partial(self._networking.disconnect, network_number)
        return partial(self._connect, part.place, part.peers)

    async def _connect(self, network: NodeNetwork, peers: frozenset[NetworkPeer]) -> None:
        # Wait for the tunnels first, so that traffic does not start out unencrypted.
        await self._underlay.wait_until_settled()
        hosts = {peer.id: await self._resolve_host(peer.address) for peer in sorted(peers, key=lambda peer: peer.id)}
        state = self._table.get(network.name)
        gateways = [(hosts[peer.id], network.get_gateway(peer.number)) for peer in peers if peer.number]
        me = NetworkPeer(self._node_id, "") if state is None else state.get_peer(self._node_id)
        resolved = evolve(
            network,
            host=await self._resolve_host(me.address) if me.address else "",
            shared_mtu=compute_shared_mtu(peer.mtu for peer in (me, *peers)),
            peer_gateways=tuple(sorted(gateways)),
        )
        await self._networking.connect(*self._underlay.plan_connection(resolved, hosts))

    def _log_problem(self, network_number: int, problem: str) -> None:
        network = self._attachments[network_number].place
        if network is not None:
            log.warning("temporarily unable to connect this node to network %s: %s", network.name, problem)

    def _handle_connection_result(self, network_number: int, error: ExecutorError | None) -> None:
        """Start serving DNS once the network is connected, and reply to the tasks that are waiting for it."""
        part = self._attachments[network_number]
        if part.place != part.applied:
            return  # the desired state changed during the operation
        if part.place is None:
            if error is None:
                del self._attachments[network_number]
                self._complete_leave_requests()
            return
        part.is_connected = error is None
        part.is_refused = error is not None and not isinstance(error, TemporaryError)
        if part.is_connected:
            self._start_serving_names(part, part.place)
            part.is_served = True
            self._notify_balancer(part.place)
            part.reconciler.requeue_after(self._entropy.uniform(CHECK_INTERVAL_S / 2, CHECK_INTERVAL_S))
        self._joins.settle()

    def _start_serving_names(self, attachment: NodeAttachment, network: NodeNetwork) -> None:
        if attachment.serving is None and self._server is not None:
            find_asker = self._networking.asker if isinstance(self._networking, IdentifiesDnsClients) else None
            attachment.serving = self.job(self._server.serve, network, self._table, find_asker)

    def _notify_balancer(self, network: NodeNetwork) -> None:
        message = ServicesChanged(network.name)
        if self._balancer is not None and not self._balancer.offer(message):
            self.job(self._balancer.tell, message)

    def _stop_serving_network(self, attachment: NodeAttachment) -> None:
        cancel_if_set(attachment.serving)
        attachment.serving, attachment.is_served = None, False

    # --- leftovers from an earlier run ------------------------------------------------------------------------------
    async def _remove_leftovers(self) -> None:
        """Disconnect from networks that are still set up on this node although none of its tasks uses them."""
        failures = 0
        while True:
            try:
                numbers = await self._networking.connected()
            except ExecutorError:
                failures += 1
                await trio.sleep(compute_backoff_delay_s(RETRY_DELAY_S, RETRY_DELAY_MAX_S, failures))
            else:
                return await self.call_in_turn(self._remove_unused_networks, numbers)

    def _remove_unused_networks(self, network_numbers: frozenset[int]) -> None:
        for number in sorted(network_numbers - self._attachments.keys()):
            log.info("removing leftover network number %d: no task on this node uses it", number)
            self._get_or_create_attachment(number).reconciler.trigger()
