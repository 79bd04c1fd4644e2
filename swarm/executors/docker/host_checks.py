"""Asks the engine whether it would create a container, without creating one.

The engine may see another file system than this process: it can be remote, rootless, a snap, or in a virtual machine.
Only the engine knows which paths it can mount. Docker validates a container's settings before it looks up the image, so
a request for an image that cannot exist fails with 404 if the settings are valid, and with their error otherwise.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from operator import methodcaller

import trio

from swarm.executors.base import ExecutorError
from swarm.executors.docker.config import JsonObject
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.model.reports.host_checks import PathFacts
from swarm.ports import threads
from swarm.ports.volumes import directory_probe

ABSENT_IMAGE = f"sha256:{'0' * 64}"
"""An image ID that no engine has."""
ABSENT_PATH = "/proc/swarm-absent-path"
"""A path that no host has, because nobody can create files in /proc."""
MISSING_SOURCE_MESSAGE = "bind source path does not exist"
"""Docker's error text for a missing source."""
PATHS_TIMEOUT_S = 3.0
"""Seconds after which the remaining paths count as unknown."""


class HostChecker:
    """Checks the host of one engine. Implements `ChecksHost`."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        # A path on a share whose server is down blocks its thread, and must not take the threads that tasks need.
        self._limiter = trio.CapacityLimiter(2)

    async def check_paths(self, paths: Sequence[str]) -> PathFacts:
        """See `ChecksHost`."""
        found: dict[str, bool | None] = {}
        with trio.move_on_after(PATHS_TIMEOUT_S):
            control = await self._ask_engine_for_path(ABSENT_PATH)
            for path in paths:
                if control is False:
                    found[path] = await self._ask_engine_for_path(path)
                elif control:  # Podman looks up the image first
                    found[path] = await self._look_up_local_path(path)
                else:  # the engine is down, so a path that this process lacks proves nothing
                    found[path] = await self._look_up_local_path(path) or None
        return PathFacts(
            tuple([path for path, exists in found.items() if exists]),
            tuple([path for path, exists in found.items() if exists is False]),
        )

    async def _ask_engine_for_path(self, path: str) -> bool | None:
        """Return whether the engine accepts the path as a bind source, or None if it gives no clear answer."""
        try:
            refusal = await self._find_refusal({"Mounts": [{"Type": "bind", "Source": path, "Target": "/source"}]})
        except ExecutorError:
            return None
        return False if MISSING_SOURCE_MESSAGE in refusal else None if refusal else True

    async def _look_up_local_path(self, path: str) -> bool | None:
        if self._engine.address.startswith("unix://"):
            with suppress(OSError, ValueError):
                return not await threads.run_sync(
                    directory_probe.is_missing, path, abandon_on_cancel=True, limiter=self._limiter
                )
        return None

    async def _find_refusal(self, host_config: JsonObject) -> str:
        """Return the engine's objection to a container's settings, or an empty string. Raises `TemporaryError`."""
        create = methodcaller("create_container_from_config", {"Image": ABSENT_IMAGE, "HostConfig": host_config})
        try:
            await threads.run_sync(self._engine.ask, create, abandon_on_cancel=True, limiter=self._limiter)
        except EngineRefused as error:
            return "" if error.is_missing else str(error)
        return ""
