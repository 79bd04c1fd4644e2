"""Messages to the actor `tunnel`, and the object that tells other actors where to send packets."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio
from attrs import evolve, frozen

from swarm.model.addresses.published_ports import SLOW_TUNNEL_PLUGIN, TUNNEL_PLUGIN, has_mesh_address
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.addresses.tunnels import HEADERS_BYTES
from swarm.model.ids import NodeId, NodeNumber
from swarm.model.specs import TunnelKey
from swarm.plan.networks.names import NetworkPeer
from swarm.runtime import Message, Request

SETTLE_S_MAX = 10.0
"""Longest wait for the state of the tunnels. After that, packets are sent unencrypted where that is allowed."""


@frozen
class Wanted:
    """What one subsystem needs tunnels for."""

    me: NodeNumber = NodeNumber(0)
    peers: frozenset[NetworkPeer] = frozenset()
    """The other nodes that it sends to."""
    ports: frozenset[int] = frozenset()
    """UDP ports of its packets."""


@frozen
class KeysWanted(Message):
    """The managers' settings for this node's keys."""

    generation: int
    """The key must have this generation or a later one."""
    expiry_s: float


@frozen
class LeaveTunnels(Request[None]):
    """This node leaves its cluster: remove all tunnels. Answered when none is left."""


class Underlay:
    """Where packets to other nodes are sent: to their address in the tunnels, or unencrypted to their host.

    It outlives the actor, which alone calls `set_reached`. Other actors call `want` and `address_of`, and add a
    callback to `on_change`.
    """

    def __init__(self, *, is_complete: bool = True) -> None:
        self.wanted: dict[str, Wanted] = {}
        """By subsystem."""
        self.is_complete = is_complete
        """Whether all subsystems have said what they need. Until then, tunnels of an earlier daemon stay as they are."""
        self.published: tuple[TunnelKey, ...] = ()
        """The keys that other nodes may use, oldest first."""
        self.is_slow = False
        """Whether a program encrypts instead of the kernel."""
        self.why_not = "tunnels are being set up"
        """Why this node has no tunnels; empty when it has."""
        self.on_change: list[Callable[[], None]] = []
        """Called when an address has changed."""
        self.on_want: Callable[[], None] = lambda: None
        """Set by the actor."""
        self._reached: Mapping[NodeId, tuple[str, str]] = {}
        """The nodes whose key has answered."""
        self._open: frozenset[NodeId] = frozenset()
        """Those of them whose firewall lets packets out of the tunnel."""
        self._settled = trio.Event()
        self._settled.set()

    @property
    def plugins(self) -> tuple[tuple[str, str], ...]:
        """What the node tells the managers about its tunnels."""
        if self.why_not:
            return ()
        return (TUNNEL_PLUGIN, SLOW_TUNNEL_PLUGIN) if self.is_slow else (TUNNEL_PLUGIN,)

    def want(self, user: str, wanted: Wanted) -> None:
        """Replace what a subsystem needs."""
        if wanted != self.wanted.get(user, Wanted()):
            self.wanted[user] = wanted
            if not self.why_not:
                self._settled = trio.Event()
            self.on_want()

    def complete(self) -> None:
        """All subsystems have heard from the managers, and said what they need."""
        self.is_complete = True
        self.on_want()

    async def settled(self) -> None:
        """Wait until everything is done that needs no answer from other nodes, for `SETTLE_S_MAX` at most."""
        with trio.move_on_after(SETTLE_S_MAX):
            await self._settled.wait()

    def address_of(self, node_id: NodeId, host: str) -> str:
        """Where to send packets for the node with this IP address: its address in the tunnels, of the same family, if
        packets arrive there; otherwise the host itself."""
        return self._reached[node_id][":" in host] if self.is_reached(node_id) else host

    def connection(self, place: NetworkPlace, hosts: Mapping[NodeId, str]) -> tuple[NetworkPlace, frozenset[str]]:
        """This node's part of a network, and the addresses that its packets to these nodes are sent to.

        An encrypted network includes only nodes that are reached through a tunnel.
        """
        known = {id: host for id, host in hosts.items() if host}
        if place.is_encrypted:
            inside = {self._reached[id][":" in host] for id, host in known.items() if id in self._reached}
            return evolve(place, spare=HEADERS_BYTES), frozenset(inside)
        plain = tuple(sorted(host for id, host in known.items() if self.is_reached(id)))
        spare = 0 if self.why_not else HEADERS_BYTES
        return evolve(place, spare=spare, plain=plain), frozenset([self.address_of(*each) for each in known.items()])

    def unreached(self) -> tuple[frozenset[NodeId], frozenset[NodeId]]:
        """The nodes that have a key which gets no answer, and those that answer while no packet leaves the tunnel."""
        if self.why_not:
            return frozenset(), frozenset()
        peers = frozenset[NetworkPeer]().union(*(wanted.peers for wanted in self.wanted.values()))
        keyed = {peer.id for peer in peers if peer.keys and has_mesh_address(peer.number)}
        return frozenset(keyed - self._reached.keys()), frozenset((keyed & self._reached.keys()) - self._open)

    def is_reached(self, node_id: NodeId) -> bool:
        """Whether packets to this node are encrypted."""
        return node_id in self._reached and node_id in self._open

    def set_reached(
        self, reached: Mapping[NodeId, tuple[str, str]], open: frozenset[NodeId], *, is_settled: bool
    ) -> None:
        """Replace the nodes that can be reached, and call `on_change` if that makes a difference. Only for the
        actor."""
        if is_settled:
            self._settled.set()
        if (reached, open) != (self._reached, self._open):
            self._reached, self._open = reached, open
            for call in self.on_change:
                call()
