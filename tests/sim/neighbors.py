"""Runs further clusters beside a world's own, on the same backup storage."""

from __future__ import annotations

from swarm.actors.store.snapshots import decode_snapshot
from swarm.model.ids import Version
from swarm.model.store.store import Store
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.testing.world import ClusterBackup, World


class NeighborWorld(World):
    """A cluster with its own network and checkers, whose violations and turns count as those of `parent`.

    Give its hosts names that no other world uses, since restic's locks name their host. Only the command line reaches its
    daemons, and the story must crash them before it ends.
    """

    def __init__(self, parent: World, name: str) -> None:
        super().__init__(f"{parent.seed} {name}", parent._nursery, parent.level)
        self.backup_storage, self.turns, self._context = parent.backup_storage, parent.turns, parent._context
        self.checkers.violations, self.checkers.found = parent.checkers.violations, parent.checkers.found
        self.checkers.probes = parent.checkers.probes

    async def restore(self, name: str, backup: ClusterBackup, recovery: RecoveryOptions | None = None) -> None:
        """Restore another world's backup. The checkers have not seen its history, so they start from its content."""
        saved = Store()
        saved.replace(await decode_snapshot([backup.body]), Version(backup.index))
        self.checkers._touched = {backup.index: list(saved.dump())}
        await super().restore(name, backup, recovery)
