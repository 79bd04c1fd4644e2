"""Tests that the leader's work on one volume with a policy does not grow with the number of the others."""

from __future__ import annotations

from swarm.model.changes import Update
from swarm.plan.alerts.planner import AlertsPlanner
from swarm.plan.backups import groups
from tests.plan.backups.planner_world import PlannerWorld
from tests.plan.volumes.world import World, database


class _WorldWithAlerts(World):
    def __init__(self, nodes, *more):
        super().__init__(nodes, *more, AlertsPlanner())


class CostWorld(PlannerWorld, _WorldWithAlerts):
    def deploy(self, number):
        self.set_policy(f"data{number}")
        self.commit(Update(self.store.backups.get_target("offsite")))  # as `SetBackupPolicy` does
        self.run()
        self.create(database(f"db{number}", f"data{number}"))
        self.run()


def count_group_lookups(monkeypatch, volumes):
    world = CostWorld("w1")
    world.add_target()
    for number in range(volumes):
        world.deploy(number)
    calls, find = [], groups.find_volume_group
    with monkeypatch.context() as patch:
        patch.setattr(groups, "find_volume_group", lambda view, volume: calls.append(volume.name) or find(view, volume))
        world.deploy(volumes)
    return len(calls)


def test_deploying_a_volume_with_a_policy_ignores_the_others(monkeypatch):
    assert 0 < count_group_lookups(monkeypatch, 2) == count_group_lookups(monkeypatch, 12)
