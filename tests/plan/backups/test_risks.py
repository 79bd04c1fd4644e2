"""Tests that backups which succeed without protecting the data, or which have been stopped, are reported."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.states import TaskState
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.backups.coverage import has_shrunk
from swarm.plan.backups.health import assess_all_backups
from swarm.plan.conditions.backups import BACKUP_GRACE_S
from tests.plan.backups.test_health import DAY, HOUR, HealthWorld, make_service
from tests.plan.backups.world import BackupWorld
from tests.plan.conditions.findings import list_findings
from tests.plan.volumes.test_uncovered import AROUND, BESIDE, BIND, IMAGE, make_world
from tests.plan.volumes.tie_world import DATABASE, EMPTY, FILES, TARGET

MIB = 1 << 20


def list_kinds(world):
    return [problem.kind for health in assess_all_backups(world.store, world.now) for problem in health.problems]


@pytest.mark.parametrize(
    ("sizes", "kinds", "is_firing"),
    [
        ([0], ["empty"], False),
        ([0, 0], ["empty"], False),
        ([5, 0], ["empty"], True),
        ([5, 0, 0], ["empty"], True),
        ([0, 5], [], False),
        ([40 * MIB, 19 * MIB], ["shrunk"], True),
        ([40 * MIB, 19 * MIB, 19 * MIB], [], False),
        ([40 * MIB, 24 * MIB], [], False),
        ([4000, 10], [], False),
    ],
)
def test_empty_or_shrunken_backup_is_not_healthy(sizes, kinds, is_firing):
    world = HealthWorld()
    for size in sizes:
        world.complete(world.start(), size)
        world.pass_time(BACKUP_GRACE_S + 1)
    assert (list_kinds(world), len(world.list_findings())) == (kinds, len(kinds))
    assert world.list_firing() == ["backup-at-risk data"] * is_firing


def test_worse_problem_is_announced_while_the_alert_is_firing():
    world = HealthWorld()
    for size in (40 * MIB, MIB, 0):
        world.complete(world.start(), size)
        world.pass_time(BACKUP_GRACE_S + 1)
    assert [("empty" in it.text, it.is_firing) for it in world.store.alerts.all()] == [(False, False), (True, True)]


@given(st.integers(0, 2**50), st.integers(0, 2**50), st.integers(0, 2**50))
def test_growth_never_counts_as_shrinking_and_a_greater_loss_always_does(previous, size, change):
    assert not has_shrunk(previous, previous + change)
    assert has_shrunk(previous, size) <= has_shrunk(previous + change, size)


@pytest.mark.parametrize(
    ("layout", "is_reported"),
    [
        ((IMAGE, DATABASE, AROUND, EMPTY), True),
        ((IMAGE, None, AROUND, EMPTY), True),
        ((IMAGE, DATABASE, BESIDE, FILES), True),
        ((IMAGE, FILES, BESIDE, FILES), False),
        ((BIND, DATABASE, BESIDE, FILES), False),
    ],
)
def test_database_outside_the_volumes_makes_their_backups_incomplete(layout, is_reported):
    world = make_world(*layout)
    BackupWorld.add_target(world)
    BackupWorld.set_policy(world)
    problems = [problem for health in assess_all_backups(world.store, world.now) for problem in health.problems]
    assert [(it.kind, TARGET in it.text) for it in problems] == [("incomplete", True)] * is_reported


def test_report_of_a_hidden_database_raises_the_alert_before_any_backup():
    world = HealthWorld()
    world.report(world.live("db")[0].id, TaskState.RUNNING, image_volumes=("/0/data",))
    world.run()
    node, service = world.volume().nodes[0], world.service("db")
    record = DataMount(node, DataMountKind.IMAGE, "a" * 64, "db", 1, "/0/data", DATABASE, service_id=service.id)
    world.commit(Create(evolve(record, parent_volume="data", is_in_use=True)))
    world.pass_time(BACKUP_GRACE_S + 1)
    assert world.list_firing() == ["backup-at-risk data"]


def test_read_only_target_is_a_finding_at_once_and_an_alert_when_a_backup_is_missed():
    world = HealthWorld()
    world.complete(world.start())
    world.change_target(is_read_only=True)
    world.pass_time(15.9 * HOUR)
    assert [it.remedy for it in world.list_findings()] == ["swarm backup-target update offsite --read-write"]
    assert world.list_firing() == []
    world.pass_time(0.3 * HOUR)
    assert world.list_firing() == ["backup-at-risk data"]
    world.change_target(is_read_only=False)
    world.complete(world.start())
    assert (world.list_firing(), world.list_findings()) == ([], [])


def test_read_only_target_of_a_rehearsal_is_no_problem():
    world = HealthWorld()
    world.change_target(is_read_only=True)
    world.commit(Update(evolve(world.store.cluster, is_rehearsal=True)))
    world.rehearsal.now += 2 * DAY
    assert list_kinds(world) == []


@pytest.mark.parametrize(("history", "is_reported"), [("written", True), ("replaced", False), ("only read", False)])
def test_read_only_target_is_reported_for_the_state_only_if_it_was_its_last_protection(history, is_reported):
    world = HealthWorld(make_service())
    world.change_target(cluster_schedule="0 * * * *")
    if history == "only read":
        world.add_backup("foreign", world.now, path="cluster")
    else:
        world.complete(world.start(OperationKind.BACK_UP_CLUSTER, path="cluster"))
    if history == "replaced":
        world.add_target("nas")
    world.change_target(is_read_only=True)
    world.pass_time(DAY)
    assert world.list_firing() == ["backup-at-risk offsite/cluster"] * is_reported


@pytest.mark.parametrize(
    ("kind", "content", "has_target", "named"),
    [
        (DataMountKind.NAMED, DATABASE, False, "volumes are not backed up: data"),
        (DataMountKind.NAMED, FILES, False, ""),
        (BIND, DATABASE, True, "never backed up: /db of db"),
        (IMAGE, DATABASE, False, "never backed up: /db of db"),
        (BIND, FILES, True, ""),
    ],
)
def test_doctor_names_a_database_that_nothing_backs_up(kind, content, has_target, named):
    world = HealthWorld(make_service())
    if not has_target:
        world.commit(Delete(Kind.BACKUP_TARGET, "offsite"))
    world.commit(Create(DataMount("w1", kind, "data", "db", 1, "/db", content, is_in_use=True)))
    assert [(named in it.text, it.is_suggestion) for it in list_findings(world, "backup")] == [(True, True)] * bool(
        named
    )
