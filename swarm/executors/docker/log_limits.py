"""Bounds the logs of containers for which neither the service nor the engine configures logging.

The engine's default driver, `json-file`, never rotates a log unless it is given `max-size`. A container's own options
override those in `daemon.json`, so sending a limit unconditionally would undo the administrator's choice.

The engine's `/info` names the default driver but not its options. It reveals those only by merging them into the
`HostConfig.LogConfig` of a container that it creates. So the first container is created without a limit and inspected.
If it turns out to be unbounded, it is created again before it has started. The result is remembered until the connection
to the engine is lost, because the engine must restart to change its defaults. Existing containers are never touched.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio

from swarm.executors.docker.config import JsonObject
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.engine_events import ContainerChangeNotifier

UNBOUNDED_DRIVER = "json-file"
DEFAULT_LOG_OPTIONS = {"max-size": "10m", "max-file": "3"}
"""The default rotation, which keeps between 20 and 30 MB of each container's log."""


def has_unconfigured_log(container_info: Mapping[str, Any]) -> bool:
    """Return True if an inspected container uses the `json-file` driver without any options."""
    log_config = (container_info.get("HostConfig") or {}).get("LogConfig") or {}
    return log_config.get("Type") == UNBOUNDED_DRIVER and not log_config.get("Config")


class LogLimiter:
    """Adds the default log limit to the new containers of one engine, if that engine needs it."""

    def __init__(self, engine: Engine, changes: ContainerChangeNotifier) -> None:
        self._engine = engine
        self._changes = changes
        self._needs_limit = False
        self._probed_at_disconnects: int | None = None
        """The number of disconnects from the engine at the time when `_needs_limit` was determined."""
        self._probe_lock = trio.Lock()
        """The lock that keeps tasks that start together from each creating a container twice."""

    async def create_container(
        self, config: JsonObject, create: Callable[[JsonObject], Awaitable[dict[str, Any]]]
    ) -> dict[str, Any]:
        """Create a container by calling `create`, with the log limit if it applies. Return the engine's response."""
        host_config = config["HostConfig"]
        assert isinstance(host_config, dict), "the container configuration must have a HostConfig object"
        if "LogConfig" in host_config:
            return await create(config)
        async with self._probe_lock:
            disconnects = self._changes.disconnects
            if self._probed_at_disconnects != disconnects:
                response = await create(config)
                container_info = await self._engine.find("container", response["Id"])
                if container_info is None:
                    return response  # somebody removed it, which the attempt to start it reports
                self._needs_limit, self._probed_at_disconnects = has_unconfigured_log(container_info), disconnects
                if not self._needs_limit:
                    return response
                # `v` removes only the anonymous volumes that were just created, and none that is mounted by name.
                await self._engine.call(lambda api: api.remove_container(response["Id"], v=True))
        if not self._needs_limit:
            return await create(config)
        log_config: JsonObject = {"Type": UNBOUNDED_DRIVER, "Config": {**DEFAULT_LOG_OPTIONS}}
        return await create({**config, "HostConfig": {**host_config, "LogConfig": log_config}})
