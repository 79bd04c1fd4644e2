"""Implements the `mesh` actor, which keeps this node's nftables maps in sync with what the managers send.

The actor holds the desired state, and a `Reconciler` applies the difference. The mesh device and rules exist only while
a port is published on the mesh or another subsystem needs map elements. They are left in place when the daemon exits,
so that connections continue without it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress

import trio

from swarm.actors.published_ports.exclusions import PortReservations, StartingBackends
from swarm.actors.published_ports.lost_clients import LostClients
from swarm.actors.published_ports.messages import (
    HiddenPortStatus,
    LeaveMesh,
    PortsAssigned,
    SetNftElements,
    WaitForMeshSync,
)
from swarm.actors.published_ports.tables import HIDDEN_ELEMENTS_OWNER_KEY, PEER_ELEMENTS_OWNER_KEY, MeshNftState
from swarm.actors.tunnel.messages import TunnelRequirements, Underlay
from swarm.backoff import compute_backoff_delay_s
from swarm.model.addresses.mtu import compute_mesh_mtu
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.published_ports.elements import NftMap, NftMapContent, build_port_elements, has_no_backends
from swarm.plan.published_ports.entries import NO_BACKEND_GRACE_S as NO_BACKEND_GRACE_S
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortKey, PortMapping
from swarm.plan.published_ports.rules import build_hidden_port_elements, build_peer_elements
from swarm.plan.published_ports.versions import PortTasks, build_choice_elements
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import ResolveHost, remember_addresses
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import DataPlane, MeshTopology
from swarm.runtime import Actor, Turn, handles
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy

log = logging.getLogger("swarm.mesh")

UPDATE_INTERVAL_MIN_S = 0.03
"""The minimum time between two nftables updates. The first update after an idle period is applied immediately."""
CHECK_INTERVAL_S = 5.0
"""Seconds between checks that the device and the rules still exist."""
RETRY_S, RETRY_S_MAX = 0.5, 30.0
"""The initial and maximum retry delay after a failure, in seconds."""
PERSISTENT_FAILURE_THRESHOLD = 4
"""The number of consecutive failures, spanning about five seconds, after which the managers are notified. A shorter run
of failures may just mean that another program is also changing the nftables rules.
"""
SUPPORT_PROBE_INTERVAL_S = 20.0
"""Seconds between attempts to set up the routing mesh on a host that does not support the mesh's nftables rules."""
HIDDEN_PORT_PROBE_INTERVAL_S = 2.0
"""Seconds between connection attempts to a hidden port whose tasks are all unready or on unreachable nodes."""


class Mesh(Actor):
    """The actor that maintains the routing mesh in `data_plane`."""

    def __init__(
        self,
        node_id: NodeId,
        data_plane: DataPlane,
        resolve_host: ResolveHost,
        table: MeshTable,
        entropy: Entropy,
        underlay: Underlay,
        notify_managers: Callable[[], None] = lambda: None,
        hidden_status: HiddenPortStatus | None = None,
    ) -> None:
        """Create the actor. `table` survives a crash of this actor. `notify_managers` is called when the managers need
        an update about this node's ports.
        """
        self._node_id = node_id
        self._plane = data_plane
        self._underlay = underlay
        self._resolve_host = remember_addresses(resolve_host)
        self._table = table
        self._hosts: dict[NodeNumber, str] = {}
        """The resolved addresses of all nodes."""
        self._awaits_first_hosts = False
        self._local_nodes = frozenset([self._local_node_number])  # the nodes on this host
        self._resolving: trio.CancelScope | None = None
        self._starting = StartingBackends(data_plane)
        self._reservations = PortReservations(data_plane, notify_managers)
        self._tables = MeshNftState(data_plane)
        self._empty_port_timers: dict[PortKey, trio.CancelScope] = {}
        """The ports that have lost their last task, each with the timer after which connections are refused."""
        self._hidden_status = hidden_status or HiddenPortStatus()
        self._hidden_ports: set[PortKey] = set()
        self._empty_hidden_ports: set[PortKey] = set()
        """The hidden ports that lead to no task."""
        self._holds: dict[PortKey, tuple[float, trio.CancelScope]] = {}
        """For each hidden port without a ready task, the seconds for which the proxy holds new requests, and the timer
        that ends this period.
        """
        self._expired_holds: set[PortKey] = set()
        self._hidden_port_probes: dict[PortKey, trio.CancelScope] = {}
        """The hidden ports whose tasks are all unready or on unreachable nodes, each with the job that probes it."""
        self._silent_hidden_ports: set[PortKey] = set()
        """The probed ports that count as unserved: they have accepted no connection for `NO_BACKEND_GRACE_S`, or were
        empty and have not accepted a connection since.
        """
        self._unbound_hidden_ports: set[PortKey] = set()
        self._mixed_hidden_ports: set[PortKey] = set()
        self._notify_managers = notify_managers
        self._checking: trio.CancelScope | None = None
        retry = ReconcileRetryPolicy(LinkError, RETRY_S, RETRY_S_MAX, entropy.uniform, is_patient=True)
        self._lost_clients = LostClients(self, node_id, data_plane, table, retry)
        self._reconciler = Reconciler(
            self, self._plan_operation, self._handle_update_result, self._log_problem, retry, UPDATE_INTERVAL_MIN_S
        )

    async def on_start(self) -> None:
        """Resume work if this actor is restarting after a crash. If the daemon has just started, change nothing until
        an update from the managers arrives.
        """
        self._underlay.on_change.append(self._handle_address_change)
        self.job(self._wait_for_mesh_support)
        if self._table.has_full_state:
            self._refresh_ports(self._table.list_ports(), has_new_nodes=True)

    async def on_stop(self) -> None:
        """Leave the rules and device in place, so that connections continue without the daemon."""
        self._underlay.on_change.remove(self._handle_address_change)

    def _handle_address_change(self) -> None:
        self.call_soon(self._reconciler.trigger)

    # --- desired state ----------------------------------------------------------------------------------------------
    @handles(PortsAssigned)
    def handle_ports_assigned(self, message: PortsAssigned, turn: Turn[None]) -> None:
        """Apply an update from the managers and recompute the map elements of the affected ports."""
        change, former, numbers = message.change, self._local_node_number, self._table.get_node_hosts().keys()
        if self._table.has_full_state:  # tasks in the initial state predate this daemon and already accept connections
            self._watch_new_backends([backend for backend in change.backends if not self._table.has_entry(backend.id)])
        touched: Iterable[PortKey] = self._table.apply_change(change)
        # Every mesh address depends on this node's number, so a new number affects all ports.
        if self._local_node_number != former:
            self._local_nodes = self._build_topology().local_nodes
            touched = {*touched, *self._table.list_ports()}
        self._tables.gone |= numbers - self._table.get_node_hosts().keys()
        self._refresh_ports(touched, has_new_nodes=bool(change.nodes or change.gone or change.is_full))
        if change.nodes:
            self._lost_clients.reconciler.trigger()
        self._report_hidden_ports(self._hidden_status.ready)

    def _watch_new_backends(self, backends: Iterable[Backend]) -> None:
        for backend in backends:
            if backend.node in self._local_nodes:
                for mapping in self._starting.add(backend):
                    self.job(self._admit_when_listening, backend, mapping)

    async def _admit_when_listening(self, backend: Backend, port_mapping: PortMapping) -> None:
        await self._starting.wait_until_listening(backend, port_mapping)
        await self.call_in_turn(self._admit_backend, backend, port_mapping.key)

    def _admit_backend(self, backend: Backend, port: PortKey) -> None:
        self._starting.admit(backend, port)
        self._update_port(port)
        self._reconciler.trigger()
        self._report_hidden_ports(self._hidden_status.ready)

    def _refresh_ports(self, changed_ports: Iterable[PortKey], *, has_new_nodes: bool) -> None:
        for port in sorted({*changed_ports, *self._reservations.reserve(self._table.get_ports_to_reserve())}):
            self._update_port(port)
        if bool(self._hidden_ports) != (HIDDEN_ELEMENTS_OWNER_KEY in self._tables.wanted):
            self._update_shared_hidden_elements()
        if has_new_nodes:
            if self._resolving is not None:
                self._resolving.cancel()
            self._awaits_first_hosts = not self._hosts
            self._resolving = self.job(self._resolve_hosts)
        self._reconciler.trigger()

    @handles(SetNftElements)
    def set_content(self, message: SetNftElements, turn: Turn[None]) -> None:
        """Replace the map elements that another subsystem has requested."""
        self._tables.set_desired(message.owner, message.content)
        self._reconciler.trigger()

    @handles(WaitForMeshSync)
    def catch_up(self, request: WaitForMeshSync, turn: Turn[None]) -> None:
        """Reply once the nftables maps are up to date."""
        self.answer_in_job(turn, self._reconciler.wait_until_applied)

    @handles(LeaveMesh)
    def leave(self, request: LeaveMesh, turn: Turn[None]) -> None:
        """Remove the mesh device, routes and tables, and reply when they are gone."""
        self._refresh_ports(self._table.apply_change(MeshChange(is_full=True)), has_new_nodes=False)
        for owner in tuple(self._tables.wanted):
            self._tables.set_desired(owner, {})
        self._reconciler.trigger()
        self.answer_in_job(turn, self._reconciler.wait_until_applied)

    @property
    def _local_node_number(self) -> NodeNumber:
        return self._table.get_node_number(self._node_id)

    def _build_topology(self) -> MeshTopology:
        inside = {
            peer.number: self._underlay.get_peer_address(peer.id, self._hosts[peer.number])
            for peer in self._table.peers.values()
            if peer.number in self._hosts and self._underlay.has_working_tunnel(peer.id)
        }
        mtu = compute_mesh_mtu(self._hosts.values(), [peer.mtu for peer in self._table.peers.values()])
        return MeshTopology(self._local_node_number, self._hosts, self._table.port, inside, mtu)

    def _update_port(self, port: PortKey) -> None:
        """Recompute a published port's nftables map elements. If the port has lost its last task, new connections wait
        up to `NO_BACKEND_GRACE_S` seconds for a new task.
        """
        owner = _format_owner_key(port)
        announced = self._table.list_backends(port)
        backends = self._starting.filter_ready(port, announced) if port in self._table.list_ports() else None
        is_hidden = self._table.is_hidden(port)
        content = build_port_elements(
            self._local_node_number, port, backends or (), self._local_nodes, is_hidden=is_hidden
        )
        self._track_hidden_port(port, is_hidden=is_hidden, has_tasks=not has_no_backends(content))
        self._mixed_hidden_ports.discard(port)
        if is_hidden:
            content |= self._track_versions(port)
            # The port stays in the maps even without tasks, or a local program could listen on it and get its requests.
            self._cancel_empty_port_timer(port)
            self._tables.set_desired(owner, content)
            return
        # Another program owns the port on this host, so serve only the traffic that other nodes forward.
        if port in self._reservations.refused:
            content = {(map, key): value for (map, key), value in content.items() if map is not NftMap.PORTS}
        if has_no_backends(content):
            if backends is None or owner not in self._tables.wanted:
                content = {}
            elif port not in self._empty_port_timers:
                self._empty_port_timers[port] = self.call_later(NO_BACKEND_GRACE_S, self._close_port, port)
        else:
            self._cancel_empty_port_timer(port)
        self._tables.set_desired(owner, content)

    def _track_versions(self, port: PortKey) -> NftMapContent:
        """Record whether a hidden port leads to two versions, and return the map elements for choosing a version."""
        table = self._table
        running = self._starting.filter_ready(port, table.list_reachable_backends(port))
        tasks = PortTasks(port, running, table.list_stopping_backends(port), table.get_current_revisions(port))
        if tasks.is_mixed:
            self._mixed_hidden_ports.add(port)
        return build_choice_elements(self._local_node_number, tasks, self._local_nodes)

    def _track_hidden_port(self, port: PortKey, *, is_hidden: bool, has_tasks: bool) -> None:
        """Record whether the port is a route's hidden port, and watch it while it has no ready task."""
        was_held = port in self._empty_hidden_ports and port not in self._expired_holds
        (self._hidden_ports.add if is_hidden else self._hidden_ports.discard)(port)
        (self._empty_hidden_ports.add if is_hidden and not has_tasks else self._empty_hidden_ports.discard)(port)
        is_waiting = is_hidden and not (has_tasks and self._table.list_ready_backends(port))
        self._set_hold(port, self._table.get_request_hold_s(port) if is_waiting else None)
        self._set_probing(port, is_waiting and has_tasks)
        if was_held and is_waiting and has_tasks:  # a task that is not ready yet does not end the hold
            self._silent_hidden_ports.add(port)

    def _set_hold(self, port: PortKey, hold_s: float | None) -> None:
        """Start the timer of a hidden port that has no ready task, or cancel the timer if `hold_s` is None.

        For `hold_s` seconds, the proxy lets new requests wait for a task. After that, it answers them with status 503.
        A call with an unchanged `hold_s` does not restart the timer, even if the timer has expired.
        """
        if port in self._holds and self._holds[port][0] != hold_s:
            self._holds.pop(port)[1].cancel()
            self._expired_holds.discard(port)
        if hold_s is not None and port not in self._holds:
            self._holds[port] = hold_s, self.call_later(hold_s, self._expire_hold, port)

    def _expire_hold(self, port: PortKey) -> None:
        self._expired_holds.add(port)
        self._report_hidden_ports(self._hidden_status.ready)

    def _set_probing(self, port: PortKey, is_needed: bool) -> None:
        if is_needed and port not in self._hidden_port_probes:
            self._hidden_port_probes[port] = self.job(self._probe_hidden_port, port)
        elif not is_needed and port in self._hidden_port_probes:
            self._record_probe_result(port, True)
            self._hidden_port_probes.pop(port).cancel()

    async def _probe_hidden_port(self, port: PortKey) -> None:
        """Keep testing whether the port accepts connections, although its tasks are unready or on unreachable nodes.

        An unreachable node may only have lost its daemon, and a readiness probe may be wrong.
        """
        while True:
            with trio.move_on_after(NO_BACKEND_GRACE_S) as waiting:
                while not await self._plane.is_listening("127.0.0.1", port[1]):  # noqa: ASYNC110
                    await trio.sleep(HIDDEN_PORT_PROBE_INTERVAL_S)
            await self.call_in_turn(self._record_probe_result, port, not waiting.cancelled_caught)
            await trio.sleep(HIDDEN_PORT_PROBE_INTERVAL_S)

    def _record_probe_result(self, port: PortKey, is_listening: bool) -> None:
        if is_listening:
            self._silent_hidden_ports.discard(port)
        elif port in self._hidden_port_probes:
            self._silent_hidden_ports.add(port)
        self._report_hidden_ports(self._hidden_status.ready)

    def _report_hidden_ports(self, ready: frozenset[int]) -> None:
        """Tell the `proxy` actor which hidden ports are ready, and for which ones it must hold or refuse requests.

        A port that the userspace relay cannot serve is reported as having no tasks. If the relay could not bind the
        port, the program that is using it would otherwise receive the route's requests.
        """
        unbound = self._hidden_ports & self._plane.get_unavailable_ports().keys()
        if unbound != self._unbound_hidden_ports:
            self._unbound_hidden_ports = unbound
            self._notify_managers()
        unserved = self._empty_hidden_ports | self._silent_hidden_ports
        empty = frozenset(number for _, number in (unserved & self._expired_holds) | unbound)
        held = frozenset(number for _, number in unserved) - empty
        self._hidden_status.update(ready, empty, held, frozenset(number for _, number in self._mixed_hidden_ports))

    def _list_applied_hidden_ports(self) -> frozenset[int]:
        """Return the numbers of the hidden ports that have been applied to this node's nftables maps."""
        owners = {port: _format_owner_key(port) for port in self._hidden_ports}
        return frozenset(port[1] for port, key in owners.items() if self._tables.has_applied(key, (NftMap.HIDDEN, key)))

    def _cancel_empty_port_timer(self, port: PortKey) -> None:
        if port in self._empty_port_timers:
            self._empty_port_timers.pop(port).cancel()

    def _update_shared_hidden_elements(self) -> None:
        relays = [self._hosts[number] for number in self._table.list_relay_nodes() if number in self._hosts]
        content = build_hidden_port_elements(self._local_node_number, relays) if self._hidden_ports else {}
        self._tables.set_desired(HIDDEN_ELEMENTS_OWNER_KEY, content)

    def _close_port(self, port: PortKey) -> None:
        """Remove a published port that has no tasks from the nftables maps, so that connections to the port are refused."""
        del self._empty_port_timers[port]
        self._tables.set_desired(_format_owner_key(port), {})
        self._reconciler.trigger()

    async def _resolve_hosts(self) -> None:
        if self._awaits_first_hosts:
            # Otherwise a daemon that has just started would route around the tunnels that its predecessor left.
            await self._underlay.wait_until_settled()
        failures = 0
        while True:
            addresses = {
                number: await self._resolve_host(host) for number, host in self._table.get_node_hosts().items()
            }
            await self.call_in_turn(
                self._set_hosts, {number: address for number, address in addresses.items() if address}
            )
            if all(addresses.values()):
                return
            failures += 1
            await trio.sleep(compute_backoff_delay_s(RETRY_S, RETRY_S_MAX, failures))

    def _set_hosts(self, hosts: dict[NodeNumber, str]) -> None:
        before, self._hosts = self._local_nodes, hosts
        self._awaits_first_hosts = False
        self._local_nodes = self._build_topology().local_nodes
        if self._local_nodes != before:
            for port in tuple(self._table.list_ports()):
                self._update_port(port)
        self._tables.set_desired(PEER_ELEMENTS_OWNER_KEY, build_peer_elements(self._local_node_number, self._hosts))
        self._update_shared_hidden_elements()
        self._reconciler.trigger()

    # --- reconciliation ---------------------------------------------------------------------------------------------
    def _plan_operation(self) -> Operation[bool] | None:
        is_used = self._tables.is_in_use
        if not self._table.has_full_state:
            return None
        self._request_tunnels(is_used)
        if is_used and not self._local_node_number:
            return None  # the node will get its number soon
        if is_used and self._awaits_first_hosts:
            return None  # the addresses determine the device's address family and its routes
        topology = self._build_topology()
        self._underlay.mesh_mtu = topology.mtu
        return self._tables.plan_operation(topology if is_used else None)

    def _request_tunnels(self, is_used: bool) -> None:
        peers = frozenset(peer for peer in self._table.peers.values() if peer.id != self._node_id)
        requirements = (
            TunnelRequirements(self._local_node_number, peers, frozenset({self._table.port}))
            if is_used and self._local_node_number
            else TunnelRequirements()
        )
        self._underlay.set_requirements("mesh", requirements)

    def _handle_update_result(self, outcome: bool | LinkError) -> None:
        """Schedule a full rebuild after a failure, and notify the managers if the failure persists."""
        if not isinstance(outcome, LinkError):  # False means that another node on this host applies the same elements
            self._report_hidden_ports(self._list_applied_hidden_ports())
        if outcome is not True:
            self._tables.invalidate()
        if outcome is False:
            self._reconciler.requeue_after(CHECK_INTERVAL_S)
        if not self._reconciler.problem or self._reconciler.failures >= PERSISTENT_FAILURE_THRESHOLD:
            self._report_problem(self._reconciler.problem)
        if self._tables.place is not None and self._checking is None:
            self._checking = self.job(self._monitor_data_plane)
        elif self._tables.place is None and self._checking is not None:
            self._checking.cancel()
            self._checking = None

    def _log_problem(self, problem: str) -> None:
        log.warning("this node is temporarily unable to serve published ports: %s", problem)

    def _report_problem(self, problem: str) -> None:
        """Report to the managers whether the nftables maps can be updated. If the maps cannot be updated, the managers
        place tasks with published ports on other nodes.

        A node with outdated maps would keep routing clients to removed tasks and never to new tasks.
        """
        if problem != self._plane.problem:
            self._plane.problem = problem
            self._notify_managers()

    async def _monitor_data_plane(self) -> None:
        while True:
            with trio.move_on_after(CHECK_INTERVAL_S):
                await self._plane.wait_for_removal()
            if not self._reconciler.is_busy:
                is_whole = False
                with suppress(LinkError):  # the next operation hits the same error and reports it
                    is_whole = await self._plane.is_intact()
                await self.call_in_turn(self._handle_check_result, is_whole)

    def _handle_check_result(self, is_intact: bool) -> None:
        """Handle the result of a periodic check of the mesh. Rebuild the mesh device and rules if any of them are
        missing, and reserve ports that other programs have released.
        """
        if not is_intact and not self._reconciler.is_busy and self._tables.is_state_known:
            log.info("the rules or the device for published ports were removed by another program; recreating them")
            self._tables.invalidate()
        if is_intact and not self._reconciler.is_busy and self._tables.is_state_known:
            self._report_hidden_ports(self._list_applied_hidden_ports())  # the relay may have bound a port on retry
        self._reservations.invalidate()
        self._refresh_ports((), has_new_nodes=False)

    async def _wait_for_mesh_support(self) -> None:
        """Retry until the host supports the mesh, since a missing tool or kernel module may be installed later."""
        while before := self._plane.why_not:
            await trio.sleep(SUPPORT_PROBE_INTERVAL_S)
            await self._plane.check_support()
            if self._plane.why_not != before:
                self._notify_managers()


def _format_owner_key(port: PortKey) -> str:
    protocol, number = port
    return f"{protocol.value} . {number}"
