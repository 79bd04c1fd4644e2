"""Tests that a backup which would not fit on any node is reported before it is needed."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.backups.repositories import Backup
from swarm.model.changes import Update
from swarm.model.disk_usage import NO_USAGE, DiskUsage
from swarm.plan.conditions.backups import BACKUP_GRACE_S
from tests.plan.backups.test_health import HealthWorld
from tests.plan.conditions.findings import list_findings

MIB = 1 << 20
NEEDED = DiskUsage(100 * MIB, 5000)
SMALL, FEW_INODES = DiskUsage(99 * MIB, 5000), DiskUsage(100 * MIB, 4999)


def report_rooms(world, home, other):
    (home_id,) = world.store.volumes.get_by_name("data").nodes
    for node in list(world.store.nodes()):
        description = evolve(node.description, restore_room=home if node.id == home_id else other)
        world.commit(Update(evolve(node, description=description)))
    world.run()
    world.pass_time(BACKUP_GRACE_S + 1)


def back_up(world, restore_size):
    operation = world.operation(world.start())
    world.finish(operation.id, Backup(operation.repository, operation.id, world.now, 1, restore_size=restore_size))
    world.run()


@pytest.mark.parametrize(
    ("needed", "home", "other", "expected"),
    [
        (NEEDED, NEEDED, SMALL, ""),
        (NEEDED, SMALL, SMALL, "problem"),
        (NEEDED, FEW_INODES, SMALL, "problem"),
        (NEEDED, SMALL, NEEDED, "suggestion"),
        (NEEDED, SMALL, None, "suggestion"),
        (NEEDED, None, SMALL, ""),
        (NO_USAGE, NO_USAGE, NO_USAGE, ""),
    ],
)
def test_restore_that_would_not_fit_is_reported(needed, home, other, expected):
    world = HealthWorld()
    back_up(world, needed)
    report_rooms(world, home, other)
    findings = list_findings(world, "backup")
    assert ["suggestion" if it.is_suggestion else "problem" for it in findings] == [expected] * bool(expected)
    assert all(("inodes" in it.text) == (home == FEW_INODES) for it in findings)
    assert world.list_firing() == ["backup-at-risk data"] * (expected == "problem")


@pytest.mark.parametrize("rooms", [(NEEDED, SMALL), (SMALL, NEEDED)])
def test_room_on_any_node_resolves_the_alert(rooms):
    world = HealthWorld()
    report_rooms(world, SMALL, SMALL)
    back_up(world, NEEDED)
    world.pass_time(BACKUP_GRACE_S + 1)
    assert world.list_firing()
    report_rooms(world, *rooms)
    assert not world.list_firing()
