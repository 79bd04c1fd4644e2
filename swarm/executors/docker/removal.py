"""Removes containers and unused volumes, retrying until a container is gone."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from operator import methodcaller

import trio

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.task_volumes import parse_inherited_volumes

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

    Only `DockerInventory` knows whether those volumes hold data. Raises only `TemporaryError`.
    """
    await _remove_container(engine, container, with_volumes=True)
    for volume in parse_inherited_volumes(labels):
        await remove_unused_volume(engine, volume)


async def remove_container_only(engine: Engine, container: str) -> None:
    """Kill and remove a container by ID, and keep all of its volumes. Raises only `TemporaryError`."""
    await _remove_container(engine, container, with_volumes=False)


async def remove_unused_volume(engine: Engine, volume: str) -> bool:
    """Delete a volume unless a container refers to it, and return whether it is gone. Raises only `TemporaryError`."""
    with treat_refusals_as_temporary():
        try:
            await engine.call(methodcaller("remove_volume", volume))
        except EngineRefused as error:
            if not (error.is_missing or error.is_conflict):
                raise
            return error.is_missing
    return True


async def _remove_container(engine: Engine, container: str, *, with_volumes: bool) -> None:
    for _ in range(REMOVE_ATTEMPTS_MAX):
        with treat_refusals_as_temporary():
            try:
                return await engine.call(
                    lambda api: api.remove_container(container, v=with_volumes, force=True), is_removal=True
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
