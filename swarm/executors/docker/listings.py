"""Lists the containers of tasks, coalescing concurrent requests for the same service.

The cost of a listing grows with the total number of containers in the engine. When a service starts thirty tasks on
this node, one or two listings serve them all.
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

ContainerList: TypeAlias = Sequence[Mapping[str, Any]]


@define(eq=False)
class _SharedListing:
    """The result of one list request, shared by the callers that wait for it."""

    found: ContainerList | None = None
    error: ExecutorError | None = None
    """The error, if the list request failed. All waiting callers share the error, because a hung engine takes a minute
    to time out and each caller would otherwise wait that long in turn.
    """


@define(eq=False)
class _ServiceListings:
    """The lock and the next shared request for listing one service's containers. The object exists only while a caller
    is waiting.
    """

    one_at_a_time: trio.Lock = field(factory=trio.Lock)
    next: _SharedListing = field(factory=_SharedListing)
    """The shared result of the next list request. A caller never joins a request that has already been sent, because a
    container may have been created since then.
    """


class ContainerLister:
    """Lists the containers of services on one engine, sharing each request among concurrent callers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._services: WeakValueDictionary[ServiceId, _ServiceListings] = WeakValueDictionary()

    async def list_service_containers(self, id: ServiceId) -> ContainerList:
        """Return all containers of the service's tasks on this engine, running or not. The result is no older than the
        start of this call.

        Raises the same errors as `Engine.call`.
        """
        service = self._services.get(id)
        if service is None:
            service = self._services[id] = _ServiceListings()
        listing = service.next
        async with service.one_at_a_time:
            if listing.error is not None:
                raise listing.error
            if listing.found is None:  # the caller that sent the request may have been canceled
                if service.next is listing:
                    service.next = _SharedListing()
                try:
                    listing.found = await fetch_task_containers(self._engine, f"{LABEL_SERVICE_ID}={id}")
                except ExecutorError as error:
                    listing.error = error
                    raise
            return listing.found


async def fetch_task_containers(engine: Engine, label: str) -> list[dict[str, Any]]:
    """Run `list_containers` in one of the engine's worker threads."""
    return await engine.call(partial(list_containers, label=label), is_read=True)


def list_containers(api: APIClient, label: str) -> list[dict[str, Any]]:
    """Return all task containers that have this label, whether running or not."""
    containers: list[dict[str, Any]] = api.containers(all=True, filters={"label": [label]})
    return [
        container
        for container in containers
        if LABEL_TASK_ID in container["Labels"]
        and not has_inherited_task_labels(api, container["Names"] or (), container["ImageID"], container["Labels"])
    ]


def has_inherited_task_labels(api: APIClient, names: Collection[str], image: str, labels: Mapping[str, str]) -> bool:
    """Return True if a container inherited its task labels from its image, as happens after `docker commit`, and so is
    not a task.

    This blocks on an engine call if the container's name differs from its task name. The name alone is not conclusive:
    a task's own container may have been renamed, or may be losing its name during removal.
    """
    if f"/{labels.get(LABEL_TASK_NAME)}" in names:
        return False
    from docker.errors import NotFound

    inspect: Callable[[str], dict[str, Any]] = api.inspect_image
    try:
        inherited = (inspect(image).get("Config") or {}).get("Labels") or {}
    except NotFound:  # users may delete the image of an exited container
        return False
    return bool(inherited.get(LABEL_TASK_ID) == labels[LABEL_TASK_ID])
