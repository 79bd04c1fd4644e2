"""Tests that a host never loses its `auth` or `allow` rule unnoticed."""

from __future__ import annotations

import pytest

from swarm.model.specs import Dependency, ReplicatedJob, StartCondition, UpdateConfig
from swarm.model.stacks import FailurePolicy
from swarm.model.states import UpdateOrder, UpdateState
from swarm.plan.ingress.logins import hash_login
from swarm.plan.requests.route_inheritance import warn_about_shared_rules
from swarm.plan.requests.services import remove_service, rollback_service
from swarm.plan.scaling_revisions import build_scale_transaction
from tests.plan.ingress.admission_world import ANNA, BOB, ROLLS_BACK, RouteWorld, make_spec
from tests.plan.stacks.world import OPERATOR, declare

RULES = "auth=shop_logins,allow=10.0.0.0/8"
WARNINGS = [
    "`auth` no longer protects a.test: no login is required",
    "`allow` no longer protects a.test: clients may connect from any address",
]


@pytest.fixture
def world() -> RouteWorld:
    world = RouteWorld()
    world.put_secret("shop_logins", b"ann:one")
    return world


def is_protected(world: RouteWorld) -> bool:
    site = world.get_site("a.test")
    return (site.logins, site.allow) == ((hash_login(b"ann:one"),), ("10.0.0.0/8",))


def remove(world: RouteWorld, name: str, by: str = OPERATOR) -> None:
    world.commit(*world.admit(remove_service(world.store, name)[1], by))


def roll_back(world: RouteWorld, name: str) -> None:
    world.commit(*world.admit(rollback_service(world.store, name, None, OPERATOR, world.now)[1]))


@pytest.mark.parametrize("route", ["a.test:80,share=10", "a.test/api:80"])
@pytest.mark.parametrize("action", ["remove the service", "remove the route", "roll back"])
def test_remaining_service_inherits_the_rules(world: RouteWorld, route: str, action: str) -> None:
    world.converge("shop_web")
    world.converge("shop_web", f"a.test:80,{RULES}")
    world.converge("shop_new", route)
    tasks = world.running("shop_new")
    if action == "remove the service":
        remove(world, "shop_web", ANNA)
    elif action == "remove the route":
        world.put("shop_web", by=ANNA)
        assert not set(WARNINGS) & set(world.warnings)
    else:
        roll_back(world, "shop_web")
    assert is_protected(world)
    world.pass_time(60)
    assert world.running("shop_new") == tasks
    world.put_secret("shop_logins", b"ann:two")
    assert world.get_site("a.test").logins == (hash_login(b"ann:two"),)


def test_inherited_rules_survive_a_rollback(world: RouteWorld) -> None:
    world.converge("shop_web", f"a.test:80,{RULES}")
    world.converge("shop_api", "a.test/api:80")
    world.converge("shop_api", "a.test/api:80", image="app:2")
    remove(world, "shop_web")
    roll_back(world, "shop_api")
    world.pass_time(60)
    assert (world.images("api"), is_protected(world)) == (["app:1"], True)


def test_inheriting_rules_does_not_resume_a_paused_update(world: RouteWorld) -> None:
    world.converge("shop_web", f"a.test:80,{RULES}")
    world.converge("shop_api", "a.test/api:80")
    world.broken.add("app:2")
    world.converge("shop_api", "a.test/api:80", image="app:2", update=UpdateConfig(order=UpdateOrder.START_FIRST))
    remove(world, "shop_web")
    status = world.service("shop_api").update_status
    assert status is not None and status.state is UpdateState.PAUSED


def test_guest_cannot_open_a_host_by_leaving_it(world: RouteWorld) -> None:
    world.put("shop_web", "a.test:80", by=ANNA)
    world.put("blog_web", f"a.test/blog:80,{RULES}")
    remove(world, "blog_web", BOB)
    assert is_protected(world)
    world.put("shop_web", "a.test:80", by=ANNA)
    assert world.get_site("a.test").logins is None


@pytest.mark.parametrize("routes", [["a.test:81"], ["a.test/public:80"]])
def test_removing_rules_from_a_routed_host_warns(world: RouteWorld, routes: list[str]) -> None:
    world.put("shop_web", f"a.test:80,{RULES}", "a.test/public:80", f"b.test:80,{RULES}")
    world.put("shop_web", *routes)
    assert [warning for warning in world.warnings if "no longer" in warning] == WARNINGS


@pytest.mark.parametrize("is_pruned", [True, False])
def test_release_applies_the_file_and_warns_about_the_rules_that_end(world: RouteWorld, is_pruned: bool) -> None:
    api = make_spec("shop_api", "a.test/api:80")
    world.ship(declare(make_spec("shop_web", f"a.test:80,{RULES}"), api))
    declaration = declare(api, *([] if is_pruned else [make_spec("shop_web")]))
    assert set(WARNINGS) <= set(world.deploy(declaration, prune=True, plan_only=True).warnings)
    assert world.ship(declaration, prune=True).error == ""
    assert world.get_site("a.test").logins is None
    assert world.deploy(declaration, prune=True).steps == ()


def test_service_outside_the_stack_inherits_the_rules_of_a_pruned_one(world: RouteWorld) -> None:
    world.ship(declare(make_spec("shop_web", f"a.test:80,{RULES}"), make_spec("shop_db")))
    world.converge("canary", "a.test:80,share=10")
    assert world.ship(declare(make_spec("shop_db")), prune=True).error == ""
    assert is_protected(world)


@pytest.mark.parametrize("has_canary", [True, False])
def test_automatic_rollback_keeps_new_rules_and_says_so(world: RouteWorld, has_canary: bool) -> None:
    world.converge("shop_web", "a.test:80")
    world.broken.add("app:2")
    world.put("shop_web", f"a.test:80,{RULES}", image="app:2", update=ROLLS_BACK)
    if has_canary:
        world.put("shop_new", "a.test:80,share=10")
    world.pass_time(60)
    revision = world.store.revision(world.service("shop_web").id, world.service("shop_web").revision)
    assert revision is not None and world.images("web") == ["app:1"]
    assert is_protected(world) and "the current `auth` is kept for a.test" in revision.note


def test_rollback_keeps_later_rules_after_many_autoscaling_steps(world: RouteWorld) -> None:
    world.converge("shop_web", "a.test:80")
    world.converge("shop_web", "a.test:80", image="app:2")
    world.converge("shop_api", f"a.test/api:80,{RULES}")
    remove(world, "shop_api")
    numbers = world.list_numbers("shop_web")
    for step in range(30):
        world.commit(
            *build_scale_transaction(world.store, world.service("shop_web"), 1 + (step + 1) % 2, "", world.now)
        )
        world.pass_time(60)
    assert world.list_numbers("shop_web") == numbers
    roll_back(world, "shop_web")
    assert is_protected(world)


def test_failed_release_leaves_its_rules_on_the_host_and_says_so(world: RouteWorld) -> None:
    world.ship(declare(make_spec("shop_api", "a.test/api:80")))
    world.broken.add("app:2")
    migration = make_spec("shop_migrate", image="app:2", mode=ReplicatedJob(), after=(Dependency("shop_admin"),))
    admin = make_spec("shop_admin", f"a.test/admin:80,{RULES}")
    api = make_spec("shop_api", "a.test/api:80", after=(Dependency("shop_migrate", StartCondition.COMPLETED),))
    assert "is kept for a.test" in world.ship(declare(api, admin, migration), FailurePolicy.ROLLBACK).error
    assert (world.map_paths("a.test"), is_protected(world)) == ({"/api": "shop_api"}, True)


def test_request_says_which_other_services_a_rule_covers(world: RouteWorld) -> None:
    world.put("shop_web", "a.test:80")
    assert warn_about_shared_rules(world.store, make_spec("shop_new", "a.test:80,share=5,allow=10.0.0.0/8")) == [
        "`allow` covers all of a.test, including the routes of service shop_web"
    ]
    admin = make_spec("shop_admin", "a.test/admin:80,allow=10.0.0.0/8")
    assert warn_about_shared_rules(world.store, admin) == [
        "`allow` covers the whole host a.test, not only /admin; to protect only that path, add allow_scope=/admin to "
        "the route"
    ]
    world.put("shop_admin", "a.test/admin:80,allow=10.0.0.0/8")
    assert warn_about_shared_rules(world.store, admin) == []
    assert warn_about_shared_rules(world.store, make_spec("shop_admin")) == [
        "a.test stays protected, because service shop_web inherits `allow`"
    ]


@pytest.mark.parametrize("removes_service", [True, False])
def test_last_two_holders_of_a_rule_cannot_leave_concurrently(world: RouteWorld, removes_service: bool) -> None:
    world.put("shop_one", f"a.test/one:80,{RULES}")
    world.put("shop_two", f"a.test/two:80,{RULES}")
    world.put("shop_web", "a.test:80")

    def leave(name: str):
        return world.admit(remove_service(world.store, name)[1]) if removes_service else world.decide(name)

    first, second = leave("shop_one"), leave("shop_two")
    assert world.is_accepted(first)
    assert not world.is_accepted(second)
    assert world.is_accepted(leave("shop_two"))
    assert is_protected(world)
