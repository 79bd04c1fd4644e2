"""Tests the verdicts, the schedule and the permissions of verifications. The tests report for the node by hand."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationPhase
from swarm.model.backups.verification import DatabaseDirectory, StartReport, VerificationOutcome, VolumeSurvey
from swarm.model.changes import Create, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.specs import (
    Dependency,
    HealthCheck,
    Members,
    Mount,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
)
from swarm.model.states import MountType, TaskState
from swarm.model.users import Quota, User, UserRole
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.backups import verdicts
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.health import assess_group
from swarm.plan.backups.restore_planner import RestoresPlanner
from swarm.plan.backups.verification_planner import VerificationsPlanner
from swarm.plan.backups.verifications import get_result, list_running_verifications, record_copies
from swarm.plan.requests.backup_policies import set_backup_policy
from swarm.plan.requests.volume_verifications import start_verification
from swarm.wire.messages.backups import SetBackupPolicy
from swarm.wire.messages.volume_restores import VerifyBackup
from tests.plan.backups.member_world import make_members
from tests.plan.backups.test_restores import mounting
from tests.plan.backups.world import BackupWorld
from tests.plan.volumes.world import World, database

STARTED, RESTORED, FAILED, INCONCLUSIVE = VerificationOutcome
POSTGRESQL = DirectoryContent.POSTGRESQL
EMPTY, FILES = VolumeSurvey("", DirectoryContent.EMPTY), VolumeSurvey("", DirectoryContent.FILES)
DAY_S = 86400


def make_database(path="", stamp=1, damage=""):
    return VolumeSurvey("", POSTGRESQL, (DatabaseDirectory(path, POSTGRESQL, stamp, damage),))


DATABASE, OPENED = make_database(), make_database(stamp=2)


class _WorldWithPlanners(World):
    def __init__(self, nodes, *more):
        super().__init__(nodes, *more, RestoresPlanner(), VerificationsPlanner())


class VerifyWorld(BackupWorld, _WorldWithPlanners):
    """A world whose service runs on w1, and whose volume has one backup."""

    def __init__(self, spec=None, name="data"):
        super().__init__()
        self.name = name
        self.start_on("w1", spec or mounting(name))
        self.add_target()
        self.set_policy(name, "")
        self.add_backup("aaaaaaaa", self.now, name, size_bytes=5)

    def _step(self, task):
        return None if task.is_verification and task.is_live else super()._step(task)

    def request(self, author="w1", **fields):
        _, changes = start_verification(self.store, VerifyBackup(self.name, **fields), author, self.ids.new(), self.now)
        self.commit(*changes)

    def download(self, survey):
        (operation,) = list_running_verifications(self.store)
        self.id, copies = operation.id, [evolve(survey, name=operation.destinations[0])]
        self.commit(Update(evolve(record_copies(operation, copies), phase=OperationPhase.DOWNLOADED)))
        self.run()

    def end_task(self, *after):
        """Report that the task has started, with these volumes. Without any, report that it has failed."""
        operation = self.operation(self.id)
        volumes = tuple(
            [evolve(it, name=name) for it, name in zip(after, (*operation.destinations, "x"), strict=False)]
        )
        report = StartReport(bool(after), True, volumes, () if after else ("FATAL: no checkpoint",))
        self.report(
            operation.verification.task_id, TaskState.RUNNING if after else TaskState.FAILED, start_report=report
        )
        self.new_leader()
        self.run()

    def verify(self, before, *tasks, **fields):
        self.request(**fields)
        self.download(before)
        for after in tasks:
            self.end_task(*after)
        assert self.operation(self.id).is_finished and not any(it.is_verification for it in self.store.tasks())
        return get_result(self.store, self.operation(self.id))

    def record_mount(self, kind, source, content):
        self.commit(Create(DataMount("w1", kind, source, "db", 1, f"/{source}", content, is_in_use=True)))

    def problems(self):
        (group,) = list_backup_groups(self.store)
        return {it.kind.value: it.text for it in assess_group(self.store, group, self.now).problems}


def add_bind(spec):
    mounts = (*spec.task.runtime.mounts, Mount("/etc/app", "/etc/app", MountType.BIND, read_only=True))
    return evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, mounts=mounts)))


@pytest.mark.parametrize(
    ("before", "tasks", "outcome"),
    [
        (DATABASE, [[OPENED]], STARTED),
        (FILES, [[FILES]], STARTED),
        (EMPTY, [], FAILED),
        (evolve(EMPTY, shortage="the disk is full"), [], INCONCLUSIVE),
        (make_database(damage="base/5/100 is empty"), [], FAILED),
        (FILES, [[OPENED]], FAILED),
        (DATABASE, [[make_database("new/")]], FAILED),
        (DATABASE, [[OPENED, OPENED]], FAILED),
        (DATABASE, [[DATABASE]], FAILED),
        (DATABASE, [[]], FAILED),
    ],
    ids=[
        "good",
        "files",
        "empty",
        "no room",
        "damaged",
        "initialized",
        "subdirectory",
        "image volume",
        "not opened",
        "exits",
    ],
)
def test_verdict_decides_the_health_of_the_backups(before, tasks, outcome):
    world = VerifyWorld()
    assert world.verify(before, *tasks).outcome is outcome
    assert list(world.problems()) == ["verify-failed"] * (outcome is FAILED)
    assert [volume.name for volume in world.store.volumes.all()] == ["data"]


@pytest.mark.parametrize(("kind", "source"), [(DataMountKind.NAMED, "data"), (DataMountKind.BIND, "srv")])
def test_backup_without_the_live_database_fails_before_any_start(kind, source):
    world = VerifyWorld()
    world.record_mount(kind, source, POSTGRESQL)
    assert world.verify(FILES).outcome is FAILED


@pytest.mark.parametrize(
    ("before", "on_empty_volumes", "outcome"),
    [(FILES, [], RESTORED), (FILES, [FILES], FAILED), (DATABASE, [], INCONCLUSIVE), (DATABASE, [OPENED], FAILED)],
)
def test_backup_is_not_blamed_for_what_the_isolation_withholds(before, on_empty_volumes, outcome):
    world = VerifyWorld(add_bind(database()))
    result = world.verify(before, [], on_empty_volumes)
    assert result.outcome is outcome and bool(world.problems()) is (outcome is FAILED)
    assert outcome is FAILED or "/etc/app" in result.reason + "".join(result.limits)


@pytest.mark.parametrize(("version", "outcome"), [(13, INCONCLUSIVE), (Feature.RECOVERY_WAITS, FAILED)])
def test_unopened_database_fails_only_on_a_node_that_waits_for_its_recovery(version, outcome):
    world = VerifyWorld()
    node = world.store.node("w1")
    world.commit(Update(evolve(node, description=evolve(node.description, version=version))))
    world.request()
    world.download(DATABASE)
    operation = world.operation(world.id)
    report = StartReport(True, False, (evolve(DATABASE, name=operation.destinations[0]),))
    world.report(operation.verification.task_id, TaskState.RUNNING, start_report=report)
    world.run()
    assert get_result(world.store, world.operation(world.id)).outcome is outcome


def test_revision_that_has_started_before_gets_no_second_chance():
    world = VerifyWorld(add_bind(database()))
    world.verify(FILES, [FILES])
    assert world.verify(FILES, []).outcome is FAILED


def test_server_is_started_rather_than_its_sidecar_or_a_job():
    world = VerifyWorld(database("z", image="postgres"))
    world.create(database("a", mode=ReplicatedJob(), image="postgres"))
    world.create(evolve(database("b"), after=(Dependency("z"),)))
    world.scale(0, "z")
    result = world.verify(DATABASE, [OPENED])
    assert (result.outcome, result.service) == (STARTED, "z") and "not started: a, b" in result.limits


def test_only_the_files_are_checked_without_a_service():
    world = VerifyWorld()
    world.remove("db")
    assert world.verify(FILES).outcome is RESTORED and world.repository().verifications.started is None
    assert world.verify(FILES, command=("true",)).outcome is INCONCLUSIVE


@given(st.integers(1, 5000))
def test_slot_is_found_from_the_volume_name_although_it_has_no_task(slot):
    world = World("w1")
    world.create(database(source="pg17-{{.Task.Slot}}", mode=Replicated(0)))
    assert [it.slot for it in verdicts.list_consumers(world.store, [f"pg17-{slot}"])] == [slot]


def test_failure_of_an_older_backup_raises_no_alarm_and_a_new_backup_ends_an_unscheduled_one():
    world = VerifyWorld()
    world.add_backup("bbbbbbbb", world.now - 60, size_bytes=5)
    assert world.verify(EMPTY, snapshot="bbbbbbbb").outcome is FAILED and not world.problems()
    world.verify(DATABASE, [])
    assert "FATAL: no checkpoint" in world.problems()["verify-failed"]
    world.add_backup("cccccccc", world.now + 1, size_bytes=5)
    assert not world.problems()


def test_schedule_retries_a_failure_and_reports_a_verification_that_cannot_run():
    world = VerifyWorld()
    world.apply(set_backup_policy(world.store, SetBackupPolicy("data", verify="0 0 * * *"), world.now))
    world.pass_time(DAY_S, until=lambda: list_running_verifications(world.store))
    world.download(EMPTY)
    world.add_backup("cccccccc", world.now, size_bytes=5)
    assert list(world.problems()) == ["verify-failed"]
    world.pass_time(3700)
    world.download(FILES)
    world.end_task(FILES)
    assert not world.problems()
    for node in world.store.nodes():
        world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.VERIFICATION - 1))))
    world.pass_time(2 * DAY_S)
    assert "older version" in world.problems()["verify-overdue"] and not list_running_verifications(world.store)


def reserve(spec, gib):
    return evolve(spec, task=evolve(spec.task, resources=ResourceRequirements(reservations=Resources(0, gib << 30))))


def test_copy_goes_where_there_is_room_and_gives_way_to_production():
    world = VerifyWorld()
    for node in world.store.nodes():
        description = evolve(node.description, resources=Resources(0, (1 if node.id == "w3" else 8) << 30))
        world.commit(Update(evolve(node, description=description)))
    world.declare(reserve(mounting("data"), 5))
    world.pass_time(30)
    world.request()
    world.download(FILES)
    assert [task.node_id for task in world.store.tasks() if task.is_verification] == ["w2"]
    world.pass_time(1)
    world.create(reserve(database("web", "other"), 5))
    world.pass_time(5)
    assert get_result(world.store, world.operation(world.id)).outcome is INCONCLUSIVE and world.where("web") == ["w2"]


def test_deployer_stays_within_their_stacks_and_quota():
    world = VerifyWorld(database("shop_db", "shop_data"), "shop_data")
    people = (
        User("dana", UserRole.DEPLOYER, ("shop",), quota=Quota(tasks=1)),
        User("eve", UserRole.DEPLOYER, ("blog",)),
    )
    world.commit(Update(evolve(world.store.cluster, people=people)))
    for fields in ({"author": "@eve"}, {"author": "@dana", "node": "w2"}):
        with pytest.raises(SwarmError) as refusal:
            world.request(**fields)
        assert refusal.value.code is ErrorCode.DENIED
    result = world.verify(FILES, author="@dana")
    assert result.outcome is INCONCLUSIVE and "quota" in result.reason
    assert world.verify(FILES, [FILES]).outcome is STARTED


# --- members -------------------------------------------------------------------------------------------------------
def make_member_world(*verify):
    """Return a world whose backup is filed under slot 1, and whose requests name slot 2."""
    spec = make_members(members=Members(verify=verify))
    runtime = evolve(spec.task.runtime, command=("serve",), args=("--peers",), health=HealthCheck(("CMD", "quorum")))
    world = VerifyWorld(evolve(spec, task=evolve(spec.task, runtime=runtime)), "data-1")
    world.name = "data-2"
    return world


def test_member_is_verified_with_its_own_command_and_without_its_health_check():
    world = make_member_world("serve", "--alone")
    world.request()
    world.download(DATABASE)
    runtime = world.store.spec_of(world.task(world.operation(world.id).verification.task_id)).task.runtime
    assert (runtime.command, runtime.args, runtime.health.test) == (("serve", "--alone"), (), ("NONE",))
    world.end_task(OPENED)
    assert get_result(world.store, world.operation(world.id)).outcome is STARTED
    assert world.verify(DATABASE, ()).outcome is FAILED


@pytest.mark.parametrize(("check", "outcome"), [((), STARTED), (("psql",), INCONCLUSIVE)])
def test_verify_command_may_exit_with_success_unless_a_check_command_needs_it(check, outcome):
    world = make_member_world("dump")
    world.request(command=check)
    world.download(DATABASE)
    task_id = world.operation(world.id).verification.task_id
    world.report(task_id, TaskState.FAILED, start_report=StartReport(), exit_code=0)
    world.run()
    assert get_result(world.store, world.operation(world.id)).outcome is outcome


def test_member_without_a_verify_command_gets_an_inconclusive_verdict_at_once():
    world = make_member_world()
    result = world.verify(DATABASE)
    assert result.outcome is INCONCLUSIVE and "set `verify` in x-members" in result.remedy
    assert world.verify(EMPTY).outcome is FAILED


def test_older_node_does_not_verify_a_member():
    world = make_member_world("serve")
    world.add_node("w4", version=Feature.MEMBERS - 1)
    world.run()
    assert "older version" in world.verify(DATABASE, node="w4").reason
