"""Pulls the images that this node needs in order to take over a volume's services. See `plan/volumes/images.py`."""

from __future__ import annotations

import logging

import trio

from swarm.backoff import compute_backoff_delay_s
from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import PrefetchesImages
from swarm.model.prefetch import VolumeImage

log = logging.getLogger(__name__)

RETRY_DELAY_S = 5.0
"""Seconds to wait after the first failed pull. The delay doubles up to `RECHECK_INTERVAL_S`."""
RECHECK_INTERVAL_S = 600.0
"""Seconds between checks that an image is still there. No container uses it, so `docker image prune` may delete it."""


class VolumeImageKeeper:
    """The component that keeps the images that the leader lists on this node."""

    def __init__(self, executor: PrefetchesImages) -> None:
        self._executor = executor
        self._kept: dict[VolumeImage, trio.CancelScope] = {}

    def update(self, images: tuple[VolumeImage, ...], nursery: trio.Nursery) -> None:
        """Start to keep these images, and stop keeping all others. No image is deleted."""
        for image in [image for image in self._kept if image not in images]:
            self._kept.pop(image).cancel()
        for image in images:
            if image not in self._kept:
                self._kept[image] = trio.CancelScope()
                nursery.start_soon(self._keep_image, image, self._kept[image])

    async def pull_required(self, volume: str) -> str:
        """Pull the missing images that the volume's move requires. Return the first error, or an empty string."""
        pulled: set[VolumeImage] = set()
        # The list is read again after each pull, because a service may be updated in the meantime.
        while image := next((it for it in self._kept if it.required_by == volume and it not in pulled), None):
            if error := await self._pull(image):
                return error
            pulled.add(image)
        return ""

    async def _keep_image(self, image: VolumeImage, scope: trio.CancelScope) -> None:
        failures = 0
        with scope:
            while True:
                if error := await self._pull(image):
                    if not failures:
                        log.warning("cannot pull the image of a volume's service in advance: %s", error)
                    failures += 1
                    await trio.sleep(compute_backoff_delay_s(RETRY_DELAY_S, RECHECK_INTERVAL_S, failures))
                else:
                    failures = 0
                    await trio.sleep(RECHECK_INTERVAL_S)

    async def _pull(self, image: VolumeImage) -> str:
        try:
            await self._executor.prefetch_image(image.image, image.registry_auth)
        except ExecutorError as error:
            return str(error)
        return ""
