"""Implements the leader's `backup-api` actor, which serves `swarm backup-target` and the backup commands of `swarm volume`.

It runs restic only to test a target. All other work is queued in the store as operations.
"""

from __future__ import annotations

import trio
from attrs import evolve

from swarm.actors.control.requests import OperatorApiActor
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.targets import CLUSTER_REPOSITORY, BackupTarget
from swarm.model.changes import Transaction, Update
from swarm.model.ids import NodeId
from swarm.model.reports.views import VolumeView
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.plan.requests import backup_policies, backup_removals, backup_targets, backup_views
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.backup_policies import find_target
from swarm.plan.requests.transactions import check_manager_versions, make_out_of_date_error
from swarm.plan.requests.volumes import find_local_volume_view, find_volume
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages import backups as api

PROBE_PASSWORD = "no password was given"
"""The password with which a dry run finds out whether a repository exists. Nothing is ever encrypted with it."""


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
        exists = await self._test_target(target, may_be_foreign=False)
        if not exists and target.is_read_only:
            raise _make_missing_repository_error(target)
        if not request.plan_only:
            if not exists:
                await self._create_repository(target)
            target = await self._commit_with_retry(decide, author)
        return backup_views.build_target_view(self._local_view(), target)

    @handles(api.UpdateBackupTarget)
    def update_target(self, request: api.UpdateBackupTarget, turn: Turn[api.BackupTargetView]) -> None:
        self.answer_in_job(turn, self._update_target, request, self._get_author(turn))

    async def _update_target(self, request: api.UpdateBackupTarget, author: NodeId) -> api.BackupTargetView:
        view = await self._read_latest_view()
        old = find_target(view, request.name)
        tested, _ = backup_targets.update_target(view, request, self._clock.now())
        is_new_location = backup_targets.is_new_location(old, tested)
        # Other changes need no test, so that an admin can change a schedule or stop writing while the target is down.
        needs_test = is_new_location or tested.connection != old.connection
        if needs_test and not await self._test_target(tested, may_be_foreign=request.force or not is_new_location):
            raise _make_missing_repository_error(tested)

        async def decide(view: StoreView) -> tuple[Transaction, BackupTarget]:
            # The test result is invalid if another request has changed the target in the meantime.
            if evolve(find_target(view, request.name), version=old.version) != old:
                raise make_out_of_date_error(f"backup target {request.name}")
            target, transaction = backup_targets.update_target(view, request, self._clock.now())
            return transaction, target

        target = await self._commit_with_retry(decide, author)
        return backup_views.build_target_view(self._local_view(), target)

    async def _test_target(self, target: BackupTarget, *, may_be_foreign: bool) -> bool:
        """Open the target's `cluster` repository without writing to it, and return whether it exists. Raises
        `SwarmError` if it cannot be read, or if another cluster writes to it and `may_be_foreign` is False.
        """
        node = self._manager.node
        access = evolve(target, password=target.password or PROBE_PASSWORD).grant_access(CLUSTER_REPOSITORY)
        try:
            with trio.fail_after(api.TARGET_TEST_TIMEOUT_S / 2):
                snapshots = await node.ports.make_restic(node.state).list_snapshots(access)
        except (ResticError, trio.TooSlowError) as error:
            if isinstance(error, ResticError) and error.kind is ResticErrorKind.NO_REPOSITORY:
                return False
            raise self._explain_test_failure(target, error) from None
        if not may_be_foreign:
            backup_targets.refuse_foreign_location(target, self._manager.cluster_id, [it.tags for it in snapshots])
            backup_targets.refuse_live_twin(self._local_view(), target, snapshots)
        return True

    async def _create_repository(self, target: BackupTarget) -> None:
        node = self._manager.node
        try:
            with trio.fail_after(api.TARGET_TEST_TIMEOUT_S / 2):
                await node.ports.make_restic(node.state).ensure_repository(target.grant_access(CLUSTER_REPOSITORY))
        except (ResticError, trio.TooSlowError) as error:
            raise self._explain_test_failure(target, error) from None

    def _explain_test_failure(self, target: BackupTarget, error: Exception) -> SwarmError:
        leader, url = self._manager.node.file.hostname, target.connection.url
        kind = error.kind if isinstance(error, ResticError) else None
        if kind is ResticErrorKind.NOT_INSTALLED:
            text = f"{leader} cannot test the target: {error}"
            hint = "every manager needs restic, and so does every node that has volumes to back up"
        elif kind is ResticErrorKind.WRONG_PASSWORD and not target.password:
            text = f"{url} already holds a repository, which needs its password"
            hint = "add --password @FILE, or use a separate bucket or prefix"
        elif kind is ResticErrorKind.WRONG_PASSWORD:
            text = f"the password does not open the repository at {url}"
            hint = "use the password that was shown when this location was first added"
        else:
            reason = str(error) if kind else f"no response within {api.TARGET_TEST_TIMEOUT_S / 2:g} s"
            text = f"{leader} cannot use {url}: {reason}"
            hint = "check the address and the credentials, and that the leader can reach the server"
        return SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})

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
            if not view.backups.list_volume_repositories(request.name):
                backup_policies.refuse_unsupported_volume(view, request.name)
                find_volume(view, request.name)  # a mistyped name is an error, not an empty list
            return backup_views.list_volume_backups(view, request.name, find_author(view, self._get_author(turn)))

        self._serve_read(turn, False, build_reply)


def _make_missing_repository_error(target: BackupTarget) -> SwarmError:
    text = f"{target.connection.url} has no backups: it does not contain the repository `{CLUSTER_REPOSITORY}`"
    return SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "check the address and the credentials"})
