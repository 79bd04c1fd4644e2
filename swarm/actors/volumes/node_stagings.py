"""Deletes the staged data on this node that no restore, import, promotion or verification needs anymore.

Nothing is deleted until a leader has said which data it needs, so a restarted daemon keeps a download that waits for its
confirmation.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import NoReturn

import trio

from swarm.ports.volumes import staging, verification_copies
from swarm.ports.volumes.storage import IMPORT_STAGING_PREFIX, VolumeAccess, VolumeError, VolumeInUse, VolumeStorage

log = logging.getLogger(__name__)

IMPORT_GRACE_S = 600.0
"""Seconds for which the data of a finished import is kept without a promotion. The leader learns of an import only when
the command asks for the swap, and that request may still be in flight.
"""
RETRY_DELAY_S = 30.0
IN_USE_RETRY_DELAY_S = 1.0
"""Seconds between attempts to delete a verification's copy whose container is still being removed."""


class NodeStagings:
    """The component that tracks which staged data is needed, and deletes the rest."""

    def __init__(self, access: VolumeAccess) -> None:
        self.access = access
        self._retained: frozenset[str] | None = None
        """The IDs that the leader needs, or None until a leader has sent them."""
        self._holds = Counter[str]()
        self._unneeded_since: dict[str, float] = {}
        self._wake = trio.Event()

    def retain(self, staging_ids: Iterable[str]) -> None:
        """Record the complete list of the staged data that the leader needs on this node."""
        retained = frozenset(staging_ids)
        if retained != self._retained:
            self._retained = retained
            self._wake.set()

    @contextmanager
    def hold(self, staging_id: str) -> Iterator[None]:
        """Protect staged data from deletion while it is being written."""
        self._holds[staging_id] += 1
        self._unneeded_since.pop(staging_id, None)
        try:
            yield
        finally:
            self._holds -= Counter([staging_id])
            self._wake.set()

    async def run(self) -> NoReturn:
        """Delete unneeded data whenever the leader's list changes or a hold ends."""
        while True:
            self._wake = trio.Event()
            try:
                deadline = await self._sweep()
            except (VolumeError, OSError) as error:
                log.warning("cannot list the data of restores and imports: %s", error)
                deadline = trio.current_time() + RETRY_DELAY_S
            with trio.move_on_at(deadline):
                await self._wake.wait()

    async def _sweep(self) -> float:
        """Delete the staging directories that no restore or import has needed for their grace period.

        Return the time of the next sweep, or infinity if no directory is waiting to be deleted.
        """
        deadline = math.inf
        if self._retained is None:
            return deadline
        for staging_id in sorted(await self.access.run(_list_data)):
            if staging_id in self._retained or staging_id in self._holds:
                self._unneeded_since.pop(staging_id, None)
                continue
            grace_s = IMPORT_GRACE_S if staging_id.startswith(IMPORT_STAGING_PREFIX) else 0.0
            due = self._unneeded_since.setdefault(staging_id, trio.current_time()) + grace_s
            if trio.current_time() < due:
                deadline = min(deadline, due)
                continue
            try:
                await self.access.run(partial(_discard_data, staging_id=staging_id))
            except VolumeInUse:
                deadline = min(deadline, trio.current_time() + IN_USE_RETRY_DELAY_S)
            except (VolumeError, OSError) as error:
                log.warning("cannot delete the data of a canceled restore or import: %s", error)
                deadline = min(deadline, trio.current_time() + RETRY_DELAY_S)
            else:
                self._unneeded_since.pop(staging_id, None)
        return deadline


def _list_data(storage: VolumeStorage) -> set[str]:
    return staging.list_stagings(storage) | verification_copies.list_copies(storage)


def _discard_data(storage: VolumeStorage, staging_id: str) -> None:
    verification_copies.discard_copies(storage, staging_id)
    staging.discard_staging(storage, staging_id)
