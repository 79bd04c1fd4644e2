"""Tests the health of backups, and the alerts and findings that report it."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.model.backups.targets import TargetConnection
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import Instant
from swarm.model.objects import Volume
from swarm.model.specs import ContainerSpec, Mount, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import MountType, Role
from swarm.plan.alerts.planner import AlertsPlanner
from swarm.plan.backups.health import assess_all_backups
from swarm.plan.conditions.backups import BACKUP_GRACE_S, assess_slot_backups
from swarm.plan.doctor.facts import ExaminationFailure, MachineFacts, NodeFacts, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.doctor.restic_findings import check_restic
from swarm.plan.requests.backup_status import add_backup_statuses
from swarm.plan.requests.backup_views import build_target_view
from swarm.plan.requests.volumes import list_volume_views
from swarm.plan.volumes.first_use import UnmarkedVolumes
from tests.plan.backups.world import BackupWorld
from tests.plan.conditions.findings import list_findings
from tests.plan.volumes.world import World

HOUR, DAY = 3600.0, 86400.0
DENIED = "offsite says: Access Denied"


class HealthWorld(BackupWorld):
    """A world with the alerts planner, in which `data` has a daily backup at 03:00. Tests run the operations by hand."""

    def __init__(self, *specs):
        self.disks, self.held, self.waits = {}, set(), {}
        self.unmarked = UnmarkedVolumes(0.0)
        World.__init__(self, "w1 w2", AlertsPlanner())
        self.rehearsal.now = Instant(12.5 * DAY)  # noon
        self.add_target()
        for spec in specs or [make_service("data")]:
            self.create(spec)
        self.run()
        if not specs:
            self.set_policy()

    def start(self, kind=OperationKind.BACK_UP_VOLUMES, *volumes, **fields):
        id = self.queue(kind, *volumes, **fields)
        self.commit(Update(evolve(self.operation(id), phase=OperationPhase.RUNNING, started_at=self.now)))
        self.run()
        return id

    def complete(self, id, size_bytes=1):
        operation = self.operation(id)
        self.finish(id, Backup(operation.repository, id, operation.started_at, size_bytes, size_bytes))
        self.run()

    def list_firing(self):
        return sorted(f"{alert.kind} {alert.name}" for alert in self.store.alerts.list_firing())

    def list_findings(self):
        return [it for it in list_findings(self, "backup") if not it.is_suggestion]


def make_service(*volumes: str, replicas: int = 1) -> ServiceSpec:
    mounts = tuple([Mount(f"/{number}", name, MountType.VOLUME) for number, name in enumerate(volumes)])
    return ServiceSpec("db", TaskSpec(ContainerSpec("db", mounts=mounts)), Replicated(replicas))


def test_failing_target_fires_two_alerts_that_the_next_backup_resolves() -> None:
    world = HealthWorld()
    world.pass_time(15 * HOUR)
    world.complete(world.start())
    world.pass_time(DAY)
    world.fail(world.start(), DENIED)
    world.pass_time(590)
    assert world.list_firing() == []
    world.pass_time(20)
    assert world.list_firing() == ["backup-failed data"]
    world.pass_time(7 * HOUR)
    assert world.list_firing() == ["backup-failed data", "backup-overdue data"]
    assert [(it.check, it.text, it.remedy) for it in world.list_findings()] == [
        ("backup", "data: the last backup is 31 hours old; offsite says: Access Denied", "swarm volume inspect data")
    ]
    world.new_leader()
    world.complete(world.start())
    assert (world.list_firing(), world.list_findings(), len(world.store.alerts.all())) == ([], [], 2)


def test_retry_that_succeeds_soon_raises_no_alert() -> None:
    world = HealthWorld()
    world.fail(world.start(), DENIED)
    world.pass_time(300)
    world.complete(world.start())
    world.pass_time(HOUR)
    assert not world.store.alerts.all()


def test_overdue_fires_by_time_alone_and_outlasts_the_start_of_an_upload() -> None:
    world = HealthWorld()
    world.complete(world.start())
    world.new_leader()
    world.pass_time(16 * HOUR)
    assert world.list_firing() == []
    world.pass_time(700)
    assert [alert.text for alert in world.store.alerts.list_firing()] == [
        "data: the last backup is 16 hours old; the scheduled backup to offsite has not started"
    ]
    id = world.start()
    world.pass_time(HOUR)
    assert world.list_firing() == ["backup-overdue data"]
    world.complete(id)
    assert world.list_firing() == []


def test_first_upload_may_run_for_a_week() -> None:
    world = HealthWorld()
    world.start()
    world.pass_time(6.9 * DAY)
    assert (world.list_firing(), world.list_findings()) == ([], [])
    world.pass_time(0.11 * DAY)
    assert world.list_firing() == ["backup-overdue data"]
    assert [it.text for it in world.list_findings()] == ["data: there is no backup; an upload is still running"]


def test_unused_volume_and_empty_schedule_are_never_overdue() -> None:
    world = HealthWorld()
    world.set_policy(schedule="")
    world.set_policy("unused")
    world.pass_time(30 * DAY)
    assert world.list_firing() == []


def test_unused_volume_does_not_excuse_the_rest_of_its_group() -> None:
    world = HealthWorld(make_service("a", "b"))
    world.set_policy("b")
    world.silent.update(["w1", "w2"])
    world.commit(Update(evolve(world.volume("b"), homes=())))
    world.rehearsal.now += DAY
    assert [it.text for it in world.list_findings()] == [
        "a: there is no backup; the scheduled backup to offsite has not started"
    ]


def test_backup_from_the_future_does_not_hide_a_missing_one() -> None:
    world = HealthWorld()
    world.add_backup("future", world.now + 365 * DAY)
    world.pass_time(17 * HOUR)
    assert world.list_firing() == ["backup-overdue data"]


@pytest.mark.parametrize("end", ["read-only", "off"])
def test_alerts_end_with_the_backups(end: str) -> None:
    world = HealthWorld()
    for kind in (OperationKind.BACK_UP_VOLUMES, OperationKind.CHECK, OperationKind.PRUNE):
        world.fail(world.start(kind), DENIED)
    world.pass_time(17 * HOUR)
    assert (len(world.list_firing()), len(world.list_findings())) == (4, 3)
    if end == "off":
        world.commit(Update(evolve(world.volume(), backup=None)))
    else:
        world.change_target(is_read_only=True)
    world.run()
    assert (world.list_firing(), len(world.list_findings())) == ([], end == "read-only")


def test_cluster_and_image_repositories_have_alerts_until_the_target_is_removed() -> None:
    world = HealthWorld(make_service())
    world.change_target(cluster_schedule="0 * * * *")
    built = f"sha256:{'a' * 64}"
    world.add_backup("other", world.now, path="images", target="nas", images=(built,))
    world.add_target("nas")
    world.declare(ServiceSpec("db", TaskSpec(ContainerSpec(f"db@{built}"))))
    world.fail(world.start(OperationKind.BACK_UP_IMAGE, path="images"), DENIED)
    world.pass_time(2 * HOUR)
    assert world.list_firing() == ["backup-failed offsite/images", "backup-overdue offsite/cluster"]
    assert {finding.remedy for finding in world.list_findings()} == {"swarm backup-target ls"}
    world.remove("db")
    world.pass_time(60)
    assert world.list_firing() == ["backup-overdue offsite/cluster"]
    world.commit(Delete(Kind.BACKUP_TARGET, "offsite"))
    world.run()
    assert world.list_firing() == []


def test_group_has_one_alert_and_each_part_is_watched_after_a_split() -> None:
    world = HealthWorld(make_service("a", "b", "c"))
    world.set_policy("b")
    world.set_policy("c")
    world.pass_time(17 * HOUR)
    assert world.list_firing() == ["backup-overdue b"]
    assert world.list_findings()[0].text.startswith("a, b, c: there is no backup")
    world.declare(make_service("a", "b"))
    world.pass_time(700)
    assert world.list_firing() == ["backup-overdue b", "backup-overdue c"]


@settings(max_examples=20, deadline=None)
@given(st.lists(st.sampled_from(["back up", "fail", "hours", "day", "leader", "off", "on"]), max_size=7))
def test_alerts_agree_with_health_once_the_grace_period_is_over(actions: list[str]) -> None:
    world = HealthWorld()
    perform = {
        "back up": lambda: world.complete(world.start()),
        "fail": lambda: world.fail(world.start(), DENIED),
        "hours": lambda: world.pass_time(2 * HOUR),
        "day": lambda: setattr(world.rehearsal, "now", world.now + DAY),
        "leader": world.new_leader,
        "off": lambda: world.commit(Update(evolve(world.volume(), backup=None))),
        "on": world.set_policy,
    }
    for action in actions:
        perform[action]()
        world.run()
    before = list_problems(world)
    world.pass_time(BACKUP_GRACE_S + 1)
    assert before <= set(world.list_firing()) <= list_problems(world)


def list_problems(world: HealthWorld) -> set[str]:
    return {
        f"backup-{it.kind} {health.name}"
        for health in assess_all_backups(world.store, world.now)
        for it in health.problems
    }


def test_directory_target_is_mentioned_only_if_it_fails() -> None:
    world = HealthWorld()
    world.change_target(connection=TargetConnection("/mnt/backups"))
    assert world.list_findings() == []
    world.fail(world.start(), "offsite says: no such directory")
    assert "every node needs the same shared storage" in world.list_findings()[0].text


def test_missing_restic_is_a_finding_only_where_it_would_run() -> None:
    world = HealthWorld()
    lacking = TimedNodeFacts(
        NodeFacts(world.now, world.now, "1", "ready", machine=MachineFacts(missing=("restic",))), world.now, world.now
    )
    world.add_node("m1", role=Role.MANAGER)
    examined = [ExaminedNode(node, node.id, lacking) for node in world.store.nodes()]
    examined.append(evolve(examined[-1], answer=ExaminationFailure("down")))
    assert [(it.on, it.text, it.remedy) for it in check_restic(world.store, examined)] == [
        (world.homes()[0], "this node cannot back up data: the program restic is missing", "apt-get install restic"),
        ("m1", "this node cannot back up the cluster's state: the program restic is missing", "apt-get install restic"),
    ]
    world.commit(Delete(Kind.BACKUP_TARGET, "offsite"))
    assert list(check_restic(world.store, examined)) == []


@pytest.mark.parametrize(("version", "is_outdated"), [((0, 12), True), ((0, 14), False), ((1, 0), False), ((), False)])
def test_outdated_restic_is_a_finding(version: tuple[int, ...], is_outdated: bool) -> None:
    world = HealthWorld()
    facts = NodeFacts(world.now, world.now, "1", "ready", machine=MachineFacts(restic_version=version))
    examined = [ExaminedNode(it, it.id, TimedNodeFacts(facts, world.now, world.now)) for it in world.store.nodes()]
    assert ["0.12 is older than 0.14" in it.text for it in check_restic(world.store, examined)] == [True] * is_outdated


def test_slot_without_a_policy_is_a_suggestion_if_another_slot_has_one() -> None:
    world = HealthWorld(make_service("data-{{.Task.Slot}}", replicas=2))
    assert list(assess_slot_backups(world.store, world.service("db"), world.now)) == []
    world.set_policy("data-1")
    (finding,) = list_findings(world, "backup")
    assert (finding.remedy, finding.is_suggestion) == ("swarm volume update data-2 --backup offsite", True)


@pytest.mark.parametrize("remedy", ["a policy in the group", "no target"])
def test_volumes_without_backups_are_named_while_a_target_exists(remedy: str) -> None:
    world = HealthWorld(make_service("a", "b"))
    (finding,) = list_findings(world, "backup")
    assert finding.is_suggestion and finding.text.endswith(": a, b")
    if remedy == "no target":
        world.commit(Delete(Kind.BACKUP_TARGET, "offsite"))
    else:
        world.set_policy("b")
    assert list_findings(world, "backup") == []


def test_volume_view_reports_the_backups_of_its_group() -> None:
    world = HealthWorld(make_service("a", "b"))
    world.set_policy("b")
    world.set_policy("unused")
    world.commit(Create(Volume("other")))
    world.fail(world.start(OperationKind.BACK_UP_VOLUMES, "a", "b"), DENIED)
    views = {
        it.volume.name: it.backups for it in add_backup_statuses(world.store, list_volume_views(world.store), world.now)
    }
    assert (views["a"], views["other"], views["unused"][0].problems) == (views["b"], (), ())
    assert [(it.problem_kinds, it.problems) for it in views["a"]] == [
        (("failed",), (f"a, b: there is no backup; {DENIED}",))
    ]
    assert add_backup_statuses(world.store, (), world.now) == ()


def test_backup_from_the_future_is_not_reported_as_the_latest() -> None:
    world = HealthWorld()
    world.add_backup("real", world.now)
    world.add_backup("future", world.now + 365 * DAY)
    world.pass_time(17 * HOUR)
    assert "the last backup is 17 hours old" in world.list_findings()[0].text
    (repository,) = build_target_view(world.store, world.store.backups.get_target("offsite"), world.now).repositories
    assert (repository.latest.snapshot, repository.backup_count) == ("real", 2)
    world.start()
    assert world.list_firing() == ["backup-overdue data"], "only a complete backup resolves the alert"
