"""Decides what to change at a node's encrypted tunnels, from the known keys and the state of its WireGuard devices.
Pure.

A device has one key, and an address belongs to one peer. So a new key gets its own device, port and address, and for a
while a node can be reached by both. Each node sends to the newest key that has answered it, from its own newest key
that did so. Decisions depend only on the present state of the devices, so the work continues after a crash at any
moment.

1. A node makes a new key and its device, which knows all other nodes. Then it publishes both keys.
2. Each other node tries the new key, and sends to it once it has answered.
3. When all have, and nothing comes by the old device any more, the node withdraws the old key.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence

from attrs import field, frozen

from swarm.model.addresses.published_ports import TUNNEL_DEVICES, has_mesh_address
from swarm.model.addresses.tunnels import addresses_of, device_of, port_of
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.specs import TunnelKey

FRESH_S = 210.0
"""Seconds since the last handshake after which a key counts as unreachable. While both nodes are up, there is a
handshake every two minutes, with the next packet; keepalive packets are sent every 25 s."""
JUMP_S_MIN = 5.0
"""Smaller corrections of the clock (in seconds) are ignored."""
QUIET_S = 10.0
"""Seconds without a packet after which the old device counts as unused."""
DATA_BYTES_MIN = 112
"""Size of the shortest encrypted packet that carries a frame. A keepalive packet has 32 bytes."""


@frozen
class OwnKey:
    """One of this node's key pairs."""

    generation: int
    public: str
    private: str = field(repr=False)
    made_at: Instant


@frozen
class Remote:
    """Another node that has keys, at its resolved address."""

    number: NodeNumber
    host: str
    keys: tuple[TunnelKey, ...]


@frozen
class SeenPeer:
    """A peer of a device, as `wg show` prints it."""

    endpoint: str
    addresses: frozenset[str]
    handshake_at: float = 0.0
    """Seconds since 1970; 0 before the first one."""
    received: int = 0
    """Bytes."""


@frozen
class SeenDevice:
    """A device with its peers by public key."""

    public: str
    peers: Mapping[str, SeenPeer] = field(factory=dict)


Seen = Mapping[str, SeenDevice]
"""By name."""


@frozen
class TunnelRoute:
    """A route: packets to one of another node's addresses leave through this device, with the device's address."""

    to: str
    device: str
    source: str


@frozen
class Step:
    """What to do now, in this order."""

    open: tuple[OwnKey, ...] = ()
    """Keys whose device is missing. An existing one with another key is replaced."""
    ways: frozenset[TunnelRoute] = frozenset()
    """All routes, changed or not."""
    add: Mapping[str, Mapping[str, SeenPeer]] = field(factory=dict)
    """By device: the peers that are missing or different."""
    remove: Mapping[str, tuple[str, ...]] = field(factory=dict)
    """By device: the public keys of peers that no node uses any longer."""
    close: tuple[str, ...] = ()


def next_step(me: NodeNumber, own: Sequence[OwnKey], remotes: Collection[Remote], seen: Seen, now: Instant) -> Step:
    """What has to be changed at the devices. They are all closed while there is no other node to reach."""
    used = own if remotes and has_mesh_address(me) else ()
    names = {device_of(key.generation): key for key in used}
    wanted = {
        key.public: SeenPeer(
            endpoint(remote.host, key.generation), frozenset(addresses_of(remote.number, key.generation))
        )
        for remote in remotes
        for key in remote.keys
    }
    add: dict[str, dict[str, SeenPeer]] = {}
    remove: dict[str, tuple[str, ...]] = {}
    for name, key in names.items():
        found = _peers(seen, key)
        missing = {public: peer for public, peer in wanted.items() if _differs(found.get(public), peer)}
        if missing:
            add[name] = missing
        if gone := tuple([public for public in found if public not in wanted]):
            remove[name] = gone
    return Step(
        open=tuple([key for name, key in names.items() if name not in seen or seen[name].public != key.public]),
        ways=frozenset(_ways(me, used, remotes, seen, now)),
        add=add,
        remove=remove,
        close=tuple([name for name in TUNNEL_DEVICES if name in seen and name not in names]),
    )


def _peers(seen: Seen, key: OwnKey) -> Mapping[str, SeenPeer]:
    """The peers of the key's device; none if it is missing or has another key."""
    device = seen.get(device_of(key.generation))
    return {} if device is None or device.public != key.public else device.peers


def _differs(found: SeenPeer | None, wanted: SeenPeer) -> bool:
    """Whether the peer has to be set. After a handshake, the endpoint may differ, since WireGuard itself follows a peer
    that has moved."""
    if found is None or found.addresses != wanted.addresses:
        return True
    return not found.handshake_at and found.endpoint != wanted.endpoint


def _ways(
    me: NodeNumber, own: Sequence[OwnKey], remotes: Collection[Remote], seen: Seen, now: Instant
) -> list[TunnelRoute]:
    """A route to each address, even before its key has answered: the kernel drops packets from addresses without a
    route."""
    found: list[TunnelRoute] = []
    for remote in remotes if own else ():
        for theirs in remote.keys:
            proven = [key for key in own if _answers(seen, key, theirs.public, now)]
            by = max(proven or own[:1], key=lambda key: key.generation)
            sources = addresses_of(me, by.generation)
            for to, source in zip(addresses_of(remote.number, theirs.generation), sources, strict=True):
                found.append(TunnelRoute(to, device_of(by.generation), source))
    return found


def _answers(seen: Seen, own: OwnKey, public: str, now: Instant) -> bool:
    """Whether there was a handshake between these keys in the last `FRESH_S`."""
    peer = _peers(seen, own).get(public)
    return peer is not None and peer.handshake_at > 0 and now - peer.handshake_at < FRESH_S


def reached(
    own: Sequence[OwnKey], remotes: Mapping[NodeId, Remote], seen: Seen, now: Instant
) -> dict[NodeId, tuple[str, str]]:
    """The IPv4 and IPv6 address in the tunnels of each node that can be reached there: those of its newest key that has
    answered."""
    found: dict[NodeId, tuple[str, str]] = {}
    for id, remote in remotes.items():
        answering = [key for key in remote.keys if any(_answers(seen, ours, key.public, now) for ours in own)]
        if answering:
            newest = max(answering, key=lambda key: key.generation)
            found[id] = addresses_of(remote.number, newest.generation)
    return found


def endpoint(host: str, generation: int) -> str:
    """Where a node's key of this generation is reached, as WireGuard writes it."""
    return f"[{host}]:{port_of(generation)}" if ":" in host else f"{host}:{port_of(generation)}"


@frozen
class ClockJump:
    """How far the machine's clock was set forward recently, as happens after the boot of a machine without a clock
    battery.

    WireGuard dates handshakes by that clock. Without this correction, all handshakes would look too old until the next
    ones, and encrypted networks would be interrupted for two minutes.
    """

    offset_s: float = math.inf
    """Difference between the clock and the monotonic clock."""
    jump_s: float = 0.0
    until: float = 0.0
    """Monotonic time at which all handshakes are later than the jump."""

    def after(self, now: Instant, monotonic: float) -> ClockJump:
        """The state at this time."""
        offset_s = now - monotonic
        if offset_s - self.offset_s >= JUMP_S_MIN:
            return ClockJump(offset_s, self.jump_s + offset_s - self.offset_s, monotonic + FRESH_S)
        return ClockJump(offset_s, self.jump_s if monotonic < self.until else 0.0, self.until)

    def judged(self, now: Instant) -> Instant:
        """The time to compare handshakes with. Those after the jump seem to be in the future, which does no harm."""
        return Instant(now - self.jump_s)


# --- replacing a key ------------------------------------------------------------------------------------------------
def is_due(own: Sequence[OwnKey], wanted: int, expiry_s: float, now: Instant) -> bool:
    """Whether a new key has to be created: the only one is too old, or an operator has requested a later generation."""
    if len(own) != 1:
        return not own
    return own[0].generation < wanted or now - own[0].made_at >= expiry_s


@frozen
class Quiet:
    """When a peer was last seen using the old device, and what WireGuard reported then."""

    since: Instant
    handshake_at: float
    received: int


def listen(before: Mapping[str, Quiet], own: Sequence[OwnKey], seen: Seen, now: Instant) -> dict[str, Quiet]:
    """The last use of the old device, by the peer's public key. Empty unless there are two keys."""
    if len(own) < 2:
        return {}
    found: dict[str, Quiet] = {}
    for public, peer in _peers(seen, own[0]).items():
        known = before.get(public)
        is_quiet = (
            known is not None
            and known.handshake_at == peer.handshake_at
            and 0 <= peer.received - known.received < DATA_BYTES_MIN
        )
        found[public] = known if known is not None and is_quiet else Quiet(now, peer.handshake_at, peer.received)
    return found


def is_replaced(
    own: Sequence[OwnKey],
    remotes: Collection[Remote],
    seen: Seen,
    quiet: Mapping[str, Quiet],
    expiry_s: float,
    now: Instant,
) -> bool:
    """Whether the older of two keys can be withdrawn.

    Every node that answers the old key must answer the new one, and must have stopped using the old one. A node whose
    daemon is down does neither; it can use the old key until the new one expires too.
    """
    if len(own) < 2:
        return False
    old, new = own[0], own[-1]
    if now - new.made_at >= expiry_s:
        return True
    for remote in remotes:
        keys = [key.public for key in remote.keys]
        if not any(_answers(seen, old, key, now) for key in keys):
            # A device that was created again after a reboot has had no handshakes, although nodes still send to it.
            if keys and not any(now - quiet[key].since >= QUIET_S for key in keys if key in quiet):
                return False
            continue
        if not any(_answers(seen, new, key, now) for key in keys):
            return False
        if any(now - quiet[key].since < QUIET_S for key in keys if key in quiet):
            return False
    return now - new.made_at >= QUIET_S
