"""Holds back the last report of a deploy while a node still compares the new image with a volume.

The comparison normally ends within a task's trial period. On a slow host it does not, and the client would exit without
the warning. Only the waiting client is delayed: the update or release has ended.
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
    """Wait until the live `view` shows no comparison for these services. Return True if there was one."""
    if not (pending := [service for service in services if is_comparing_files(view, service)]):
        return False
    with trio.move_on_after(COMPARISON_WAIT_S_MAX):
        while any(is_comparing_files(view, it) for it in pending):  # noqa: ASYNC110 - the caller holds the watch
            await trio.sleep(POLL_INTERVAL_S)
    return True
