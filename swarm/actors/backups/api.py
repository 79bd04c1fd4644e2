"""Implements the leader's `backup-api` actor, which serves `swarm backup-target` and the backup commands of `swarm volume`.

It runs restic only to test a target. All other work is queued in the store as operations.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.backups.target_tests import TargetTest
from swarm.actors.control.requests import OperatorApiActor
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.model.changes import Transaction, Update
from swarm.model.ids import NodeId
from swarm.model.reports.views import VolumeView
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.plan.rehearsals import check_rehearsal_changes
from swarm.plan.requests import backup_policies, backup_removals, backup_targets, backup_views
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.backup_policies import find_target
from swarm.plan.requests.transactions import check_manager_versions, make_out_of_date_error
from swarm.plan.requests.volumes import find_local_volume_view, find_volume
from swarm.plan.volumes.member_sets import list_counterparts
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages import backups as api


class BackupApi(OperatorApiActor):
    """The `backup-api` actor."""

    # --- targets ---------------------------------------------------------------------------------------------------
    @handles(api.ListBackupTargets)
    def list_targets(self, request: api.ListBackupTargets, turn: Turn[tuple[api.BackupTargetView, ...]]) -> None:
        def build_reply(view: StoreView) -> tuple[api.BackupTargetView, ...]:
            names = dict.fromkeys(request.names) or sorted([target.name for target in view.backups.list_targets()])
            now = self._clock.now()
            return tuple([backup_views.build_target_view(view, find_target(view, name), now) for name in names])

        self._serve_read(turn, False, build_reply)

    @handles(api.AddBackupTarget)
    def add_target(self, request: api.AddBackupTarget, turn: Turn[api.BackupTargetView]) -> None:
        self.answer_in_job(turn, self._add_target, request, self._get_author(turn))

    async def _add_target(self, request: api.AddBackupTarget, author: NodeId) -> api.BackupTargetView:
        async def decide(view: StoreView) -> tuple[Transaction, BackupTarget]:
            target, transaction = backup_targets.add_target(view, request, self._clock.now())
            return transaction, target

        # Validate the request before anything is written to the target.
        view = await self._read_latest_view()
        transaction, target = await decide(view)
        check_manager_versions(view, transaction)
        check_rehearsal_changes(view, transaction)
        test = self._prepare_test(target)
        exists = await self._test_reading(test, may_be_foreign=False)
        if not exists and target.is_read_only:
            raise _make_missing_repository_error(target)
        if request.plan_only:
            return backup_views.build_target_view(self._local_view(), target)
        warnings = () if target.is_read_only else await test.test_writing(should_create=not exists)
        target = await self._commit_with_retry(decide, author)
        return evolve(backup_views.build_target_view(self._local_view(), target), warnings=warnings)

    @handles(api.UpdateBackupTarget)
    def update_target(self, request: api.UpdateBackupTarget, turn: Turn[api.BackupTargetView]) -> None:
        self.answer_in_job(turn, self._update_target, request, self._get_author(turn))

    async def _update_target(self, request: api.UpdateBackupTarget, author: NodeId) -> api.BackupTargetView:
        view = await self._read_latest_view()
        old = find_target(view, request.name)
        tested, transaction = backup_targets.update_target(view, request, self._clock.now())
        check_manager_versions(view, transaction)
        check_rehearsal_changes(view, transaction)
        warnings = await self._test_update(request, old, tested)
        if request.plan_only:
            return backup_views.build_target_view(view, tested)

        async def decide(view: StoreView) -> tuple[Transaction, BackupTarget]:
            # The test result is invalid if another request has changed the target in the meantime.
            if evolve(find_target(view, request.name), version=old.version) != old:
                raise make_out_of_date_error(f"backup target {request.name}")
            target, transaction = backup_targets.update_target(view, request, self._clock.now())
            return transaction, target

        target = await self._commit_with_retry(decide, author)
        return evolve(backup_views.build_target_view(self._local_view(), target), warnings=warnings)

    async def _test_update(
        self, request: api.UpdateBackupTarget, old: BackupTarget, new: BackupTarget
    ) -> tuple[str, ...]:
        """Test a changed address, credential or password, and return warnings."""
        is_new_location = backup_targets.is_new_location(old, new)
        # A wiped directory looks like a share that is not mounted, so only the admin can say that it is to start over.
        may_create = request.force and request.url is not None and not is_new_location and not new.is_read_only
        # Other changes need no test, so that an admin can change a schedule or stop writing while the target is down.
        is_same = (
            not is_new_location and new.connection == old.connection and new.password_revision == old.password_revision
        )
        if is_same and not may_create:
            return ()
        if request.password is not None:
            # The stored passwords must not vouch for a mistyped one, which would then replace their keys.
            new = evolve(new, former_passwords=(request.password,))
        test = self._prepare_test(new, is_password_stored=request.password is None)
        exists = await self._test_reading(test, may_be_foreign=request.force or not is_new_location)
        if not exists and not may_create:
            raise _make_missing_repository_error(new)
        if new.is_read_only or request.plan_only:
            return ()
        return await test.test_writing(should_create=not exists, needs_deletion=request.new_password is not None)

    def _prepare_test(self, target: BackupTarget, *, is_password_stored: bool = False) -> TargetTest:
        node = self._manager.node
        return TargetTest(node.ports.make_restic(node.state), node.file.hostname, target, is_password_stored)

    async def _test_reading(self, test: TargetTest, *, may_be_foreign: bool) -> bool:
        """Return whether the target's `cluster` repository exists. Raises `SwarmError` if it cannot be read, or if another
        cluster writes to it and `may_be_foreign` is False.
        """
        target, snapshots = test.target, await test.list_snapshots()
        if snapshots is None:
            return False
        if not may_be_foreign:
            backup_targets.refuse_foreign_location(target, self._manager.cluster_id, [it.tags for it in snapshots])
            backup_targets.refuse_live_twin(self._local_view(), target, snapshots)
        return True

    @handles(api.RemoveBackupTarget)
    def remove_target(self, request: api.RemoveBackupTarget, turn: Turn[api.BackupTargetView]) -> None:
        self._write_and_return(turn, lambda view: backup_targets.remove_target(view, request.name))

    @handles(api.StartTargetOperations)
    def start_operations(self, request: api.StartTargetOperations, turn: Turn[tuple[BackupOperation, ...]]) -> None:
        def decide(view: StoreView) -> tuple[tuple[BackupOperation, ...], Transaction]:
            author = format_author_name(view, self._get_author(turn))
            if request.kind is OperationKind.FORGET:
                return backup_removals.forget_backups(view, request, author, self._clock.now(), self._manager.entropy)
            return backup_targets.start_target_operations(
                view, request.name, request.kind, request.volumes, author, self._clock.now(), self._manager.entropy
            )

        self._write_and_return(turn, decide)

    # --- volumes ---------------------------------------------------------------------------------------------------
    @handles(api.SetBackupPolicy)
    def set_policy(self, request: api.SetBackupPolicy, turn: Turn[VolumeView]) -> None:
        def decide(view: StoreView) -> Transaction:
            transaction = backup_policies.set_backup_policy(view, request, self._clock.now())
            # Update the target too, so that this transaction conflicts with a concurrent removal of the target.
            guard = (Update(find_target(view, request.target)),) if transaction and request.target else ()
            return (*transaction, *guard)

        self._write_then_read(turn, decide, lambda view: find_local_volume_view(view, request.name))

    @handles(api.BackUpVolume)
    def back_up_volume(self, request: api.BackUpVolume, turn: Turn[tuple[BackupOperation, ...]]) -> None:
        def decide(view: StoreView) -> tuple[tuple[BackupOperation, ...], Transaction]:
            author = format_author_name(view, self._get_author(turn))
            return backup_policies.back_up_volume(view, request.name, author, self._clock.now(), self._manager.entropy)

        self._write_and_return(turn, decide)

    @handles(api.ListVolumeBackups)
    def list_backups(self, request: api.ListVolumeBackups, turn: Turn[tuple[api.VolumeBackupView, ...]]) -> None:
        def build_reply(view: StoreView) -> tuple[api.VolumeBackupView, ...]:
            if not any(map(view.backups.list_volume_repositories, list_counterparts(view, request.name))):
                backup_policies.refuse_unsupported_volume(view, request.name)
                find_volume(view, request.name)  # a mistyped name is an error, not an empty list
            return backup_views.list_volume_backups(view, request.name, find_author(view, self._get_author(turn)))

        self._serve_read(turn, False, build_reply)


def _make_missing_repository_error(target: BackupTarget) -> SwarmError:
    text = f"{target.connection.url} has no backups: it does not contain the repository `{CLUSTER_REPOSITORY}`"
    return SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "check the address and the credentials"})
