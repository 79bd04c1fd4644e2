"""A stand-in for `LocalEngine` whose volumes are folders in a directory."""

from __future__ import annotations

import shutil
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any


class FolderEngine:
    """A fake engine in which every container in `users` mounts every volume except quarantined ones. A container's
    service ID is its name up to the first dot.
    """

    def __init__(self, root: Path) -> None:
        self.root = root
        self.users: list[str] = []
        self.containers: dict[str, dict[str, Any]] = {}

    def _describe(self, name: str) -> dict[str, Any]:
        return {"Name": name, "Driver": "local", "Mountpoint": str(self.root / name / "_data")}

    async def list_volumes(self) -> list[dict[str, Any]]:
        return [self._describe(path.name) for path in self.root.glob("*")]

    async def inspect_volume(self, name: str) -> dict[str, Any] | None:
        return self._describe(name) if (self.root / name).is_dir() else None

    async def create_volume(self, name: str, labels: Mapping[str, str]) -> dict[str, Any]:
        if not (self.root / name).is_dir():
            (self.root / name / "_data").mkdir(parents=True)
        return self._describe(name)

    async def remove_volume(self, name: str) -> None:
        shutil.rmtree(self.root / name)

    async def ensure_volume_path(self, name: str) -> str:
        return str((await self.create_volume(name, {}))["Mountpoint"])

    async def find_volume_path(self, name: str) -> str:
        return str(self.root / name / "_data") if (self.root / name).is_dir() else ""

    async def inspect_container(self, container: str) -> dict[str, Any] | None:
        return self.containers.get(container)

    async def list_volume_consumers(self, name: str, except_services: Collection[str] = ()) -> list[str]:
        return [user for user in self.users if ".lost-" not in name and user.partition(".")[0] not in except_services]
