"""A node's decisions on its encrypted tunnels, against a model of WireGuard that forgets nothing and breaks at will."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from attrs import define, evolve, field
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.ca.tunnel_keys import TUNNEL_KEY_BYTES, key_pair
from swarm.model.addresses.tunnels import addresses_of, device_of
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.specs import TunnelKey
from swarm.plan.networks.tunnels import (
    DATA_BYTES_MIN,
    FRESH_S,
    ClockJump,
    OwnKey,
    Quiet,
    Remote,
    SeenDevice,
    SeenPeer,
    TunnelRoute,
    is_due,
    is_replaced,
    listen,
    next_step,
    reached,
)

DAY_S = 24 * 3600.0
SESSION_S = 120.0
"""Age at which WireGuard replaces the keys of a session."""


@define
class Machine:
    """A node with its devices."""

    number: NodeNumber
    own: tuple[OwnKey, ...]
    devices: dict[str, SeenDevice] = field(factory=dict)
    ways: dict[str, TunnelRoute] = field(factory=dict)
    quiet: dict[str, Quiet] = field(factory=dict)
    known: dict[NodeId, Remote] = field(factory=dict)
    """What the managers have told it."""
    published: tuple[TunnelKey, ...] = ()
    leads: dict[NodeId, tuple[str, str]] = field(factory=dict)
    """Where it sends its networks' packets, as of its last look."""

    @property
    def id(self) -> NodeId:
        return NodeId(f"n{self.number}")


class Wire:
    """Some nodes, the managers that tell them of each other, and WireGuard's handshakes."""

    def __init__(self, count: int) -> None:
        self.now = Instant(1000.0)
        self.machines = [Machine(NodeNumber(number), (self.key(number, 1),)) for number in range(1, count + 1)]
        for machine in self.machines:
            machine.published = public(machine.own)

    def key(self, number: int, generation: int) -> OwnKey:
        return OwnKey(generation, f"key {number}.{generation}", "", self.now)

    def tell(self, machine: Machine) -> None:
        """The managers tell it what all have published."""
        others = [other for other in self.machines if other is not machine]
        machine.known = {it.id: Remote(it.number, f"192.168.0.{it.number}", it.published) for it in others}

    def look(self, machine: Machine) -> None:
        """One look at the devices, with all that follows; the daemon may be killed after it."""
        remotes = tuple(machine.known.values())
        step = next_step(machine.number, machine.own, remotes, machine.devices, self.now)
        for key in step.open:
            machine.devices[device_of(key.generation)] = SeenDevice(key.public)
        if step.open:
            step = next_step(machine.number, machine.own, remotes, machine.devices, self.now)
        machine.ways = {way.to: way for way in step.ways}
        machine.leads = reached(machine.own, machine.known, machine.devices, self.now)
        for name, added in step.add.items():
            device = machine.devices[name]
            machine.devices[name] = evolve(device, peers={**device.peers, **added})
        for name, gone in step.remove.items():
            left = {key: peer for key, peer in machine.devices[name].peers.items() if key not in gone}
            machine.devices[name] = evolve(machine.devices[name], peers=left)
        for name in step.close:
            del machine.devices[name]

    def renew(self, machine: Machine, wanted: int) -> None:
        """What the actor does about the keys after a look."""
        own, remotes = machine.own, tuple(machine.known.values())
        machine.quiet = listen(machine.quiet, own, machine.devices, self.now)
        if is_due(own, wanted, DAY_S, self.now):
            machine.own = (*own, self.key(machine.number, own[-1].generation + 1))
        elif is_replaced(own, remotes, machine.devices, machine.quiet, DAY_S, self.now):
            machine.own = own[-1:]
        present = {device.public for device in machine.devices.values()}
        machine.published = public([key for key in machine.own if key.public in present]) or machine.published

    def shake_hands(self) -> None:
        """Every two keys that know each other get a new session when theirs is old."""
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
        """Whether a frame gets through: to the address that the sender uses, by its way, past the checks of both ends."""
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
        peers[mine.public] = evolve(peer, received=peer.received + DATA_BYTES_MIN)
        receiver.devices[name] = evolve(receiver.devices[name], peers=peers)
        # The receiver's device takes from this key only its own address, and its kernel only from where a way leads.
        return way.source in peer.addresses and way.source in receiver.ways


def public(keys: Sequence[OwnKey]) -> tuple[TunnelKey, ...]:
    return tuple(TunnelKey(key.generation, key.public) for key in keys)


def settled(count: int) -> Wire:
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
def test_no_frame_is_lost_in_whatever_order_keys_are_replaced(chance: Random) -> None:
    """Packets flow between any two nodes after each step, while daemons hear late, stand still and go on."""
    wire = settled(3)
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


def test_all_keys_are_replaced_in_the_end() -> None:
    wire = settled(3)
    for _ in range(10):
        for machine in wire.machines:
            wire.tell(machine)
            wire.look(machine)
            wire.renew(machine, 2)
        wire.shake_hands()
        wire.now = Instant(wire.now + 6)
    assert [[key.generation for key in machine.own] for machine in wire.machines] == [[2]] * 3
    assert all(list(machine.devices) == [device_of(2)] for machine in wire.machines)


def test_a_removed_node_is_known_to_no_device() -> None:
    wire = settled(3)
    gone = wire.machines.pop()
    for machine in wire.machines:
        wire.tell(machine)
        wire.look(machine)
        assert not any(gone.own[0].public in device.peers for device in machine.devices.values())


def test_a_node_that_is_silent_for_long_is_reached_by_no_tunnel_and_delays_nobody() -> None:
    wire = settled(3)
    one, other, dead = wire.machines
    wire.now = Instant(wire.now + FRESH_S)
    dead.devices.clear()
    wire.shake_hands()
    assert reached(one.own, one.known, one.devices, wire.now) == {other.id: addresses_of(other.number, 1)}
    for _ in range(10):
        for machine in (one, other):
            wire.tell(machine)
            wire.look(machine)
            wire.renew(machine, 2)
        wire.shake_hands()
        wire.now = Instant(wire.now + 6)
    assert [key.generation for key in one.own] == [2]


def test_handshakes_stay_fresh_when_the_clock_is_set() -> None:
    """A machine without a battery learns the time some seconds after its boot."""
    jump = ClockJump().after(Instant(100.0), 10.0)
    assert jump.judged(Instant(100.0)) == 100
    jump = jump.after(Instant(5000.0), 20.0)  # ten seconds later
    assert jump.judged(Instant(5000.0)) == 110, "a handshake at 100 is ten seconds old"
    jump = jump.after(Instant(5100.0), 120.0)
    assert jump.judged(Instant(5100.0)) == 210
    jump = jump.after(Instant(5000.0 + FRESH_S), 20.0 + FRESH_S)
    assert jump.judged(Instant(5300.0)) == 5300


def test_nothing_is_made_for_a_node_alone() -> None:
    wire = Wire(1)
    (alone,) = wire.machines
    wire.look(alone)
    assert not alone.devices and not alone.ways


def test_a_key_pair_is_one_that_wireguard_knows() -> None:
    """RFC 7748, section 6.1: Alice's keys."""
    private = bytes.fromhex("77076d0a7318a57d3c16c17251b26645df4c8099f0fb4c0e3b9f4a6b1e2b1c2a")[:TUNNEL_KEY_BYTES]
    made, known = key_pair(private)
    assert len(made) == len(known) == 44 and key_pair(private) == (made, known)


def test_the_old_key_is_kept_until_a_recreated_device_has_had_time_for_handshakes() -> None:
    own = OwnKey(1, "old", "", Instant(0)), OwnKey(2, "new", "", Instant(0))
    remotes = [Remote(NodeNumber(2), "w1", (TunnelKey(1, "theirs"),))]
    seen = {device_of(key.generation): SeenDevice(key.public, {"theirs": SeenPeer("w1:1", frozenset())}) for key in own}
    quiet = listen({}, own, seen, Instant(100))
    assert not is_replaced(own, remotes, seen, quiet, DAY_S, Instant(100))
    assert is_replaced(own, remotes, seen, quiet, DAY_S, Instant(120)), "a node that is down must not hold it up"
