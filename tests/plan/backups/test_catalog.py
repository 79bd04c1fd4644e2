"""Tests how the results of jobs and syncs enter the catalog."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.plan.backups.catalog import SyncResult, apply_job_success, apply_sync_result, find_node_operation
from swarm.plan.backups.operations import ERROR_LENGTH_MAX, sanitize_error
from swarm.plan.volumes.replication import apply_round_report
from tests.plan.backups.planner_world import make_planner_world


def start_backup():
    world = make_planner_world()
    world.add_backup("0000000a", world.now - 1)
    world.queue()
    world.pass_time(10)
    return world, world.find_running()


def test_only_the_operations_node_can_report_and_only_once():
    world, operation = start_backup()
    assert find_node_operation(world.store, operation.id, "w2") is None
    assert find_node_operation(world.store, operation.id, "w1") == operation
    world.succeed(operation.id)
    assert find_node_operation(world.store, operation.id, "w1") is None


@settings(max_examples=20)
@given(st.floats(), st.integers())
def test_reported_numbers_are_limited(seconds, size):
    world, operation = start_backup()
    numbers = {"age_s": seconds, "paused_s": seconds, "size_bytes": size, "added_bytes": size}
    world.commit(*apply_job_success(world.store, operation, world.now, snapshot="0000000b", **numbers))
    backup = world.store.backups.find_latest_backup(operation.repository)
    assert operation.created_at <= backup.at <= world.now
    assert 0 <= backup.paused_s <= 86_400 and 0 <= backup.size_bytes < 2**63


def test_backup_is_dated_at_the_start_of_the_pause():
    """A write that is acknowledged just after the pause is not in the backup, so the time must not be that late."""
    world, operation = start_backup()
    world.commit(*apply_job_success(world.store, operation, world.now, snapshot="0000000b", age_s=2, paused_s=3))
    assert world.store.backups.find_latest_backup(operation.repository).at == world.now - 5


def test_backup_of_a_replica_has_the_pause_of_its_round():
    world = make_planner_world()
    world.replicate()
    world.held.add("copies")
    id = world.queue()
    world.pass_time(10)
    round = world.volume().copies.round
    world.apply(apply_round_report(world.store, round.ticket, round.target, world.now, age_s=0, paused_s=3, error=""))
    operation = evolve(world.operation(id), replica=round.ticket)
    changes = apply_job_success(world.store, operation, world.now, snapshot="0000000b")
    [backup] = [change.object for change in changes if isinstance(change.object, Backup)]
    assert backup.paused_s == 3


@pytest.mark.parametrize("snapshot", ["", "--dry-run", "0000000b\n", "0000000a"])
def test_result_without_a_new_snapshot_id_fails_the_backup(snapshot):
    world, operation = start_backup()
    world.commit(*apply_job_success(world.store, operation, world.now, snapshot=snapshot))
    assert world.operation(operation.id).phase is OperationPhase.FAILED and world.repository().needs_sync


@given(st.text("a \n\x1b\u202e", max_size=40), st.sampled_from([1, 100]))
def test_stored_error_is_one_short_line(text, repeats):
    error = sanitize_error(text * repeats)
    assert error.isprintable() and 0 < len(error) <= ERROR_LENGTH_MAX


@pytest.mark.parametrize("is_partial", [False, True])
def test_sync_updates_the_catalog(is_partial):
    world, operation = start_backup()
    world.fail(operation.id)
    world.run()
    result = SyncResult([Backup(operation.repository, "0000000b", 5.0)] * 2, ["0000000a"], is_partial)
    world.commit(*apply_sync_result(world.store, world.find_running(OperationKind.SYNC), result, world.now))
    assert [it.snapshot for it in world.store.backups.list_backups(operation.repository)] == ["0000000b"]
    assert world.repository().needs_sync is is_partial
