"""Tests for stack rollbacks, and for the history that they rely on."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.codec.changes import decode_objects, encode_objects
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Volume
from swarm.model.specs import (
    Autoscale,
    CronSchedule,
    HostedImage,
    MetricKind,
    NetworkAttachment,
    Replicated,
    ScaleMetric,
    UpdateConfig,
)
from swarm.model.specs.networks import NetworkSpec
from swarm.model.stacks import FailurePolicy, ReleaseKind, ReleaseResult, StackDeclaration, StackFile, StackPart
from swarm.model.states import FileKind, Role, UpdateOrder, UpdateState
from swarm.model.store.store import Store
from swarm.plan.images.needs import filter_needed_references, find_image_consumers
from swarm.plan.images.views import list_cluster_images
from swarm.plan.requests.secrets import create_file, remove_files, update_file
from swarm.plan.requests.services import create_service, start_run
from swarm.plan.stacks import history
from swarm.wire.messages.secrets import UpdateFile
from tests.plan.members import get_manager_status
from tests.plan.stacks.world import (
    LABELS,
    PASSWORD,
    StackWorld,
    declare,
    job,
    list_steps,
    make_shop,
    secret,
    service,
    shop,
)

DIGEST = "sha256:" + "1" * 64


def list_history(world: StackWorld) -> list[str]:
    return [f"{release.number} {release.kind}" for release in world.store.stacks.list_releases("shop")]


def describe_node(world: StackWorld, role: Role = Role.WORKER, **fields: object) -> None:
    node = world.store.node(NodeId("a"))
    assert node is not None
    world.commit(
        Update(
            evolve(node, role=role, manager=get_manager_status(role), description=evolve(node.description, **fields))
        )
    )


def create_outside_a_release(world: StackWorld, name: str) -> None:
    world.commit(*create_service(world.store, service(name, f"{name}:1"), NodeId("a"), world.now, world.ids)[1])


def test_rollback_restores_specs_and_secrets_without_running_a_job() -> None:
    world = make_shop()
    world.ship(shop(2, password=b"two"))
    assert world.roll_back_stack().restores == 1
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert (world.images("web"), world.images("worker"), world.password_of("web")) == (
        ["web:1"] * 2,
        ["worker:1"],
        b"one",
    )
    assert world.runs() == ["migrate:1", "migrate:2"]
    assert world.deploy(shop(1)).steps == ()


def test_rollback_after_a_failed_migration_restarts_nothing_and_frees_the_waiting_services() -> None:
    world = make_shop()
    before = world.running_ids()
    world.broken.add("migrate:2")
    world.ship(shop(2, password=b"two"))
    assert list_steps(world.roll_back_stack()) == ["update shop_pw", "update shop_migrate"]
    assert world.finish().error == "" and world.running_ids() == before
    assert world.deploy(shop(1)).steps == ()
    world.edit("web", image="web:hotfix")
    world.pass_time(60)
    assert world.images("web") == ["web:hotfix"] * 2 and world.runs() == ["migrate:1", "migrate:2"]


def test_job_that_fails_again_is_waived_by_the_rollback_and_retried_by_the_next_deploy() -> None:
    world = make_shop()
    world.broken.add("migrate:1")
    world.write(start_run(world.store, "shop_migrate", NodeId("a"), world.now)[0])
    world.run()
    assert world.ship(shop(1), FailurePolicy.ROLLBACK).result is ReleaseResult.ROLLED_BACK
    assert world.service("shop_migrate").is_run_waived and world.roll_back_stack().steps == ()
    world.broken.clear()
    assert world.ship(shop(1)).error == "" and not world.service("shop_migrate").is_run_waived


def test_paused_update_is_not_reported_as_a_changed_secret() -> None:
    world = make_shop()
    world.broken.add("web:2")
    world.ship(shop(2))
    assert world.deploy(shop(2)).steps[0].text == "continue its update"


def test_rollback_recreates_removed_services_and_removes_added_ones() -> None:
    world = make_shop()
    world.ship(declare(service("new", "new:1")), prune=True)
    world.roll_back_stack()
    assert world.finish().error == "" and world.store.get_service_by_name("shop_new") is None
    assert (world.images("web"), world.runs()) == (["web:1"] * 2, [])
    world.write(start_run(world.store, "shop_migrate", NodeId("a"), world.now)[0])
    world.run()
    assert world.runs() == ["migrate:1"] and not world.service("shop_migrate").is_run_waived


def test_rollback_turns_a_job_back_into_a_service() -> None:
    world = StackWorld()
    world.ship(declare(service("migrate", "migrate:1")))
    world.ship(declare(job("migrate", "migrate:2"), service("web", "web:2", "migrate")))
    world.roll_back_stack()
    assert world.finish().error == "" and world.images("migrate") == ["migrate:1"]


def test_rollback_recreates_a_removed_network() -> None:
    world, network = StackWorld(), NetworkSpec("shop_net", labels=LABELS)
    world.ship(
        declare(service("web", "web:1", task={"networks": (NetworkAttachment("shop_net"),)}), networks=(network,))
    )
    world.ship(declare(service("web", "web:2")))
    world.commit(Delete(Kind.NETWORK, "shop_net"))
    assert list_steps(world.roll_back_stack()) == ["create shop_net", "update shop_web"]


def test_rollback_keeps_a_paused_schedule_and_the_autoscaled_replica_count() -> None:
    schedule, rules = CronSchedule("0 3 1 1 *"), Autoscale(1, 5, (ScaleMetric(MetricKind.CPU, 50),))
    world = StackWorld()
    for version in (1, 2):
        web = service("web", f"web:{version}", autoscale=rules)
        world.ship(declare(web, job("dump", f"dump:{version}", schedule=schedule)))
    world.edit("web", author="scaling", mode=Replicated(4))
    world.edit("dump", schedule=evolve(schedule, is_paused=True))
    assert world.roll_back_stack().restores == 1
    world.finish()
    assert world.images("web") == ["web:1"] * 4
    assert world.service("shop_dump").spec.schedule == evolve(schedule, is_paused=True)


@pytest.mark.parametrize(
    ("config", "state"), [(None, UpdateState.COMPLETED), (UpdateConfig(0), UpdateState.ROLLBACK_COMPLETED)]
)
def test_rollback_uses_the_rollback_config_or_else_the_update_config(
    config: UpdateConfig | None, state: UpdateState
) -> None:
    world = StackWorld()
    for version in (1, 2):
        world.ship(
            declare(
                service("web", f"web:{version}", update=UpdateConfig(order=UpdateOrder.START_FIRST), rollback=config)
            )
        )
    serving: list[int] = []
    world.checks.append(lambda world, event: serving.append(len(world.running("shop_web"))))
    world.roll_back_stack()
    world.finish()
    assert (world.update_state("shop_web"), min(serving)) == (state, 0 if config else 1)


def test_rollback_names_the_releases_that_can_be_restored() -> None:
    with pytest.raises(SwarmError, match="there is no stack 'shop'"):
        StackWorld().roll_back_stack()
    world = make_shop()
    with pytest.raises(SwarmError, match="no earlier successful release"):
        world.roll_back_stack()
    world.broken.add("migrate:2")
    world.ship(shop(2))
    with pytest.raises(SwarmError, match=r"never ran successfully as release 2; .* are: 1"):
        world.roll_back_stack(2)
    with pytest.raises(SwarmError, match="has no release 9"):
        world.roll_back_stack(9)


def test_rollback_is_refused_if_a_secret_has_been_removed() -> None:
    world = make_shop()
    world.ship(declare(service("db", "db:1")), prune=True)
    world.commit(*remove_files(world.store, FileKind.SECRET, ["shop_pw"]))
    world.pass_time(10)
    assert world.ship(declare(service("db", "db:1"), files=(secret(b"other"),))).error == ""
    assert any("version 1 of secret shop_pw" in problem.text for problem in world.roll_back_stack(1).problems)


def test_rollback_is_refused_at_once_if_an_image_is_gone() -> None:
    world = StackWorld()
    describe_node(world, images=(HostedImage(name="web:1", digest=DIGEST, size_bytes=1),))
    world.ship(declare(service("web", f"web:1@{DIGEST}")))
    world.ship(declare(service("other", "other:1")), prune=True)
    world.pass_time(10)
    assert filter_needed_references(world.store, [DIGEST]) == {DIGEST} and DIGEST in find_image_consumers(world.store)
    assert list_cluster_images(world.store)[0].services == ("shop_web in release 1",)
    describe_node(world, images=())
    (problem,) = world.roll_back_stack().problems
    assert "which no node has anymore" in problem.text and world.release.number == 2


def test_labeled_services_are_adopted_without_a_restart_once_all_managers_are_upgraded() -> None:
    world = StackWorld()
    describe_node(world, Role.MANAGER, version=Feature.RELEASES - 1)
    create_outside_a_release(world, "web")
    world.pass_time(10)
    before = world.running_ids()
    assert world.store.stacks.get("shop") is None
    describe_node(world, Role.MANAGER, version=Feature.RELEASES)
    world.pass_time(10)
    assert list_history(world) == ["1 adopted"] and world.running_ids() == before


def test_first_deploy_of_an_existing_stack_can_be_rolled_back() -> None:
    world = StackWorld()
    create_outside_a_release(world, "web")
    world.ship(declare(service("web", "web:2")))
    world.roll_back_stack()
    world.finish()
    stack = world.store.stacks.get("shop")
    assert stack is not None and stack.created_by == "" and world.images("web") == ["web:1"]


def test_changes_outside_a_release_become_one_entry_that_can_be_undone() -> None:
    world = make_shop()
    world.edit("web", image="web:hotfix", author="b")
    world.pass_time(1)
    create_outside_a_release(world, "extra")
    world.remove("shop_worker")
    world.pass_time(60)
    assert list_history(world) == ["1 deploy", "2 outside"]
    changes = [f"{step.verb} {step.name} {step.text}".strip() for step in world.release.changes]
    assert changes == ["update shop_web by b: image web:1 to web:hotfix", "create shop_extra", "remove shop_worker"]
    world.roll_back_stack()
    world.finish()
    world.pass_time(10)
    assert (world.images("web"), world.images("worker"), world.release.number) == (["web:1"] * 2, ["worker:1"], 3)


def test_scaling_is_not_what_a_rollback_undoes() -> None:
    world = make_shop()
    world.edit("web", mode=Replicated(3))
    with pytest.raises(SwarmError, match="no earlier successful release"):
        world.roll_back_stack()


def test_state_that_a_failed_release_left_is_no_rollback_target() -> None:
    world = make_shop()
    world.broken.add("web:2")
    world.ship(shop(2))
    world.edit("worker", mode=Replicated(2))
    world.pass_time(10)
    assert world.release.kind is ReleaseKind.OUTSIDE and not history.is_restorable(world.release)
    assert world.roll_back_stack().restores == 1


def test_release_that_recovered_from_a_stall_becomes_the_next_rollback_target() -> None:
    world = StackWorld()
    world.full |= {NodeId("a"), NodeId("b")}
    assert "cannot be placed" in world.ship(declare(service("web", "web:1"))).error
    world.full.clear()
    world.run()
    world.broken.add("web:2")
    assert world.ship(declare(service("web", "web:2")), FailurePolicy.ROLLBACK).result is ReleaseResult.ROLLED_BACK
    assert list_history(world) == ["1 deploy", "2 adopted", "3 deploy"] and world.images("web") == ["web:1"]


def test_history_is_bounded_and_keeps_the_secret_versions_that_it_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "RELEASES_KEPT_MAX", 3)
    world = StackWorld()
    assert world.store.cluster is not None
    settings = evolve(world.store.cluster.settings, revision_history_limit=1, task_history_limit=1)
    world.commit(Update(evolve(world.store.cluster, settings=settings)))
    for version in range(1, 7):
        world.ship(shop(version, password=b"%d" % version))
    assert list_history(world) == ["4 deploy", "5 deploy", "6 deploy"] and world.secrets("shop_pw") == [4, 5, 6]
    parts = world.store.stacks.list_parts("shop")
    assert len(parts) == 1 + 3 * 4  # the releases share the part of the unchanged database
    assert not any(file.data for part in parts for file in part.content.files)
    world.broken.add("migrate:7")
    for _ in range(3):
        world.ship(shop(7))
    assert world.roll_back_stack().restores == 6


def test_abandoned_staging_is_deleted() -> None:
    world = StackWorld()
    world.commit(Create(StackPart("p", declare(files=(secret(b"x"),)), world.now)))
    world.pass_time(history.STAGING_TTL_S - 1)
    assert world.store.stacks.get_part("p") is not None
    world.pass_time(5)
    assert world.store.stacks.list_names() == []


def test_stack_is_deleted_with_its_last_object_and_volume() -> None:
    world = make_shop()
    world.commit(Create(Volume("shop_data")))
    for stored in world.store.stacks.list_services("shop"):
        world.remove(stored.spec.name)
    world.pass_time(10)
    assert list_history(world) == ["1 deploy", "2 outside"]
    world.commit(*remove_files(world.store, FileKind.SECRET, ["shop_pw"]))
    world.pass_time(10)
    assert list_history(world) == [] and world.store.stacks.get("shop") is not None
    world.commit(Delete(Kind.VOLUME, "shop_data"))
    world.pass_time(10)
    assert world.store.stacks.dump() == [] and history.delete_stack(world.store, "shop") == ()


def test_removed_stack_keeps_protecting_an_external_secret_that_is_named_after_it() -> None:
    world = make_shop()
    world.commit(*create_file(world.store, StackFile(FileKind.SECRET, "shop_key", b"1"), world.now))
    for stored in world.store.stacks.list_services("shop"):
        world.remove(stored.spec.name)
    world.pass_time(10)
    world.commit(*remove_files(world.store, FileKind.SECRET, ["shop_pw"]))
    world.pass_time(10)
    assert list_history(world) == [] and world.store.stacks.get("shop") is not None
    world.commit(*remove_files(world.store, FileKind.SECRET, ["shop_key"]))
    world.pass_time(10)
    assert world.store.stacks.dump() == []


def test_running_release_survives_a_snapshot() -> None:
    world = make_shop()
    world.deploy(shop(2, password=b"two"))
    copy = Store()
    copy.restore(decode_objects(encode_objects(world.store.dump())), world.store.version)
    assert copy.dump() == world.store.dump() and copy.stacks.get_running_release("shop") == world.release
    assert copy.files.is_retained(copy.files.get_versions(FileKind.SECRET, "shop_pw")[0])


def test_automatic_rollback_before_the_rollout_leaves_all_running_services_alone() -> None:
    world = make_shop()
    world.broken.add("worker:2")
    world.ship(shop(2, password=b"two"), FailurePolicy.PAUSE)  # leaves web at version 2
    world.broken.add("migrate:3")
    before = {task.id for task in world.running("shop_web")}
    release = world.ship(
        evolve(shop(3, password=b"three"), services=shop(3).services[:3]), FailurePolicy.ROLLBACK, prune=True
    )
    assert (release.result, release.failed_service) == (ReleaseResult.ROLLED_BACK, "shop_migrate")
    assert {task.id for task in world.running("shop_web")} == before
    assert [step.name for step in release.rollback_steps] == ["shop_pw", "shop_migrate"]


def test_automatic_rollback_does_not_recreate_a_service_that_an_operator_removed() -> None:
    world = make_shop()
    world.deploy(shop(2), FailurePolicy.ROLLBACK)
    world.pass_time(60, until=lambda: "web:2" in world.images("web"))
    world.remove("shop_web")
    assert world.finish().result is ReleaseResult.ROLLED_BACK
    assert world.store.get_service_by_name("shop_web") is None


def test_automatic_rollback_keeps_what_an_operator_changed_during_the_release() -> None:
    world = make_shop()
    world.broken.add("worker:2")
    world.deploy(shop(2), FailurePolicy.ROLLBACK)
    world.edit("db", mode=Replicated(2))
    create_outside_a_release(world, "debug")
    assert world.finish().result is ReleaseResult.ROLLED_BACK
    assert (world.images("web"), world.images("db"), world.images("debug")) == (
        ["web:1"] * 2,
        ["db:1"] * 2,
        ["debug:1"],
    )


def test_automatic_rollback_does_not_remove_a_service_that_an_earlier_release_added() -> None:
    def declare_with(version: int, *names: str) -> StackDeclaration:
        return evolve(shop(version), services=(*shop(version).services, *(service(it, f"{it}:1") for it in names)))

    world = make_shop()
    world.broken |= {"worker:2", "web:3"}
    assert world.ship(declare_with(2, "queue")).result is ReleaseResult.FAILED
    assert world.ship(declare_with(3, "queue", "cache"), FailurePolicy.ROLLBACK).result is ReleaseResult.ROLLED_BACK
    assert (world.images("worker"), world.images("queue")) == (["worker:1"], ["queue:1"])
    assert world.store.get_service_by_name("shop_cache") is None


def test_rollback_that_fails_keeps_the_services_that_the_newer_version_needs() -> None:
    world = make_shop()
    world.ship(evolve(shop(2), services=(*shop(2).services, service("cache", "cache:1"))))
    world.broken.add("web:1")
    world.roll_back_stack()
    assert world.finish().result is ReleaseResult.FAILED
    assert "web:2" in world.images("web") and world.images("cache") == ["cache:1"]


def test_rollback_does_not_undo_the_rotation_of_an_external_secret() -> None:
    world = StackWorld()
    world.commit(*create_file(world.store, evolve(secret(b"leaked"), labels={}), world.now))
    for version in (1, 2):
        world.ship(declare(service("web", f"web:{version}", files=(PASSWORD,))))
    rotation = UpdateFile(FileKind.SECRET, "shop_pw", b"rotated")
    world.commit(*update_file(world.store, rotation, NodeId("a"), world.now))
    world.pass_time(60)
    assert world.roll_back_stack().restores == 1 and world.finish().error == ""
    assert (world.images("web"), world.password_of("web")) == (["web:1"], b"rotated")
