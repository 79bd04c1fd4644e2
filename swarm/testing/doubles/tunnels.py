"""WireGuard between simulated machines, as small as the actor `tunnel` needs it.

A device has one key and knows the keys of its peers. Two devices that know each other shake hands if a message gets
through each way. Whether a frame is accepted follows from the keys, addresses and routes at both ends, as in the kernel.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

import trio
from attrs import define, evolve, field, frozen

from swarm.model.addresses.tunnels import device_of
from swarm.model.ids import NodeNumber
from swarm.plan.networks.tunnels import DATA_BYTES_MIN, OwnKey, Seen, SeenDevice, SeenPeer, TunnelRoute
from swarm.ports.clock import Clock
from swarm.testing.doubles.bridges import Bridges

SESSION_S = 120.0
"""Seconds after which two devices shake hands again."""
CHANGE_S = 0.005
"""Seconds that a change of a device takes."""


@frozen
class TunnelDevice:
    machine: MemoryTunnels
    device: str


@define(eq=False)
class TunnelWire:
    """What lies between the machines."""

    carries: Callable[[str, str], bool] = lambda source, target: True
    """Whether a handshake's messages between these hosts arrive."""
    on_change: Callable[[], None] = lambda: None
    """Called after each change of a machine's devices or routes."""
    loss: float = 0.0
    """The share of handshakes' messages that are lost."""
    machines: dict[str, MemoryTunnels] = field(factory=dict)
    """By host."""
    shaken_at: dict[frozenset[str], float] = field(factory=dict)
    """By both public keys: when they last shook hands, in world time."""

    def end_of(self, public: str) -> TunnelDevice | None:
        """Where the device with this key is. None if it is gone."""
        ends = [TunnelDevice(machine, name) for machine in self.machines.values() for name in machine.devices]
        return next((end for end in ends if end.machine.devices[end.device].public == public), None)

    def shake_hands(self, near: TunnelDevice) -> None:
        """Renew the device's sessions that are old, where that is possible now."""
        mine = near.machine.devices[near.device]
        for public in mine.peers:
            keys, far = frozenset((mine.public, public)), self.end_of(public)
            is_due = trio.current_time() - self.shaken_at.get(keys, -SESSION_S) >= SESSION_S
            if not is_due or far is None or mine.public not in far.machine.devices[far.device].peers:
                continue
            if self.carries(near.machine.host, far.machine.host) and self.carries(far.machine.host, near.machine.host):
                self.shaken_at[keys] = trio.current_time()
                near.machine.greeted(near.device, public)
                far.machine.greeted(far.device, mine.public)


@define(eq=False)
class MemoryTunnels:
    """`ports.packets.wireguard.TunnelDevices` of one machine. They outlive its daemon, but not a loss of power."""

    host: str
    wire: TunnelWire
    clock: Clock
    bridges: Bridges
    """The networks that send frames to other machines."""
    devices: dict[str, SeenDevice] = field(factory=dict)
    ways: dict[str, TunnelRoute] = field(factory=dict)
    """By address."""

    def __attrs_post_init__(self) -> None:
        self.wire.machines[self.host] = self

    def power_off(self) -> None:
        """Lose all devices and routes, and with them all sessions."""
        gone = {device.public for device in self.devices.values()}
        for keys in [keys for keys in self.wire.shaken_at if keys & gone]:
            del self.wire.shaken_at[keys]
        self.devices.clear()
        self.ways.clear()

    def greeted(self, device: str, public: str) -> None:
        """Note a handshake."""
        peer = self.devices[device].peers[public]
        self._set_peer(device, public, evolve(peer, handshake_at=float(self.clock.now())))

    def _set_peer(self, device: str, public: str, peer: SeenPeer) -> None:
        found = self.devices[device]
        self.devices[device] = evolve(found, peers={**found.peers, public: peer})

    def used(self) -> frozenset[str]:
        """Where the machine sends its networks' frames: addresses in the tunnels, or hosts, which get them unencrypted."""
        return frozenset[str]().union(*(bridge.peers or () for bridge in self.bridges.by_number.values()))

    # --- frames -----------------------------------------------------------------------------------------------------
    def target_of(self, address: str) -> tuple[str, str]:
        """The keys that frames to this address are encrypted from and to. Empty if they are not sent."""
        way = self.ways.get(address)
        device = None if way is None else self.devices.get(way.device)
        if device is None:
            return "", ""
        found = (public for public, peer in device.peers.items() if address in peer.addresses)
        return device.public, next(found, "")

    def why_refused(self, address: str) -> str:
        """Why the machine at this address does not accept this one's frames. Empty if it does."""
        mine, target = self.target_of(address)
        if not target:
            return "no device sends there"
        far = self.wire.end_of(target)
        if far is None:
            return "the receiver no longer has the key"
        peer, source = far.machine.devices[far.device].peers.get(mine), self.ways[address].source
        if peer is None:
            return "the receiver does not know the sender's key"
        if source not in peer.addresses:
            return f"the sender's key may not send from {source}"
        return "" if source in far.machine.ways else f"the receiver has no route to {source}"

    def _hear(self) -> None:
        """Count a frame from each machine that sends to one of these devices."""
        for machine in self.wire.machines.values():
            for address in machine.used():
                mine, target = machine.target_of(address)
                for name, device in tuple(self.devices.items()):
                    if target and device.public == target and mine in device.peers:
                        peer = device.peers[mine]
                        self._set_peer(name, mine, evolve(peer, received=peer.received + DATA_BYTES_MIN))

    # --- TunnelDevices ----------------------------------------------------------------------------------------------
    async def why_not(self) -> str:
        await trio.lowlevel.checkpoint()
        return ""

    def release(self) -> None:
        """Does nothing: a simulated machine has one node."""

    async def is_slow(self) -> bool:
        await trio.lowlevel.checkpoint()
        return False

    async def own_addresses(self) -> frozenset[str]:
        await trio.lowlevel.checkpoint()
        return frozenset([self.host])

    async def inspect(self) -> Seen:
        await trio.lowlevel.checkpoint()
        for name in tuple(self.devices):
            self.wire.shake_hands(TunnelDevice(self, name))
        self._hear()
        self.wire.on_change()
        return dict(self.devices)

    look = inspect  # the released name

    async def open(self, me: NodeNumber, key: OwnKey, hosts: Collection[str]) -> None:
        await self._change()
        self.devices[device_of(key.generation)] = SeenDevice(key.public)

    async def lead(self, ways: Collection[TunnelRoute]) -> None:
        await self._change()
        self.ways = {way.to: way for way in ways}
        self.wire.on_change()

    async def add_peers(self, device: str, peers: Mapping[str, SeenPeer]) -> None:
        """As the kernel does, takes an address from the peer that had it."""
        await self._change()
        taken = {address for peer in peers.values() for address in peer.addresses}
        found = self.devices[device]
        others = {
            public: evolve(peer, addresses=peer.addresses - taken)
            for public, peer in found.peers.items()
            if public not in peers
        }
        self.devices[device] = evolve(found, peers={**others, **peers})
        self.wire.on_change()

    async def remove_peers(self, device: str, public_keys: Sequence[str]) -> None:
        await self._change()
        found = self.devices[device]
        left = {public: peer for public, peer in found.peers.items() if public not in public_keys}
        self.devices[device] = evolve(found, peers=left)
        self.wire.on_change()

    async def guard(self, ports: Collection[int]) -> None:
        await self._change()

    async def admit(self) -> None:
        await self._change()

    async def answer(self) -> None:
        await trio.sleep_forever()

    async def ask(self, addresses: Collection[str]) -> frozenset[str]:
        """Those that a frame gets through to."""
        await trio.lowlevel.checkpoint()
        return frozenset([address for address in addresses if not self.why_refused(address) and self._reaches(address)])

    def _reaches(self, address: str) -> bool:
        far = self.wire.end_of(self.target_of(address)[1])
        return far is not None and self.wire.carries(self.host, far.machine.host)

    async def close(self, device: str) -> None:
        await self._change()
        del self.devices[device]
        self.wire.on_change()

    async def end(self) -> None:
        await self._change()
        self.ways.clear()

    async def _change(self) -> None:
        """Each change takes a moment, in which others act."""
        await trio.sleep(CHANGE_S)
