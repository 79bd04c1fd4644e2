"""Provides a backup world that runs the `backups` planner, and checks its invariants after every commit."""

from __future__ import annotations

from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.plan.backups.catalog import apply_job_success
from swarm.plan.backups.operations import RESTORE_KINDS
from swarm.plan.backups.planner import BackupsPlanner
from swarm.plan.backups.repository_step import JOBS_MAX
from tests.plan.backups.world import BackupWorld
from tests.plan.volumes.world import World

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S


class _WorldWithPlanner(World):
    def __init__(self, nodes, *more):
        super().__init__(nodes, *more, BackupsPlanner())


class PlannerWorld(BackupWorld, _WorldWithPlanner):
    """A world in which operations start by themselves. They end when the test calls `succeed` or `fail`."""

    def __init__(self, nodes="w1 w2 w3"):
        self.started = []
        """Every operation that has started, as it was at that time."""
        super().__init__(nodes)
        self.checks.append(PlannerWorld._check_start)

    def _check_start(self, event):
        before, after = event.before, event.after
        if not isinstance(after, BackupOperation) or after.phase is not OperationPhase.RUNNING:
            return
        assert before.phase is OperationPhase.QUEUED
        self.started.append(after)
        running = self.list_running()
        assert [it.repository for it in running].count(after.repository) == 1
        assert [it.node_id for it in running].count(after.node_id) <= JOBS_MAX
        repository = self.store.backups.get_repository(after.repository)
        if self.store.backups.get_target(repository.target).is_read_only:
            assert after.kind in (*RESTORE_KINDS, OperationKind.SYNC)
        if after.kind is OperationKind.FORGET:
            assert not repository.needs_sync
            assert self.store.backups.find_latest_backup(repository.id).snapshot not in after.expired_snapshots
        if after.replica:
            assert self.marker(after.node_id, after.replica).snapshot_at >= after.created_at

    def succeed(self, id):
        operation, snapshot = self.operation(id), f"{self.store.version:08x}"
        if operation.node_id:
            self.commit(*apply_job_success(self.store, operation, self.now, snapshot=snapshot))
        else:
            is_backup = operation.kind is OperationKind.BACK_UP_CLUSTER
            self.finish(id, Backup(operation.repository, snapshot, self.now) if is_backup else None)

    def drain(self, failing=()):
        """End operations until none is running, and return their kinds. Those of a kind in `failing` fail."""
        kinds = []
        self.run()
        while running := self.list_running():
            kinds.append(running[0].kind)
            assert len(kinds) < 100, kinds
            (self.fail if kinds[-1] in failing else self.succeed)(running[0].id)
            self.run()
        return kinds

    def work_for(self, seconds, failing=()):
        """Let time pass while every operation ends at once, and return the kinds of those that ran."""
        end, kinds = self.now + seconds, self.drain(failing)
        while self.now < end:
            self.pass_time(end - self.now, until=self.list_running)
            kinds += self.drain(failing)
        return kinds

    def find_running(self, kind=OperationKind.BACK_UP_VOLUMES):
        (operation,) = [it for it in self.list_running() if it.kind is kind]
        return operation


def make_planner_world(schedule="", **policy):
    """Return a world with the target `offsite`, and a database on w1 whose volume `data` has a policy."""
    world = PlannerWorld()
    world.start_on("w1")
    world.add_target()
    world.set_policy(schedule=schedule, **policy)
    world.run()
    return world
