"""Fills spare volumes with a new image's files in advance, so that copying them does not extend an update's downtime.

When a node prefetches an image, it prepares a *spare* for each running task's volume that the image will probably
renew. This only saves time: `TaskContainer.renew_image_volumes` decides whether to renew a volume, and works without a
spare.

Each spare is mounted by a *holder*, a container that never starts. This module deletes a spare only together with its
holder, and never once the inventory has a record of the spare.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from operator import methodcaller

import trio

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inventory.inventory import DockerInventory
from swarm.executors.docker.outdated_files import build_idle_config
from swarm.executors.docker.removal import remove_container_only, remove_unused_volume
from swarm.model.ids import NodeId
from swarm.plan.volumes.ledger import LedgerEntry

log = logging.getLogger("swarm.docker")

LABEL_HOLDER = "swarm.spare-volume"
"""The label of a holder. Its value is the node's ID."""
SPARE_TTL_S = 900.0
"""Seconds after which an unused spare is deleted. Each step of an update prefetches again."""


@frozen
class SpareVolume:
    """A new volume that the engine has filled with an image's files at one mount point."""

    name: str
    image_id: str
    holder_id: str
    fingerprint: str


class SpareVolumes:
    """The spares of one node."""

    def __init__(self, engine: Engine, node_id: NodeId, inventory: DockerInventory) -> None:
        self._engine = engine
        self._node_id = node_id
        self._inventory = inventory
        self._spares: dict[str, SpareVolume] = {}
        """The spares, by the name of the volume that each would replace."""
        self._lock = trio.Lock()

    async def prepare(self, image: str, image_id: str, nursery: trio.Nursery) -> None:
        """Create the spares for a prefetched image. A failure, such as a full disk, is only logged."""
        async with self._lock:
            for entry in self._inventory.predict_renewals(image, image_id):
                if self.find(entry.volume, image_id) is not None:
                    continue
                try:
                    self._spares.pop(entry.volume, None)
                    await self._delete_abandoned_holders()
                    spare = self._spares[entry.volume] = await self._create_spare(entry, image_id)
                    nursery.start_soon(self._expire, entry.volume, spare)
                except ExecutorError as error:
                    log.info("cannot prepare a new volume for %s: %s", entry.mount.service_name, error)
                    with suppress(ExecutorError):
                        await self._delete_abandoned_holders()

    def find(self, old_volume: str, image_id: str) -> SpareVolume | None:
        spare = self._spares.get(old_volume)
        return spare if spare is not None and spare.image_id == image_id else None

    async def hand_over(self, old_volume: str, spare: SpareVolume) -> None:
        """Remove a spare's holder, once a task's container mounts the spare. After a `TemporaryError`, call this again."""
        await remove_container_only(self._engine, spare.holder_id)
        self._inventory.record_fingerprint(spare.name, spare.fingerprint)
        if self._spares.get(old_volume) is spare:
            del self._spares[old_volume]

    async def remove_leftovers(self) -> None:
        """Delete the spares that have expired or date from before a restart. Their holders keep images from being pruned."""
        async with self._lock:
            with suppress(ExecutorError):  # the next `prepare` tries again
                await self._delete_abandoned_holders()

    async def _create_spare(self, entry: LedgerEntry, image_id: str) -> SpareVolume:
        old = await self._engine.inspect("volume", entry.volume)
        options = {"Labels": old.get("Labels") or {}, "DriverConfig": {"Options": old.get("Options") or {}}}
        mount = {"Type": "volume", "Target": entry.mount.target, "VolumeOptions": options}
        config = {**await build_idle_config(self._engine, image_id, mount), "Labels": {LABEL_HOLDER: self._node_id}}
        created = await self._engine.call(methodcaller("create_container_from_config", config), failing_is_final=True)
        holder = await self._engine.inspect("container", created["Id"])
        name = next(it["Name"] for it in holder["Mounts"] if it["Type"] == "volume")
        return SpareVolume(name, image_id, holder["Id"], await self._inventory.compute_fingerprint(name))

    async def _expire(self, old_volume: str, spare: SpareVolume) -> None:
        await trio.sleep(SPARE_TTL_S)
        if self._spares.get(old_volume) is spare:
            del self._spares[old_volume]
        await self.remove_leftovers()

    async def _delete_abandoned_holders(self) -> None:
        """Delete the holders that belong to no current spare, such as those from before a restart, and their volumes."""
        known = {spare.holder_id for spare in self._spares.values()}
        list_holders = methodcaller("containers", all=True, filters={"label": f"{LABEL_HOLDER}={self._node_id}"})
        for holder in await self._engine.call(list_holders, is_read=True):
            if holder["Id"] in known:
                continue
            await remove_container_only(self._engine, holder["Id"])
            for name in (it["Name"] for it in holder.get("Mounts") or () if it["Type"] == "volume"):
                # If the daemon was killed before `hand_over`, a task may have run on the spare.
                if not self._inventory.has_record(name):
                    await remove_unused_volume(self._engine, name)
