"""Lists the containers of tasks. Those of a service are listed once for all of its tasks that ask at the same time.

Each list costs the engine time for every container that it has. When a service starts thirty tasks here, one or two
lists serve them all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeAlias
from weakref import WeakValueDictionary

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError
from swarm.executors.docker.config import LABEL_SERVICE_ID, LABEL_TASK_ID, LABEL_TASK_NAME
from swarm.executors.docker.connection.engine import Engine
from swarm.model.ids import ServiceId

if TYPE_CHECKING:
    from docker import APIClient

Listed: TypeAlias = Sequence[Mapping[str, Any]]


@define(eq=False)
class _Listing:
    """A list that callers wait for."""

    found: Listed | None = None
    error: ExecutorError | None = None
    """Why there is none. An engine that hangs takes a minute for it, too long for each caller in turn."""


@define(eq=False)
class _Service:
    """The lists of one service. It lives as long as a caller waits."""

    one_at_a_time: trio.Lock = field(factory=trio.Lock)
    next: _Listing = field(factory=_Listing)
    """The next list to be requested. Whoever comes after the request gets the one after it, since a container may have
    been created in between."""


class Listings:
    """The lists of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._services: WeakValueDictionary[ServiceId, _Service] = WeakValueDictionary()

    async def of_service(self, id: ServiceId) -> Listed:
        """All containers of the service's tasks on this engine, running or not, as they were after this call began.

        Raises the same errors as `Engine.call`.
        """
        service = self._services.get(id)
        if service is None:
            service = self._services[id] = _Service()
        listing = service.next
        async with service.one_at_a_time:
            if listing.error is not None:
                raise listing.error
            if listing.found is None:  # the caller that requested it may have been cancelled
                if service.next is listing:
                    service.next = _Listing()
                try:
                    listing.found = await containers_with(self._engine, f"{LABEL_SERVICE_ID}={id}")
                except ExecutorError as error:
                    listing.error = error
                    raise
            return listing.found


async def containers_with(engine: Engine, label: str) -> list[dict[str, Any]]:
    """`list_containers`, in one of the engine's threads."""
    return await engine.call(partial(list_containers, label=label), is_read=True)


def list_containers(api: APIClient, label: str) -> list[dict[str, Any]]:
    """All containers with a label that belong to a task, running or not."""
    found: list[dict[str, Any]] = api.containers(all=True, filters={"label": [label]})
    return [
        one
        for one in found
        if LABEL_TASK_ID in one["Labels"] and not is_copy(api, one["Names"] or (), one["ImageID"], one["Labels"])
    ]


def is_copy(api: APIClient, names: Collection[str], image: str, labels: Mapping[str, str]) -> bool:
    """Whether a container has its task's labels from its image, as `docker commit` makes it. Then it is no task. Blocks,
    for one that is not called as its task is.

    The name alone does not tell: a task's own container may have been renamed, or be losing its name while it is removed.
    """
    if f"/{labels.get(LABEL_TASK_NAME)}" in names:
        return False
    from docker.errors import NotFound

    inspect: Callable[[str], dict[str, Any]] = api.inspect_image
    try:
        inherited = (inspect(image).get("Config") or {}).get("Labels") or {}
    except NotFound:  # people may delete the image of a container that has ended
        return False
    return bool(inherited.get(LABEL_TASK_ID) == labels[LABEL_TASK_ID])
