"""Removes a container together with the volumes that no other container uses, retrying until the container is gone."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from operator import methodcaller

import trio

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.task_volumes import parse_inherited_volumes
from swarm.moved import add_released_names

REMOVE_ATTEMPTS_MAX = 50
REMOVE_RETRY_DELAY_S = 0.1


@contextmanager
def treat_refusals_as_temporary() -> Iterator[None]:
    """Convert an `EngineRefused` raised in the block to `TemporaryError`, so that the removal is retried. Without a
    retry, nothing would clean up the container, which may still be running.
    """
    try:
        yield
    except EngineRefused as error:
        raise TemporaryError(str(error)) from None


async def remove_container(engine: Engine, container: str, labels: Mapping[str, str]) -> None:
    """Kill and remove a container by ID, along with the volumes that only it uses. Succeeds if it is already gone.

    Raises only `TemporaryError`.
    """
    await _remove_container(engine, container)
    for volume in parse_inherited_volumes(labels):
        with treat_refusals_as_temporary():
            try:
                await engine.call(methodcaller("remove_volume", volume))
            except EngineRefused as error:
                if not (error.is_missing or error.is_conflict):  # a conflict means that its successor uses the volume
                    raise


async def _remove_container(engine: Engine, container: str) -> None:
    for _ in range(REMOVE_ATTEMPTS_MAX):
        with treat_refusals_as_temporary():
            try:
                return await engine.call(
                    lambda api: api.remove_container(container, v=True, force=True), is_removal=True
                )
            except EngineRefused as error:
                if error.is_missing:
                    return None
                if not error.is_conflict:  # a conflict means that removal is already in progress
                    raise
        await trio.sleep(REMOVE_RETRY_DELAY_S)
    raise TemporaryError(
        f"cannot remove container {container}: the engine reports that the container is already being removed"
    )


add_released_names(__name__)
