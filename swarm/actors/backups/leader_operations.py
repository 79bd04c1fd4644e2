"""Runs the operations that need no node: backups of the cluster's state, and the maintenance of repositories.

Each operation can safely run again from the start, which is how a new leader resumes it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TypeAlias

from swarm.actors.backups.cluster_backup import back_up_cluster
from swarm.actors.context import ManagerContext
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.model.changes import Transaction
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.catalog import SyncResult, apply_sync_result, clamp_size
from swarm.plan.backups.images import parse_images_tag
from swarm.plan.backups.operations import fail_operation, finish_operation
from swarm.ports.backups.restic import SIZE_TAG, Restic, ResticError, ResticErrorKind, ResticSnapshot
from swarm.runtime.errors import SwarmError

log = logging.getLogger("swarm.backups")

CHECK_SAMPLE_PERCENT = 5
"""The share of a repository's data that each check downloads and verifies."""
SYNC_CHANGES_MAX = 500
"""The maximum number of catalog entries that one sync adds. The same limit applies to removals, which bounds the size
of the transaction.
"""
SIZE_DIGITS_MAX = 20

Outcome: TypeAlias = Callable[[StoreView, BackupOperation, Instant], Transaction]
"""A function that returns the changes that end an operation, given the latest view, operation and time."""


async def run_leader_operation(
    manager: ManagerContext, restic: Restic, target: BackupTarget, path: str, operation: BackupOperation
) -> Outcome:
    """Run an operation on the repository at `path`, and return its outcome, which may be a failure."""
    try:
        return await _run(manager, restic, target, path, operation)
    except ResticError as cause:
        is_local = cause.kind in (ResticErrorKind.NOT_INSTALLED, ResticErrorKind.KILLED)
        hostname = manager.node.file.hostname
        error = f"the leader {hostname} cannot run restic: {cause}" if is_local else f"{target.name} says: {cause}"
    except SwarmError as cause:
        error = cause.text
    log.warning("%s in %s failed: %s", operation.kind.value, operation.repository, error)
    return lambda view, current, now: fail_operation(view, current, error, now)


async def _run(
    manager: ManagerContext, restic: Restic, target: BackupTarget, path: str, operation: BackupOperation
) -> Outcome:
    access = target.grant_access(path)
    match operation.kind:
        case OperationKind.BACK_UP_CLUSTER:
            backup = await back_up_cluster(manager.store, manager.clock, restic, target)
            return lambda view, current, now: finish_operation(view, current, now, backup)
        case OperationKind.SYNC:
            known = {backup.snapshot for backup in manager.view().backups.list_backups(operation.repository)}
            result = await _compare_with_catalog(restic, target, path, operation.repository, known)
            return lambda view, current, now: apply_sync_result(view, current, result, now)
        case OperationKind.FORGET:
            await restic.forget(access, operation.expired_snapshots)
        case OperationKind.PRUNE:
            try:
                await restic.prune(access)
            except ResticError as error:
                # The first backup may have failed before it created the repository, which leaves nothing to prune.
                has_backups = manager.view().backups.find_latest_backup(operation.repository) is not None
                if has_backups or error.kind is not ResticErrorKind.NO_REPOSITORY:
                    raise
        case OperationKind.CHECK:
            await restic.check(access, CHECK_SAMPLE_PERCENT)
        case kind:
            raise AssertionError(f"{kind} runs on a node")
    return finish_operation


async def _compare_with_catalog(
    restic: Restic, target: BackupTarget, path: str, repository: str, known: set[str]
) -> SyncResult:
    access = target.grant_access(path)
    try:
        snapshots = await restic.list_snapshots(access)
    except ResticError as error:
        if error.kind is not ResticErrorKind.NO_REPOSITORY:
            raise
        # A target whose directory is not mounted looks empty, and must not empty the catalog. Such a target also lacks
        # the `cluster` repository, so the following call raises an error.
        if known:
            await restic.list_snapshots(target.grant_access(CLUSTER_REPOSITORY))
        snapshots = []
    else:
        if not target.is_read_only:
            await restic.remove_stale_locks(access)
    missing = sorted(known - {snapshot.id for snapshot in snapshots})
    if missing:
        log.warning("%s no longer has %d of the backups in the catalog", repository, len(missing))
    added: list[Backup] = []
    for snapshot in snapshots:
        if len(added) < SYNC_CHANGES_MAX and snapshot.id not in known and await restic.is_complete(access, snapshot):
            added.append(_build_backup(repository, snapshot))
    return SyncResult(added, missing[:SYNC_CHANGES_MAX], is_partial=max(len(added), len(missing)) >= SYNC_CHANGES_MAX)


def _build_backup(repository: str, snapshot: ResticSnapshot) -> Backup:
    size = snapshot.tags.get(SIZE_TAG, "")
    size_bytes = clamp_size(int(size)) if size.isdecimal() and len(size) <= SIZE_DIGITS_MAX else 0
    return Backup(repository, snapshot.id, snapshot.at, size_bytes, images=parse_images_tag(snapshot.tags))
