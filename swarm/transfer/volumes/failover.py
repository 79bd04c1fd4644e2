"""The orders of a failover: put replicas in place of their volumes, and set aside the data of a node that has come back."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarm.ports.storage import volume_procedures as procedures
from swarm.transfer.engine import LocalEngine
from swarm.transfer.volumes.access import EngineVolumes


class Recovery:
    """Carries them out on this machine's volumes. Both methods raise `VolumeError` or `OSError`."""

    def __init__(self, engine: LocalEngine) -> None:
        self._volumes = EngineVolumes(engine)

    async def use(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Make the replicas of one snapshot the mounted paths of their volumes."""
        arguments = order["volumes"], order["moment"], order["date"], order.get("successors", ())
        await self._volumes.run(lambda storage: procedures.use_replicas(storage, *arguments))
        return {}

    async def set_aside(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Move a volume's data to another volume, and return the name of that one."""
        arguments = order["volume"], order["name"], order.get("token", "")
        return {"name": await self._volumes.run(lambda storage: procedures.set_aside(storage, *arguments))}
