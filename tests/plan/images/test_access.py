"""Tests which stack owns a local image, who may run it, and which image names a node may assign."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.ids import ClusterId, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Cluster, Node, Revision, Service
from swarm.model.specs import ContainerSpec, HostedImage, NodeDescription, ServiceSpec, TaskSpec
from swarm.model.specs.confinement import Confinement
from swarm.model.stacks import Stack
from swarm.model.store.store import Store
from swarm.model.users import User, UserRole
from swarm.plan.images.access import (
    find_image_refusal,
    find_owner_stack,
    find_substitute_image_name,
    list_stacks,
    may_assign_image_name,
)

SHOP, BLOG, NEUTRAL, PUBLIC = (f"sha256:{digit * 64}" for digit in "1234")
HELD = (
    HostedImage(SHOP, "shop-app:latest", 1),
    HostedImage(BLOG, "blog-app:latest", 1),
    HostedImage(NEUTRAL, "myapp:latest", 1),
)


def make_spec(name: str, image: str, stack: str = "", label: str = "") -> ServiceSpec:
    labels = {STACK_LABEL: label} if label else {}
    return ServiceSpec(
        name, TaskSpec(ContainerSpec(image)), labels=labels, confinement=Confinement(stack) if stack else None
    )


def make_store(*specs: ServiceSpec) -> Store:
    store = Store()
    people = (User("bob", UserRole.DEPLOYER, ("Blog", "nginx", "grafana")),)
    changes = [
        Create(Cluster(ClusterId("c"), people=people)),
        Create(Node(NodeId("m1"), description=NodeDescription(images=HELD))),
    ]
    for spec in specs:
        changes += [
            Create(Service(ServiceId(spec.name), spec)),
            Create(Revision(ServiceId(spec.name), RevisionNumber(1), spec)),
        ]
    [result], _ = store.apply([tuple(changes)], Version(1))
    assert result is None
    return store


@pytest.mark.parametrize(
    ("name", "owner"),
    [
        *((name, "blog") for name in ("blog", "blog-app", "blog_app:2", "blog/app", "blog/shop-app", "acme/blog-app")),
        *((name, "blog") for name in ("docker.io/library/blog-app", "localhost/blog-app", "a.io:5000/blog/app:1")),
        ("shop-app", "shop"),
        ("shop-admin-app", "shop-admin"),
        *((name, "") for name in ("busybox", "my-app", "blogger", "app:blog", "blog.io/app")),
    ],
)
def test_name_determines_the_owner(name: str, owner: str) -> None:
    assert find_owner_stack(name, {"blog", "shop", "shop-admin"}) == owner


def test_stacks_come_from_users_and_services_but_not_from_a_forged_label() -> None:
    services = [("wiki_db", ""), ("big_team_db", "big_team"), ("shop_x", "busybox"), ("myapp", "")]
    store = make_store(*(make_spec(name, "nginx", label=label) for name, label in services))
    assert list_stacks(store) == {"blog", "nginx", "grafana", "wiki", "big_team", "shop"}


@pytest.mark.parametrize(
    "image",
    [
        "blog-app",
        "docker.io/library/blog-app:latest",
        f"blog-app@{BLOG}",
        f"shop-app@{BLOG}",
        f"x@{BLOG}",
        f"blog-app@{SHOP}",
    ],
)
def test_offered_image_or_name_of_another_stack_is_refused(image: str) -> None:
    spec = make_spec("shop_x", image)
    assert "belongs to the stack blog" in find_image_refusal(make_store(), spec, ["shop"])
    assert not find_image_refusal(make_store(), spec, ["shop", "BLOG"])


@pytest.mark.parametrize(
    "image", ["shop-app", f"shop-app@{SHOP}", "myapp", f"myapp@{NEUTRAL}", "nginx", f"grafana/grafana:11@{PUBLIC}"]
)
def test_own_neutral_and_registry_images_are_accepted(image: str) -> None:
    assert not find_image_refusal(make_store(), make_spec("shop_x", image), ["shop"])


def test_only_an_admins_revision_adds_an_offered_name() -> None:
    image = f"shop-copy:latest@{BLOG}"
    by_deployer, by_admin = make_store(make_spec("shop_x", image, "shop")), make_store(make_spec("shop_x", image))
    assert (find_substitute_image_name(by_deployer, image), may_assign_image_name(by_deployer, image)) == (
        "blog-app:latest",
        False,
    )
    assert (find_substitute_image_name(by_admin, image), may_assign_image_name(by_admin, image)) == ("", True)


@pytest.mark.parametrize(("user", "is_assigned"), [("blog_web", False), ("shop_web", True)])
def test_deployer_cannot_reassign_a_name_another_stack_uses_without_a_digest(user: str, is_assigned: bool) -> None:
    image = f"myapp:latest@{NEUTRAL}"
    store = make_store(make_spec("shop_x", image, "shop"), make_spec(user, "myapp"))
    assert may_assign_image_name(store, image) is is_assigned


@pytest.mark.parametrize(("creator", "is_assigned"), [("@admin", False), ("", True)])
def test_deployer_cannot_reassign_a_name_that_a_foreign_stack_with_their_prefix_uses(
    creator: str, is_assigned: bool
) -> None:
    image = f"myapp:latest@{NEUTRAL}"
    member = evolve(make_spec("shop_prod_web", "myapp"), labels={STACK_LABEL: "shop_prod"})
    store = make_store(make_spec("shop_x", image, "shop"), member)
    store.apply([(Create(Stack("shop_prod", creator)),)], Version(store.version + 1))
    assert may_assign_image_name(store, image) is is_assigned
