"""Tests that a sync does not list a snapshot of live files whose node has not confirmed that they stayed unchanged."""

from __future__ import annotations

import pytest

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.plan.backups.catalog import apply_job_success
from swarm.plan.backups.differences import SyncResult, apply_differences
from swarm.plan.backups.operations import fail_operation
from tests.plan.backups.test_origins import make_world

SNAPSHOT, IN_PLACE = "0123abcd", {"upload": "upload1", "in-place": "1"}


def start_upload():
    world = make_world()
    world.add_backup("earlier", world.now)
    kind, phase = OperationKind.BACK_UP_VOLUMES, OperationPhase.RUNNING
    world.commit(Create(BackupOperation("upload1", kind, world.repository().id, phase=phase)))
    return world, world.store.backups.get_operation("upload1")


def is_listed_after_sync(world, tags):
    result = SyncResult([Backup(world.repository().id, SNAPSHOT, world.now)], tags={SNAPSHOT: tags})
    repository, changes = apply_differences(world.store, world.repository(), result, world.now)
    world.commit(Update(repository), *changes)
    return SNAPSHOT in [backup.snapshot for backup in world.store.backups.list_backups(repository.id)]


def test_snapshot_of_a_failed_upload_stays_unlisted_after_its_operation_is_gone():
    world, operation = start_upload()
    world.commit(*fail_operation(world.store, operation, "volume data was written to", world.now))
    assert not is_listed_after_sync(world, IN_PLACE)
    world.commit(Delete(Kind.BACKUP_OPERATION, operation.id))
    assert not is_listed_after_sync(world, IN_PLACE)


@pytest.mark.parametrize("tags", [{"upload": "upload1"}, {**IN_PLACE, "upload": "lost"}], ids=["copy", "recovery"])
def test_other_snapshots_are_listed(tags):
    world, operation = start_upload()
    world.commit(*fail_operation(world.store, operation, "the node is down", world.now))
    assert is_listed_after_sync(world, tags)


def test_confirmed_snapshot_is_listed_again_when_it_reappears():
    world, operation = start_upload()
    world.commit(*apply_job_success(world.store, operation, world.now, snapshot=SNAPSHOT))
    world.commit(Delete(Kind.BACKUP, f"{operation.repository}@{SNAPSHOT}"))
    assert is_listed_after_sync(world, IN_PLACE)
