"""Plans changes to a node's encrypted tunnels from the known keys and the state of its WireGuard devices. Pure.

A device has one key, and an address belongs to one peer. A new key therefore gets its own device, port and address, and
for a while the node is reachable through both keys. Each node sends to the peer's newest key that has completed a
handshake, using its own newest key that has done so. Decisions depend only on the current state of the devices, so a
key rotation resumes after a crash at any point.

1. A node generates a new key and creates its device, with all other nodes as peers. It then publishes both keys.
2. Every other node tries the new key, and switches to it after a successful handshake.
3. Once all nodes have switched and the old device receives no more traffic, the node retires the old key.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses.published_ports import TUNNEL_DEVICES, has_mesh_address
from swarm.model.addresses.tunnels import get_tunnel_addresses_for_generation, get_tunnel_device, get_tunnel_port
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.specs import TunnelKey

HANDSHAKE_AGE_MAX_S = 210.0
"""Seconds since the last handshake after which a peer is considered unreachable through that key.

While both nodes are up, WireGuard sends a keepalive every 25 s, and performs a new handshake with the first packet once
two minutes have passed.
"""
CLOCK_JUMP_MIN_S = 5.0
"""The smallest clock adjustment, in seconds, that is treated as a jump."""
OLD_DEVICE_IDLE_S = 10.0
"""Seconds without traffic after which the old key's device is considered unused."""
DATA_PACKET_BYTES_MIN = 112
"""The size in bytes of the smallest encrypted packet that carries a data frame. For comparison, a keepalive packet is
32 bytes.
"""


@frozen
class TunnelKeyPair:
    """One of this node's WireGuard key pairs."""

    generation: int
    public: str
    private: str = field(repr=False)
    made_at: Instant


@frozen
class TunnelRemote:
    """A remote node that has tunnel keys, with its resolved address."""

    number: NodeNumber
    host: str
    keys: tuple[TunnelKey, ...]


@frozen
class WireGuardPeer:
    """A peer of a WireGuard device, as reported by `wg show`."""

    endpoint: str
    addresses: frozenset[str]
    handshake_at: float = 0.0
    """The Unix time of the latest handshake, or 0 if there has been none."""
    received: int = 0
    """The number of bytes received from the peer."""


@frozen
class WireGuardDevice:
    """The observed state of a WireGuard device, with its peers by public key."""

    public: str
    peers: Mapping[str, WireGuardPeer] = field(factory=dict)


WireGuardDevices = Mapping[str, WireGuardDevice]
"""The observed WireGuard devices, by name."""


@frozen
class TunnelRoute:
    """A route that sends packets for a remote node's tunnel address through `device`, using that device's address as
    the source.
    """

    to: str
    device: str
    source: str


@frozen
class TunnelChanges:
    """The changes to apply to the WireGuard devices. They are applied in the order in which the fields are declared."""

    open: tuple[TunnelKeyPair, ...] = ()
    """The keys whose device must be created. An existing device with a different key is replaced."""
    ways: frozenset[TunnelRoute] = frozenset()
    """All desired routes, whether or not they have changed."""
    add: Mapping[str, Mapping[str, WireGuardPeer]] = field(factory=dict)
    """The peers to add or update, by device."""
    remove: Mapping[str, tuple[str, ...]] = field(factory=dict)
    """The public keys of obsolete peers to remove, by device."""
    close: tuple[str, ...] = ()


def plan_tunnel_changes(
    local_number: NodeNumber,
    local_keys: Sequence[TunnelKeyPair],
    remotes: Collection[TunnelRemote],
    devices: WireGuardDevices,
    now: Instant,
) -> TunnelChanges:
    """Return the changes that the WireGuard devices need. All devices are removed if there is no other node to reach."""
    used = local_keys if remotes and has_mesh_address(local_number) else ()
    names = {get_tunnel_device(key.generation): key for key in used}
    desired = {
        key.public: WireGuardPeer(
            format_endpoint(remote.host, key.generation),
            frozenset(get_tunnel_addresses_for_generation(remote.number, key.generation)),
        )
        for remote in remotes
        for key in remote.keys
    }
    add: dict[str, dict[str, WireGuardPeer]] = {}
    remove: dict[str, tuple[str, ...]] = {}
    for name, key in names.items():
        current = _get_device_peers(devices, key)
        missing = {public: peer for public, peer in desired.items() if _needs_peer_update(current.get(public), peer)}
        if missing:
            add[name] = missing
        if stale := tuple([public for public in current if public not in desired]):
            remove[name] = stale
    return TunnelChanges(
        open=tuple([key for name, key in names.items() if name not in devices or devices[name].public != key.public]),
        ways=frozenset(_build_routes(local_number, used, remotes, devices, now)),
        add=add,
        remove=remove,
        close=tuple([name for name in TUNNEL_DEVICES if name in devices and name not in names]),
    )


def _get_device_peers(devices: WireGuardDevices, key: TunnelKeyPair) -> Mapping[str, WireGuardPeer]:
    """Return the peers of the key's WireGuard device. The result is empty if the device is missing or has a different key."""
    device = devices.get(get_tunnel_device(key.generation))
    return {} if device is None or device.public != key.public else device.peers


def _needs_peer_update(current: WireGuardPeer | None, desired: WireGuardPeer) -> bool:
    """Return True if the WireGuard peer must be configured.

    After a handshake, an endpoint that differs from the desired one needs no update, because WireGuard follows roaming
    peers.
    """
    if current is None or current.addresses != desired.addresses:
        return True
    return not current.handshake_at and current.endpoint != desired.endpoint


def _build_routes(
    local_number: NodeNumber,
    local_keys: Sequence[TunnelKeyPair],
    remotes: Collection[TunnelRemote],
    devices: WireGuardDevices,
    now: Instant,
) -> list[TunnelRoute]:
    """Return a route for each remote tunnel address, even before a handshake, because the kernel drops packets from
    addresses that have no route.
    """
    routes: list[TunnelRoute] = []
    for remote in remotes if local_keys else ():
        for remote_key in remote.keys:
            # Send from our newest key that has a handshake with this remote key, or from our oldest if none has.
            proven = [key for key in local_keys if _has_recent_handshake(devices, key, remote_key.public, now)]
            local_key = max(proven or local_keys[:1], key=lambda key: key.generation)
            sources = get_tunnel_addresses_for_generation(local_number, local_key.generation)
            for to, source in zip(
                get_tunnel_addresses_for_generation(remote.number, remote_key.generation), sources, strict=True
            ):
                routes.append(TunnelRoute(to, get_tunnel_device(local_key.generation), source))
    return routes


def _has_recent_handshake(
    devices: WireGuardDevices, local_key: TunnelKeyPair, remote_public_key: str, now: Instant
) -> bool:
    """Return True if these two keys completed a handshake within the last `HANDSHAKE_AGE_MAX_S`."""
    peer = _get_device_peers(devices, local_key).get(remote_public_key)
    return peer is not None and peer.handshake_at > 0 and now - peer.handshake_at < HANDSHAKE_AGE_MAX_S


def find_reachable_addresses(
    local_keys: Sequence[TunnelKeyPair], remotes: Mapping[NodeId, TunnelRemote], devices: WireGuardDevices, now: Instant
) -> dict[NodeId, tuple[str, str]]:
    """Return the IPv4 and IPv6 tunnel addresses of each reachable node, for its newest key with a recent handshake."""
    addresses: dict[NodeId, tuple[str, str]] = {}
    for id, remote in remotes.items():
        answering = [
            key
            for key in remote.keys
            if any(_has_recent_handshake(devices, local_key, key.public, now) for local_key in local_keys)
        ]
        if answering:
            newest = max(answering, key=lambda key: key.generation)
            addresses[id] = get_tunnel_addresses_for_generation(remote.number, newest.generation)
    return addresses


def format_endpoint(host: str, generation: int) -> str:
    """Return the `host:port` endpoint for a node's key of this generation, in WireGuard's format."""
    return f"[{host}]:{get_tunnel_port(generation)}" if ":" in host else f"{host}:{get_tunnel_port(generation)}"


@frozen
class ClockJump:
    """A recent forward jump of the system clock, such as occurs after booting a host without an RTC battery.

    WireGuard timestamps handshakes with the system clock. Unless the jump is subtracted, all handshakes appear stale
    until they are repeated, and encrypted networks are down for two minutes.
    """

    offset_s: float = math.inf
    """The difference between the system clock and the monotonic clock."""
    jump_s: float = 0.0
    until: float = 0.0
    """The monotonic time by which all valid handshakes will postdate the jump."""

    def observe(self, now: Instant, monotonic: float) -> ClockJump:
        """Return the updated state after reading both clocks."""
        offset_s = now - monotonic
        if offset_s - self.offset_s >= CLOCK_JUMP_MIN_S:
            return ClockJump(offset_s, self.jump_s + offset_s - self.offset_s, monotonic + HANDSHAKE_AGE_MAX_S)
        return ClockJump(offset_s, self.jump_s if monotonic < self.until else 0.0, self.until)

    def adjust_time(self, now: Instant) -> Instant:
        """Return `now` minus the jump, for comparison with handshake times. Handshakes after the jump appear to be in
        the future, which is harmless.
        """
        return Instant(now - self.jump_s)


# --- key rotation ---------------------------------------------------------------------------------------------------
def needs_new_key(
    local_keys: Sequence[TunnelKeyPair], requested_generation: int, expiry_s: float, now: Instant
) -> bool:
    """Return True if the node must generate a new tunnel key.

    This is the case if the node has no key, if its only key has expired, or if an operator has requested a newer key
    generation.
    """
    # With two keys, a rotation is already in progress.
    if len(local_keys) != 1:
        return not local_keys
    return local_keys[0].generation < requested_generation or now - local_keys[0].made_at >= expiry_s


@frozen
class PeerActivity:
    """The time at which a peer last used the old device, and WireGuard's counters at that time."""

    since: Instant
    handshake_at: float
    received: int


def track_old_device_activity(
    previous: Mapping[str, PeerActivity], local_keys: Sequence[TunnelKeyPair], devices: WireGuardDevices, now: Instant
) -> dict[str, PeerActivity]:
    """Return when each peer last used the WireGuard device of the node's old key, keyed by the peer's public key. The
    result is empty unless the node has two keys.
    """
    if len(local_keys) < 2:
        return {}
    activity: dict[str, PeerActivity] = {}
    for public, peer in _get_device_peers(devices, local_keys[0]).items():
        last_seen = previous.get(public)
        is_quiet = (
            last_seen is not None
            and last_seen.handshake_at == peer.handshake_at
            and 0 <= peer.received - last_seen.received < DATA_PACKET_BYTES_MIN
        )
        activity[public] = (
            last_seen if last_seen is not None and is_quiet else PeerActivity(now, peer.handshake_at, peer.received)
        )
    return activity


def can_retire_old_key(
    local_keys: Sequence[TunnelKeyPair],
    remotes: Collection[TunnelRemote],
    devices: WireGuardDevices,
    activity: Mapping[str, PeerActivity],
    expiry_s: float,
    now: Instant,
) -> bool:
    """Return True if the older of the node's two keys can be retired.

    Every peer that has a handshake with the old key must also have a handshake with the new key, and must have stopped
    using the old key. A peer whose daemon is down cannot switch keys, so it may keep using the old key until the new
    key expires too.
    """
    if len(local_keys) < 2:
        return False
    old, new = local_keys[0], local_keys[-1]
    if now - new.made_at >= expiry_s:
        return True
    for remote in remotes:
        keys = [key.public for key in remote.keys]
        if not any(_has_recent_handshake(devices, old, key, now) for key in keys):
            # A device that was recreated after a reboot has no handshakes yet, although nodes still send to it.
            if keys and not any(now - activity[key].since >= OLD_DEVICE_IDLE_S for key in keys if key in activity):
                return False
            continue
        if not any(_has_recent_handshake(devices, new, key, now) for key in keys):
            return False
        if any(now - activity[key].since < OLD_DEVICE_IDLE_S for key in keys if key in activity):
            return False
    return now - new.made_at >= OLD_DEVICE_IDLE_S
