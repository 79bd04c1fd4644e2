"""The actor `mesh`: keeps this node's packet tables in line with what the managers send.

It keeps what they should hold, and a `Reconciler` applies the difference. The machine has no device or rules of the
mesh while no port is published on every node and no other subsystem needs content. When the daemon ends, everything
stays, so connections continue without it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress

import trio

from swarm.actors.published_ports.exclusions import Claims, Newcomers
from swarm.actors.published_ports.messages import CatchUp, LeaveMesh, PortsAssigned, SetContent
from swarm.actors.published_ports.tables import NODES, Tables
from swarm.actors.tunnel.messages import Underlay, Wanted
from swarm.backoff import growing_pause_s
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.published_ports.elements import Map, content_of_port, is_empty
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortKey, PortMapping
from swarm.plan.published_ports.rules import content_of_nodes
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import AddressOf
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.data_plane import DataPlane, MeshPlace
from swarm.runtime import Actor, Turn, on
from swarm.runtime.reconciler import Operation, Reconciler, Retry

log = logging.getLogger("swarm.mesh")

GATHER_S = 0.03
"""Least time between two changes of the tables. The first change after a quiet time does not wait."""
CHECK_S = 5.0
"""Seconds between checks that the device and the rules still exist."""
RETRY_S, RETRY_S_MAX = 0.5, 30.0
"""First and longest pause after a failure."""
LASTING = 4
"""Failures in a row, within some five seconds. Fewer may come from another program that changes rules as well."""
TRY_OUT_S = 20.0
"""Seconds between two tries on a machine that does not take the tables."""
EMPTY_S = 10.0
"""Seconds for which connections to a port without any task wait for the next one. After that they are refused."""


class Mesh(Actor):
    """Keeps the tables of `plane`."""

    def __init__(
        self,
        node_id: NodeId,
        plane: DataPlane,
        address_of: AddressOf,
        table: MeshTable,
        entropy: Entropy,
        underlay: Underlay,
        describe: Callable[[], None] = lambda: None,
    ) -> None:
        """`table` outlives this actor if it crashes. `describe` is called when the managers should hear of this node's
        ports."""
        self._node_id = node_id
        self._plane = plane
        self._underlay = underlay
        self._address_of = address_of
        self._table = table
        self._hosts: dict[NodeNumber, str] = {}
        """The resolved addresses of all nodes."""
        self._here = frozenset([self._me])  # the nodes of this machine
        self._finding: trio.CancelScope | None = None
        self._newcomers = Newcomers(plane)
        self._claims = Claims(plane, describe)
        self._tables = Tables(plane)
        self._empty: dict[PortKey, trio.CancelScope] = {}
        """Ports that lost their last task, each with the timer until connections are refused."""
        self._describe = describe
        self._checking: trio.CancelScope | None = None
        retry = Retry(LinkError, RETRY_S, RETRY_S_MAX, entropy.uniform, is_patient=True)
        self._reconciler = Reconciler(self, self._apply, self._ended, self._report, retry, GATHER_S)

    async def started(self) -> None:
        """Continue after a crash. A new daemon changes nothing until it has heard from the managers."""
        self._underlay.on_change.append(self._note_new_addresses)
        self.job(self._try_out)
        if self._table.has_full_state:
            self._follow(self._table.ports(), has_new_nodes=True)

    async def stopping(self) -> None:
        """Leave everything as it is: connections continue without the daemon."""
        self._underlay.on_change.remove(self._note_new_addresses)

    def _note_new_addresses(self) -> None:
        self.soon(self._reconciler.want)

    # --- what is wanted ---------------------------------------------------------------------------------------------
    @on(PortsAssigned)
    def take_change(self, message: PortsAssigned, turn: Turn[None]) -> None:
        """Work out the content of the ports that changed."""
        change, former, numbers = message.change, self._me, self._table.hosts().keys()
        if self._table.has_full_state:  # tasks that were there before this daemon already accept connections
            self._await_newcomers([backend for backend in change.backends if not self._table.knows(backend.id)])
        touched: Iterable[PortKey] = self._table.take(change)
        if self._me != former:
            self._here = self._where().here
            touched = {*touched, *self._table.ports()}
        self._tables.gone |= numbers - self._table.hosts().keys()
        self._follow(touched, has_new_nodes=bool(change.nodes or change.gone or change.is_full))

    def _await_newcomers(self, backends: Iterable[Backend]) -> None:
        for backend in backends:
            if backend.node in self._here:
                for way in self._newcomers.add(backend):
                    self.job(self._await_newcomer, backend, way)

    async def _await_newcomer(self, backend: Backend, way: PortMapping) -> None:
        await self._newcomers.accepted(backend, way)
        await self.in_turn(self._admit, backend, way.key)

    def _admit(self, backend: Backend, port: PortKey) -> None:
        self._newcomers.admit(backend, port)
        self._want_port(port)
        self._reconciler.want()

    def _follow(self, touched: Iterable[PortKey], *, has_new_nodes: bool) -> None:
        for port in {*touched, *self._claims.claim(self._table.to_reserve())}:
            self._want_port(port)
        if has_new_nodes:
            if self._finding is not None:
                self._finding.cancel()
            self._finding = self.job(self._find_hosts)
        self._reconciler.want()

    @on(SetContent)
    def set_content(self, message: SetContent, turn: Turn[None]) -> None:
        """Replace the content that another subsystem wants."""
        self._tables.want(message.owner, message.content)
        self._reconciler.want()

    @on(CatchUp)
    def catch_up(self, request: CatchUp, turn: Turn[None]) -> None:
        """Answer when the tables are up to date."""
        self.answer_in_job(turn, self._reconciler.applied)

    @on(LeaveMesh)
    def leave(self, request: LeaveMesh, turn: Turn[None]) -> None:
        """Remove everything."""
        self._follow(self._table.take(MeshChange(is_full=True)), has_new_nodes=False)
        for owner in tuple(self._tables.wanted):
            self._tables.want(owner, {})
        self._reconciler.want()
        self.answer_in_job(turn, self._reconciler.applied)

    @property
    def _me(self) -> NodeNumber:
        return self._table.number_of(self._node_id)

    def _where(self) -> MeshPlace:
        inside = {
            peer.number: self._underlay.address_of(peer.id, self._hosts[peer.number])
            for peer in self._table.peers.values()
            if peer.number in self._hosts and self._underlay.is_reached(peer.id)
        }
        return MeshPlace(self._me, self._hosts, self._table.port, inside)

    def _want_port(self, port: PortKey) -> None:
        """Update a port's content. When it loses its last task, new connections wait for `EMPTY_S`."""
        owner = _owner(port)
        backends = self._newcomers.without(port, self._table.backends(port)) if port in self._table.ports() else None
        content = content_of_port(self._me, port, backends or (), self._here)
        if port in self._claims.refused:
            content = {(map, key): value for (map, key), value in content.items() if map is not Map.PORTS}
        if is_empty(content):
            if backends is None or owner not in self._tables.wanted:
                content = {}
            elif port not in self._empty:
                self._empty[port] = self.after(EMPTY_S, self._refuse, port)
        elif port in self._empty:
            self._empty.pop(port).cancel()
        self._tables.want(owner, content)

    def _refuse(self, port: PortKey) -> None:
        """Refuse connections from now on."""
        del self._empty[port]
        self._tables.want(_owner(port), {})
        self._reconciler.want()

    async def _find_hosts(self) -> None:
        failures = 0
        while True:
            found = {number: await self._address_of(host) for number, host in self._table.hosts().items()}
            await self.in_turn(self._use_hosts, {number: address for number, address in found.items() if address})
            if all(found.values()):
                return
            failures += 1
            await trio.sleep(growing_pause_s(RETRY_S, RETRY_S_MAX, failures))

    def _use_hosts(self, hosts: dict[NodeNumber, str]) -> None:
        before, self._hosts = self._here, hosts
        self._here = self._where().here
        if self._here != before:
            for port in tuple(self._table.ports()):
                self._want_port(port)
        self._tables.want(NODES, content_of_nodes(self._me, self._hosts))
        self._reconciler.want()

    # --- how it is applied ------------------------------------------------------------------------------------------
    def _apply(self) -> Operation[bool] | None:
        is_used = self._tables.are_used
        if not self._table.has_full_state:
            return None
        self._want_tunnels(is_used)
        if is_used and not self._me:
            return None  # the node will get its number soon
        return self._tables.operation(self._where() if is_used else None)

    def _want_tunnels(self, is_used: bool) -> None:
        peers = frozenset(peer for peer in self._table.peers.values() if peer.id != self._node_id)
        wanted = Wanted(self._me, peers, frozenset({self._table.port})) if is_used and self._me else Wanted()
        self._underlay.want("mesh", wanted)

    def _ended(self, outcome: bool | LinkError) -> None:
        """Rebuild everything after a failure, and let the managers know if it lasts."""
        if outcome is not True:
            self._tables.lost()
        if outcome is False:
            self._reconciler.again_in(CHECK_S)
        if not self._reconciler.problem or self._reconciler.failures >= LASTING:
            self._tell_problem(self._reconciler.problem)
        if self._tables.place is not None and self._checking is None:
            self._checking = self.job(self._check)
        elif self._tables.place is None and self._checking is not None:
            self._checking.cancel()
            self._checking = None

    def _report(self, problem: str) -> None:
        log.warning("this node does not answer at the ports of all services for now: %s", problem)

    def _tell_problem(self, problem: str) -> None:
        """A node whose tables cannot be changed would lead clients to tasks that are gone, and nobody to new ones. So the
        managers place tasks with published ports elsewhere while that lasts."""
        if problem != self._plane.problem:
            self._plane.problem = problem
            self._describe()

    async def _check(self) -> None:
        while True:
            with trio.move_on_after(CHECK_S):
                await self._plane.removed()
            if not self._reconciler.is_busy:
                is_whole = False
                with suppress(LinkError):  # the next operation meets it again, and tells it
                    is_whole = await self._plane.is_whole()
                await self.in_turn(self._heed_check, is_whole)

    def _heed_check(self, is_whole: bool) -> None:
        """Rebuild everything if a part was removed, and reserve ports that other programs have released."""
        if not is_whole and not self._reconciler.is_busy and self._tables.are_known:
            log.info("the rules or the device for published ports were removed from outside swarm; making them again")
            self._tables.lost()
        self._claims.try_again()
        self._follow((), has_new_nodes=False)

    async def _try_out(self) -> None:
        """Return once the machine takes the tables. Somebody may install a program, or load a module."""
        while before := self._plane.why_not:
            await trio.sleep(TRY_OUT_S)
            await self._plane.try_out()
            if self._plane.why_not != before:
                self._describe()


def _owner(port: PortKey) -> str:
    protocol, number = port
    return f"{protocol.value} . {number}"
