"""Runs the operations that need no node: backups of the cluster's state, and the maintenance of repositories.

Each operation can safely run again from the start, which is how a new leader resumes it. Nothing is deleted before
the storage has been compared with the catalog once more.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

from attrs import evolve

from swarm.actors.backups.cluster_backup import back_up_cluster
from swarm.actors.backups.repair import repair_before_backup
from swarm.actors.context import ManagerContext
from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget, RepositoryAccess, build_repository_id
from swarm.model.changes import Transaction, Update
from swarm.model.ids import Instant
from swarm.model.store.view import StoreView
from swarm.plan.backups.catalog import (
    CheckResult,
    SyncResult,
    apply_check_result,
    apply_comparison,
    apply_sync_result,
    clamp_size,
)
from swarm.plan.backups.damage import keep_intact_backups, list_damaged_backups
from swarm.plan.backups.images import parse_images_tag
from swarm.plan.backups.operations import fail_operation, finish_operation
from swarm.plan.backups.passwords import finish_password_change, is_password_change_due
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
Commit: TypeAlias = Callable[[Callable[[StoreView, BackupOperation], Transaction]], Awaitable[None]]
"""A function that commits a decision about the operation, unless the operation has ended."""


async def run_leader_operation(
    manager: ManagerContext, restic: Restic, target: BackupTarget, path: str, operation: BackupOperation, commit: Commit
) -> Outcome:
    """Run an operation on the repository at `path`, and return its outcome, which may be a failure."""
    is_damaged = False
    try:
        return await _OperationRun(manager, restic, target, path, operation, commit).run()
    except ResticError as cause:
        is_local = cause.kind in (ResticErrorKind.NOT_INSTALLED, ResticErrorKind.KILLED)
        hostname, is_damaged = manager.node.file.hostname, cause.kind is ResticErrorKind.DAMAGED
        error = f"the leader {hostname} cannot run restic: {cause}" if is_local else f"{target.name} says: {cause}"
    except SwarmError as cause:
        error = cause.text
    log.warning("%s in %s failed: %s", operation.kind.value, operation.repository, error)
    return lambda view, current, now: fail_operation(view, current, error, now, is_damaged=is_damaged)


@frozen
class _OperationRun:
    """One run of an operation on the leader."""

    manager: ManagerContext
    restic: Restic
    target: BackupTarget
    path: str
    operation: BackupOperation
    commit: Commit

    @property
    def access(self) -> RepositoryAccess:
        return self.target.grant_access(self.path)

    @property
    def repository(self) -> BackupRepository:
        stored = self.manager.view().backups.get_repository(self.operation.repository)
        return stored or BackupRepository(self.target.name, self.path)

    async def run(self) -> Outcome:
        match self.operation.kind:
            case OperationKind.BACK_UP_CLUSTER:
                return await self._back_up_cluster()
            case OperationKind.SYNC:
                result = await self._compare_with_catalog(self.path, removes_locks=not self.target.is_read_only)
                return lambda view, current, now: apply_sync_result(view, current, result, now)
            case OperationKind.FORGET:
                if await self._look_for_changes():
                    await self._forget()
            case OperationKind.PRUNE:
                if await self._look_for_changes():
                    await self._prune()
            case OperationKind.CHECK:
                checked = await self._check()
                return lambda view, current, now: apply_check_result(view, current, checked, now)
            case OperationKind.CHANGE_PASSWORD:
                return await self._change_password()
            case kind:
                raise AssertionError(f"{kind} runs on a node")
        return finish_operation

    async def _back_up_cluster(self) -> Outcome:
        if self.repository.needs_repair:
            await repair_before_backup(self.restic, self.access)
        manager = self.manager
        backup = await back_up_cluster(manager.store, manager.clock, self.restic, self.target, self.operation)
        return lambda view, current, now: finish_operation(view, current, now, backup)

    async def _change_password(self) -> Outcome:
        if not is_password_change_due(self.manager.view(), self.target, self.repository):
            return finish_operation
        try:
            await self.restic.change_password(self.access)
        except ResticError as error:
            # A repository that does not exist yet gets the new password. Without `cluster`, the whole target is absent.
            if error.kind is not ResticErrorKind.NO_REPOSITORY or self.path == CLUSTER_REPOSITORY:
                raise
        # The password may have been changed again in the meantime, so the revision is the one that restic was given.
        return lambda view, current, now: finish_password_change(view, current, self.target.password_revision, now)

    async def _look_for_changes(self) -> bool:
        """Record how the storage differs from the catalog, and return whether the operation is still running."""
        result, state, is_running = await self._compare_with_catalog(self.path), None, False
        if self.operation.kind is not OperationKind.CHECK and self.path != CLUSTER_REPOSITORY:
            state = await self._compare_with_catalog(CLUSTER_REPOSITORY)

        def decide(view: StoreView, operation: BackupOperation) -> Transaction:
            nonlocal is_running
            changes = apply_comparison(view, operation, result, state, self.manager.clock.now())
            is_running = not any(isinstance(it, Update) and isinstance(it.object, BackupOperation) for it in changes)
            return changes

        await self.commit(decide)
        return is_running

    async def _forget(self) -> None:
        intact: set[str] = set()
        if self.operation.damaged_snapshots:
            await self.restic.repair(self.access)
            listed = {snapshot.id for snapshot in await self.restic.list_snapshots(self.access)}
            damaged = await self.restic.list_damaged_snapshots(self.access)
            intact = listed.intersection(self.operation.damaged_snapshots).difference(damaged)
        if intact:
            await self.commit(lambda view, operation: keep_intact_backups(view, operation, intact))
        await self.restic.forget(self.access, [it for it in self.operation.expired_snapshots if it not in intact])

    async def _prune(self) -> None:
        try:
            await self.restic.prune(self.access)
        except ResticError as error:
            # The first backup may have failed before it created the repository, which leaves nothing to prune.
            has_backups = self.manager.view().backups.find_latest_backup(self.operation.repository) is not None
            if has_backups or error.kind is not ResticErrorKind.NO_REPOSITORY:
                raise

    async def _check(self) -> CheckResult:
        """Check the repository. If it is damaged, repair it, and find out which backups can still be restored."""
        is_follow_up = self.repository.needs_check and not self.operation.requested_by
        damage = await _find_damage(self._look_for_changes())
        repository = self.repository
        if repository.needs_repair:
            damage = damage or ("" if repository.check_failure is None else repository.check_failure.error)
        elif is_follow_up and list_damaged_backups(self.manager.view(), repository.id):
            # The index has been rebuilt already, and the check is bound to fail while one of these remains.
            damaged = await self.restic.list_damaged_snapshots(self.access)
            if damaged:
                return await self._describe_damage("", damaged)
        damage = damage or await _find_damage(self.restic.check(self.access, CHECK_SAMPLE_PERCENT))
        if not damage and not repository.needs_repair:
            return CheckResult()
        await self.restic.repair(self.access)
        return await self._describe_damage(damage, await self.restic.list_damaged_snapshots(self.access))

    async def _describe_damage(self, error: str, damaged: Sequence[str]) -> CheckResult:
        id = self.operation.repository
        unlisted = set(damaged) - {backup.snapshot for backup in self.manager.view().backups.list_backups(id)}
        snapshots = await self.restic.list_snapshots(self.access) if unlisted else []
        return CheckResult(error, damaged, [_build_backup(id, it) for it in snapshots if it.id in unlisted])

    async def _compare_with_catalog(self, path: str, *, removes_locks: bool = False) -> SyncResult:
        access, repository = self.target.grant_access(path), build_repository_id(self.target.name, path)
        known = {backup.snapshot for backup in self.manager.view().backups.list_backups(repository)}
        try:
            snapshots = await self.restic.list_snapshots(access)
        except ResticError as error:
            if error.kind is not ResticErrorKind.NO_REPOSITORY:
                raise
            # A target whose directory is not mounted looks empty, and must not empty the catalog. Such a target also lacks
            # the `cluster` repository, so the following call raises an error.
            if known:
                await self.restic.list_snapshots(self.target.grant_access(CLUSTER_REPOSITORY))
            snapshots = []
        else:
            if removes_locks:
                await self.restic.remove_stale_locks(access)
        missing = sorted(known - {snapshot.id for snapshot in snapshots})
        if missing and path == self.path:
            log.warning("%s no longer has %d of the backups in the catalog", repository, len(missing))
        added: list[Backup] = []
        for snapshot in [it for it in snapshots if it.id not in known]:
            if len(added) < SYNC_CHANGES_MAX and (
                backup := await _examine_snapshot(self.restic, access, repository, snapshot)
            ):
                added.append(backup)
        is_partial = max(len(added), len(missing)) >= SYNC_CHANGES_MAX
        return SyncResult(added, missing[:SYNC_CHANGES_MAX], is_partial, {it.id: it.tags for it in snapshots})


async def _examine_snapshot(
    restic: Restic, access: RepositoryAccess, repository: str, snapshot: ResticSnapshot
) -> Backup | None:
    """Return the catalog entry for an unknown snapshot, or None if the snapshot is incomplete."""
    try:
        return _build_backup(repository, snapshot) if await restic.is_complete(access, snapshot) else None
    except ResticError as error:
        if error.kind is not ResticErrorKind.DAMAGED:
            raise
        return evolve(_build_backup(repository, snapshot), is_damaged=True)


async def _find_damage(call: Awaitable[object]) -> str:
    """Wait for a call of restic, and return its error if that shows damage. Raises any other `ResticError`."""
    try:
        await call
    except ResticError as error:
        if error.kind is not ResticErrorKind.DAMAGED:
            raise
        return str(error)
    return ""


def _build_backup(repository: str, snapshot: ResticSnapshot) -> Backup:
    size = snapshot.tags.get(SIZE_TAG, "")
    size_bytes = clamp_size(int(size)) if size.isdecimal() and len(size) <= SIZE_DIGITS_MAX else 0
    return Backup(repository, snapshot.id, snapshot.at, size_bytes, images=parse_images_tag(snapshot.tags))
