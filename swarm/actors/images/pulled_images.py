"""Reports the images that this node has pulled from registries, and deletes those that nothing needs anymore.

It works through the executor, so a node that only uses registries never starts the transfer process. A node without a
leader deletes nothing. The rules are in `plan/images/pulled.py`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress

import trio
from attrs import evolve

from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import RecordsPulledImages
from swarm.model.codec.plain import dumps
from swarm.model.specs import NodeDescription, PulledImage
from swarm.plan.images.pulled import PullRecord, list_expired_records
from swarm.ports.clock import Clock
from swarm.runtime.errors import SwarmError
from swarm.transfer.state_files import is_disk_full
from swarm.wire.messages.images import FindNeededImages

log = logging.getLogger(__name__)

REFRESH_INTERVAL_S = 60.0
"""Seconds between checks of which images the engine still has, and under which names."""
DESCRIPTION_BYTES_MAX = 32 * 1024
"""The size up to which pulled images may fill a node's description: half of what the managers accept."""


class PulledImageCleaner:
    """The component that reports and cleans up the images that one node has pulled for tasks."""

    def __init__(
        self,
        executor: RecordsPulledImages,
        clock: Clock,
        ask_leader: Callable[[FindNeededImages], Awaitable[tuple[str, ...]]],
    ) -> None:
        self._executor = executor
        self._ledger = executor.pulled_images
        self._clock = clock
        self._ask_leader = ask_leader

    @property
    def is_disk_full(self) -> bool:
        return is_disk_full(*self._executor.image_directories)

    def describe(self, base: NodeDescription) -> NodeDescription:
        """Return `base` with as many pulled images as fit. Those that a prune would delete first come first."""
        if not self._ledger.records:
            return base
        free_bytes, images = DESCRIPTION_BYTES_MAX - len(dumps(base, NodeDescription)), []
        for record in sorted(self._ledger.records, key=lambda it: (not it.needed_at, it.needed_at)):
            image = record.describe()
            if (free_bytes := free_bytes - len(dumps(image, PulledImage))) >= 0:
                images.append(image)
        return evolve(base, pulled_images=tuple(sorted(images, key=lambda image: image.digest)))

    async def run_refresh_loop(self) -> None:
        """Notice the images that a user has deleted or tagged, until canceled."""
        while True:
            await trio.sleep(REFRESH_INTERVAL_S)
            await self.refresh()

    async def refresh(self) -> None:
        with suppress(ExecutorError):  # the records stay, since the images return with the engine
            await self._ledger.refresh()

    async def delete_unused(
        self, unused_s: float, *, only: Collection[str] = (), until_free: bool = False, keep: int = 0
    ) -> None:
        """Delete the images that no revision has needed for `unused_s` seconds, the least recently needed first.

        `only` limits the deletion to some digests. With `until_free`, it ends once the disk is no longer full. For
        `keep`, see `FindNeededImages`.
        """
        if not self._ledger.records:
            return
        try:
            await self._ledger.refresh()
            records = [it for it in self._ledger.records if not only or it.describe().digest in only]
            needed, now = await self._find_needed_references(records, keep), self._clock.now()
            in_use = {it.image.id for it in records if not it.needed_at or not needed.isdisjoint(it.references)}
            self._ledger.mark_needed(in_use, now)
            records = [evolve(it, needed_at=min(it.needed_at or now, now)) for it in records]
            for record in list_expired_records(records, needed, now - unused_s):
                if until_free and not self.is_disk_full:
                    return
                # A deletion takes a while, so a service may have started to need the next image.
                if not await self._find_needed_references([record], keep):
                    await self._ledger.remove(record.image.id)
        except (SwarmError, ExecutorError) as error:
            log.info("stopping the cleanup of pulled images: %s", error)

    async def _find_needed_references(self, records: Collection[PullRecord], keep: int) -> set[str]:
        references = tuple([reference for record in records for reference in record.references])
        return {*await self._ask_leader(FindNeededImages(references, keep))} if references else set()
