"""Lists the containers of a service, once for all of its tasks that ask at the same time.

Each list costs the engine time for every container that it has. When a service starts thirty tasks here, one or two
lists serve them all.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, TypeAlias
from weakref import WeakValueDictionary

import trio
from attrs import define, field

from swarm.executors.base import ExecutorError
from swarm.executors.docker.config import LABEL_SERVICE_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.engine_events import list_containers
from swarm.model.ids import ServiceId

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
                request = partial(list_containers, label=f"{LABEL_SERVICE_ID}={id}")
                try:
                    listing.found = await self._engine.call(request, is_read=True)
                except ExecutorError as error:
                    listing.error = error
                    raise
            return listing.found
