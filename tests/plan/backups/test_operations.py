"""Tests how the outcome of one operation affects the recorded failures of the others."""

from __future__ import annotations

from swarm.model.backups.operations import OperationKind
from tests.plan.backups.planner_world import HOUR_S, make_planner_world

BACKUP, SYNC = OperationKind.BACK_UP_VOLUMES, OperationKind.SYNC


def test_first_backup_after_an_outage_retries_the_sync_at_once():
    world = make_planner_world()
    world.queue()
    world.work_for(HOUR_S, failing=[BACKUP, SYNC])
    assert world.repository().maintenance_failure is not None
    world.queue()
    assert world.drain() == [BACKUP, SYNC]
    assert world.repository().maintenance_failure is None and not world.repository().needs_sync


def test_backups_do_not_hide_a_sync_that_fails_only_on_the_leader():
    world = make_planner_world()
    world.queue()
    world.work_for(HOUR_S, failing=[SYNC])
    failure = world.repository().maintenance_failure
    world.queue()
    assert world.drain() == [BACKUP]
    assert failure is not None and world.repository().maintenance_failure == failure
