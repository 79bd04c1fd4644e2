"""Tells whether volumes are still waiting for their data after `swarm recover`. Pure."""

from __future__ import annotations

from swarm.model.backups.repositories import BackupRepository
from swarm.model.objects import Volume
from swarm.model.store.view import StoreView


def is_volume_recovering(volume: Volume | None) -> bool:
    """Return whether the volume's data was lost with the former cluster and is not back yet."""
    return volume is not None and volume.recovery is not None and volume.recovery.is_pending


def is_repository_recovering(view: StoreView, repository: BackupRepository) -> bool:
    """Return whether one of the repository's volumes is still missing its data.

    Nothing may be added to such a repository or deleted from it, because it holds the only copy of the data.
    """
    return any(is_volume_recovering(view.volumes.get_by_name(name)) for name in repository.volumes)
