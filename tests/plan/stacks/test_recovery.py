"""Tests that a rollback is not held up by what it does not need, and warns if it does not do what its user expects."""

from __future__ import annotations

import pytest

from swarm.model.specs import CronSchedule, HostedImage, Replicated, ServiceSpec
from swarm.model.specs.services import get_image
from swarm.model.stacks import FailurePolicy, ReleaseResult, StackDeclaration
from tests.plan.stacks.test_releases import report, start_slow_migration
from tests.plan.stacks.test_rollback import DIGEST, describe_node
from tests.plan.stacks.world import StackWorld, declare, job, make_shop, service, shop

PRUNED = f"idle:1@{DIGEST}"


def build_idle_spec(kind: str, image: str) -> ServiceSpec:
    if kind == "stopped":
        return service("idle", image, replicas=0)
    return job("idle", image, schedule=CronSchedule("0 3 1 1 *") if kind == "scheduled" else None)


@pytest.mark.parametrize("is_automatic", [False, True])
@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("kind", ["job", "scheduled", "stopped"])
def test_rollback_does_not_need_an_image_that_it_does_not_run(kind: str, is_local: bool, is_automatic: bool) -> None:
    world = StackWorld()
    describe_node(world, images=(HostedImage(name="idle:1", digest=DIGEST, size_bytes=1),) * is_local)
    world.ship(declare(build_idle_spec(kind, PRUNED), service("web", "web:1"), service("db", "db:1")))
    describe_node(world, images=())
    world.refused.add(PRUNED)
    world.broken.add("web:2")
    policy = FailurePolicy.ROLLBACK if is_automatic else FailurePolicy.PAUSE
    release = world.ship(declare(build_idle_spec(kind, "idle:2"), service("web", "web:2")), policy)
    said = release.error if is_automatic else " ".join(world.roll_back_stack().warnings)
    assert world.finish().result is (ReleaseResult.ROLLED_BACK if is_automatic else ReleaseResult.SUCCEEDED)
    assert world.images("web") == ["web:1"] and get_image(world.service("shop_idle").spec) == PRUNED
    assert ("shop_idle cannot run" in said) is is_local


def test_automatic_rollback_does_not_need_the_image_of_a_service_that_it_leaves_alone() -> None:
    world = StackWorld()
    describe_node(world, images=(HostedImage(name="idle:1", digest=DIGEST, size_bytes=1),))
    world.ship(declare(service("idle", PRUNED), service("web", "web:1")))
    describe_node(world, images=())
    world.broken.add("web:2")
    world.deploy(declare(service("idle", PRUNED), service("web", "web:2")), FailurePolicy.ROLLBACK)
    world.edit("idle", image="idle:hotfix")
    assert world.finish().result is ReleaseResult.ROLLED_BACK and world.images("web") == ["web:1"]


def release_web(version: int) -> StackDeclaration:
    return declare(service("web", f"web:{version}"))


def ship_versions(count: int) -> StackWorld:
    world = StackWorld()
    for version in range(1, count + 1):
        world.ship(release_web(version))
    return world


@pytest.mark.parametrize("is_scaled", [False, True])
def test_rollback_that_changes_nothing_names_the_release_that_would(is_scaled: bool) -> None:
    world = ship_versions(2)
    if is_scaled:
        world.edit("web", mode=Replicated(2))
    world.broken.add("web:3")
    world.ship(release_web(3), FailurePolicy.ROLLBACK)
    for _ in range(2):
        result = world.roll_back_stack()
        (warning,) = result.warnings
        assert not result.steps and "changes nothing" in warning and "`swarm stack rollback shop --to 1`" in warning
        world.finish()
    assert world.roll_back_stack(1).warnings == ()


def test_rollback_that_changes_nothing_does_not_suggest_an_abandoned_release() -> None:
    world = ship_versions(2)
    world.roll_back_stack()
    world.finish()
    (warning,) = world.roll_back_stack(3).warnings
    assert "changes nothing" in warning and "--to" not in warning


def test_rollback_that_stops_a_running_release_is_a_change() -> None:
    world = ship_versions(1)
    world.deploy(release_web(2))
    assert world.roll_back_stack().warnings == ()


def test_second_rollback_warns_that_it_returns_to_the_abandoned_release() -> None:
    world = ship_versions(3)
    assert world.roll_back_stack().warnings == ()
    world.finish()
    result = world.roll_back_stack()
    (warning,) = result.warnings
    assert result.restores == 3 and "which rollback 4 undid" in warning and "--to 1`" in warning


def test_returning_to_an_abandoned_release_by_its_number_is_no_mistake() -> None:
    world = ship_versions(2)
    world.roll_back_stack()
    world.finish()
    assert world.roll_back_stack(2).warnings == ()


@pytest.mark.parametrize("is_manual", [False, True])
def test_rollback_warns_only_about_undoing_a_manual_replica_count(is_manual: bool) -> None:
    world = ship_versions(1)
    world.ship(declare(service("web", "web:2", replicas=1 if is_manual else 3)))
    if is_manual:
        world.edit("web", mode=Replicated(3))
    warnings = world.roll_back_stack().warnings
    assert ["`swarm svc scale shop_web=3`" in warning for warning in warnings] == [True] * is_manual


@pytest.mark.parametrize("way_out", ["rollback", "deploy", "automatic rollback"])
def test_removing_a_hanging_migration_lets_the_stack_recover(way_out: str) -> None:
    world = make_shop()
    task = start_slow_migration(world)
    assert (report(world).job, report(world).job_task) == ("shop_migrate", task)
    if way_out == "rollback":
        world.roll_back_stack()
    else:
        world.deploy(shop(3 if way_out == "deploy" else 2), FailurePolicy.ROLLBACK)
    world.pass_time(60)
    assert world.release.is_running and report(world).job_task == task
    world.stubborn.add(task)
    world.remove("shop_migrate")
    world.lasting = False
    world.pass_time(5)
    assert "migrate:3" not in map(world.program, world.store.tasks())  # the old migration has not stopped yet
    world.stubborn.clear()
    expected = ReleaseResult.ROLLED_BACK if way_out == "automatic rollback" else ReleaseResult.SUCCEEDED
    assert world.finish().result is expected
    assert world.runs() == (["migrate:3"] if way_out == "deploy" else [])
    world.edit("web", mode=Replicated(3))
    world.pass_time(30)
    assert world.images("web") == ["web:3" if way_out == "deploy" else "web:1"] * 3
