"""Removes containers and what belongs to them alone. Repeats this until the engine has no such container any longer."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from operator import methodcaller

import trio

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.task_volumes import volumes_of

REMOVE_ATTEMPTS_MAX = 50
REMOVE_PAUSE_S = 0.1


@contextmanager
def insisting() -> Iterator[None]:
    """Make the engine's refusals inside temporary, so that the call is retried. The container may run, and nothing else
    looks after it."""
    try:
        yield
    except EngineRefused as error:
        raise TemporaryError(str(error)) from None


async def remove_container(engine: Engine, container: str, labels: Mapping[str, str]) -> None:
    """Kill and remove a container, given by its ID, with the volumes that belong to it alone. Succeeds if it is gone.

    Raises only `TemporaryError`s.
    """
    await _remove_container(engine, container)
    for volume in volumes_of(labels):
        with insisting():
            try:
                await engine.call(methodcaller("remove_volume", volume))
            except EngineRefused as error:
                if not (error.is_missing or error.is_conflict):  # a conflict: its successor uses it
                    raise


async def _remove_container(engine: Engine, container: str) -> None:
    for _ in range(REMOVE_ATTEMPTS_MAX):
        with insisting():
            try:
                return await engine.call(
                    lambda api: api.remove_container(container, v=True, force=True), is_removal=True
                )
            except EngineRefused as error:
                if error.is_missing:
                    return None
                if not error.is_conflict:  # a conflict: its removal is under way
                    raise
        await trio.sleep(REMOVE_PAUSE_S)
    raise TemporaryError(f"container {container} could not be removed: the engine says that its removal is in progress")
