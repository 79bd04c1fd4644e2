"""Tests how the platforms of a registry's image are stored and used for placement."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.image import parse_registry_image
from swarm.model.objects import Node
from swarm.model.one_off import build_one_off_spec
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import ImagePlatforms, Placement, Platform, ServiceSpec
from swarm.model.stacks import ReleaseResult, StackDeclaration
from swarm.model.states import Role
from swarm.model.store.store import Store
from swarm.model.versions import compute_transaction_version
from swarm.plan.requests.service_specs import normalize_service_spec
from swarm.plan.scheduler.filters import find_static_failure
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.scheduler.requirements import build_requirements, compute_requirements_key
from swarm.plan.stacks.specs import merge_with_stored_spec
from tests.plan.images.test_uploads import AMD, ARM, make_digest, make_node, make_service, make_spec, make_store
from tests.plan.members import RAFT_MEMBER
from tests.plan.stacks.test_rollback import describe_node
from tests.plan.stacks.world import StackWorld, declare, service

SERVER = make_node("server", version=Feature.IMAGE_PLATFORMS)
PI = make_node("pi", machine="aarch64", version=Feature.IMAGE_PLATFORMS)


def make_resolved_spec(number: int, *platforms: Platform) -> ServiceSpec:
    spec = make_spec(f"app:1@{make_digest(number)}")
    return evolve(spec, image_platforms=ImagePlatforms(make_digest(number), platforms)) if platforms else spec


def normalize(store: Store, spec: ServiceSpec, stored: ServiceSpec | None = None) -> ServiceSpec:
    current = None if stored is None else make_service(stored)[0]
    return normalize_service_spec(store, spec, current, check_templates=lambda *_: None)[0]


def list_suitable_nodes(spec: ServiceSpec) -> list[Node]:
    store = make_store(SERVER, PI)
    need = build_requirements(spec, store.networks, store.images)
    return [node for node in (SERVER, PI) if find_static_failure(need, node) is None]


@pytest.mark.parametrize(
    ("listed", "expected"),
    [
        (["linux/amd64", "unknown/unknown", "linux/arm", "linux/arm"], (AMD, Platform("arm", "linux"))),
        (["linux/amd64", "/"], ()),
        ([], ()),
    ],
)
def test_engines_answer_is_parsed(listed: list[str], expected: tuple[Platform, ...]) -> None:
    platforms = [dict(zip(("os", "architecture"), text.split("/"), strict=True)) for text in listed]
    answer = {"Descriptor": {"digest": "sha256:a"}, "Platforms": platforms or None}
    assert parse_registry_image(answer) == ImagePlatforms("sha256:a", expected)


@pytest.mark.parametrize(("architecture", "node"), [("armhf", PI), ("armel", PI), ("aarch64", PI), ("x86-64", SERVER)])
def test_architecture_aliases_of_containerd_are_accepted(architecture: str, node: Node) -> None:
    spec = make_resolved_spec(1, Platform(architecture, "linux"))
    assert list_suitable_nodes(normalize(make_store(SERVER, PI), spec)) == [node]


def test_tasks_are_placed_on_nodes_that_can_run_the_image() -> None:
    spec = make_resolved_spec(1, ARM)
    assert list_suitable_nodes(spec) == list_suitable_nodes(build_one_off_spec(spec)) == [PI]
    assert list_suitable_nodes(make_resolved_spec(1, AMD, Platform("arm", "linux"))) == [SERVER, PI]
    assert list_suitable_nodes(evolve(spec, task=evolve(spec.task, placement=Placement(platforms=(AMD,))))) == [SERVER]
    networks = make_store().networks
    assert compute_requirements_key(spec, networks) != compute_requirements_key(make_resolved_spec(1), networks)


def test_platforms_of_an_earlier_image_are_ignored_and_dropped() -> None:
    stored = make_resolved_spec(1, ARM)
    unresolved = evolve(stored, task=make_spec("app:2").task)
    assert list_suitable_nodes(unresolved) == [SERVER, PI]
    assert normalize(make_store(SERVER, PI), unresolved, stored).image_platforms is None


@pytest.mark.parametrize(("before", "after"), [((), (ARM,)), ((ARM,), ())], ids=["after an upgrade", "older client"])
def test_same_image_is_no_change(before: tuple[Platform, ...], after: tuple[Platform, ...]) -> None:
    store = make_store(SERVER, PI)
    stored, desired = normalize(store, make_resolved_spec(1, *before)), make_resolved_spec(1, *after)
    assert merge_with_stored_spec(stored, desired) == normalize(store, desired, stored) == stored


def test_new_image_brings_its_own_platforms() -> None:
    stored, desired = make_resolved_spec(1, ARM), make_resolved_spec(2, AMD)
    assert normalize(make_store(SERVER, PI), merge_with_stored_spec(stored, desired), stored) == desired
    assert [change.split()[0] for change in describe_spec_changes(stored, desired)] == ["image"]


def test_image_that_no_node_can_run_is_refused() -> None:
    with pytest.raises(SwarmError, match="has image app:1 only for linux/arm64, which no node can run") as refused:
        normalize(make_store(SERVER), make_resolved_spec(2, ARM), make_resolved_spec(1, AMD))
    assert refused.value.code is ErrorCode.PRECONDITION


def test_platforms_are_not_stored_while_a_manager_is_older() -> None:
    older, spec = make_node("older", version=Feature.IMAGE_PLATFORMS - 1), make_resolved_spec(1, AMD)
    assert normalize(make_store(SERVER, evolve(older, role=Role.WORKER)), spec) == spec
    assert normalize(
        make_store(SERVER, evolve(older, role=Role.MANAGER, manager=RAFT_MEMBER)), spec
    ) == make_resolved_spec(1)
    assert compute_transaction_version((Create(make_service(spec)[1]),)) == Feature.IMAGE_PLATFORMS


def test_update_is_refused_if_the_constraints_exclude_every_suitable_node() -> None:
    def constrain(spec: ServiceSpec, hostname: str) -> ServiceSpec:
        return evolve(spec, task=evolve(spec.task, placement=Placement((f"node.hostname=={hostname}",))))

    store, spec = make_store(SERVER, PI), make_resolved_spec(2, ARM)
    with pytest.raises(SwarmError, match=r"the nodes are linux/amd64 \(counting only nodes that meet the constraints"):
        normalize(store, constrain(spec, "server"), make_resolved_spec(1, AMD))
    for hostname in ("pi", "not-joined-yet"):
        assert normalize(store, constrain(spec, hostname)).image_platforms == spec.image_platforms


def test_stack_follows_its_images_platform_through_an_upgrade_and_a_rollback() -> None:
    def declare_web(number: int, platform: Platform) -> StackDeclaration:
        listed = ImagePlatforms(make_digest(number), (platform,))
        return declare(service("web", f"web:1@{listed.digest}", replicas=2, image_platforms=listed))

    def list_used_nodes() -> set[str]:
        return {task.node_id for task in world.store.tasks() if task.is_live}

    world = StackWorld(Scheduler())
    world.add_node("pi", executors=("docker",), platform=ARM)
    describe_node(world, Role.MANAGER, version=Feature.IMAGE_PLATFORMS - 1, platform=AMD)
    assert world.ship(declare_web(1, AMD)).result is ReleaseResult.SUCCEEDED
    describe_node(world, Role.MANAGER, version=Feature.IMAGE_PLATFORMS)
    assert not world.deploy(declare_web(1, AMD)).steps
    world.ship(declare_web(2, ARM))
    assert list_used_nodes() == {"pi"}
    world.ship(declare_web(3, AMD))
    assert list_used_nodes() == {"a"}
    world.roll_back_stack()
    world.finish()
    assert list_used_nodes() == {"pi"}
