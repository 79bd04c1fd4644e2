"""Tests that backups continue, and that existing ones survive, while volumes and the cluster change."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.policy import KEEP_ALL, Retention
from swarm.model.backups.targets import TargetConnection, build_volume_repository_path
from swarm.model.objects import Node
from swarm.model.specs import Mount, Replicated
from swarm.model.states import Role
from swarm.plan.backups.due import select_snapshots_to_forget
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.plan.backups.retention import INHERIT_AFTER_S
from swarm.plan.requests.backup_policies import set_backup_policy
from swarm.plan.requests.backup_targets import update_target
from swarm.plan.restore import restore_cluster_state
from swarm.wire.messages.backups import SetBackupPolicy, UpdateBackupTarget
from tests.plan.backups.planner_world import DAY_S, make_planner_world
from tests.plan.volumes.world import database

VOLUMES, CLUSTER, CHECK = OperationKind.BACK_UP_VOLUMES, OperationKind.BACK_UP_CLUSTER, OperationKind.CHECK


def test_backups_follow_the_group_of_a_slot_that_is_removed_and_added_again():
    world = make_planner_world()
    spec = database("shard", "a{{.Task.Slot}}", mode=Replicated(2))
    runtime = evolve(spec.task.runtime, mounts=(*spec.task.runtime.mounts, Mount("/b", "b{{.Task.Slot}}")))
    world.start_on("w1", evolve(spec, task=evolve(spec.task, runtime=runtime)))
    world.set_policy("a2", "0 3 * * *", KEEP_ALL)
    for replicas, names in [(2, ("a2", "b2")), (1, ("a2",)), (2, ("a2", "b2"))]:
        world.scale(replicas, "shard")
        world.work_for(DAY_S)
        world.started.clear()
        world.work_for(DAY_S)
        assert [it.repository.partition("/")[2] for it in world.started if it.kind is VOLUMES] == [
            build_volume_repository_path(names)
        ]


def test_long_checks_do_not_delay_the_backup_of_the_cluster():
    world = make_planner_world()
    for name in "abc":
        world.add_backup("0000000a", 1.0, name)
        world.queue(CHECK, name, requested_by="")
    world.run()
    world.change_target(cluster_schedule="H * * * *")
    world.run()
    assert [it.kind for it in world.list_running()] == [CHECK, CHECK, CLUSTER]


def request_policy(world, **fields):
    world.apply(set_backup_policy(world.store, SetBackupPolicy("data", **fields), world.now))


def list_snapshots_to_forget(world):
    (group,) = list_backup_groups(world.store)
    target, repository = world.store.backups.get_target("offsite"), evolve(world.repository(), needs_sync=False)
    return select_snapshots_to_forget(world.store, target, repository, group, world.now)


def test_new_policy_expires_earlier_backups_only_after_an_explicit_rule():
    world = make_planner_world(keep=KEEP_ALL)
    request_policy(world, target="")
    for number, at in enumerate([1.0, 2.0, world.now + 1, world.now + 2]):
        world.add_backup(f"0000000{number}", at)
    for _ in range(2):
        request_policy(world, target="offsite", keep=Retention(last=1))
        assert list_snapshots_to_forget(world) == ("00000002",)
    request_policy(world, keep=Retention(last=1))
    assert len(list_snapshots_to_forget(world)) == 3


def test_rule_in_a_restored_state_does_not_expire_existing_backups():
    world = make_planner_world(keep=Retention(last=1))
    restore_cluster_state(world.store, Node("manager", role=Role.MANAGER), world.now)
    # The sync finds backups that the lost cluster made after it had changed to a longer rule.
    world.add_backup("00000001", 1.0)
    world.add_backup("00000002", 2.0)
    assert list_snapshots_to_forget(world) == ()


@pytest.mark.parametrize(
    ("options", "schedule", "expired"),
    [
        (None, "H * * * *", ()),
        ({"until": 1.0}, "H * * * *", ()),
        ({"is_read_only": True}, "H * * * *", ()),
        ({}, "", ()),
        ({}, "H * * * *", ("00000001",)),
    ],
    ids=["file", "earlier-state", "rehearsal", "no-schedule", "newest-state"],
)
def test_outdated_rule_does_not_expire_the_backups_of_the_cluster(options, schedule, expired):
    world = make_planner_world()
    world.change_target(cluster_keep=Retention(last=1), cluster_schedule=schedule)
    connection = world.store.backups.get_target("offsite").connection
    recovery = None if options is None else RecoveryOptions("offsite", connection, **options)
    restore_cluster_state(world.store, Node("manager", role=Role.MANAGER), world.now, recovery=recovery)
    world.add_backup("00000001", 1.0, path="cluster")
    world.add_backup("00000002", world.now + 1, path="cluster")
    target = evolve(world.store.backups.get_target("offsite"), is_read_only=False)
    repository = evolve(world.store.backups.get_repository("offsite/cluster"), needs_sync=False)
    assert select_snapshots_to_forget(world.store, target, repository, None, world.now) == ()
    assert select_snapshots_to_forget(world.store, target, repository, None, world.now + INHERIT_AFTER_S) == expired


def test_recovery_does_not_expire_the_backups_in_another_target():
    # The recovery's target may have been retired long ago, so its newest state need not have the other target's rules.
    world = make_planner_world(keep=Retention(last=1))
    world.change_target(cluster_keep=Retention(last=1))
    world.add_target("retired", cluster_schedule="H * * * *")
    recovery = RecoveryOptions("retired", world.store.backups.get_target("retired").connection, keeps_workers=True)
    restore_cluster_state(world.store, Node("manager", role=Role.MANAGER), world.now, recovery=recovery)
    world.add_backup("00000001", 1.0)
    world.add_backup("00000002", 2.0)
    assert list_snapshots_to_forget(world) == ()
    assert [it.keeps_before for it in map(world.store.backups.get_target, ["offsite", "retired"])] == [world.now, 0]


def request_target(world, **fields):
    world.commit(*update_target(world.store, UpdateBackupTarget("offsite", **fields), world.now)[1])


@pytest.mark.parametrize(("force", "expired"), [(True, ()), (False, ("00000001",))])
def test_claiming_a_location_keeps_the_other_clusters_backups_of_volumes(force, expired):
    world = make_planner_world(keep=Retention(last=1))
    request_target(world, url="/mnt/other", force=force)
    # The sync finds the backups of the other cluster's volume of the same name.
    world.add_backup("00000001", 1.0)
    world.add_backup("00000002", 2.0)
    assert list_snapshots_to_forget(world) == expired


def test_backups_made_during_a_rehearsal_do_not_expire_when_it_starts_writing():
    world = make_planner_world(keep=Retention(last=1))
    world.change_target(connection=TargetConnection("/mnt/backups"))
    recovery = RecoveryOptions("offsite", TargetConnection("/mnt/backups"), is_read_only=True, keeps_workers=True)
    restore_cluster_state(world.store, Node("manager", role=Role.MANAGER), world.now, recovery=recovery)
    world.silent.add("manager")

    def add_backups_and_resume(*snapshots):
        for snapshot in snapshots:
            world.add_backup(snapshot, world.now)
            world.pass_time(1)
        request_target(world, is_read_only=False)

    # The original cluster makes these backups, possibly under a longer rule.
    add_backups_and_resume("00000001", "00000002")
    assert (list_snapshots_to_forget(world), world.store.backups.get_target("offsite").keeps_before) == ((), world.now)
    # A later pause does not exempt the cluster's own backups.
    request_target(world, is_read_only=True)
    add_backups_and_resume("00000003", "00000004")
    assert list_snapshots_to_forget(world) == ("00000003",)
