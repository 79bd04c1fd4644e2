"""Tests for the validation of a whole stack."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model import stack_fragments
from swarm.model.changes import Create
from swarm.model.codec.changes import ENTRY_BYTES_MAX, encode_transactions
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import FileNumber, NodeId, Slot
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Global, Mount, NetworkAttachment, Port, TaskSpec
from swarm.model.specs.networks import NetworkSpec
from swarm.model.stacks import ExternalObject, ReleaseStep, StackDeclaration, StackFile, StepVerb, VolumeCopies
from swarm.model.states import FileKind, MountType, PublishMode
from swarm.model.users import Quota, User, UserRole
from swarm.model.volumes.inventory import DataMount, DataMountKind, DirectoryContent
from swarm.model.volumes.replicas import FailoverPolicy as Failover
from swarm.plan.requests.secrets import create_file
from swarm.plan.stacks import history, validation
from swarm.plan.stacks.specs import merge_with_stored_spec
from tests.plan.stacks.world import LABELS, StackWorld, declare, list_steps, make_shop, secret, service, shop

ANNA = User("anna", UserRole.DEPLOYER, ("shop",))
NETWORK = NetworkSpec("shop_net", labels=LABELS)


def publish(number: int) -> tuple[Port, ...]:
    return (Port(80, number, mode=PublishMode.INGRESS),)


def mount(name: str, source: str, type: MountType = MountType.VOLUME, **fields: Any) -> Any:
    return evolve(service(name, "", **fields), task=TaskSpec(ContainerSpec("x:1", mounts=(Mount("/d", source, type),))))


def list_problems(world: StackWorld, declaration: StackDeclaration, **options: Any) -> list[str]:
    """Return the problems of a deploy, and check that a plan has the same ones and that nothing was stored."""
    version, planned = world.store.version, world.deploy(declaration, plan_only=True, **options)
    assert world.deploy(declaration, **options) == planned and world.store.version == version
    return [problem.text for problem in planned.problems]


def test_all_problems_are_listed_and_nothing_is_changed() -> None:
    world = StackWorld()
    world.set_users(ANNA)
    declaration = declare(
        service("a", "a:1", ports=publish(8000)),
        service("b", "b:1", ports=publish(8000)),
        mount("c", "/etc/localtime", MountType.BIND),
        service("d", "d:1", task={"networks": (NetworkAttachment("shop_ext"),)}),
        needs=(ExternalObject("network", "shop_ext", "compose.yaml:9"),),
    )
    external, port, bind = list_problems(world, declaration, author="@anna")
    assert external.startswith("compose.yaml:9: network shop_ext does not exist")
    assert "8000/tcp" in port and "shop_a" in port
    assert bind.startswith("service shop_c: anna may not use")


def test_quota_adds_up_across_the_stack() -> None:
    world = StackWorld()
    world.set_users(evolve(ANNA, quota=Quota(tasks=3)))
    (problem,) = list_problems(
        world, declare(service("a", "a:1", replicas=2), service("b", "b:1", replicas=2)), author="@anna"
    )
    assert "4 tasks, but the quota is 3" in problem


def test_plan_reveals_nothing_about_the_secrets_of_other_stacks() -> None:
    world = StackWorld()
    world.set_users(ANNA)
    guess = declare(files=(secret(b"x", "bank_pw"),), needs=(ExternalObject("secret", "bank_pw", "line 3"),))
    without = list_problems(world, guess, author="@anna")
    world.commit(*create_file(world.store, secret(b"x", "bank_pw"), world.now))
    assert list_problems(world, guess, author="@anna") == without != []


def test_refusals_of_higher_layers_are_listed() -> None:
    def refuse(*_: object) -> Any:
        raise SwarmError(ErrorCode.DENIED, "not this one")

    for checks in (
        validation.RequestChecks(restore_hidden_fields=refuse),
        validation.RequestChecks(authorize_step=refuse),
    ):
        assert "service shop_web: not this one" in list_problems(make_shop(), shop(2), checks=checks)


def test_port_can_move_to_a_service_that_is_listed_earlier() -> None:
    world = StackWorld()
    world.ship(declare(service("a", "a:1"), service("b", "b:1", ports=publish(8000))))
    assert world.ship(declare(service("a", "a:1", ports=publish(8000)), service("b", "b:1"))).error == ""


def test_renamed_service_gets_the_port_of_the_pruned_one_and_gives_it_back() -> None:
    world = StackWorld()
    world.ship(declare(service("old", "web:1", ports=publish(8000))))
    renamed = declare(service("new", "web:1", ports=publish(8000)))
    assert len(list_problems(world, renamed)) == 1
    assert world.ship(renamed, prune=True).error == ""
    assert list_steps(world.roll_back_stack()) == ["remove shop_new", "create shop_old"] and world.finish().error == ""


@pytest.mark.parametrize(
    ("declaration", "text"),
    [
        (declare(networks=(evolve(NETWORK, subnet="10.9.0.0/16"),)), "cannot change to 10.9.0.0/16"),
        (declare(networks=(evolve(NETWORK, has_ipv6=True),)), "has no IPv6 addresses"),
        (declare(networks=(evolve(NETWORK, mtu=1300),)), "different MTU"),
        (declare(service("WEB", "web:1")), "cannot be renamed to shop_WEB"),
        (declare(service("web", "web:1", mode=Global())), "the mode of service shop_web cannot change"),
        (StackDeclaration("blog", services=(service("web", "x", labels={STACK_LABEL: "blog"}),)), "does not belong"),
        (StackDeclaration("blog", networks=(evolve(NETWORK, labels={STACK_LABEL: "blog"}),)), "external: true"),
    ],
)
def test_conflict_with_an_existing_object_is_one_problem(declaration: StackDeclaration, text: str) -> None:
    world = StackWorld()
    world.ship(declare(service("web", "web:1"), networks=(NETWORK,)))
    (problem,) = list_problems(world, declaration)
    assert text in problem


def test_differences_that_a_deploy_leaves_in_place_are_reported() -> None:
    world = StackWorld()
    world.ship(declare(service("web", "web:1"), networks=(NETWORK,)))
    world.commit(Create(Volume("store_data", (VolumePrimary(NodeId("a"), "a"),))))
    result = world.deploy(declare(mount("web", "shop_data"), networks=(evolve(NETWORK, labels={**LABELS, "a": "b"}),)))
    assert "keeps its original labels" in result.notes[0] and "shop_data starts empty" in result.warnings[0]


@pytest.mark.parametrize(
    ("declaration", "text"),
    [
        (StackDeclaration("no good"), "no good"),
        (declare(service("a", "a:1"), service("A", "a:1")), "declared more than once"),
        (declare(service("a", "a:1", labels={STACK_LABEL: "bank"})), "must have the label"),
        (declare(files=(evolve(secret(b""), number=FileNumber(1)),)), "not their version numbers"),
        (declare(left_out=("x",) * 2001), "the limit is 2000"),
    ],
)
def test_malformed_declaration_is_refused(declaration: StackDeclaration, text: str) -> None:
    with pytest.raises(SwarmError, match=text):
        StackWorld().deploy(declaration)


def test_release_that_would_not_fit_in_an_entry_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(validation, "RELEASE_BYTES_MAX", 100)
    with pytest.raises(SwarmError, match="too large"):
        StackWorld().deploy(shop(1))


def test_volumes_are_created_before_services_and_failover_is_changed_around_them() -> None:
    world, db = StackWorld(), mount("db", "shop_data", at_most_one=True)
    rule = VolumeCopies("shop_data", 1, 60, Failover.COPY, True, 600)
    first = declare(db, copies=(rule,), volumes=(CsiVolumeSpec("shop_disk", "disks"),))
    assert list_steps(world.deploy(first)) == ["create shop_disk", "create shop_db", "update shop_data"]
    assert world.finish().error == "" and world.deploy(first).steps == ()
    second = declare(evolve(db, at_most_one=False), copies=(evolve(rule, on_loss=Failover.WAIT),))
    assert list_steps(world.deploy(second)) == ["update shop_data", "update shop_db"] and world.finish().error == ""


def test_large_stack_is_staged_in_entries_that_fit(monkeypatch: pytest.MonkeyPatch) -> None:
    world, sizes = StackWorld(), list[int]()
    commit = world.rehearsal.commit

    def measure_and_commit(groups: Any) -> Any:
        sizes.extend(len(encode_transactions([group])) for group in groups)
        return commit(groups)

    monkeypatch.setattr(world.rehearsal, "commit", measure_and_commit)
    files = tuple([StackFile(FileKind.CONFIG, f"shop_{number}", bytes(400_000), LABELS) for number in range(5)])
    declaration = declare(service("web", "web:1"), files=files, left_out=("shop_debug",))
    assert world.ship(declaration).error == "" and max(sizes) < ENTRY_BYTES_MAX
    batches = stack_fragments.batch_declaration(declaration, 1_000_000)
    assert len(batches) == 3 and stack_fragments.join_fragments("shop", batches) == declaration


def test_long_description_is_cut_between_words() -> None:
    (step,) = history.shorten_steps([ReleaseStep(StepVerb.UPDATE, "service", "web", "secret bank_password, " * 20)])
    assert len(step.text) <= history.STEP_TEXT_BYTES_MAX and step.text.endswith(("secret ...", "bank_password, ..."))


def test_label_of_the_docker_cli_is_kept_with_the_image() -> None:
    stored = service("web", "web:1", labels={**LABELS, "com.docker.stack.image": "web:1"})
    assert merge_with_stored_spec(stored, service("web", "web:1")) == stored


def test_concurrent_releases_cannot_exceed_a_quota_together() -> None:
    world = StackWorld()
    world.set_users(evolve(ANNA, stacks=("shop", "blog"), quota=Quota(tasks=3)))
    for name in ("shop", "blog"):
        web = evolve(service("web", "web:1", replicas=2), name=f"{name}_web", labels={STACK_LABEL: name})
        assert world.deploy(StackDeclaration(name, services=(web,)), author="@anna").problems == ()
    world.pass_time(1)
    assert len(list(world.store.services())) == 1
    errors = [release.error for name in ("shop", "blog") for release in world.store.stacks.list_releases(name)]
    assert sum("4 tasks, but the quota is 3" in error for error in errors) == 1


@pytest.mark.parametrize(("grants", "is_warned"), [(("shop",), True), (("shop", "shop_prod"), False)])
def test_admin_is_warned_about_a_stack_that_a_deployer_created(grants: tuple[str, ...], is_warned: bool) -> None:
    world = StackWorld()
    world.set_users(evolve(ANNA, stacks=grants))
    web = service("prod_web", "web:1", labels={STACK_LABEL: "shop_prod"})
    declaration = StackDeclaration("shop_prod", services=(web,))
    world.deploy(declaration, author="@anna")
    assert world.deploy(declaration, author="@anna", plan_only=True).warnings == ()
    warnings = world.deploy(declaration, plan_only=True).warnings
    assert any("created by the deployer anna" in warning for warning in warnings) == is_warned


@pytest.mark.parametrize("content", [DirectoryContent.FILES, DirectoryContent.POSTGRESQL])
def test_database_of_a_removed_stack_is_mentioned_even_if_it_was_mounted_differently(content: DirectoryContent) -> None:
    world = StackWorld()
    record = DataMount(NodeId("a"), DataMountKind.NAMED, "store_data", "store_db", Slot(1), "/other", content, "store")
    world.commit(Create(Volume("store_data", (VolumePrimary(NodeId("a"), "a"),))), Create(record))
    warnings = world.deploy(declare(mount("web", "shop_data")), plan_only=True).warnings
    assert any("shop_data starts empty" in text for text in warnings) == (content is not DirectoryContent.FILES)
