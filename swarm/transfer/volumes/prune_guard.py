"""Implements `PruneGuard` for this machine's engine."""

from __future__ import annotations

from pathlib import Path

from swarm.http.docker_client import EngineError
from swarm.ports.storage import disk
from swarm.ports.volumes.storage import VolumeError
from swarm.transfer.engine import LocalEngine


class EnginePruneGuard:
    """The switch for the prune guard, whose state is the existence of `file`."""

    def __init__(self, engine: LocalEngine, file: Path) -> None:
        self._engine = engine
        self._file = file

    async def enable(self) -> None:
        """Give new volumes the guard, unless the engine is Podman, whose volume options have other effects."""
        try:
            if not disk.is_file(str(self._file)) and not await self._engine.is_podman():
                disk.make_directory(str(self._file.parent))
                disk.write_bytes(str(self._file), b"")
        except (EngineError, OSError) as error:
            raise VolumeError(str(error)) from None

    async def list_prunable(self) -> tuple[str, ...]:
        """Return the names of the local volumes that have no options and no running container."""
        try:
            volumes, used = await self._engine.list_volumes(), await self._engine.list_mounted_volumes()
        except EngineError as error:
            raise VolumeError(str(error)) from None
        exposed = {it["Name"] for it in volumes if it.get("Driver") == "local" and not it.get("Options")}
        return tuple(sorted(exposed - used))
