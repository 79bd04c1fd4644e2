"""Saves the cluster's state to a target's `cluster` repository, and reads it back for `swarm recover`.

A snapshot holds one file in the format of `swarm backup`. The file has no passphrase, because restic encrypts it, and it
is never written to a local disk.
"""

from __future__ import annotations

from attrs import field

from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.actors.store.messages import ReadBarrier
from swarm.ca import backup as backup_file
from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.recovery import is_within_time_limit
from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget, RepositoryAccess, build_repository_id
from swarm.model.ids import NEVER, Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.choice import (
    describe_cluster_doubt,
    find_rival_cluster_backup,
    format_sole_writer_tag,
    format_utc,
)
from swarm.plan.backups.images import find_needed_images, format_images_tag
from swarm.plan.backups.writers import CLUSTER_TAG, build_origin_tags
from swarm.plan.formatting import format_list
from swarm.ports.backups.restic import Restic, ResticError, ResticErrorKind
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref

CLUSTER_FILE_NAME = "cluster.backup"
TARGET_TAG = "target"
"""The snapshot tag with the target's name, which identifies the target after its address has changed."""
STORE_TIMEOUT_S = 60.0
"""Seconds to wait for a store snapshot. Encoding a million objects takes a few seconds."""


@frozen
class StoredClusterBackup:
    """A backup of the cluster that was read from a target."""

    header: backup_file.BackupHeader
    body: bytes = field(repr=False)
    target: str
    """The name of the target in the backed-up cluster."""
    doubt: str = ""
    """Why another cluster's backup may be the right one, if no time limit was given. The operator must then choose."""
    doubt_hint: str = ""
    warning: str = ""
    """A note on the newer backups that are damaged, or an empty string."""


async def back_up_cluster(
    store: Ref, clock: Clock, restic: Restic, target: BackupTarget, operation: BackupOperation
) -> Backup:
    """Upload the cluster's state, and return the entry for the catalog. Raises `ResticError` or `SwarmError`."""
    view: StoreView = await store.ask(ReadBarrier(), timeout_s=STORE_TIMEOUT_S)
    if view.cluster is None:
        raise SwarmError(ErrorCode.UNAVAILABLE, "the cluster is being created")
    cluster_id, images, at = view.cluster.id, {*find_needed_images(view)}, clock.now()
    snapshot: SnapshotTaken = await store.ask(TakeSnapshot(), timeout_s=STORE_TIMEOUT_S)
    # A service may have changed while the snapshot was taken, so the images of both states are recorded.
    images.update(find_needed_images(await store.ask(ReadBarrier(), timeout_s=STORE_TIMEOUT_S)))
    unused_random_bytes = bytes(backup_file.SALT_BYTES + backup_file.NONCE_BYTES)
    data = backup_file.encode(cluster_id, snapshot.index, at, b"".join(snapshot.chunks), "", unused_random_bytes)
    tags = {CLUSTER_TAG: cluster_id, TARGET_TAG: target.name, **format_images_tag(images)}
    tags |= build_origin_tags(view, operation) | format_sole_writer_tag(view, target)
    summary = await restic.back_up_bytes(target.grant_access(CLUSTER_REPOSITORY), CLUSTER_FILE_NAME, data, at, tags)
    repository = build_repository_id(target.name, CLUSTER_REPOSITORY)
    return Backup(
        repository, summary.snapshot, at, summary.size_bytes, summary.added_bytes, images=tuple(sorted(images))
    )


async def read_cluster_backup(
    restic: Restic, access: RepositoryAccess, until: Instant = NEVER
) -> StoredClusterBackup | None:
    """Return the newest complete backup of the cluster that is not later than `until`, or None. Raises `ResticError`."""
    snapshots, damaged = await restic.list_snapshots(access), list[str]()
    for snapshot in [it for it in snapshots if is_within_time_limit(it.at, until)]:
        try:
            if not await restic.is_complete(access, snapshot):
                continue
            header, body = backup_file.decode(await restic.read_file(access, snapshot.id, CLUSTER_FILE_NAME), "")
        except backup_file.BackupError:
            continue  # restic also saves a snapshot if its input ends early, as when the daemon is killed
        except ResticError as error:
            if error.kind is not ResticErrorKind.DAMAGED or snapshot is snapshots[-1]:
                raise
            damaged.append(format_utc(snapshot.at))
            continue
        rival = find_rival_cluster_backup(snapshot, snapshots) if until == NEVER else None
        doubt, hint = ("", "") if rival is None else describe_cluster_doubt(snapshot, rival)
        warning = f"the newer backups of the cluster are damaged: {format_list(damaged)}" if damaged else ""
        return StoredClusterBackup(header, body, snapshot.tags.get(TARGET_TAG, ""), doubt, hint, warning)
    return None
