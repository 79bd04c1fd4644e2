"""Simulates the parts of WireGuard that the `tunnel` actor needs in order to connect hosts.

A device has one key and knows the keys of its peers. Two devices that know each other complete a handshake if a message
gets through in each direction. As in the kernel, whether a frame is accepted depends on the keys, addresses and routes
at both ends.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

import trio
from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.model.addresses.tunnels import get_tunnel_device
from swarm.model.ids import NodeNumber
from swarm.plan.networks.tunnels import (
    DATA_PACKET_BYTES_MIN,
    TunnelKeyPair,
    TunnelRoute,
    WireGuardDevice,
    WireGuardDevices,
    WireGuardPeer,
)
from swarm.ports.clock import Clock
from swarm.testing.doubles.bridges import SimulatedBridges

REKEY_INTERVAL_S = 120.0
"""Seconds after which two devices repeat their handshake."""
DEVICE_CHANGE_DURATION_S = 0.005
"""Seconds that a change to a device takes."""


@frozen
class TunnelDevice:
    machine: MemoryTunnels
    device: str


@define(eq=False)
class SimulatedTunnelNetwork:
    """The simulated network between the hosts' WireGuard devices."""

    carries: Callable[[str, str], bool] = lambda source, target: True
    """A function that returns whether handshake messages from one host reach another."""
    on_change: Callable[[], None] = lambda: None
    """A callback that runs after each change to a host's devices or routes."""
    loss: float = 0.0
    """The fraction of handshake messages that are lost."""
    machines: dict[str, MemoryTunnels] = field(factory=dict)
    """The tunnel devices of each host, by host name."""
    shaken_at: dict[frozenset[str], float] = field(factory=dict)
    """For each pair of public keys, the simulation time of their last handshake."""

    def find_device(self, public: str) -> TunnelDevice | None:
        """Return the device with this public key, or None if it no longer exists."""
        ends = [TunnelDevice(machine, name) for machine in self.machines.values() for name in machine.devices]
        return next((end for end in ends if end.machine.devices[end.device].public == public), None)

    def renew_sessions(self, near: TunnelDevice) -> None:
        """Repeat the handshake for each of the device's expired sessions whose peer is reachable now."""
        local = near.machine.devices[near.device]
        for public in local.peers:
            keys, remote = frozenset((local.public, public)), self.find_device(public)
            is_due = trio.current_time() - self.shaken_at.get(keys, -REKEY_INTERVAL_S) >= REKEY_INTERVAL_S
            if not is_due or remote is None or local.public not in remote.machine.devices[remote.device].peers:
                continue
            if self.carries(near.machine.host, remote.machine.host) and self.carries(
                remote.machine.host, near.machine.host
            ):
                self.shaken_at[keys] = trio.current_time()
                near.machine.record_handshake(near.device, public)
                remote.machine.record_handshake(remote.device, local.public)


@define(eq=False)
class MemoryTunnels:
    """An in-memory `ports.packets.wireguard.TunnelDevices` for one host. The devices survive daemon restarts, but not a
    power loss.
    """

    host: str
    wire: SimulatedTunnelNetwork
    clock: Clock
    bridges: SimulatedBridges
    """The host's bridges, which send frames to other hosts."""
    devices: dict[str, WireGuardDevice] = field(factory=dict)
    ways: dict[str, TunnelRoute] = field(factory=dict)
    """The tunnel routes, by destination address."""

    def __attrs_post_init__(self) -> None:
        self.wire.machines[self.host] = self

    def power_off(self) -> None:
        """Simulate a power loss: drop all devices, routes and sessions."""
        lost_keys = {device.public for device in self.devices.values()}
        for keys in [keys for keys in self.wire.shaken_at if keys & lost_keys]:
            del self.wire.shaken_at[keys]
        self.devices.clear()
        self.ways.clear()

    def record_handshake(self, device: str, public: str) -> None:
        """Record a handshake between a device and the peer with this public key."""
        peer = self.devices[device].peers[public]
        self._set_peer(device, public, evolve(peer, handshake_at=float(self.clock.now())))

    def _set_peer(self, device: str, public_key: str, peer: WireGuardPeer) -> None:
        current = self.devices[device]
        self.devices[device] = evolve(current, peers={**current.peers, public_key: peer})

    def get_destinations(self) -> frozenset[str]:
        """Return the addresses to which this host sends overlay network frames. These are tunnel addresses for
        encrypted traffic, and host addresses for unencrypted traffic.
        """
        return frozenset[str]().union(*(bridge.peers or () for bridge in self.bridges.by_number.values()))

    # --- frames -----------------------------------------------------------------------------------------------------
    def get_key_pair(self, address: str) -> tuple[str, str]:
        """Return the sender's and the receiver's public key for frames to this address. The receiver's key is empty if
        no frames are sent.
        """
        route = self.ways.get(address)
        device = None if route is None else self.devices.get(route.device)
        if device is None:
            return "", ""
        peer_keys = (public for public, peer in device.peers.items() if address in peer.addresses)
        return device.public, next(peer_keys, "")

    def explain_rejection(self, address: str) -> str:
        """Return why the host at this address rejects this host's frames, or "" if it accepts them."""
        sender_key, target = self.get_key_pair(address)
        if not target:
            return "no WireGuard device routes to the address"
        receiver = self.wire.find_device(target)
        if receiver is None:
            return "the receiver no longer has the WireGuard key that the sender encrypts to"
        peer, source = receiver.machine.devices[receiver.device].peers.get(sender_key), self.ways[address].source
        if peer is None:
            return "the receiver does not know the sender's key"
        if source not in peer.addresses:
            return f"source address {source} is not among the allowed IPs of the sender's key"
        return "" if source in receiver.machine.ways else f"the receiver has no route to {source}"

    def _count_received_frames(self) -> None:
        """Count one received frame from each host that sends to one of this host's devices."""
        for machine in self.wire.machines.values():
            for address in sorted(machine.get_destinations()):
                sender_key, target = machine.get_key_pair(address)
                for name, device in tuple(self.devices.items()):
                    if target and device.public == target and sender_key in device.peers:
                        peer = device.peers[sender_key]
                        self._set_peer(name, sender_key, evolve(peer, received=peer.received + DATA_PACKET_BYTES_MIN))

    # --- TunnelDevices ----------------------------------------------------------------------------------------------
    async def describe_unavailability(self) -> str:
        await trio.lowlevel.checkpoint()
        return ""

    def release(self) -> None:
        """Do nothing; a simulated host runs only one node."""

    async def is_slow(self) -> bool:
        await trio.lowlevel.checkpoint()
        return False

    async def list_local_addresses(self) -> frozenset[str]:
        await trio.lowlevel.checkpoint()
        return frozenset([self.host])

    async def inspect(self) -> WireGuardDevices:
        await trio.lowlevel.checkpoint()
        for name in tuple(self.devices):
            self.wire.renew_sessions(TunnelDevice(self, name))
        self._count_received_frames()
        self.wire.on_change()
        return dict(self.devices)

    look = inspect  # the released name

    async def open(self, me: NodeNumber, key: TunnelKeyPair, hosts: Collection[str]) -> None:
        await self._simulate_change()
        self.devices[get_tunnel_device(key.generation)] = WireGuardDevice(key.public)

    async def set_routes(self, ways: Collection[TunnelRoute]) -> None:
        await self._simulate_change()
        self.ways = {route.to: route for route in ways}
        self.wire.on_change()

    async def add_peers(self, device: str, peers: Mapping[str, WireGuardPeer]) -> None:
        """Add peers to a device. As in the kernel, an address that already belongs to another peer is reassigned to the
        new peer.
        """
        await self._simulate_change()
        reassigned = {address for peer in peers.values() for address in peer.addresses}
        current = self.devices[device]
        for public in peers.keys() - current.peers.keys():  # a peer that is added again needs a new handshake
            self.wire.shaken_at.pop(frozenset((current.public, public)), None)
        others = {
            public: evolve(peer, addresses=peer.addresses - reassigned)
            for public, peer in current.peers.items()
            if public not in peers
        }
        self.devices[device] = evolve(current, peers={**others, **peers})
        self.wire.on_change()

    async def remove_peers(self, device: str, public_keys: Sequence[str]) -> None:
        await self._simulate_change()
        current = self.devices[device]
        remaining = {public: peer for public, peer in current.peers.items() if public not in public_keys}
        self.devices[device] = evolve(current, peers=remaining)
        self.wire.on_change()

    async def restrict_traffic(self, ports: Collection[int]) -> None:
        await self._simulate_change()

    async def open_firewall(self) -> None:
        await self._simulate_change()

    async def serve_echo(self) -> None:
        await trio.sleep_forever()

    async def probe(self, addresses: Collection[str]) -> frozenset[str]:
        """Return the addresses that a frame can reach."""
        await trio.lowlevel.checkpoint()
        return frozenset(
            [
                address
                for address in addresses
                if not self.explain_rejection(address) and self._can_reach_address(address)
            ]
        )

    def _can_reach_address(self, address: str) -> bool:
        receiver = self.wire.find_device(self.get_key_pair(address)[1])
        return receiver is not None and self.wire.carries(self.host, receiver.machine.host)

    async def close(self, device: str) -> None:
        await self._simulate_change()
        del self.devices[device]
        self.wire.on_change()

    async def tear_down(self) -> None:
        await self._simulate_change()
        self.ways.clear()

    async def _simulate_change(self) -> None:
        """Sleep for the duration of a device change, so that other actors can run in between."""
        await trio.sleep(DEVICE_CHANGE_DURATION_S)
