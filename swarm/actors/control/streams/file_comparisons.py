"""Delays a deploy's last progress report while a node is still comparing the new image with a volume.

The comparison normally ends within a task's trial period. On a slow host it takes longer, and the client would exit
without the warning about outdated files. Only the client waits, because the update or release has already ended.
"""

from __future__ import annotations

from collections.abc import Collection

import trio

from swarm.model.objects import Service
from swarm.model.store.view import StoreView
from swarm.plan.volumes.uncovered import is_comparing_files

COMPARISON_WAIT_S_MAX = 15.0
POLL_INTERVAL_S = 0.1


async def wait_for_file_comparisons(view: StoreView, services: Collection[Service]) -> bool:
    """Wait, for a limited time, until no node is comparing these services' files. Return True if any node was.

    `view` must be the live view of the store, because this function polls it.
    """
    if not (pending := [service for service in services if is_comparing_files(view, service)]):
        return False
    with trio.move_on_after(COMPARISON_WAIT_S_MAX):
        while any(is_comparing_files(view, it) for it in pending):  # noqa: ASYNC110 - the caller holds the watch
            await trio.sleep(POLL_INTERVAL_S)
    return True
