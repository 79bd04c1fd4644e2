"""Tests what checks and deletions do about damage, lost backups and other writers, and how those are reported."""

from __future__ import annotations

import pytest

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import CLUSTER_REPOSITORY, OtherWriter
from swarm.plan.backups.catalog import CheckResult, SyncResult, apply_check_result, apply_comparison, apply_sync_result
from swarm.plan.backups.damage import list_damaged_backups
from swarm.plan.backups.problems import BackupScope
from swarm.plan.backups.storage_problems import find_damaged_backups, find_other_writer, find_vanished_backups
from tests.plan.backups.world import TARGET, BackupWorld

OLD, NEW, UNLISTED = "0000000a", "0000000b", "0000000c"
WEEK_S = 7 * 86400


class StorageWorld(BackupWorld):
    """A world with two backups, whose catalog matches the repository."""

    def __init__(self):
        super().__init__()
        self.add_target()
        self.add_backup(OLD, self.now - 2)
        self.add_backup(NEW, self.now - 1)
        self.sync()

    def apply_result(self, kind, apply, *results, **fields):
        id = self.queue(kind, **fields)
        self.commit(*apply(self.store, self.operation(id), *results, self.now))
        return self.operation(id)

    def sync(self, *missing):
        self.apply_result(OperationKind.SYNC, apply_sync_result, SyncResult(missing=missing))

    def end_check(self, requested_by="alice", **result):
        return self.apply_result(
            OperationKind.CHECK, apply_check_result, CheckResult(**result), requested_by=requested_by
        ).phase

    def find_problem(self, finder, repository=None, after_s=0):
        scope = BackupScope("data", self.store.backups.get_target(TARGET), repository or self.repository(), None, None)
        return finder(self.store, scope, self.now + after_s)


def test_check_marks_exactly_the_damaged_backups_until_they_are_healed():
    world = StorageWorld()
    id = world.repository().id
    assert world.end_check(damaged=(OLD, UNLISTED), unlisted=[Backup(id, UNLISTED, world.now)]) is OperationPhase.FAILED
    assert {it.snapshot for it in list_damaged_backups(world.store, id)} == {OLD, UNLISTED}
    assert world.find_problem(find_damaged_backups).remedy == "swarm volume backup data"
    assert world.end_check() is OperationPhase.DONE
    assert world.find_problem(find_damaged_backups) is None and not world.repository().needs_reread


def test_damage_that_a_new_backup_has_not_healed_is_left_to_the_operator():
    world = StorageWorld()
    world.end_check(damaged=(OLD,))
    world.finish(world.queue(), Backup(world.repository().id, UNLISTED, world.now))
    assert world.end_check(damaged=(OLD,)) is OperationPhase.FAILED
    assert world.find_problem(find_damaged_backups).remedy == "swarm backup-target forget offsite --damaged"


def test_repair_without_a_loss_is_confirmed_at_once_but_only_once():
    world = StorageWorld()
    for needs_check in (True, False):
        assert world.end_check(error="bad index") is OperationPhase.FAILED
        assert world.repository().needs_check is needs_check


def test_vanished_backups_are_reported_for_a_week_and_fail_only_a_manual_check():
    world = StorageWorld()
    world.sync(OLD)
    assert world.end_check() is OperationPhase.FAILED and world.repository().check_failure is None
    assert world.end_check(requested_by="") is OperationPhase.DONE
    assert world.find_problem(find_vanished_backups, after_s=WEEK_S - 1).remedy.endswith("offsite --vanished")
    assert world.find_problem(find_vanished_backups, after_s=WEEK_S) is None


@pytest.mark.parametrize(
    ("result", "requested_by", "is_canceled"),
    [
        (SyncResult(missing=(OLD,)), "", False),
        (SyncResult(missing=(NEW,)), "", True),
        (SyncResult(is_partial=True), "", True),
        (SyncResult(missing=(NEW,)), "alice", False),
    ],
)
def test_retention_is_canceled_if_a_backup_that_it_keeps_may_be_gone(result, requested_by, is_canceled):
    fields = {"requested_by": requested_by, "expired_snapshots": (OLD,)}
    operation = StorageWorld().apply_result(OperationKind.FORGET, apply_comparison, result, SyncResult(), **fields)
    assert operation.is_finished is is_canceled


def test_other_writer_stops_deletions_but_not_checks_and_is_reported_once():
    world, cluster = StorageWorld(), BackupRepository(TARGET, CLUSTER_REPOSITORY)
    world.change_target(other_writer=OtherWriter(f"{cluster.id}@{UNLISTED}", world.now))
    assert world.apply_result(OperationKind.FORGET, apply_comparison, SyncResult(), None).phase is OperationPhase.FAILED
    assert not world.apply_result(OperationKind.CHECK, apply_comparison, SyncResult(), None).is_finished
    assert world.find_problem(find_other_writer, cluster).remedy.endswith("offsite --read-write --force")
    assert world.find_problem(find_other_writer) is None
    world.change_target(is_read_only=True)
    assert world.find_problem(find_other_writer, cluster) is None
