"""After the loss of a node: puts the copy of a volume in its place, and keeps what a node that came back has of it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarm.actors.images.transfer.engine import LocalEngine
from swarm.actors.images.transfer.volume_data import seen
from swarm.ports import threads
from swarm.ports.storage import kept_copies
from swarm.ports.storage.tree_copy import CopyBroken

NAMES_MAX = 100
"""Tries to find a free name for data that are set aside."""


class Recovery:
    """Works on this machine's volumes."""

    def __init__(self, engine: LocalEngine) -> None:
        self._engine = engine

    async def use(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Have the copies of one moment take the place of their volumes. Nothing changes if one is missing.

        Raises `CopyBroken`.
        """
        for name in order["volumes"]:
            if used := await self._used(name):
                return used
            if not await self._has(name, order["moment"]):
                text = f"the copy of volume {name} is not there any more: somebody has deleted it"
                return {"error": text, "kind": "gone"}
        for name in order["volumes"]:
            data = Path(await self._engine.volume_place(name))
            if await threads.run_sync(kept_copies.is_used, data, order["moment"]):
                continue
            await self._set_aside(name, data, f"{name}.lost-{order['date']}")
            # Until the managers have heard of it, the lost node may come back with newer data.
            await threads.run_sync(kept_copies.let_replace, data)
            await threads.run_sync(kept_copies.use, data, order["moment"])
        return {}

    async def set_aside(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Keep a volume's data under another name, and say under which."""
        if used := await self._used(order["volume"]):
            return used
        place = await self._engine.find_volume(order["volume"])
        return {"name": await self._set_aside(order["volume"], Path(place), order["name"]) if place else ""}

    async def _has(self, name: str, moment: str) -> bool:
        """Whether the copy is beside the volume's data, or in their place."""
        place = await self._engine.find_volume(name)
        if not place:
            return False
        data = Path(place)
        seen(name, data.parent)
        return kept_copies.has_copy(data, moment) or kept_copies.is_used(data, moment)

    async def _used(self, name: str) -> dict[str, Any]:
        users = await self._engine.volume_users(name)
        return {"error": f"{', '.join(users)} still writes to volume {name}", "kind": "used"} if users else {}

    async def _set_aside(self, name: str, data: Path, wanted: str) -> str:
        """The volume that has the data afterwards; empty if there were none."""
        if not await threads.run_sync(kept_copies.has_data, data):
            return ""
        for number in range(1, NAMES_MAX):
            free = wanted if number == 1 else f"{wanted}-{number}"
            other = Path(await self._engine.volume_place(free))
            if not await threads.run_sync(kept_copies.has_data, other):
                await threads.run_sync(kept_copies.set_aside, data, other)
                return free
        raise CopyBroken(f"there are too many volumes like {wanted}; delete some with `docker volume rm`")
