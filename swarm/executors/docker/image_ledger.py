"""Remembers which images this node has pulled for tasks, so that they can be deleted without touching the user's own.

The engine does not say who pulled an image, so the records are kept in a JSON file. Every failure here loses a record,
which only leaves an image to `swarm image prune --all`. The rules are in `plan/images/pulled.py`.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from operator import methodcaller
from typing import Any

from attrs import asdict, evolve

from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.plan.images.pulled import EngineImage, PullRecord, record_pull, update_record
from swarm.ports.storage import disk

log = logging.getLogger(__name__)


class PulledImageLedger:
    """The records of the images that one node has pulled into its engine. Implements `PulledImages`."""

    def __init__(self, engine: Engine, path: str) -> None:
        self._engine = engine
        self._path = path
        self._records: dict[str, PullRecord] = {}
        """The records, by the image's ID in the engine."""
        self.on_change: Callable[[], object] = lambda: None
        with suppress(OSError, ValueError, TypeError, LookupError):
            self._records = {it.image.id: it for it in map(_parse_record, json.loads(disk.read_bytes(path)))}

    @property
    def records(self) -> Collection[PullRecord]:
        return self._records.values()

    @asynccontextmanager
    async def recording_pull(self, reference: str) -> AsyncIterator[None]:
        """Record the image that the body pulls as `reference`, unless the body fails or the image is the user's."""
        known_ids = None
        with suppress(ExecutorError):
            if await self._engine.find("image", reference) is None:
                known_ids = set(await self._list_engine_images())
        yield
        with suppress(ExecutorError):
            if known_ids is not None and (image := await self._find_engine_image(reference)) is not None:
                record = record_pull(self._records.get(image.id), reference, image, is_new=image.id not in known_ids)
                self._store({image.id: record})

    async def refresh(self) -> None:
        """Forget the images that are gone or have become the user's. Raises `ExecutorError`."""
        if before := dict(self._records):
            images = await self._list_engine_images()
            # The listing may be older than a record that has changed in the meantime.
            unchanged = {id: record for id, record in before.items() if self._records.get(id) is record}
            self._store({id: update_record(record, images.get(id)) for id, record in unchanged.items()})

    def mark_needed(self, image_ids: Collection[str], now: float) -> None:
        """Record that these images are needed at the Unix time `now`."""
        self._store({id: evolve(record, needed_at=now) for id, record in self._records.items() if id in image_ids})

    async def remove(self, image_id: str) -> None:
        """Delete a recorded image, unless a container uses it or it has become the user's. Raises `ExecutorError`."""
        list_containers = methodcaller("containers", all=True, quiet=True, filters={"ancestor": image_id})
        if await self._engine.call(list_containers, is_read=True):
            return
        image, record = await self._find_engine_image(image_id), self._records.get(image_id)
        if image is None or record is None or update_record(record, image) is None:
            return
        # Removal by name cannot take a tag that the user adds at this moment. Nothing is forced.
        for name in image.names or (image_id,):
            try:
                await self._engine.call(methodcaller("remove_image", name), failing_is_final=True, is_removal=True)
            except EngineRefused as error:
                if not error.is_missing:  # the digest references go with the last tag
                    log.info("keeping image %s: %s", name, error)
                    return
        if await self._find_engine_image(image_id) is None:
            log.info("deleted image %s: no service needs it", record.pulled[0])
            self._store({image_id: None})

    async def _list_engine_images(self) -> dict[str, EngineImage]:
        listed = await self._engine.call(methodcaller("images", all=True), is_read=True)
        return {image.id: image for image in map(_parse_engine_image, listed)}

    async def _find_engine_image(self, reference: str) -> EngineImage | None:
        image_info = await self._engine.find("image", reference)
        return None if image_info is None else _parse_engine_image(image_info)

    def _store(self, changes: Mapping[str, PullRecord | None]) -> None:
        """Replace records, or drop those whose value is None, and save the result if it differs."""
        records = {id: record for id, record in {**self._records, **changes}.items() if record is not None}
        if records == self._records:
            return
        self._records = records
        with suppress(OSError):  # on a full disk, the next change saves the records
            disk.make_directory(os.path.dirname(self._path))
            disk.replace_bytes(self._path, json.dumps([*map(asdict, records.values())]).encode(), is_durable=False)
        self.on_change()


def _parse_engine_image(image_info: Mapping[str, Any]) -> EngineImage:
    names = [name for key in ("RepoTags", "RepoDigests") for name in sorted(image_info.get(key) or ())]
    real_names = tuple(dict.fromkeys(name for name in names if "<none>" not in name))
    return EngineImage(str(image_info["Id"]), real_names, int(image_info.get("Size") or 0))


def _parse_record(saved: Mapping[str, Any]) -> PullRecord:
    image = EngineImage(saved["image"]["id"], tuple(saved["image"]["names"]), saved["image"]["size_bytes"])
    return PullRecord(image, tuple(saved["pulled"]), saved["needed_at"])
