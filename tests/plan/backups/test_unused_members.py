"""Tests that a job which has not run yet takes no protection from the database whose volume it reads."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.recovery import RecoveryState, VolumeRecovery
from swarm.model.changes import Create, Update
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.reports.views import VolumeView
from swarm.model.specs import ContainerSpec, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.model.volumes.replicas import ReplicationPolicy, ReplicationState
from swarm.plan.requests.backup_policies import back_up_volume
from swarm.plan.requests.backup_status import add_backup_statuses, add_volume_backup_statuses
from swarm.plan.volumes.replication import find_replication_error
from tests.plan.backups.planner_world import make_planner_world
from tests.plan.volumes.replication_world import ReplicationWorld, database
from tests.plan.volumes.test_failover import make_world_with_stale_replica

DAY = 86400.0


def add_idle_job(world):
    mounts = Mount("/data", "data", read_only=True), Mount("/archives", "archives")
    world.commit(Create(Volume("archives", created_at=world.now)))
    world.create(ServiceSpec("dump", TaskSpec(ContainerSpec("1", mounts=mounts)), Replicated(0)))
    world.run()


def list_uploads(world):
    uploads = [it for it in world.started if it.kind is OperationKind.BACK_UP_VOLUMES]
    return [world.store.backups.get_repository(it.repository).volumes for it in uploads]


@pytest.mark.parametrize("name", ["data", "archives"])
def test_requested_backup_holds_the_volumes_that_have_data(name):
    world = make_planner_world()
    add_idle_job(world)
    world.commit(*back_up_volume(world.store, name, "alice", world.now, world.ids)[1])
    world.drain()
    assert list_uploads(world) == [("data",)]


def test_unused_volume_is_not_shown_as_backed_up():
    world = make_planner_world()
    add_idle_job(world)
    world.commit(*back_up_volume(world.store, "data", "alice", world.now, world.ids)[1])
    world.drain()
    plain = tuple([VolumeView(world.volume(name)) for name in ("data", "archives")])
    listed = add_backup_statuses(world.store, plain, world.now)
    assert [it.backups[0].latest is not None for it in listed] == [True, False]
    assert listed == tuple([add_volume_backup_statuses(world.store, it, world.now) for it in plain])


def test_scheduled_backups_continue_and_include_the_new_volume_once_it_has_data():
    world = make_planner_world("0 3 * * *")
    add_idle_job(world)
    world.work_for(DAY)
    assert list_uploads(world) == [("data",)]
    world.scale(1, "dump")
    world.work_for(60)
    assert list_uploads(world) == [("data",), ("archives", "data")]


def test_volume_that_a_recovery_has_no_backup_of_does_not_stop_the_others():
    world = make_planner_world()
    add_idle_job(world)
    recovery = VolumeRecovery("offsite", state=RecoveryState.NO_BACKUP)
    world.commit(Update(evolve(world.volume("archives"), homes=(VolumePrimary("", "lost"),), recovery=recovery)))
    world.commit(*back_up_volume(world.store, "data", "alice", world.now, world.ids)[1])
    world.drain()
    assert list_uploads(world) == [("data",)]


def test_copies_continue_and_the_database_fails_over():
    world, home, other = make_world_with_stale_replica()
    add_idle_job(world)
    world.pass_time(300)
    assert world.keep() and not find_replication_error(world.store, world.volume())
    world.tell_copies()
    world.lose(home)
    world.fence(home)
    world.go_on()
    assert world.where() == [other] == world.homes()


def test_rule_of_an_unused_volume_covers_the_others():
    world = ReplicationWorld("w1 w2 w3")
    world.create(database())
    add_idle_job(world)
    world.commit(Update(evolve(world.volume("archives"), copies=ReplicationState(ReplicationPolicy(count=2)))))
    for _ in range(2):
        world.pass_time(1)
        assert world.keep()
        world.tell_copies()
    world.pass_time(1)
    assert len(world.volume().copies.kept) == 2 and not world.keep()
