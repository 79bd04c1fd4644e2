"""The node's part of a failover: activate replicas, and quarantine the outdated data of a node that has returned."""

from __future__ import annotations

from swarm.ports.volumes import procedures
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import ActivateReplicas, Done, QuarantineVolume, VolumeQuarantined
from swarm.transfer.volumes.access import EngineVolumes


class FailoverHandler:
    """Handles failover requests on this machine's volumes. Both methods raise `VolumeError` or `OSError`."""

    def __init__(self, engine: LocalEngine) -> None:
        self._volumes = EngineVolumes(engine)

    async def activate_replicas(self, request: ActivateReplicas) -> Done:
        """Move the replicas from one snapshot to their volumes' mount paths, so that they become the live data."""
        arguments = request.volumes, request.snapshot, request.date, request.successors
        await self._volumes.run(lambda storage: procedures.install_replicas(storage, *arguments))
        return Done()

    async def quarantine(self, request: QuarantineVolume) -> VolumeQuarantined:
        """Move a volume's data to another volume, and return that volume's name."""
        arguments = request.volume, request.name, request.generation_token
        return VolumeQuarantined(
            await self._volumes.run(lambda storage: procedures.quarantine_volume(storage, *arguments))
        )
