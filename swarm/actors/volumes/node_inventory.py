"""Reports the data directories that this node's tasks have mounted to the leader.

Each refresh and its report happen under one lock, so an older report never overtakes a newer one. The records are
refreshed even while the leader does not want them, because the node relies on them too.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import NoReturn

import trio

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.volumes.node_directories import LEADER_ACTOR_NAME, REQUEST_TIMEOUT_S
from swarm.executors.base import ExecutorError
from swarm.executors.data_mounts import DataInventory
from swarm.model.volumes.inventory import DataMount
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.data_mounts import ListOrphanedMounts, ReportDataMounts

log = logging.getLogger(__name__)

REFRESH_DELAY_MIN_S = 0.5
"""Seconds between refreshes just after a task has started or stopped. The delay then grows by `REFRESH_DELAY_FACTOR`."""
REFRESH_DELAY_FACTOR = 1.3
REFRESH_DELAY_MAX_S = 10.0
AGING_INTERVAL_S = 3600.0
"""Seconds between the requests for the anonymous volumes whose services are gone."""


class NodeInventory:
    """The component that refreshes and reports one node's `DataInventory`."""

    def __init__(self, inventory: DataInventory, managers: ManagerPool) -> None:
        self._inventory = inventory
        self._managers = managers
        self._sending = trio.Lock()
        self._wake = trio.Event()
        self._is_wanted = False
        self._leader_number = 0
        """A counter that is incremented whenever a leader begins or ceases to want reports."""
        self._sent: tuple[int, tuple[DataMount, ...]] | None = None
        """The last report that was stored completely, with the `_leader_number` at which it was sent."""
        inventory.on_change = lambda: self._wake.set()

    def set_wanted(self, is_wanted: bool) -> None:
        """Record whether a leader accepts reports. Each new leader gets one, since its store may be from a backup."""
        if is_wanted != self._is_wanted:
            self._is_wanted = is_wanted
            self._leader_number += 1
            self._wake.set()

    async def watch(self) -> NoReturn:
        """Refresh the records periodically, and report changes."""
        delay_s, last_error = REFRESH_DELAY_MIN_S, ""
        while True:
            self._wake = trio.Event()
            try:
                await self._report()
                last_error = ""
            except (SwarmError, ExecutorError) as error:
                if str(error) != last_error:
                    log.info("cannot report this node's data directories: %s", error)
                last_error = str(error)
            delay_s = min(delay_s * REFRESH_DELAY_FACTOR, REFRESH_DELAY_MAX_S)
            with trio.move_on_after(delay_s):
                await trio.sleep(REFRESH_DELAY_MIN_S)
                await self._wake.wait()
                delay_s = REFRESH_DELAY_MIN_S

    async def age_volumes(self) -> NoReturn:
        """Count the time for which unused anonymous volumes have had no service. Time without a leader does not count."""
        while True:
            await trio.sleep(AGING_INTERVAL_S)
            if self._is_wanted and self._sent and any(it.can_expire and not it.is_in_use for it in self._sent[1]):
                with suppress(SwarmError, ExecutorError):
                    request = ListOrphanedMounts()
                    orphans = await self._managers.ask_leader(LEADER_ACTOR_NAME, request, timeout_s=REQUEST_TIMEOUT_S)
                    await self._inventory.age_volumes(orphans, AGING_INTERVAL_S)

    async def delete_volume(self, name: str) -> None:
        """Delete an anonymous volume, and report that. Raises `SwarmError`."""
        try:
            await self._inventory.delete_volume(name)
        except ExecutorError as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
        with suppress(SwarmError, ExecutorError):  # `watch` tries again
            await self._report()

    async def _report(self) -> None:
        async with self._sending:
            mounts = await self._inventory.refresh()
            report = self._leader_number, mounts
            if not self._is_wanted or report == self._sent:
                return
            self._sent = None  # a request that fails may still have been applied
            if await self._managers.ask_leader(
                LEADER_ACTOR_NAME, ReportDataMounts(mounts), timeout_s=REQUEST_TIMEOUT_S
            ):
                self._sent = report
            else:
                self._wake.set()
