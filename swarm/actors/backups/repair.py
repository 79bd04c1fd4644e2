"""Repairs a repository for a backup that starts before a check has done so. `plan/backups/damage.py` has the rules."""

from __future__ import annotations

from swarm.model.backups.targets import RepositoryAccess
from swarm.ports.backups.restic import Restic, ResticError, ResticErrorKind


async def repair_before_backup(restic: Restic, access: RepositoryAccess) -> None:
    """Rebuild the index. Raises `ResticError`, which must fail the backup, because it could not be restored."""
    try:
        await restic.repair(access)
    except ResticError as error:
        if error.kind is not ResticErrorKind.NO_REPOSITORY:  # the backup creates a new one
            raise ResticError(error.kind, f"cannot repair the damaged repository: {error}") from None
