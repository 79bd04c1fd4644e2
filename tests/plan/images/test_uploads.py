"""Tests who may upload an image, which node receives it, what it may reuse, and how its platform affects placement."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ClusterId, Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Cluster, Node, NodeStatus, Revision, Service, StoreObject, Task, TaskStatus
from swarm.model.specs import (
    ContainerSpec,
    HostedImage,
    NodeDescription,
    NodeSpec,
    Placement,
    Platform,
    ServiceSpec,
    SharedName,
    TaskSpec,
)
from swarm.model.stacks import Stack
from swarm.model.states import Availability, NodeState, Role, TaskState
from swarm.model.store.image_table import ImagePlatformTable
from swarm.model.store.store import Store
from swarm.model.users import User, UserRole
from swarm.plan.images import uploads
from swarm.plan.images.access import find_image_refusal, may_assign_image_name
from swarm.plan.images.platforms import can_run_image, check_image_platform
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import Filter, describe_filter_failure, find_static_failure
from swarm.plan.scheduler.requirements import build_placement_demand, compute_requirements_key
from tests.plan.members import RAFT_MEMBER

AMD, ARM = Platform("amd64", "linux"), Platform("arm64", "linux")
DAN = User("dan", UserRole.DEPLOYER, ("shop",))
USERS = (DAN, User("bob", UserRole.DEPLOYER, ("blog", "nginx", "shop-admin")), User("ann", UserRole.ADMIN), User("vi"))
NOW = Instant(1_000_000.0)


def make_digest(number: int) -> str:
    return f"sha256:{number:064}"


def make_image(
    number: int, *names: str, at: float = 1.0, is_uploaded: bool = True, platform: Platform = AMD, size: int = 1
) -> HostedImage:
    shared = tuple(SharedName(name, at, is_uploaded) for name in names)
    return HostedImage(make_digest(number), names[0], size, platform, shared)


def make_node(name: str, *images: HostedImage, machine: str = "x86_64", version: int = Feature.IMAGE_UPLOADS) -> Node:
    description = NodeDescription(
        name, Platform(machine, "linux"), executors=("docker",), images=images, version=version
    )
    return Node(NodeId(name), description=description, status=NodeStatus(NodeState.READY))


def make_spec(image: str, name: str = "shop_web") -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec(image)))


def make_service(spec: ServiceSpec) -> tuple[Service, Revision]:
    return Service(ServiceId(spec.name), spec), Revision(ServiceId(spec.name), RevisionNumber(1), spec)


def make_store(*objects: StoreObject) -> Store:
    store = Store()
    [result], _ = store.apply([tuple(map(Create, (Cluster(ClusterId("c"), people=USERS), *objects)))], Version(1))
    assert result is None
    return store


def expect_error(call: Callable[[], object], code: ErrorCode, text: str) -> None:
    with pytest.raises(SwarmError, match=text) as raised:
        call()
    assert raised.value.code is code


# --- names -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("name", "layers", "text"),
    [
        ("Shop", (), "lowercase"),
        (f"shop@{make_digest(1)}", (), "digest or an ID"),
        ("s" * 201, (), "201 characters"),
        ("shop", (make_digest(1),) * 128, "128 layers"),
        ("shop", ("sha256:../../key",), "not a SHA-256 digest"),
    ],
)
def test_malformed_upload_is_refused(name: str, layers: tuple[str, ...], text: str) -> None:
    uploads.validate_upload("shop:1", (make_digest(1),) * 127)
    expect_error(lambda: uploads.validate_upload(name, layers), ErrorCode.INVALID, text)


@pytest.mark.parametrize("name", ["shop", "shop-web:2", "shop_staging-web", "shop/web", "ghcr.io/acme/shop-web"])
def test_deployer_uploads_under_own_names(name: str) -> None:
    assert uploads.find_uploading_deployer(make_store(), "dan", name) == DAN


@pytest.mark.parametrize("name", ["blog-web", "shop-admin-web", "blog/shop-web", "busybox", "shopper"])
def test_only_admins_upload_under_other_names(name: str) -> None:
    store = make_store()
    expect_error(lambda: uploads.find_uploading_deployer(store, "dan", name), ErrorCode.DENIED, "may not upload")
    assert uploads.find_uploading_deployer(store, "ann", name) is None
    assert uploads.find_uploading_deployer(store, "", name) is None


@pytest.mark.parametrize("user", ["vi", "removed"])
def test_demoted_or_removed_user_cannot_upload(user: str) -> None:
    expect_error(lambda: uploads.find_uploading_deployer(make_store(), user, "shop"), ErrorCode.DENIED, "no longer")


@pytest.mark.parametrize(("creator", "is_used"), [("@ann", False), ("@dan", False), ("@bob", True), ("", True)])
def test_upload_is_not_used_by_a_stack_that_is_foreign_to_the_uploaders(creator: str, is_used: bool) -> None:
    store = make_store(make_node("a", make_upload(1, "nginx:latest", "bob")), Stack("nginx_prod", creator))
    assert bool(uploads.find_image_by_name(store, "nginx", "nginx_prod_proxy")) is is_used


def test_upload_under_a_public_name_affects_no_other_stack() -> None:
    store = make_store(make_node("a", make_image(1, "nginx:latest"), make_image(2, "app:1", is_uploaded=False)))
    assert not may_assign_image_name(store, f"nginx@{make_digest(1)}")
    assert may_assign_image_name(store, f"app:1@{make_digest(2)}")
    assert uploads.find_image_by_name(store, "nginx", "shop_proxy") == ""
    assert uploads.find_image_by_name(store, "docker.io/library/nginx", "nginx_proxy") == make_digest(1)
    assert find_image_refusal(store, make_spec("nginx"), ["shop"]) == ""


def test_build_for_staging_runs_in_production_if_the_deployer_owns_it_or_uploaded_it_too() -> None:
    spec = make_spec(f"shop-web@{make_digest(1)}")
    staged = make_store(make_node("a", make_image(1, "blog-web:latest")))
    assert find_image_refusal(staged, spec, ["shop", "blog"]) == ""
    assert "belongs to the stack blog" in find_image_refusal(staged, spec, ["shop"])
    uploaded_twice = make_store(make_node("a", make_image(1, "blog-web:latest", "shop-web:latest")))
    assert find_image_refusal(uploaded_twice, spec, ["shop"]) == ""


def test_name_resolves_to_newest_build_and_never_to_a_guess() -> None:
    new, old = make_image(1, "shop-web:latest", at=9), make_image(2, "shop-web:latest", at=5)
    store = make_store(make_node("a", old), make_node("b", new))
    assert uploads.find_image_by_name(store, "shop-web", "shop_web") == new.digest
    assert uploads.find_image_by_name(store, "shop-web:2", "shop_web") == ""
    undated = [HostedImage(make_digest(number), "app:latest", 1) for number in (1, 2)]
    assert uploads.find_image_by_name(make_store(make_node("a", undated[0])), "app", "web") == make_digest(1)
    assert uploads.find_image_by_name(make_store(make_node("a", *undated)), "app", "web") == ""


def make_upload(number: int, name: str, deployer: str) -> HostedImage:
    """Return an image that `deployer` has uploaded. A higher number means a later upload."""
    return evolve(make_image(number, name), names=(SharedName(name, float(number), True, deployer),))


@pytest.mark.parametrize("name", ["shop-web:latest", "shop_prod-web:latest"])
@pytest.mark.parametrize(
    ("creator", "author", "counts"),
    [("@ann", "@ann", False), (None, "@ann", False), (None, "@dan", True), ("@dan", "@ann", True), ("", "@ann", True)],
)
def test_upload_counts_only_for_stacks_that_its_deployer_owns(
    name: str, creator: str | None, author: str, counts: bool
) -> None:
    stacks = () if creator is None else (Stack("shop_prod", creator),)
    store = make_store(make_node("a", make_upload(1, name, ""), make_upload(2, name, "dan")), *stacks)
    digest = uploads.find_image_by_name(store, name, "shop_prod_web", "shop_prod", author)
    assert digest == make_digest(2 if counts else 1)


def test_upload_counts_for_a_granted_stack_until_its_deployer_is_removed() -> None:
    for deployer, digest in (("dan", make_digest(2)), ("ann", make_digest(2)), ("removed", "")):
        store = make_store(make_node("a", make_upload(1, "shop-web:1", ""), make_upload(2, "shop-web:1", deployer)))
        assert uploads.find_image_by_name(store, "shop-web:1", "shop_web", "shop", "@ann") == digest
        assert uploads.find_image_by_name(store, "shop-web:1", "shop_web") == digest


# --- the receiving node ----------------------------------------------------------------------------------------------
def choose_target(store: Store, deployer: User | None = DAN, platform: Platform = AMD) -> uploads.UploadTarget:
    return uploads.choose_upload_target(store, deployer, "shop-web:latest", platform, NodeId("a"))


def test_node_with_previous_build_is_preferred_then_the_logins_manager() -> None:
    assert choose_target(make_store(make_node("a"), make_node("b"))).node_id == "a"
    holder = make_node("b", make_image(1, "shop-web:1"))
    assert choose_target(make_store(make_node("a"), holder)).node_id == "b"
    drained = evolve(holder, spec=NodeSpec(availability=Availability.DRAIN))
    assert choose_target(make_store(make_node("a"), drained)).node_id == "a"
    assert choose_target(make_store(make_node("a"), make_node("b", machine="aarch64")), platform=ARM).node_id == "b"


@given(st.lists(st.sampled_from(["shop-web:1", "shop-db:1", "blog-web:1", "shop-admin-x:1", "base:1"]), max_size=8))
def test_deployer_reuses_exactly_the_images_that_they_may_run(names: list[str]) -> None:
    images = [make_image(number, name) for number, name in enumerate(names)]
    store = make_store(make_node("a", *images))
    runnable = {one.digest for one in images if not find_image_refusal(store, make_spec(f"x@{one.digest}"), ["shop"])}
    assert set(choose_target(store).reusable) == runnable
    assert len(choose_target(store, None).reusable) == len(images)


def test_upload_without_a_suitable_node_is_refused() -> None:
    expect_error(lambda: choose_target(make_store()), ErrorCode.NOT_FOUND, "no ready node has a Docker Engine")
    store = make_store(make_node("a"))
    expect_error(lambda: choose_target(store, platform=ARM), ErrorCode.PRECONDITION, "--platform linux/amd64")
    expect_error(lambda: choose_target(make_store(make_node("a", version=8))), ErrorCode.NOT_FOUND, "older version")
    full = make_store(make_node("a", *(make_image(number, "blog-web:1") for number in range(200))))
    expect_error(lambda: choose_target(full), ErrorCode.PRECONDITION, "too many images")


def test_older_manager_blocks_uploads_but_older_worker_does_not() -> None:
    old = make_node("b", version=8)
    uploads.require_upload_support(make_store(old))
    store = make_store(evolve(old, role=Role.MANAGER, manager=RAFT_MEMBER))
    expect_error(lambda: uploads.require_upload_support(store), ErrorCode.NOT_FOUND, "manager b has an older version")


def test_nodes_that_run_an_earlier_build_prefetch() -> None:
    web, other = make_spec(f"shop-web:1@{make_digest(1)}"), make_spec("shop-web-db", "shop_db")
    tasks = [
        Task(TaskId(node), ServiceId(spec.name), RevisionNumber(1), Slot(slot), NodeId(node), status=TaskStatus(state))
        for slot, (spec, node, state) in enumerate(
            [(web, "a", TaskState.RUNNING), (web, "b", TaskState.FAILED), (other, "c", TaskState.RUNNING)], 1
        )
    ]
    store = make_store(*map(make_node, "abc"), *make_service(web), *make_service(other), *tasks)
    assert uploads.list_prefetching_nodes(store, "shop-web:2", AMD) == ["a"]
    assert uploads.list_prefetching_nodes(store, "shop-web:2", ARM) == []


# --- limits ----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("deployer", [DAN, None])
def test_only_own_old_and_unneeded_uploads_are_evicted(deployer: User | None) -> None:
    own = [make_image(number, f"shop-web:{number}", at=number) for number in range(1, 14)]
    others = [
        make_image(20, "blog-web:1", at=0.5),
        make_image(21, "shop-web:a", "blog-web:2", at=0.5),
        make_image(22, "shop-web:b", at=0.5, is_uploaded=False),
    ]
    store = make_store(make_node("a", *own, *others), *make_service(make_spec(f"shop-web@{make_digest(1)}")))
    assert uploads.plan_upload_evictions(store, deployer, "shop-web", NOW) == [make_digest(3), make_digest(2)]
    assert uploads.plan_upload_evictions(store, deployer, "shop-web", Instant(100.0)) == []


@pytest.mark.parametrize(("count", "size"), [(uploads.UNUSED_UPLOADS_MAX, 1), (1, uploads.UNUSED_UPLOAD_BYTES_MAX)])
def test_deployer_with_too_many_unused_uploads_must_wait(count: int, size: int) -> None:
    store = make_store(make_node("a", *(make_image(n, f"shop-{n}:1", at=NOW, size=size) for n in range(count))))
    expect_error(lambda: uploads.plan_upload_evictions(store, DAN, "shop", NOW), ErrorCode.PRECONDITION, "the limit")
    assert uploads.plan_upload_evictions(store, None, "shop", NOW) == []
    uploads.plan_upload_evictions(store, DAN, "shop", Instant(NOW + uploads.UNUSED_UPLOAD_GRACE_S + 1))


# --- platforms -------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("machine", "architecture", "can_run"),
    [("x86_64", "amd64", True), ("x86_64", "386", True), ("aarch64", "arm", True), ("armv7l", "arm64", False),
     ("x86_64", "arm64", False), ("x86_64", "", True)],
)  # fmt: skip
def test_node_runs_its_own_and_32_bit_images(machine: str, architecture: str, can_run: bool) -> None:
    assert can_run_image(Platform(machine, "linux"), Platform(architecture, "linux")) is can_run


def test_image_platform_restricts_placement_unless_the_spec_names_one() -> None:
    amd, arm = make_node("a"), make_node("b", make_image(1, "shop-web:1", platform=ARM), machine="aarch64")
    store, spec = make_store(amd, arm), make_spec(f"shop-web:1@{make_digest(1)}")
    demand = build_placement_demand(spec, store.networks, store.images)
    assert [find_static_failure(demand.need, node) for node in (amd, arm)] == [Filter.PLATFORM, None]
    reason = describe_filter_failure(Filter.PLATFORM, demand, NodeCapacity(0, amd, store.get_node_usage(amd.id)), 0)
    assert reason == "needs platform linux/arm64 for its image, but is linux/x86_64"
    keys = {compute_requirements_key(one, store.networks, store.images) for one in (spec, make_spec("nginx"))}
    assert len(keys) == 2
    emulated = evolve(spec, task=evolve(spec.task, placement=Placement(platforms=(AMD,))))
    assert find_static_failure(build_placement_demand(emulated, store.networks, store.images).need, amd) is None


def test_switch_to_an_image_that_no_node_runs_is_refused() -> None:
    holder, spec = make_node("a", make_image(1, "shop-web:1", platform=ARM)), make_spec(f"shop-web:1@{make_digest(1)}")
    store = make_store(holder)
    expect_error(lambda: check_image_platform(store, spec, None), ErrorCode.PRECONDITION, "--platform linux/amd64")
    check_image_platform(store, spec, spec)  # other changes to such a service remain possible
    check_image_platform(store, make_spec("nginx"), spec)
    check_image_platform(make_store(holder, make_node("b", machine="aarch64")), spec, None)


_REPORTS = st.dictionaries(st.integers(1, 3), st.sampled_from([AMD, ARM, Platform()]))


@given(st.lists(st.tuples(st.sampled_from("ab"), st.none() | _REPORTS), max_size=8))
def test_platform_index_equals_a_scan_of_all_nodes(steps: list[tuple[str, dict[int, Platform] | None]]) -> None:
    table, nodes = ImagePlatformTable(), dict[str, Node | None]()
    for name, report in steps:
        images = [make_image(number, "app:1", platform=platform) for number, platform in (report or {}).items()]
        before, nodes[name] = nodes.get(name), None if report is None else make_node(name, *images)
        table.put_node(before, nodes[name])
    held = [image for node in nodes.values() if node for image in node.description.images]
    for digest in map(make_digest, (1, 2, 3)):
        assert set(table.get_platforms(digest)) == {one.platform for one in held if one.digest == digest} - {Platform()}
