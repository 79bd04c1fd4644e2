"""Tests releases that add, move and protect routes."""

from __future__ import annotations

import pytest

from swarm.model.specs import Dependency, Port, Replicated
from swarm.model.stacks import FailurePolicy, ReleaseResult, StackDeclaration
from swarm.model.states import PublishMode
from swarm.plan.ingress.logins import hash_login
from tests.plan.ingress.admission_world import ANNA, BOB, RouteWorld, make_spec
from tests.plan.stacks.world import declare, list_steps, secret


def watch_host(world: RouteWorld, host: str) -> list[str]:
    """Return a live list of the services that serve a host in turn. A service without a running task is marked."""
    history: list[str] = []

    def record(*_: object) -> None:
        name = world.map_paths(host).get("", "nobody")
        if name not in history[-1:]:
            history.append(name if name == "nobody" or world.running(name) else f"{name} without a task")

    world.checks.append(record)
    return history


@pytest.mark.parametrize("new_name", ["shop_a", "shop_z"])
@pytest.mark.parametrize("is_renamed", [True, False])
def test_host_moves_between_services_without_a_gap_and_back(new_name: str, is_renamed: bool) -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_old", "a.test:80")), author=ANNA)
    history = watch_host(world, "a.test")
    services = [make_spec(new_name, "a.test:80"), *([] if is_renamed else [make_spec("shop_old")])]
    assert world.ship(declare(*services), prune=True, author=ANNA).result is ReleaseResult.SUCCEEDED
    assert world.roll_back_stack(author=ANNA).problems == ()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert history == ["shop_old", new_name, "shop_old"]


@pytest.mark.parametrize("policy", [FailurePolicy.ROLLBACK, FailurePolicy.AUTO])
def test_host_stays_with_the_old_service_if_the_new_one_fails(policy: FailurePolicy) -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_old", "a.test:80")))
    history = watch_host(world, "a.test")
    world.broken.add("app:2")
    assert world.ship(declare(make_spec("shop_new", "a.test:80", image="app:2")), policy, prune=True).error
    world.edit("old", labels={**world.service("shop_old").spec.labels, "note": "changed later"})
    assert history == ["shop_old"]


def test_host_stays_with_the_old_service_if_an_operator_stops_the_new_one() -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_old", "a.test:80")))
    history = watch_host(world, "a.test")
    world.deploy(declare(make_spec("shop_new", "a.test:80")), prune=True)
    world.pass_time(60, until=lambda: world.store.get_service_by_name("shop_new") is not None)
    world.edit("new", mode=Replicated(0))
    assert "scaled to 0" in world.finish().error
    assert history == ["shop_old"] and world.running("shop_old")


def test_host_moves_to_a_service_that_is_declared_without_replicas() -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_old", "a.test:80")))
    release = world.ship(declare(make_spec("shop_new", "a.test:80", mode=Replicated(0))), prune=True)
    assert release.result is ReleaseResult.SUCCEEDED


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (("a.test:80", "b.test:80"), ("b.test:80", "a.test:80")),
        (("a.test:80", "a.test:80,share=10"), ("a.test:80,share=10", "a.test:80")),
        (("a.test:80,share=10", "a.test:80"), ("a.test:80", "a.test:80,share=10")),
        (("a.test:80", "b.test,redirect=a.test"), ("a.test,redirect=b.test", "b.test:80")),
    ],
)
def test_services_exchange_their_roles_in_one_release(before: tuple[str, str], after: tuple[str, str]) -> None:
    world = RouteWorld()
    for one, two in (before, after):
        assert world.ship(declare(make_spec("shop_one", one), make_spec("shop_two", two))).error == ""
    assert world.deploy(declare(make_spec("shop_one", after[0]), make_spec("shop_two", after[1]))).steps == ()


def test_route_moves_to_a_service_that_starts_after_the_old_one() -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_api", "a.test:80")))
    front = make_spec("shop_front", "a.test:80", after=(Dependency("shop_api"),))
    assert world.ship(declare(make_spec("shop_api"), front)).error == ""
    assert world.map_paths("a.test") == {"": "shop_front"}


def test_plan_reports_duplicates_and_foreign_hosts() -> None:
    world = RouteWorld()
    world.put("blog_web", "blog.test:80", by=BOB)
    world.ship(declare(make_spec("shop_old", "old.test:80")))
    specs = [("shop_a", "a.test:80"), ("shop_b", "a.test:80"), ("shop_c", "blog.test/x:80"), ("shop_d", "old.test:80")]
    result = world.deploy(declare(*(make_spec(*spec) for spec in specs)), author=ANNA, plan_only=True)
    assert [problem.text for problem in result.problems] == [
        "service shop_b: a.test is already routed by service shop_a",
        "service shop_c: blog.test belongs to stack blog",
        "service shop_d: old.test is already routed by service shop_old",
    ]


def test_dropped_host_is_reserved_until_the_release_has_ended() -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_web", "a.test:80")))
    world.deploy(declare(make_spec("shop_web"), make_spec("shop_api")))
    world.pass_time(60, until=lambda: not world.map_paths("a.test"))
    assert "belongs to stack shop" in world.refuse("blog_web", "a.test:80", by=BOB)
    world.finish()
    world.put("blog_web", "a.test:80", by=BOB)
    assert "belongs to stack blog" in world.roll_back_stack(author=ANNA).problems[0].text


@pytest.mark.parametrize("mode", PublishMode)
def test_one_release_replaces_a_proxy_service_by_routes_and_can_be_undone(mode: PublishMode) -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_traefik", ports=(Port(443, 443, mode=mode),))))
    assert world.ship(declare(make_spec("shop_web", "a.test:80")), prune=True).error == ""
    assert world.roll_back_stack().problems == ()
    assert world.finish().error == ""


def declare_protected(logins: bytes) -> StackDeclaration:
    web = make_spec("shop_web", "a.test:80,auth=shop_logins,allow=10.0.0.0/8", after=(Dependency("shop_api"),))
    return declare(make_spec("shop_api", "a.test/api:80"), web, files=(secret(logins, "shop_logins"),))


def test_host_is_protected_whichever_service_exists() -> None:
    world, exposed = RouteWorld(), []
    world.checks.append(
        lambda *_: exposed.append(bool(world.map_paths("a.test")) and not world.get_site("a.test").logins)
    )
    world.ship(declare_protected(b"ann:one"), author=ANNA)
    world.remove("shop_web")
    assert exposed and not any(exposed)
    assert world.get_site("a.test").allow == ("10.0.0.0/8",)


def test_new_logins_are_deployed_without_replacing_tasks_and_outlast_a_rollback() -> None:
    world = RouteWorld()
    world.ship(declare_protected(b"ann:one"))
    tasks = world.running_ids()
    assert world.deploy(declare_protected(b"ann:one")).steps == ()
    steps = list_steps(world.deploy(declare_protected(b"ann:two")))
    assert steps == ["update shop_logins", "update shop_api", "update shop_web"]
    world.finish()
    assert world.get_site("a.test").logins == (hash_login(b"ann:two"),)
    assert world.roll_back_stack().problems == ()
    world.finish()
    assert world.get_site("a.test").logins == (hash_login(b"ann:two"),)
    assert world.running_ids() == tasks


def test_new_logins_reach_a_service_outside_the_stack() -> None:
    world = RouteWorld()
    world.ship(declare_protected(b"ann:one"))
    world.converge("admin", "b.test:80,auth=shop_logins")
    world.ship(declare_protected(b"ann:two"))
    assert world.get_site("b.test").logins == (hash_login(b"ann:two"),)
