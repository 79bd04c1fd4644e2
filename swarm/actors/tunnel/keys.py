"""Generates, rotates, persists and publishes the keys of this node's tunnels."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence

from swarm.actors.tunnel.messages import TunnelKeySettings, Underlay
from swarm.ca.tunnel_keys import TUNNEL_KEY_BYTES, generate_key_pair
from swarm.model.addresses.tunnels import get_tunnel_device
from swarm.model.ids import Instant
from swarm.model.specs import ClusterSettings, TunnelKey
from swarm.plan.networks.tunnels import (
    PeerActivity,
    TunnelKeyPair,
    TunnelRemote,
    WireGuardDevices,
    can_retire_old_key,
    needs_new_key,
    track_old_device_activity,
)
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.state_dir import StateDir

log = logging.getLogger("swarm.tunnel")


class TunnelKeyring:
    """This node's tunnel keys: usually one, and two during a rotation. `publish` is called when the public keys in
    `underlay` change.
    """

    def __init__(
        self, underlay: Underlay, store: StateDir, publish: Callable[[], None], clock: Clock, entropy: Entropy
    ) -> None:
        self._underlay = underlay
        self._store = store
        self._publish = publish
        self._clock = clock
        self._entropy = entropy
        self._old_device_activity: Mapping[str, PeerActivity] = {}
        self.settings = TunnelKeySettings(0, ClusterSettings().tunnel_key_expiry_s)
        self.own: tuple[TunnelKeyPair, ...] = ()
        """This node's key pairs, oldest first."""

    def load(self) -> None:
        """Load and publish the stored keys, generating the first one if there are none."""
        self.own = self._store.load_tunnel_keys() or (self._generate_key(1),)
        self._save(self.own)
        self._publish_public_keys(self.own)

    def rotate_if_due(self, remotes: Sequence[TunnelRemote], devices: WireGuardDevices, now: Instant) -> bool:
        """Generate a new tunnel key if a rotation is due, or retire the older key if there are two. Return True if the
        keys have changed.

        A key is published only after its device exists.
        """
        before = keys = self.own
        self._old_device_activity = track_old_device_activity(self._old_device_activity, keys, devices, now)
        expiry_s = self.settings.expiry_s
        if needs_new_key(keys, self.settings.generation, expiry_s if remotes else math.inf, now):
            keys = (*keys, self._generate_key(keys[-1].generation + 1))
        elif can_retire_old_key(keys, remotes, devices, self._old_device_activity, expiry_s, now):
            keys = keys[-1:]
        # Persist the keys before using them, so that a restart cannot lose a key that peers know.
        if keys != before and self._save(keys):
            self.own = keys
            if len(keys) < len(before):
                log.info("rotated this node's tunnel key")
        self._publish_public_keys([key for key in self.own if not remotes or _has_device(devices, key)])
        return self.own != before

    def _generate_key(self, generation: int) -> TunnelKeyPair:
        private, public = generate_key_pair(self._entropy.bytes(TUNNEL_KEY_BYTES))
        return TunnelKeyPair(generation, public, private, self._clock.now())

    def _save(self, keys: tuple[TunnelKeyPair, ...]) -> bool:
        """Persist the keys and return True on success. If the disk is full, the key rotation is postponed rather than
        failed.
        """
        try:
            self._store.save_tunnel_keys(keys)
        except StateDirError as error:
            log.warning("%s", error.text)
            return False
        return True

    def _publish_public_keys(self, keys: Sequence[TunnelKeyPair]) -> None:
        published = tuple([TunnelKey(key.generation, key.public) for key in keys])
        if published and published != self._underlay.published:
            self._underlay.published = published
            self._publish()


def _has_device(devices: WireGuardDevices, key: TunnelKeyPair) -> bool:
    device = devices.get(get_tunnel_device(key.generation))
    return device is not None and device.public == key.public
