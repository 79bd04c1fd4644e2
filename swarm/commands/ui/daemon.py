"""Maintains a single link to the daemon while the page is open, reconnecting after the daemon restarts."""

from __future__ import annotations

import trio

from swarm.runtime.errors import SwarmError
from swarm.wire.local_link import DaemonLink, open_daemon_link


class DaemonConnection:
    """A shared connection to the daemon's socket. The connection runs in `nursery`, so that it outlives any single reader."""

    def __init__(self, path: str, nursery: trio.Nursery) -> None:
        self._path = path
        self._nursery = nursery
        self._link: DaemonLink | None = None
        self._opening = trio.Lock()

    async def get_link(self) -> DaemonLink:
        """Return the open link, connecting first if necessary. Raises `NoDaemon`."""
        async with self._opening:
            if self._link is None or not self._link.is_open:
                opened = await self._nursery.start(self._run_link)
                if not isinstance(opened, DaemonLink):
                    raise opened
                self._link = opened
            return self._link

    async def _run_link(self, task_status: trio.TaskStatus[DaemonLink | SwarmError]) -> None:
        try:
            async with open_daemon_link(self._path) as link:
                task_status.started(link)
                await link.wait_closed()
        # Only opening the link can raise this. Pass it to the caller instead of crashing the shared nursery.
        except SwarmError as error:
            task_status.started(error)
