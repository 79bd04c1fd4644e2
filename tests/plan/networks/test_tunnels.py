"""Tests a node's decisions about its encrypted tunnels against a model of WireGuard that keeps all its state and can
fail at any point.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from attrs import define, evolve, field
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca.tunnel_keys import TUNNEL_KEY_BYTES, generate_key_pair
from swarm.model.addresses.tunnels import get_tunnel_addresses_for_generation, get_tunnel_device
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.specs import TunnelKey
from swarm.plan.networks.tunnels import (
    DATA_PACKET_BYTES_MIN,
    HANDSHAKE_AGE_MAX_S,
    ClockJump,
    PeerActivity,
    TunnelKeyPair,
    TunnelRemote,
    TunnelRoute,
    WireGuardDevice,
    WireGuardPeer,
    can_retire_old_key,
    find_reachable_addresses,
    needs_new_key,
    plan_tunnel_changes,
    track_old_device_activity,
)

DAY_S = 24 * 3600.0
SESSION_S = 120.0
"""The age at which WireGuard rekeys a session."""


@define
class Machine:
    """A node with its devices."""

    number: NodeNumber
    own: tuple[TunnelKeyPair, ...]
    devices: dict[str, WireGuardDevice] = field(factory=dict)
    ways: dict[str, TunnelRoute] = field(factory=dict)
    quiet: dict[str, PeerActivity] = field(factory=dict)
    known: dict[NodeId, TunnelRemote] = field(factory=dict)
    """The peers that the managers have reported to this node."""
    published: tuple[TunnelKey, ...] = ()
    leads: dict[NodeId, tuple[str, str]] = field(factory=dict)
    """The tunnel addresses to which the node sends network traffic, as of its last reconciliation."""

    @property
    def id(self) -> NodeId:
        return NodeId(f"n{self.number}")


class Wire:
    """A model of several nodes, the managers that distribute their keys, and WireGuard's handshakes."""

    def __init__(self, count: int) -> None:
        self.now = Instant(1000.0)
        self.machines = [Machine(NodeNumber(number), (self.key(number, 1),)) for number in range(1, count + 1)]
        for machine in self.machines:
            machine.published = public(machine.own)

    def key(self, number: int, generation: int) -> TunnelKeyPair:
        return TunnelKeyPair(generation, f"key {number}.{generation}", "", self.now)

    def tell(self, machine: Machine) -> None:
        """Send the node the keys that all other nodes have published, as the managers would."""
        others = [other for other in self.machines if other is not machine]
        machine.known = {it.id: TunnelRemote(it.number, f"192.168.0.{it.number}", it.published) for it in others}

    def look(self, machine: Machine) -> None:
        """Reconcile the node's devices once. The daemon may be killed afterward."""
        remotes = tuple(machine.known.values())
        step = plan_tunnel_changes(machine.number, machine.own, remotes, machine.devices, self.now)
        for key in step.open:
            machine.devices[get_tunnel_device(key.generation)] = WireGuardDevice(key.public)
        if step.open:
            step = plan_tunnel_changes(machine.number, machine.own, remotes, machine.devices, self.now)
        machine.ways = {way.to: way for way in step.ways}
        machine.leads = find_reachable_addresses(machine.own, machine.known, machine.devices, self.now)
        for name, added in step.add.items():
            device = machine.devices[name]
            machine.devices[name] = evolve(device, peers={**device.peers, **added})
        for name, gone in step.remove.items():
            left = {key: peer for key, peer in machine.devices[name].peers.items() if key not in gone}
            machine.devices[name] = evolve(machine.devices[name], peers=left)
        for name in step.close:
            del machine.devices[name]

    def renew(self, machine: Machine, wanted: int) -> None:
        """Rotate the keys as the actor does after a reconciliation."""
        own, remotes = machine.own, tuple(machine.known.values())
        machine.quiet = track_old_device_activity(machine.quiet, own, machine.devices, self.now)
        if needs_new_key(own, wanted, DAY_S, self.now):
            machine.own = (*own, self.key(machine.number, own[-1].generation + 1))
        elif can_retire_old_key(own, remotes, machine.devices, machine.quiet, DAY_S, self.now):
            machine.own = own[-1:]
        present = {device.public for device in machine.devices.values()}
        machine.published = public([key for key in machine.own if key.public in present]) or machine.published

    def shake_hands(self) -> None:
        """Start a new session between each pair of mutually configured keys whose session is old."""
        for machine in self.machines:
            for name, device in tuple(machine.devices.items()):
                peers = dict(device.peers)
                for key, peer in device.peers.items():
                    if self.now - peer.handshake_at >= SESSION_S and self.knows(key, device.public):
                        peers[key] = evolve(peer, handshake_at=float(self.now))
                machine.devices[name] = evolve(device, peers=peers)

    def knows(self, holder: str, public: str) -> bool:
        devices = [device for machine in self.machines for device in machine.devices.values()]
        return any(device.public == holder and public in device.peers for device in devices)

    def arrives(self, sender: Machine, receiver: Machine) -> bool:
        """Return True if a frame is delivered: to the address that the sender uses, over its route, and past the checks
        at both ends.
        """
        found = sender.leads.get(receiver.id)
        if found is None:
            return False
        way = sender.ways[found[0]]
        mine = sender.devices[way.device]
        target = next((key for key, peer in mine.peers.items() if way.to in peer.addresses), "")
        name = next((name for name, device in receiver.devices.items() if device.public == target), "")
        if not name or mine.public not in receiver.devices[name].peers:
            return False
        peers = dict(receiver.devices[name].peers)
        peer = peers[mine.public]
        peers[mine.public] = evolve(peer, received=peer.received + DATA_PACKET_BYTES_MIN)
        receiver.devices[name] = evolve(receiver.devices[name], peers=peers)
        # The receiver's device accepts only the peer's own address from this key, and its kernel accepts only sources
        # that it has a route to.
        return way.source in peer.addresses and way.source in receiver.ways


def public(keys: Sequence[TunnelKeyPair]) -> tuple[TunnelKey, ...]:
    return tuple(TunnelKey(key.generation, key.public) for key in keys)


def make_connected_wire(count: int) -> Wire:
    wire = Wire(count)
    for _ in range(3):
        for machine in wire.machines:
            wire.tell(machine)
            wire.look(machine)
        wire.shake_hands()
    for machine in wire.machines:
        wire.look(machine)
    return wire


@settings(max_examples=60, deadline=None)
@given(st.randoms(use_true_random=False))
def test_no_frame_is_lost_in_any_key_rotation_order(chance: Random) -> None:
    """Packets flow between any two nodes after each step, even when daemons get updates late, freeze and resume."""
    wire = make_connected_wire(3)
    pairs = [(one, other) for one in wire.machines for other in wire.machines if one is not other]
    for _ in range(80):
        machine = chance.choice(wire.machines)
        match chance.choice(("tell", "work", "work", "wait")):
            case "tell":
                wire.tell(machine)
            case "work":
                wire.look(machine)
                wire.renew(machine, machine.own[-1].generation + (len(machine.own) == 1))
            case "wait":
                wire.now = Instant(wire.now + 6)
        wire.shake_hands()
        assert [pair for pair in pairs if not wire.arrives(*pair)] == []


def test_all_keys_are_eventually_rotated() -> None:
    wire = make_connected_wire(3)
    for _ in range(10):
        for machine in wire.machines:
            wire.tell(machine)
            wire.look(machine)
            wire.renew(machine, 2)
        wire.shake_hands()
        wire.now = Instant(wire.now + 6)
    assert [[key.generation for key in machine.own] for machine in wire.machines] == [[2]] * 3
    assert all(list(machine.devices) == [get_tunnel_device(2)] for machine in wire.machines)


def test_removed_node_is_removed_from_all_devices() -> None:
    wire = make_connected_wire(3)
    gone = wire.machines.pop()
    for machine in wire.machines:
        wire.tell(machine)
        wire.look(machine)
        assert not any(gone.own[0].public in device.peers for device in machine.devices.values())


def test_long_silent_node_gets_no_tunnel_and_does_not_delay_rotation() -> None:
    wire = make_connected_wire(3)
    one, other, dead = wire.machines
    wire.now = Instant(wire.now + HANDSHAKE_AGE_MAX_S)
    dead.devices.clear()
    wire.shake_hands()
    assert find_reachable_addresses(one.own, one.known, one.devices, wire.now) == {
        other.id: get_tunnel_addresses_for_generation(other.number, 1)
    }
    for _ in range(10):
        for machine in (one, other):
            wire.tell(machine)
            wire.look(machine)
            wire.renew(machine, 2)
        wire.shake_hands()
        wire.now = Instant(wire.now + 6)
    assert [key.generation for key in one.own] == [2]


def test_handshakes_stay_fresh_across_a_clock_jump() -> None:
    """A host without a battery-backed clock learns the time a few seconds after it boots."""
    jump = ClockJump().observe(Instant(100.0), 10.0)
    assert jump.adjust_time(Instant(100.0)) == 100
    jump = jump.observe(Instant(5000.0), 20.0)  # ten seconds later
    assert jump.adjust_time(Instant(5000.0)) == 110, "a handshake at 100 is ten seconds old"
    jump = jump.observe(Instant(5100.0), 120.0)
    assert jump.adjust_time(Instant(5100.0)) == 210
    jump = jump.observe(Instant(5000.0 + HANDSHAKE_AGE_MAX_S), 20.0 + HANDSHAKE_AGE_MAX_S)
    assert jump.adjust_time(Instant(5300.0)) == 5300


def test_single_node_creates_no_devices_or_routes() -> None:
    wire = Wire(1)
    (alone,) = wire.machines
    wire.look(alone)
    assert not alone.devices and not alone.ways


def test_key_pair_is_deterministic_and_in_wireguard_format() -> None:
    """RFC 7748, section 6.1: Alice's keys."""
    private = bytes.fromhex("77076d0a7318a57d3c16c17251b26645df4c8099f0fb4c0e3b9f4a6b1e2b1c2a")[:TUNNEL_KEY_BYTES]
    made, known = generate_key_pair(private)
    assert len(made) == len(known) == 44 and generate_key_pair(private) == (made, known)


def test_old_key_is_kept_until_a_recreated_device_has_had_time_to_handshake() -> None:
    own = TunnelKeyPair(1, "old", "", Instant(0)), TunnelKeyPair(2, "new", "", Instant(0))
    remotes = [TunnelRemote(NodeNumber(2), "w1", (TunnelKey(1, "theirs"),))]
    seen = {
        get_tunnel_device(key.generation): WireGuardDevice(key.public, {"theirs": WireGuardPeer("w1:1", frozenset())})
        for key in own
    }
    quiet = track_old_device_activity({}, own, seen, Instant(100))
    assert not can_retire_old_key(own, remotes, seen, quiet, DAY_S, Instant(100))
    assert can_retire_old_key(own, remotes, seen, quiet, DAY_S, Instant(120)), "a node that is down must not hold it up"
