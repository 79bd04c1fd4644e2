"""Defines the messages of the `tunnel` actor, and the `Underlay` from which other actors learn where to send packets."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.model.addresses.published_ports import MESH_MTU, TUNNEL_PLUGIN, USERSPACE_TUNNEL_PLUGIN, has_mesh_address
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.addresses.tunnels import TUNNEL_OVERHEAD_BYTES
from swarm.model.ids import NodeId, NodeNumber
from swarm.model.specs import TunnelKey
from swarm.plan.networks.names import NetworkPeer
from swarm.runtime import Message, Request

TUNNEL_SETUP_TIMEOUT_S = 10.0
"""Seconds to wait for the tunnels to be set up. After that, packets are sent unencrypted where that is allowed."""


@frozen
class TunnelRequirements:
    """The tunnels that one subsystem needs."""

    me: NodeNumber = NodeNumber(0)
    peers: frozenset[NetworkPeer] = frozenset()
    """The nodes to which the subsystem sends packets."""
    ports: frozenset[int] = frozenset()
    """The UDP ports that the subsystem's packets use."""


@frozen
class TunnelKeySettings(Message):
    """The managers' settings for this node's tunnel keys."""

    generation: int
    """The minimum generation that the node's key must have."""
    expiry_s: float


@frozen
class LeaveTunnels(Request[None]):
    """A request to remove all tunnels because the node is leaving its cluster. The reply is sent once every tunnel has
    been removed.
    """


class Underlay:
    """The shared state that determines where packets for another node are sent: to the node's tunnel address, or
    unencrypted to its host address.

    This object outlives the `tunnel` actor, which is the only caller of `set_reachable_peers`. Other actors call
    `set_requirements` and `get_peer_address`, and add a callback to `on_change`.
    """

    def __init__(self, *, is_complete: bool = True) -> None:
        self.wanted: dict[str, TunnelRequirements] = {}
        """The tunnel requirements of each subsystem."""
        self.is_complete = is_complete
        """True once all subsystems have declared their requirements. Until then, the tunnels of an earlier daemon are
        left untouched.
        """
        self.published: tuple[TunnelKey, ...] = ()
        """The public keys that other nodes may use, oldest first."""
        self.is_slow = False
        """True if encryption runs in userspace rather than in the kernel."""
        self.why_not = "tunnels are being set up"
        """The reason why this node has no tunnels, or empty if it has them."""
        self.mesh_mtu = MESH_MTU
        """The MTU of the routing mesh. The `mesh` actor sets it."""
        self.on_change: list[Callable[[], None]] = []
        """The callbacks to run when a peer's address changes."""
        self.on_want: Callable[[], None] = lambda: None
        """The callback to run when requirements change. The `tunnel` actor sets it."""
        self._reached: Mapping[NodeId, tuple[str, str]] = {}
        """The IPv4 and IPv6 tunnel addresses of the nodes with a completed handshake."""
        self._open: frozenset[NodeId] = frozenset()
        """The nodes whose firewall accepts packets that arrive through the tunnel."""
        self._settled = trio.Event()
        self._settled.set()

    @property
    def plugins(self) -> tuple[tuple[str, str], ...]:
        """The tunnel plugins that this node advertises to the managers."""
        if self.why_not:
            return ()
        return (TUNNEL_PLUGIN, USERSPACE_TUNNEL_PLUGIN) if self.is_slow else (TUNNEL_PLUGIN,)

    def set_requirements(self, subsystem: str, requirements: TunnelRequirements) -> None:
        """Replace the tunnel requirements of a subsystem."""
        if requirements != self.wanted.get(subsystem, TunnelRequirements()):
            self.wanted[subsystem] = requirements
            if not self.why_not and self._settled.is_set():  # Replacing an unset event would strand its waiters.
                self._settled = trio.Event()
            self.on_want()

    def mark_complete(self) -> None:
        """Record that all subsystems have heard from the managers and declared their requirements."""
        self.is_complete = True
        self.on_want()

    async def wait_until_settled(self) -> None:
        """Wait until the local part of the tunnel setup is done, that is, every step that needs no reply from another
        node. Wait for at most `TUNNEL_SETUP_TIMEOUT_S`.
        """
        with trio.move_on_after(TUNNEL_SETUP_TIMEOUT_S):
            await self._settled.wait()

    def get_peer_address(self, node_id: NodeId, host: str) -> str:
        """Return the address to which packets for a node are sent: its tunnel address in the same family as `host` if
        the tunnel works, and otherwise `host`.
        """
        return self._reached[node_id][":" in host] if self.has_working_tunnel(node_id) else host

    def plan_connection(self, network: NodeNetwork, hosts: Mapping[NodeId, str]) -> tuple[NodeNetwork, frozenset[str]]:
        """Return this node's allocation on a network, adjusted for tunnels, and the addresses to use for the given peers.

        An encrypted network includes only the nodes that are reachable through a tunnel.
        """
        resolved_hosts = {id: host for id, host in hosts.items() if host}
        if network.is_encrypted:
            inside = {self._reached[id][":" in host] for id, host in resolved_hosts.items() if id in self._reached}
            return evolve(network, spare=TUNNEL_OVERHEAD_BYTES), frozenset(inside)
        plain = tuple(sorted(host for id, host in resolved_hosts.items() if self.has_working_tunnel(id)))
        spare = 0 if self.why_not else TUNNEL_OVERHEAD_BYTES
        return evolve(network, spare=spare, plain=plain), frozenset(
            [self.get_peer_address(*item) for item in resolved_hosts.items()]
        )

    def list_unreachable_peers(self) -> tuple[frozenset[NodeId], frozenset[NodeId]]:
        """Return two sets of unreachable peers. Peers in the first set have a key but have not completed a handshake.
        Peers in the second set have completed a handshake but do not reply through the tunnel.
        """
        if self.why_not:
            return frozenset(), frozenset()
        peers = frozenset[NetworkPeer]().union(*(requirements.peers for requirements in self.wanted.values()))
        keyed = {peer.id for peer in peers if peer.keys and has_mesh_address(peer.number)}
        return frozenset(keyed - self._reached.keys()), frozenset((keyed & self._reached.keys()) - self._open)

    def has_working_tunnel(self, node_id: NodeId) -> bool:
        """Return True if packets to this node are sent through an encrypted tunnel."""
        return node_id in self._reached and node_id in self._open

    def set_reachable_peers(
        self,
        tunnel_addresses: Mapping[NodeId, tuple[str, str]],
        responsive_nodes: frozenset[NodeId],
        *,
        is_settled: bool,
    ) -> None:
        """Replace the set of reachable nodes, and run the `on_change` callbacks if it has changed. Only the `tunnel`
        actor may call this.
        """
        if is_settled:
            self._settled.set()
        if (tunnel_addresses, responsive_nodes) != (self._reached, self._open):
            self._reached, self._open = tunnel_addresses, responsive_nodes
            for call in self.on_change:
                call()
