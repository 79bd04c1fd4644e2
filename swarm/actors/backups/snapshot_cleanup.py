"""Deletes the local snapshots of volumes that this node no longer backs up, and the leftovers of interrupted uploads."""

from __future__ import annotations

from functools import partial

from swarm.actors.backups.job_tools import JobTools
from swarm.model.backups.operations import OperationKind
from swarm.ports.volumes.snapshot_procedures import list_unneeded_snapshots
from swarm.transfer.messages import DeleteUnneededSnapshots
from swarm.wire.messages.backup_jobs import BackupJobs


async def delete_unneeded_snapshots(jobs: BackupJobs, tools: JobTools) -> None:
    """Delete the snapshots that neither the leader nor a running job needs. This is a `CleanupFunction`."""
    if tools.directories is None:
        return
    kept = jobs.snapshot_volumes
    uploading = tuple([name for job in jobs.jobs if job.kind is OperationKind.BACK_UP_VOLUMES for name in job.volumes])
    # The daemon checks for unneeded snapshots itself, so that an idle node does not start the transfer process.
    if await tools.directories.run_storage_procedure(partial(list_unneeded_snapshots, kept=kept, uploading=uploading)):
        await tools.call_transfer(DeleteUnneededSnapshots(kept, uploading))
