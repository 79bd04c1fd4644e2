"""Tests how releases change the backup policies of volumes."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.backups.policy import BackupPolicy, Retention
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget, TargetConnection, build_volume_repository_path
from swarm.model.changes import Create
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.objects import Volume
from swarm.model.reports.releases import DeployResult
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Members, Mount, TaskSpec
from swarm.model.stack_fragments import batch_declaration, join_fragments
from swarm.model.stacks import FailurePolicy, ReleaseResult, StackDeclaration, StackPart, VolumeBackup
from swarm.model.users import USER_PREFIX, User, UserRole
from swarm.model.versions import compute_message_version, compute_transaction_version
from swarm.plan.backups.due import select_snapshots_to_forget
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.planner import BackupsPlanner
from swarm.plan.base import Planner
from swarm.plan.stacks.history import delete_stack
from swarm.wire.messages.backups import SetBackupPolicy
from swarm.wire.messages.stacks import DeployStack, UploadStackFragment, build_step_request
from tests.plan.stacks.world import StackWorld, declare, service

DAILY = VolumeBackup("shop_data", "offsite", "0 3 * * *", Retention(daily=7))
SHORT = evolve(DAILY, keep=Retention(daily=2))


def database(
    *rules: VolumeBackup, image: str = "db:1", volumes: str = "shop_data", replicas: int = 1, **mount: Any
) -> StackDeclaration:
    mounts = tuple([Mount(f"/{number}", name, **mount) for number, name in enumerate(volumes.split())])
    spec = evolve(service("db", image, replicas=replicas), task=TaskSpec(ContainerSpec(image, mounts=mounts)))
    return declare(spec, backups=rules)


class PolicyWorld(StackWorld):
    def __init__(self, *more: Planner[Any]) -> None:
        super().__init__(*more)
        for name in ("offsite", "nas"):
            self.commit(
                Create(BackupTarget(name, TargetConnection("/b"), "pw", cluster_schedule="", check_schedule=""))
            )

    def policy(self, name: str = "shop_data") -> BackupPolicy | None:
        volume = self.store.volumes.get_by_name(name)
        return None if volume is None else volume.backup

    def add_daily_backups(self, count: int, volumes: tuple[str, ...] = ("shop_data",)) -> None:
        repository = BackupRepository("offsite", build_volume_repository_path(volumes), volumes)
        backups = [Backup(repository.id, f"b{day}", Instant(self.now - day * 86400)) for day in range(count)]
        self.commit(*map(Create, [repository, *backups]))


def list_steps(result: DeployResult) -> list[str]:
    assert result.problems == ()
    return [f"{step.verb} {step.name}: {step.text}" for step in result.steps if step.kind == "backup-policy"]


def test_deploy_sets_the_policy_once_and_omitted_settings_are_kept() -> None:
    world = PolicyWorld()
    plan = world.deploy(database(DAILY), plan_only=True)
    assert list_steps(plan) == ["create shop_data: to offsite, schedule '0 3 * * *', keep 7d"]
    assert build_step_request(plan.steps[0], database(DAILY), None) == SetBackupPolicy(
        "shop_data", "offsite", "0 3 * * *", Retention(daily=7), may_create=True
    )
    world.ship(database(DAILY))
    for same in (database(DAILY), database(VolumeBackup("shop_data", "offsite")), database()):
        assert world.deploy(same).steps == ()
    moved = database(VolumeBackup("shop_data", "nas", ""))
    assert list_steps(world.deploy(moved)) == [
        "update shop_data: to nas (was offsite), schedule none (was '0 3 * * *')"
    ]
    world.finish()
    assert evolve(world.policy(), since=0, keeps_before=0) == BackupPolicy("nas", "", Retention(daily=7))


def test_only_an_explicit_false_stops_backups() -> None:
    world = PolicyWorld()
    world.ship(database())
    world.ship(database(DAILY, image="db:2"))
    policy = world.policy()
    assert world.roll_back_stack().warnings == ()
    world.finish()
    world.commit(*delete_stack(world.store, "shop"))
    assert world.policy() == policy is not None
    off = database(VolumeBackup("shop_data", ""))
    result = world.deploy(off)
    assert list_steps(result) == ["remove shop_data: no more backups to offsite; the existing ones are kept"]
    world.finish()
    assert (result.warnings, world.policy(), world.deploy(off).steps) == ((), None, ())


def test_plan_counts_the_backups_that_a_shorter_retention_deletes() -> None:
    world = PolicyWorld()
    world.ship(database(DAILY))
    world.rehearsal.now += 8 * 86400
    world.add_daily_backups(8)  # one has expired already
    plan = world.deploy(database(SHORT), plan_only=True)
    assert list_steps(plan) == ["update shop_data: keep 2d (was 7d)"]
    (loss,) = plan.losses
    assert plan.warnings == (loss.text,) and loss.needs_confirmation
    assert loss.text.startswith("the new retention rule deletes 5 existing backups of shop_data in offsite")
    assert [day for day in range(8) if f" b{day} (" in loss.text] == [2, 3, 4, 5, 6]
    world.ship(database(VolumeBackup("shop_data", "")))
    assert world.deploy(database(SHORT), plan_only=True).warnings == ()  # a new policy deletes no earlier backup


def test_failed_release_turns_backups_on_but_does_not_shorten_retention() -> None:
    world = PolicyWorld()
    world.ship(database())
    world.broken.add("db:2")
    for rule in (DAILY, SHORT):
        assert world.ship(database(rule, image="db:2"), FailurePolicy.ROLLBACK).result is ReleaseResult.ROLLED_BACK
        assert world.policy().keep == DAILY.keep


def test_volume_that_loses_its_cover_is_named() -> None:
    world = PolicyWorld()
    world.commit(Create(Volume("shop_files")))
    world.ship(database(DAILY))
    world.ship(database(DAILY, volumes="shop_data shop_files"))
    for result in (world.deploy(database(DAILY), plan_only=True), world.roll_back_stack()):
        others = [text for text in result.warnings if text not in {loss.text for loss in result.losses}]
        assert [text.partition(":")[0] for text in others] == ["volume shop_files will no longer be backed up"]


def test_unknown_target_is_refused_before_anything_changes() -> None:
    world = PolicyWorld()
    version = world.store.version
    (problem,) = world.deploy(database(evolve(DAILY, target="ofsite"))).problems
    assert (problem.text, world.store.version) == (
        "backup-policy shop_data: there is no backup target 'ofsite'",
        version,
    )


def test_volume_may_become_local_and_get_backups_in_one_release() -> None:
    world = PolicyWorld()
    world.ship(database(options=(ANYWHERE_VOLUME_OPTION,)))
    assert world.ship(database(DAILY)).result is ReleaseResult.SUCCEEDED
    assert world.policy() is not None


def test_template_covers_the_declared_replicas_and_existing_slots() -> None:
    world, template = PolicyWorld(), "shop_d{{.Task.Slot}}"
    world.commit(*(Create(Volume(name)) for name in ("shop_d7", "shop_d7.lost-1", "shop_dump1")))
    rules = evolve(DAILY, name=template), VolumeBackup("shop_d2", "nas")
    world.ship(database(*rules, volumes=template, replicas=2))
    assert {it.name: it.backup.target for it in world.store.volumes.all() if it.backup} == {
        "shop_d1": "offsite",
        "shop_d2": "nas",
        "shop_d7": "offsite",
    }


def test_deployer_sets_policies_only_on_own_volumes() -> None:
    world, author = PolicyWorld(), f"{USER_PREFIX}ann"
    world.set_users(User("ann", UserRole.DEPLOYER, ("shop",)))
    for rule in (evolve(DAILY, name="blog_data"), evolve(DAILY, schedule="* * * * *")):
        assert [problem.code for problem in world.deploy(database(rule), author=author).problems] == ["denied"]
    assert world.ship(database(DAILY), author=author).result is ReleaseResult.SUCCEEDED


def test_older_managers_get_no_declaration_with_backups() -> None:
    declaration = database(DAILY)
    *_, last = batches = batch_declaration(declaration, 1)
    assert join_fragments("shop", batches) == declaration
    assert compute_message_version(DeployStack(declaration)) == Feature.BACKUPS
    assert compute_message_version(UploadStackFragment(last)) == Feature.BACKUPS
    assert compute_transaction_version((Create(StackPart("p", last)),)) == Feature.BACKUPS
    assert compute_message_version(DeployStack(database())) < Feature.BACKUPS


def test_template_covers_the_first_slot_of_a_service_without_replicas() -> None:
    world, template = PolicyWorld(), "shop_d{{.Task.Slot}}"
    world.ship(database(evolve(DAILY, name=template), volumes=template, replicas=0))
    assert world.policy("shop_d1") is not None


def test_no_backup_expires_while_a_release_moves_the_longer_rule_to_another_volume() -> None:
    world, names = PolicyWorld(BackupsPlanner()), ("shop_a", "shop_b")

    def keep_a_week_on(longest: str, days: int = 2) -> StackDeclaration:
        rules = [VolumeBackup(name, "offsite", "", Retention(daily=7 if name == longest else days)) for name in names]
        return database(*rules, volumes=" ".join(names))

    def check_that_nothing_expires(*_: object) -> None:
        (group,), backups = list_backup_groups(world.store), world.store.backups
        target, repository = backups.get_target("offsite"), backups.get_repository(group.repository_id)
        assert select_snapshots_to_forget(world.store, target, repository, group, world.now) == ()

    world.ship(keep_a_week_on("shop_a"))
    world.rehearsal.now += 8 * 86400
    world.add_daily_backups(7, names)
    assert world.deploy(keep_a_week_on("shop_b")).warnings == ()
    # This world lets one planner finish before the next begins. In a cluster, `backups` may run after any step.
    world.checks.append(check_that_nothing_expires)
    world.finish()
    world.checks.clear()
    world.ship(keep_a_week_on("", 6))
    assert [it.expired_snapshots for it in world.store.backups.list_operations() if it.expired_snapshots] == [("b6",)]


def test_retention_resumes_when_a_release_fails_before_it_changes_the_policy() -> None:
    world = PolicyWorld(BackupsPlanner())
    world.ship(database(VolumeBackup("shop_data", "offsite", "", Retention(daily=7))))
    world.rehearsal.now += 8 * 86400
    world.broken.add("db:2")
    world.deploy(database(VolumeBackup("shop_data", "offsite", "", Retention(daily=2)), image="db:2"))
    world.add_daily_backups(8)
    assert world.finish().result is not ReleaseResult.SUCCEEDED
    assert [it.expired_snapshots for it in world.store.backups.list_operations() if it.expired_snapshots] == [("b7",)]


@pytest.mark.parametrize("rule", [SHORT, VolumeBackup("shop_data", "")], ids=["shorter", "off"])
def test_release_that_only_adds_a_service_changes_the_policy_only_if_it_succeeds(rule: VolumeBackup) -> None:
    world = PolicyWorld()
    world.ship(database(DAILY))
    policy, declaration = world.policy(), database(rule)
    world.broken.add("web:1")
    failed = world.ship(evolve(declaration, services=(*declaration.services, service("web", "web:1"))))
    assert failed.error and world.policy() == policy
    release = world.ship(evolve(declaration, services=(*declaration.services, service("cache", "cache:1"))))
    assert release.result is ReleaseResult.SUCCEEDED and world.policy() != policy


def test_deploy_gives_members_one_policy_and_its_plan_names_the_deleted_backups_once() -> None:
    def declare_members(keep: Retention) -> StackDeclaration:
        declaration = database(evolve(DAILY, name=template, keep=keep), volumes=template, replicas=3)
        return evolve(declaration, services=(evolve(declaration.services[0], members=Members()),))

    world, template = PolicyWorld(), "shop_d{{.Task.Slot}}"
    world.ship(declare_members(Retention(daily=7)))
    (group,) = list_backup_groups(world.store)
    assert (group.names, len(group.policies)) == (("shop_d1",), 3)
    world.pass_time(8 * 86400)
    world.add_daily_backups(5, ("shop_d1",))
    assert list_steps(world.deploy(declare_members(Retention(daily=7)), plan_only=True)) == []
    plan = world.deploy(declare_members(Retention(daily=2)), plan_only=True)
    assert ["deletes 3 existing backups of shop_d1" in loss.text for loss in plan.losses] == [True]
    assert world.policy("shop_d2") == world.policy("shop_d3")
