"""The actor `networks`: connects this node to the networks that its tasks use, and serves their DNS.

The managers' data is kept in a table and on disk. Names need nothing else, so they work without a manager, even after a
restart of the daemon. Each network has a `Reconciler`, which also connects it again at intervals, since a restarted engine
or an administrator may have undone it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import partial

import trio
from attrs import evolve

from swarm.actors.networks.messages import (
    JoinNetworks,
    LeaveNetworks,
    NameServer,
    NetworksAssigned,
    ServicesChanged,
    SettleNetworks,
)
from swarm.actors.networks.state import Joins, NetworkRecord, Part, cancel
from swarm.actors.tunnel.messages import Underlay, Wanted
from swarm.backoff import growing_pause_s
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import KnowsAskers, Networking
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.networks.names import KnownNetwork, NameTable, NetworkPeer
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import AddressOf
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import Actor, ErrorCode, Later, Ref, SwarmError, Turn, on
from swarm.runtime.reconciler import Operation, Reconciler, Retry

log = logging.getLogger("swarm.networks")

RETRY_S = 0.5
"""First pause after a failure. It doubles up to `RETRY_S_MAX`; the actual pause is drawn between half and all of it."""
RETRY_S_MAX = 30.0
CHECK_S = 30.0
"""Seconds between checks that a network is still connected."""
LINGER_S = 60.0
"""Seconds that a network stays after this node's last task on it has gone, since another task usually follows."""
CATCH_UP_S_MAX = 60.0
"""Longest time for the changes of all packet tables."""
SAVE_S = 10.0
"""Changes within this time are written to disk together."""


class NetworksActor(Actor):
    """Connects this node to all networks in `table`, which outlives this actor if it crashes. No two of them share a
    number."""

    def __init__(
        self,
        node_id: NodeId,
        networking: Networking,
        server: NameServer | None,
        address_of: AddressOf,
        table: NameTable,
        store: TaskStore,
        entropy: Entropy,
        underlay: Underlay,
        balancer: Ref | None = None,
    ) -> None:
        self._node_id = node_id
        self._networking = networking
        self._server = server
        self._address_of = address_of
        self._table = table
        self._record = NetworkRecord(table, store, lambda: self.after(SAVE_S, self._record.save_as_planned))
        self._entropy = entropy
        self._underlay = underlay
        self._balancer = balancer
        self._retry = Retry(ExecutorError, RETRY_S, RETRY_S_MAX, entropy.uniform)
        self._parts: dict[int, Part] = {}
        """By network number."""
        self._joins = Joins(self._find)
        self._left: list[Later[None]] = []
        self._is_swept = False

    async def started(self) -> None:
        """Connect to the networks that are already known."""
        self._underlay.on_change.append(self._note_new_addresses)
        for known in tuple(self._table.all()):
            self._want(known)

    async def stopping(self) -> None:
        """Write the last changes to disk."""
        self._underlay.on_change.remove(self._note_new_addresses)
        await self._record.save()

    def _note_new_addresses(self) -> None:
        self.soon(self._connect_again)

    # --- what others want -------------------------------------------------------------------------------------------
    @on(NetworksAssigned)
    def take_changes(self, message: NetworksAssigned, turn: Turn[None]) -> None:
        """Record the changes and apply them."""
        for change in message.changes:
            before = self._table.get(change.name)
            known = self._table.take(change)
            if known is None:
                continue  # the session already sent the whole network before this change
            if before is not None and before.place.number != known.place.number:
                self._drop(before.place.number)
            self._want(known)
            self._record.changed(change.name)
            if (change.entries or change.gone) and self._parts[known.place.number].is_served:
                self._tell_balancer(known.place)
        left: Iterable[str] = message.left
        if message.is_full:
            named = {change.name.casefold() for change in message.changes}
            left = [known.place.name for known in self._table.all() if known.place.name.casefold() not in named]
            if not self._is_swept:
                self._is_swept = True
                self.job(self._remove_leftovers)
        for name in left:
            self._leave_later(name)

    @on(SettleNetworks)
    def catch_up(self, request: SettleNetworks, turn: Turn[None]) -> None:
        """Answer when the balancer has applied what it was told."""
        if self._balancer is not None:
            self.answer_in_job(turn, partial(self._balancer.ask, request, timeout_s=CATCH_UP_S_MAX))

    @on(JoinNetworks)
    def join(self, request: JoinNetworks, turn: Turn[tuple[NetworkPlace, ...]]) -> None:
        """Answer once this node is connected to all of the networks."""
        self._joins.add(request, turn.defer())

    def _find(self, name: str) -> NetworkPlace | SwarmError | None:
        """This node's part of the network, or the problem that prevents it. None while the node is being connected."""
        known = self._table.get(name)
        if known is None:
            text = f"waiting for network {name}: this node has not received its settings yet"
            return SwarmError(ErrorCode.UNAVAILABLE, text)
        part = self._parts[known.place.number]
        return known.place if part.is_connected else part.obstacle(name)

    @on(LeaveNetworks)
    def leave_all(self, request: LeaveNetworks, turn: Turn[None]) -> None:
        """Remove everything at once, without the usual delay: the node will not be there later."""
        self._left.append(turn.defer())
        for known in tuple(self._table.all()):
            self._forget(known.place)
        self._answer_leaving()

    def _answer_leaving(self) -> None:
        if not self._parts:
            for later in self._left:
                later.answer(None)
            self._left.clear()

    # --- one network ------------------------------------------------------------------------------------------------
    def _want(self, known: KnownNetwork) -> None:
        """Connect to the network with its present peers."""
        place, peers = known.place, known.peers_of(self._node_id)
        part = self._part(place.number)
        cancel(part.leaving)
        part.leaving = None
        if part.place != place:
            self._forget_former(part, place)
            self._stop_serving(part)
            part.is_connected = False
        elif part.peers is peers or part.peers == peers:
            return
        part.place, part.peers = place, peers
        self._want_tunnels()
        part.reconciler.want()

    def _forget_former(self, part: Part, place: NetworkPlace) -> None:
        """Forget a removed network whose number the new one has. Otherwise ending the old one would end the new one
        too."""
        if part.place is not None and part.place.name.casefold() != place.name.casefold():
            self._table.forget(part.place.name)
            self._record.changed(part.place.name)

    def _leave_later(self, name: str) -> None:
        known = self._table.get(name)
        part = None if known is None else self._parts[known.place.number]
        if known is not None and part is not None and part.leaving is None:
            part.leaving = self.after(LINGER_S, self._forget, known.place)

    def _forget(self, place: NetworkPlace) -> None:
        self._table.forget(place.name)
        self._tell_balancer(place)
        self._record.changed(place.name)
        self._drop(place.number)

    def _drop(self, number: int) -> None:
        part = self._parts[number]
        cancel(part.leaving)
        part.place, part.is_connected, part.leaving = None, False, None
        self._want_tunnels()
        self._stop_serving(part)
        part.reconciler.want()

    def _part(self, number: int) -> Part:
        """This node's part of the network with this number, which may be new."""
        if number not in self._parts:
            apply, ended, report = (
                partial(self._apply, number),
                partial(self._ended, number),
                partial(self._report, number),
            )
            self._parts[number] = Part(Reconciler(self, apply, ended, report, self._retry))
        return self._parts[number]

    def _want_tunnels(self) -> None:
        """Tell the actor `tunnel` which nodes this node's networks include."""
        parts = [(part, part.place) for part in self._parts.values() if part.place is not None]
        me = max([known.peer(self._node_id).number for known in self._table.all()], default=NodeNumber(0))
        peers = frozenset[NetworkPeer]().union(*(part.peers for part, _ in parts))
        self._underlay.want("networks", Wanted(me, peers, frozenset(place.port for _, place in parts)))

    def _connect_again(self) -> None:
        """Send the packets of all networks to the nodes' present addresses."""
        for part in self._parts.values():
            if part.place is not None:
                part.reconciler.want()

    def _apply(self, number: int) -> Operation[None] | None:
        """Connect or disconnect the network."""
        part = self._parts.get(number)
        if part is None:
            return None
        part.applied = part.place
        if part.place is None:
            return partial(self._networking.disconnect, number)
        return partial(self._connect, part.place, part.peers)

    async def _connect(self, place: NetworkPlace, peers: frozenset[NetworkPeer]) -> None:
        await self._underlay.settled()
        hosts = {peer.id: await self._address_of(peer.address) for peer in peers}
        known = self._table.get(place.name)
        host = "" if known is None else known.peer(self._node_id).address
        there = evolve(place, host=await self._address_of(host) if host else "")
        await self._networking.connect(*self._underlay.connection(there, hosts))

    def _report(self, number: int, problem: str) -> None:
        place = self._parts[number].place
        if place is not None:
            log.warning("network %s cannot be connected here for now: %s", place.name, problem)

    def _ended(self, number: int, error: ExecutorError | None) -> None:
        """Serve the network's names once it is connected, and let its tasks know."""
        part = self._parts[number]
        if part.place != part.applied:
            return  # something else is wanted by now
        if part.place is None:
            if error is None:
                del self._parts[number]
                self._answer_leaving()
            return
        part.is_connected = error is None
        part.is_refused = error is not None and not isinstance(error, TemporaryError)
        if part.is_connected:
            if part.serving is None and self._server is not None:
                find_asker = self._networking.asker if isinstance(self._networking, KnowsAskers) else None
                part.serving = self.job(self._server.serve, part.place, self._table, find_asker)
            part.is_served = True
            self._tell_balancer(part.place)
            part.reconciler.again_in(self._entropy.uniform(CHECK_S / 2, CHECK_S))
        self._joins.settle()

    def _tell_balancer(self, place: NetworkPlace) -> None:
        message = ServicesChanged(place.name)
        if self._balancer is not None and not self._balancer.offer(message):
            self.job(self._balancer.tell, message)

    def _stop_serving(self, part: Part) -> None:
        cancel(part.serving)
        part.serving, part.is_served = None, False

    # --- what an earlier life left ----------------------------------------------------------------------------------
    async def _remove_leftovers(self) -> None:
        """Remove the networks that this node is connected to although none of its tasks uses them."""
        failures = 0
        while True:
            try:
                numbers = await self._networking.connected()
            except ExecutorError:
                failures += 1
                await trio.sleep(growing_pause_s(RETRY_S, RETRY_S_MAX, failures))
            else:
                return await self.in_turn(self._remove_unused, numbers)

    def _remove_unused(self, numbers: frozenset[int]) -> None:
        for number in sorted(numbers - self._parts.keys()):
            log.info("removing what is left of network number %d: no task of this node is on it", number)
            self._part(number).reconciler.want()
