"""Pulls the image that the managers ask for before they replace a task. See `model/prefetch.py`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from swarm.backoff import compute_backoff_delay_s
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.capabilities import PrefetchesImages
from swarm.model.prefetch import PrefetchRequest, PrefetchResult, PrefetchState

TEMPORARY_BACKOFF_MIN_S, TEMPORARY_BACKOFF_MAX_S = 0.5, 30.0
"""The backoff after a temporary error, such as an image whose only holder does not respond."""
FAILURE_BACKOFF_MIN_S, FAILURE_BACKOFF_MAX_S = 5.0, 300.0
"""The backoff after a failed pull. It matches that of a task that is rejected and restarted."""
FAILED_PULLS_MAX = 12
"""The number of failed pulls after which the node gives up, which takes about half an hour. Retrying lets an update
that tolerates failures finish once the registry is back.
"""


async def prefetch_image(
    executor: object, request: PrefetchRequest, report: Callable[[PrefetchResult], Awaitable[object]]
) -> None:
    """Pull the requested image, with retries, and pass the outcome of each attempt to `report`. If the task's executor
    cannot prefetch images, the image is assumed to be available.
    """
    delays = failures = 0
    while failures < FAILED_PULLS_MAX:
        try:
            version = None
            if isinstance(executor, PrefetchesImages):
                version = await executor.prefetch_image(request.image, request.registry_auth)
        except TemporaryError as error:
            delays += 1
            if not failures:  # a failure that was reported stands until a pull succeeds
                await report(PrefetchResult(request.id, PrefetchState.PULLING, str(error)))
            await trio.sleep(compute_backoff_delay_s(TEMPORARY_BACKOFF_MIN_S, TEMPORARY_BACKOFF_MAX_S, delays))
        except ExecutorError as error:
            failures += 1
            await report(PrefetchResult(request.id, PrefetchState.FAILED, str(error)))
            await trio.sleep(compute_backoff_delay_s(FAILURE_BACKOFF_MIN_S, FAILURE_BACKOFF_MAX_S, failures))
        else:
            await report(PrefetchResult(request.id, PrefetchState.PULLED, postgresql_version=version or ""))
            return
