"""The keys of this node's tunnels: created, replaced, stored on disk, and published for other nodes."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence

from swarm.actors.tunnel.messages import KeysWanted, Underlay
from swarm.ca.tunnel_keys import TUNNEL_KEY_BYTES, key_pair
from swarm.model.addresses.tunnels import device_of
from swarm.model.ids import Instant
from swarm.model.specs import ClusterSettings, TunnelKey
from swarm.plan.networks.tunnels import OwnKey, Quiet, Remote, Seen, is_due, is_replaced, listen
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.state_dir import StateDir

log = logging.getLogger("swarm.tunnel")


class NodeKeys:
    """One key most of the time, and two while it is being replaced. `publish` is called when `underlay` has others for
    the other nodes."""

    def __init__(
        self, underlay: Underlay, store: StateDir, publish: Callable[[], None], clock: Clock, entropy: Entropy
    ) -> None:
        self._underlay = underlay
        self._store = store
        self._publish = publish
        self._clock = clock
        self._entropy = entropy
        self._quiet: Mapping[str, Quiet] = {}
        self.settings = KeysWanted(0, ClusterSettings().tunnel_key_expiry_s)
        self.own: tuple[OwnKey, ...] = ()
        """Oldest first."""

    def load(self) -> None:
        """Publish the stored keys, or a first one."""
        self.own = self._store.tunnel_keys() or (self._new(1),)
        self._save(self.own)
        self._publish_all(self.own)

    def renew(self, remotes: Sequence[Remote], seen: Seen, now: Instant) -> bool:
        """Create a new key if one is due, or withdraw the older of two. A key is published once its device exists.
        Returns whether the keys have changed."""
        before = own = self.own
        self._quiet = listen(self._quiet, own, seen, now)
        expiry_s = self.settings.expiry_s
        if is_due(own, self.settings.generation, expiry_s if remotes else math.inf, now):
            own = (*own, self._new(own[-1].generation + 1))
        elif is_replaced(own, remotes, seen, self._quiet, expiry_s, now):
            own = own[-1:]
        if own != before and self._save(own):
            self.own = own
            if len(own) < len(before):
                log.info("the key of this node's tunnels was replaced")
        self._publish_all([key for key in self.own if not remotes or _has_device(seen, key)])
        return self.own != before

    def _new(self, generation: int) -> OwnKey:
        private, public = key_pair(self._entropy.bytes(TUNNEL_KEY_BYTES))
        return OwnKey(generation, public, private, self._clock.now())

    def _save(self, keys: tuple[OwnKey, ...]) -> bool:
        """Store the keys. A full disk only delays a replacement."""
        try:
            self._store.save_tunnel_keys(keys)
        except StateDirError as error:
            log.warning("%s", error.text)
            return False
        return True

    def _publish_all(self, keys: Sequence[OwnKey]) -> None:
        published = tuple([TunnelKey(key.generation, key.public) for key in keys])
        if published and published != self._underlay.published:
            self._underlay.published = published
            self._publish()


def _has_device(seen: Seen, key: OwnKey) -> bool:
    device = seen.get(device_of(key.generation))
    return device is not None and device.public == key.public
