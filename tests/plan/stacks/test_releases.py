"""Tests for the phases of a release, and for what happens when one of them fails or is interrupted."""

from __future__ import annotations

from contextlib import suppress

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Update
from swarm.model.errors import SwarmError
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.reports.releases import ReleaseProgress
from swarm.model.specs import CronSchedule, Dependency, Placement, Replicated, UpdateConfig
from swarm.model.stacks import FailurePolicy, ReleasePhase, ReleaseResult
from swarm.model.states import FailureAction, Role, TaskState
from swarm.model.users import User, UserRole
from swarm.plan.cluster_events import ClusterEvent, build_events
from swarm.plan.requests.services import create_service
from swarm.plan.restore import restore_cluster_state
from swarm.plan.stacks import monitor
from swarm.plan.stacks.history import cancel_release
from swarm.plan.stacks.prepare import PREPARE_TIMEOUT_S
from swarm.plan.stacks.progress import build_release_progress
from tests.plan.stacks.world import PASSWORD, StackWorld, declare, job, list_steps, make_shop, secret, service, shop

ANNA = User("anna", UserRole.DEPLOYER, ("shop",))


def report(world: StackWorld) -> ReleaseProgress:
    stack = world.store.stacks.get("shop")
    assert stack is not None
    status = monitor.ReleaseMonitor().poll(world.store, stack, world.release, world.now)
    assert status is not None
    return build_release_progress(world.store, world.release, status)


def start_slow_migration(world: StackWorld, version: int = 2) -> str:
    """Deploy a version whose migration keeps running, and return the ID of its task."""
    world.lasting = True
    world.deploy(shop(version))
    world.pass_time(20)
    (task,) = world.running("shop_migrate")
    return task.id


def test_first_deploy_creates_all_services_at_once() -> None:
    world = StackWorld()
    result = world.deploy(shop(1))
    assert list_steps(result) == [f"create shop_{name}" for name in ("pw", "db", "migrate", "web", "worker")]
    assert not report(world).has_started
    world.settle()
    assert len(world.store.services()) == 4 and report(world).has_started
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert (world.images("web"), world.runs()) == (["web:1"] * 2, ["migrate:1"])


def test_unchanged_stack_creates_no_release() -> None:
    world = make_shop()
    result = world.deploy(shop(1))
    assert (result.steps, result.release, world.release.number) == ((), 0, 1)


def test_services_update_after_the_migration_and_in_dependency_order() -> None:
    world = make_shop()
    before, task = world.running_ids(), start_slow_migration(world)
    assert world.release.phase is ReleasePhase.JOBS and world.running_ids() == before
    world.report(task, TaskState.COMPLETE)
    world.pass_time(60, until=lambda: world.images("web") == ["web:2"] * 2)
    assert world.release.phase is ReleasePhase.ROLLOUT and world.images("worker") == ["worker:1"]
    assert world.finish().result is ReleaseResult.SUCCEEDED and world.images("worker") == ["worker:2"]


def test_failed_migration_stops_nothing_and_old_tasks_restart_with_the_old_secret() -> None:
    world = make_shop()
    before = world.running_ids()
    world.broken.add("migrate:2")
    release = world.ship(shop(2, password=b"two"))
    assert (release.result, release.phase) == (ReleaseResult.FAILED, ReleasePhase.JOBS)
    assert release.failed_service == "shop_migrate" and release.failed_task and world.running_ids() == before
    assert (world.password_of("migrate"), world.password_of("web")) == (b"two", b"one")
    world.report(world.running("shop_web")[0].id, TaskState.FAILED)
    world.pass_time(30)
    assert world.images("web") == ["web:1"] * 2


def test_deploy_retries_a_failed_job() -> None:
    world = make_shop()
    world.broken.add("migrate:2")
    world.ship(shop(2))
    world.broken.clear()
    assert list_steps(world.deploy(shop(2))) == ["run shop_migrate", "update shop_web", "update shop_worker"]
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert world.runs() == ["migrate:1", "migrate:2", "migrate:2"]


def test_job_whose_work_is_unchanged_does_not_run_again() -> None:
    world = make_shop()
    db, migrate, *others = shop(1).services
    labeled = evolve(migrate, labels={**migrate.labels, "team": "x"})
    assert world.ship(declare(db, labeled, *others, files=(secret(b"two"),))).result is ReleaseResult.SUCCEEDED
    assert world.runs() == ["migrate:1"] and world.password_of("web") == b"two"


def test_scheduled_job_is_updated_without_a_run() -> None:
    world = StackWorld()
    for image in ("dump:1", "dump:2"):
        assert world.ship(declare(job("dump", image, schedule=CronSchedule("0 3 1 1 *")))).error == ""
    assert world.runs("dump") == []


def test_rollout_begins_with_a_changed_database_that_the_migration_needs() -> None:
    world = make_shop()
    world.broken.add("migrate:2")
    release = world.ship(shop(2, db="db:2"))
    assert (release.phase, world.images("db"), world.images("web")) == (ReleasePhase.ROLLOUT, ["db:2"], ["web:1"] * 2)


def test_missing_image_fails_the_release_before_anything_changes() -> None:
    world = make_shop()
    before = world.running_ids()
    world.refused.add("worker:2")
    release = world.ship(shop(2, password=b"two"), FailurePolicy.ROLLBACK)
    assert (release.result, release.phase) == (ReleaseResult.FAILED, ReleasePhase.PREPARE)
    assert "shop_worker cannot get image worker:2" in release.error
    assert (world.running_ids(), world.runs(), world.secrets("shop_pw")) == (before, ["migrate:1"], [1])


def test_node_with_a_full_disk_does_not_fail_the_release() -> None:
    world = StackWorld()
    world.ship(declare(service("web", "web:1", mode=Replicated(1))))
    (old,) = world.running("shop_web")
    node = world.store.node(old.node_id)
    world.full.add(node.id)
    world.commit(Update(evolve(node, description=evolve(node.description, executors=()))))
    assert world.ship(declare(service("web", "web:2", mode=Replicated(1)))).result is ReleaseResult.SUCCEEDED
    assert [task.node_id != node.id for task in world.running("shop_web")] == [True]


def test_one_task_carries_the_pulls_of_several_images_in_turn() -> None:
    world = StackWorld()
    world.ship(declare(service("web", "web:1")))
    world.refused.add("extra:1")
    release = world.ship(declare(service("web", "web:2"), service("cache", "cache:1"), service("extra", "extra:1")))
    assert (release.phase, release.failed_service) == (ReleasePhase.PREPARE, "shop_extra")


def test_pull_that_never_ends_times_out() -> None:
    world = make_shop()
    world.slow.add("web:2")
    world.deploy(shop(2))
    world.pass_time(10)
    assert report(world).text.startswith("fetching ")
    assert "gave up after waiting 900 s for image web:2" in world.finish(PREPARE_TIMEOUT_S).error


def test_pull_moves_to_another_task_if_its_carrier_stops() -> None:
    world = make_shop()
    world.slow.add("web:2")
    world.deploy(shop(2))
    world.run()
    (carrier,) = [task for task in world.running("shop_web") if task.prefetch and task.prefetch.image == "web:2"]
    world.report(carrier.id, TaskState.FAILED)
    world.settle()
    world.slow.clear()
    assert world.finish().result is ReleaseResult.SUCCEEDED


def test_version_that_no_node_can_run_fails_before_the_migration() -> None:
    world = make_shop()
    release = world.ship(shop(2, task={"placement": Placement(("node.labels.gpu==yes",))}))
    assert release.error.startswith("no node can run the new version of shop_web") and world.runs() == ["migrate:1"]


def test_crashing_version_pauses_the_release_and_spares_later_services() -> None:
    world = make_shop()
    world.broken.add("web:2")
    release = world.ship(shop(2))
    assert (release.result, release.failed_service) == (ReleaseResult.FAILED, "shop_web")
    world.pass_time(120)
    assert world.images("worker") == ["worker:1"]


@pytest.mark.parametrize(
    ("policy", "action", "result"),
    [
        (FailurePolicy.ROLLBACK, FailureAction.PAUSE, ReleaseResult.ROLLED_BACK),
        (FailurePolicy.AUTO, FailureAction.ROLLBACK, ReleaseResult.ROLLED_BACK),
        (FailurePolicy.PAUSE, FailureAction.ROLLBACK, ReleaseResult.FAILED),
    ],
)
def test_failure_policy_decides_whether_the_stack_rolls_back(
    policy: FailurePolicy, action: FailureAction, result: ReleaseResult
) -> None:
    config = UpdateConfig(failure_action=action)
    world = make_shop(update=config)
    world.broken.add("web:2")
    assert world.ship(shop(2, db="db:2", update=config), policy).result is result
    world.pass_time(60)
    assert (world.images("web"), world.images("worker")) == (["web:1"] * 2, ["worker:1"])
    assert world.images("db") == ["db:1" if result is ReleaseResult.ROLLED_BACK else "db:2"]
    assert world.runs() == ["migrate:1", "migrate:2"]


def test_failure_action_continue_lets_later_services_update() -> None:
    config = UpdateConfig(failure_action=FailureAction.CONTINUE)
    world = StackWorld()
    world.ship(declare(service("web", "web:1", update=config), service("old", "old:1")))
    world.broken.add("web:2")
    release = world.ship(declare(service("web", "web:2", update=config)), prune=True)
    assert "shop_web has not converged" in release.error and world.store.get_service_by_name("shop_old") is None


def test_first_release_has_nothing_to_roll_back_to() -> None:
    world = StackWorld()
    world.broken.add("migrate:1")
    release = world.ship(shop(1), FailurePolicy.ROLLBACK)
    assert release.result is ReleaseResult.FAILED and release.error.endswith("there is no earlier release")


def test_automatic_rollback_that_fails_too_is_reported() -> None:
    world = make_shop()
    world.broken |= {"web:1", "web:2"}
    release = world.ship(shop(2), FailurePolicy.ROLLBACK)
    assert release.result is ReleaseResult.FAILED and "the rollback failed too" in release.error


def test_timeout_gives_a_stalled_service_more_time() -> None:
    world = StackWorld()
    world.full |= {NodeId("a"), NodeId("b")}
    world.deploy(shop(1), timeout_s=300)
    world.pass_time(200)
    world.full.clear()
    assert world.finish().result is ReleaseResult.SUCCEEDED


def test_prune_removes_services_only_after_a_successful_rollout() -> None:
    world = make_shop()
    without_worker = evolve(shop(2), services=shop(2).services[:-1])
    assert world.deploy(without_worker, plan_only=True).notes == (
        "service shop_worker is no longer in the file; --prune removes it",
    )
    world.broken.add("web:2")
    world.ship(without_worker, prune=True)
    assert world.images("worker") == ["worker:1"]
    world.broken.clear()
    assert world.ship(without_worker, prune=True).error == ""
    world.pass_time(10)
    assert world.store.get_service_by_name("shop_worker") is None and world.release.number == 3


def test_second_deploy_supersedes_the_first_but_lets_its_migration_finish() -> None:
    world = make_shop()
    task = start_slow_migration(world)
    world.deploy(shop(3))
    world.pass_time(60)
    assert world.task(task).is_up and report(world).text == "waiting for the current run of shop_migrate to finish"
    world.lasting = False
    assert world.finish().result is ReleaseResult.SUCCEEDED and world.task(task).status.state is TaskState.COMPLETE
    assert [release.result for release in world.store.stacks.list_releases("shop")][1] is ReleaseResult.SUPERSEDED
    assert "web:2" not in map(world.program, world.tasks("shop_web"))


def test_repeated_deploy_does_not_run_the_migration_twice() -> None:
    world = make_shop()
    start_slow_migration(world)
    assert list_steps(world.deploy(shop(2))) == ["update shop_web", "update shop_worker"]
    world.lasting = False
    assert world.finish().error == "" and world.runs() == ["migrate:1", "migrate:2"]


def test_deploying_the_running_version_stops_a_release_that_has_changed_nothing_yet() -> None:
    world = make_shop()
    world.deploy(shop(2))
    result = world.deploy(shop(1))
    assert (result.steps, result.release) == ((), 3)
    assert world.finish().error == "" and world.images("web") == ["web:1"] * 2


def test_repeated_deploy_joins_a_release_that_has_applied_everything() -> None:
    world = StackWorld()
    world.deploy(shop(1))
    world.settle()
    assert world.deploy(shop(1)).release == 1


def test_release_waits_for_an_unchanged_dependency_but_not_for_an_unrelated_service() -> None:
    world = StackWorld()
    world.broken.add("flaky:1")
    db, flaky = service("db", "db:1"), service("flaky", "flaky:1")
    world.ship(declare(db, flaky, service("web", "web:1", "db")))
    result = world.deploy(declare(db, flaky, service("web", "web:2", "db")))
    assert [unfinished.spec.name for unfinished in result.unfinished] == ["shop_flaky"]
    assert world.finish().error == ""
    assert world.ship(declare(db, flaky, service("web", "web:3", "flaky"))).failed_service == "shop_flaky"
    assert world.images("web") == ["web:2"]


@pytest.mark.parametrize(("name", "error"), [("web", "was removed during the release"), ("migrate", "was removed in")])
def test_removing_a_service_during_a_release_fails_it(name: str, error: str) -> None:
    world = make_shop()
    start_slow_migration(world)
    world.remove(f"shop_{name}")
    world.lasting = False
    assert error in world.finish().error and world.store.get_service_by_name(f"shop_{name}") is None


def test_release_does_not_take_over_a_service_that_has_left_the_stack() -> None:
    world = make_shop()
    start_slow_migration(world)
    world.edit("web", labels={})
    world.lasting = False
    assert "does not belong to this stack" in world.finish().error


def test_change_after_a_step_is_not_overwritten() -> None:
    world = make_shop()
    world.deploy(shop(2))
    world.pass_time(60, until=lambda: world.images("web") == ["web:2"] * 2)
    world.edit("web", mode=Replicated(3))
    assert world.finish().error == "" and world.images("web") == ["web:2"] * 3


@pytest.mark.parametrize("later", [(), (evolve(ANNA, access=UserRole.VIEWER),), (evolve(ANNA, stacks=("blog",)),)])
def test_steps_are_authorized_as_the_author_when_they_are_applied(later: tuple[User, ...]) -> None:
    world = StackWorld()
    world.set_users(ANNA)
    world.ship(shop(1), author="@anna")
    assert world.service("shop_web").spec.confinement is not None
    records = [record for page in world.store.audit.list_pages() for record in page.records]
    assert {(record.author, record.source) for record in records} == {("@anna", "release 1 of shop")}
    world.deploy(shop(2), author="@anna")
    world.set_users(*later)
    assert world.finish().error.startswith("cannot update service shop_migrate") and world.runs() == ["migrate:1"]


def test_new_secret_reaches_a_service_outside_the_stack_only_in_the_rollout() -> None:
    world = make_shop()
    outsider = evolve(service("x", "x:1", files=(evolve(PASSWORD, number=1),)), labels={})
    world.commit(*create_service(world.store, outsider, NodeId("a"), world.now, world.ids)[1])
    world.broken.add("migrate:2")
    assert world.deploy(shop(2, password=b"two")).steps[0].text == "also for shop_x"
    world.finish()
    assert world.password_of("x") == b"one"
    world.broken.clear()
    assert world.ship(shop(2, password=b"two")).error == "" and world.password_of("x") == b"two"


def test_dependency_update_does_not_rerun_the_old_job_that_follows_it() -> None:
    def follow_db(version: int) -> object:
        db, migrate, *others = (declaration := shop(version, db=f"db:{version}")).services
        return evolve(
            declaration, services=(db, evolve(migrate, after=(Dependency("shop_db", is_followed=True),)), *others)
        )

    world = StackWorld()
    for version in (1, 2):
        assert world.ship(follow_db(version)).error == ""
    world.roll_back_stack()
    world.finish()
    world.pass_time(30)
    assert world.runs() == ["migrate:1", "migrate:2"]


def test_canceled_release_applies_no_further_step() -> None:
    world = make_shop()
    start_slow_migration(world)
    world.commit(*cancel_release(world.store, "shop", "the stack was removed", world.now))
    world.lasting = False
    world.pass_time(60)
    assert world.release.result is ReleaseResult.CANCELED and world.images("web") == ["web:1"] * 2
    assert cancel_release(world.store, "shop", "again", world.now) == ()


def test_restore_from_a_backup_cancels_the_running_release() -> None:
    world = make_shop()
    world.deploy(shop(2))
    restore_cluster_state(world.store, Node(NodeId("new"), role=Role.MANAGER), world.now)
    assert world.release.result is ReleaseResult.CANCELED


def test_release_emits_events() -> None:
    world, events = make_shop(), list[ClusterEvent]()
    world.checks.append(lambda world, event: events.extend(build_events(world.store, [event], world.now)))
    world.broken.add("migrate:2")
    world.ship(shop(2), message="checkout")
    started, entered, failed = [event for event in events if event.subject == "release"]
    assert (started.action, started.name, started.text) == ("start", "shop", "release 2: deploy: checkout")
    assert (entered.attributes["phase"], failed.action) == ("jobs", "fail")


def test_large_service_is_examined_over_several_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.plan.progress.progress.ITEMS_PER_SLICE", 1)
    monkeypatch.setattr(monitor, "SLICES_PER_POLL_MAX", 2)
    assert make_shop().ship(shop(2)).result is ReleaseResult.SUCCEEDED


ACTIONS = st.one_of(
    st.tuples(st.just("deploy"), st.integers(1, 4), st.sampled_from(FailurePolicy)),
    st.tuples(st.sampled_from(["rollback", "leader", "wait", "step", "step"]), st.integers(1, 12), st.none()),
)


@settings(max_examples=15)
@given(st.lists(ACTIONS, max_size=10), st.sets(st.sampled_from(["migrate:2", "migrate:3", "web:3", "worker:4"])))
def test_jobs_run_only_for_deploys_and_any_history_ends_in_a_working_stack(actions: list, broken: set[str]) -> None:
    world = make_shop()
    world.broken |= broken
    requested = 0
    for action, number, policy in actions:
        if action == "deploy":
            declaration = shop(number, password=b"%d" % (number // 2))
            planned = world.deploy(declaration, policy, plan_only=True)
            assert world.deploy(declaration, policy) == planned
            requested += any(step.name == "shop_migrate" for step in planned.steps)
        elif action == "rollback":
            with suppress(SwarmError):
                assert world.roll_back_stack().problems == ()
        elif action == "leader":
            world.new_leader()
        elif action == "wait":
            world.pass_time(number)
        else:
            for _ in range(number):
                world.rehearsal.plan_once() or world.place() or world.agents()
        assert world.service("shop_migrate").job_iteration <= requested
    world.roll_back_stack(1)
    world.finish()
    world.pass_time(60)
    assert world.service("shop_migrate").job_iteration <= requested
    assert (world.images("web"), world.images("worker"), world.password_of("web")) == (
        ["web:1"] * 2,
        ["worker:1"],
        b"one",
    )


def test_migration_that_exceeds_its_time_limit_fails_the_release_and_is_retried() -> None:
    world = make_shop()
    before, (db, migrate, *others) = world.running_ids(), shop(2).services
    limited = evolve(shop(2), services=(db, evolve(migrate, time_limit_s=60.0), *others))
    world.lasting = True
    world.deploy(limited)
    world.pass_time(120)
    assert world.release.result is ReleaseResult.FAILED and "time limit" in world.release.error
    assert world.release.failed_task and world.running_ids() == before
    world.lasting = False
    assert world.ship(limited).result is ReleaseResult.SUCCEEDED
    assert world.runs() == ["migrate:1", "migrate:2", "migrate:2"]


def test_new_service_may_crash_for_as_long_as_another_one_is_still_starting() -> None:
    world = StackWorld()
    world.broken.add("web:1")
    world.lasting = True
    world.deploy(declare(service("web", "web:1"), job("seed", "seed:1")))  # web needs the data, but does not say so
    world.pass_time(3 * monitor.STALL_GRACE_S)
    assert world.release.is_running
    world.lasting = False
    world.pass_time(monitor.STALL_GRACE_S / 2)
    assert world.release.is_running
    assert world.finish().error.startswith("shop_web has not converged")


def test_repeated_deploy_waits_for_a_long_migration_without_a_limit() -> None:
    world = make_shop()
    start_slow_migration(world)
    world.deploy(shop(2))
    world.pass_time(PREPARE_TIMEOUT_S + 60)
    world.lasting = False
    assert world.finish().error == "" and world.runs() == ["migrate:1", "migrate:2"]


def test_revoking_the_logins_of_the_author_stops_the_release() -> None:
    world = StackWorld()
    world.set_users(ANNA)
    world.ship(shop(1), author="@anna")
    world.deploy(shop(2), author="@anna")
    world.rehearsal.now = Instant(world.now + 1)
    world.set_users(evolve(ANNA, since=world.now))
    assert "were revoked" in world.finish().error and world.runs() == ["migrate:1"]


def test_login_cutoff_from_a_clock_that_was_ahead_does_not_stop_a_release() -> None:
    world = StackWorld()
    world.set_users(evolve(ANNA, since=world.now + 3600))
    assert world.ship(shop(1), author="@anna").error == ""


def test_release_fails_if_the_update_that_it_waits_for_is_rolled_back() -> None:
    world, update = StackWorld(), UpdateConfig(failure_action=FailureAction.ROLLBACK)
    world.ship(declare(service("web", "web:1", update=update)))
    world.hanging.add("web:2")
    world.deploy(declare(service("web", "web:2", update=update)))
    world.pass_time(5)
    world.deploy(declare(service("web", "web:2", update=update), service("api", "api:1")), FailurePolicy.PAUSE)
    world.pass_time(5)
    world.broken.add("web:2")
    assert world.finish().result is ReleaseResult.FAILED
