"""Tests the automatic rollback of releases that have routes."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.specs import Dependency, Port, Replicated, ServiceSpec, UpdateConfig
from swarm.model.stacks import FailurePolicy, ReleasePhase, ReleaseResult, StackDeclaration
from swarm.model.states import FailureAction, FileKind
from swarm.plan.ingress.logins import hash_logins
from swarm.plan.requests import routes as route_requests
from tests.plan.ingress.admission_world import ANNA, BOB, RouteWorld, make_spec
from tests.plan.stacks.world import declare, secret

SLOW: dict[str, Any] = {
    "mode": Replicated(3),
    "update": UpdateConfig(delay_s=20, failure_action=FailureAction.ROLLBACK),
}
"""The fields of a service whose update takes a minute, and rolls back if it fails."""
PROTECTED, OFFICE = "a.test:80,auth=shop_logins", "192.0.2.0/24"
BOTH, ONLY_ANN = b"ann:one\nbob:two", b"ann:one"


def make_web(version: int, *routes: str, **fields: Any) -> ServiceSpec:
    return make_spec("shop_web", *routes, image=f"web:{version}", **SLOW, **fields)


def declare_logins(logins: bytes, *services: ServiceSpec) -> StackDeclaration:
    return declare(*services, files=(secret(logins, "shop_logins"),))


def start_rollout(world: RouteWorld, declaration: StackDeclaration) -> None:
    """Deploy, and run until the first task of `web:2` has been up for a few seconds."""
    assert world.deploy(declaration).problems == ()
    world.pass_time(600, until=lambda: "web:2" in world.images("web"))
    world.pass_time(5)


def fail_rollout(world: RouteWorld) -> None:
    """Make the remaining tasks of `web:2` fail, and check that the stack returns to `web:1`."""
    world.broken.add("web:2")
    assert world.finish().result is ReleaseResult.ROLLED_BACK, world.release.error
    assert set(world.images("web")) == {"web:1"}


def assert_logins(world: RouteWorld, logins: bytes) -> None:
    """Check the logins that the host accepts, and the content of their secret."""
    assert world.get_site("a.test").logins == tuple(sorted(hash_logins(logins)))
    latest = world.store.files.get_latest(FileKind.SECRET, "shop_logins")
    assert latest is not None and latest.data == logins


# --- an operator's changes to access rules -------------------------------------------------------------------------
@pytest.mark.parametrize("deployed", [BOTH, BOTH + b"\ncy:three"])
def test_login_revoked_during_the_release_stays_revoked(deployed: bytes) -> None:
    world = RouteWorld()
    world.ship(declare_logins(BOTH, make_web(1, PROTECTED)))
    start_rollout(world, declare_logins(deployed, make_web(2, PROTECTED)))
    world.put_secret("shop_logins", ONLY_ANN)
    fail_rollout(world)
    assert_logins(world, ONLY_ANN)


@pytest.mark.parametrize(("old", "new"), [("", OFFICE), ("10.0.0.0/8", OFFICE), (OFFICE, "")])
def test_allow_changed_during_the_release_stays(old: str, new: str) -> None:
    world = RouteWorld()
    old_route, new_route = (f"a.test:80,allow={allow}" if allow else "a.test:80" for allow in (old, new))
    world.ship(declare(make_web(1, old_route)))
    start_rollout(world, declare(make_web(2, old_route)))
    world.put("shop_web", new_route, image="web:2", **SLOW)
    fail_rollout(world)
    assert world.get_site("a.test").allow == ((new,) if new else ())


@pytest.mark.parametrize("history_limit", [1, 10])
@pytest.mark.parametrize("deployed", [ONLY_ANN, BOTH])
def test_login_revoked_after_a_failed_release_stays_revoked(deployed: bytes, history_limit: int) -> None:
    def declare_version(version: int, logins: bytes) -> StackDeclaration:
        return declare_logins(logins, make_spec("shop_web", PROTECTED, image=f"web:{version}"))

    world = RouteWorld()
    cluster = world.store.cluster
    assert cluster is not None
    world.commit(Update(evolve(cluster, settings=evolve(cluster.settings, revision_history_limit=history_limit))))
    world.ship(declare_version(1, BOTH))
    world.broken |= {"web:2", "web:3"}
    world.ship(declare_version(2, BOTH))
    world.put_secret("shop_logins", ONLY_ANN)
    world.pass_time(30)
    release = world.ship(declare_version(3, deployed), FailurePolicy.ROLLBACK)
    assert (release.result, release.restores) == (ReleaseResult.ROLLED_BACK, 1)
    assert_logins(world, ONLY_ANN)


def test_login_revoked_during_the_rollback_stays_revoked() -> None:
    def declare_version(version: int) -> StackDeclaration:
        api = make_spec("shop_api", image=f"api:{version}", **SLOW)
        return declare_logins(BOTH, api, make_spec("shop_web", PROTECTED, image=f"web:{version}", after=after))

    world, after = RouteWorld(), (Dependency("shop_api"),)
    world.ship(declare_version(1))
    world.broken.add("web:2")
    world.deploy(declare_version(2), FailurePolicy.ROLLBACK)
    world.pass_time(600, until=lambda: world.release.phase is ReleasePhase.ROLLBACK)
    world.put_secret("shop_logins", ONLY_ANN)
    fail_rollout(world)
    assert_logins(world, ONLY_ANN)


def test_rule_follows_its_host_back_to_the_old_service() -> None:
    world = RouteWorld()
    world.ship(declare(make_web(1, "a.test:80")))
    start_rollout(world, declare(make_web(2), make_spec("shop_new", "a.test:80")))
    world.put("shop_new", f"a.test:80,allow={OFFICE}")
    fail_rollout(world)
    assert (world.map_paths("a.test"), world.get_site("a.test").allow) == ({"": "shop_web"}, (OFFICE,))


def test_revocations_of_the_failed_release_are_kept_with_a_warning() -> None:
    world = RouteWorld()
    world.ship(declare_logins(BOTH, make_spec("shop_web", PROTECTED, image="web:1")))
    world.broken.add("web:2")
    web = make_spec("shop_web", f"{PROTECTED},allow={OFFICE}", image="web:2")
    release = world.ship(declare_logins(ONLY_ANN, web), FailurePolicy.ROLLBACK)
    assert_logins(world, ONLY_ANN)
    assert world.get_site("a.test").allow == (OFFICE,)
    assert "; the current `allow` is kept for a.test" in release.error


# --- a service that has rolled itself back -------------------------------------------------------------------------
def test_route_returns_to_a_service_that_is_rolling_itself_back() -> None:
    world = RouteWorld()
    world.ship(declare(make_web(1, "a.test:80", "a.test/api:80")))
    start_rollout(world, declare(make_web(2, "a.test:80"), make_spec("shop_api", "a.test/api:80")))
    fail_rollout(world)
    assert world.map_paths("a.test") == {"": "shop_web", "/api": "shop_web"}
    assert world.store.get_service_by_name("shop_api") is None


def test_rule_stays_on_a_service_that_is_rolling_itself_back() -> None:
    api, world = make_spec("shop_api", "a.test/api:80", after=(Dependency("shop_web"),)), RouteWorld()
    world.ship(declare(make_web(1, "a.test:80"), api))
    start_rollout(world, declare(make_web(2, f"a.test:80,allow={OFFICE}"), api))
    fail_rollout(world)
    assert world.get_site("a.test").allow == (OFFICE,)


def test_failure_of_a_services_own_rollback_still_fails_the_stack_rollback() -> None:
    world = RouteWorld()
    world.ship(declare(make_web(1, "a.test:80", "a.test/api:80")))
    start_rollout(world, declare(make_web(2, "a.test:80"), make_spec("shop_api", "a.test/api:80")))
    world.broken |= {"web:1", "web:2"}
    assert "the rollback failed too" in world.finish().error


# --- routes that cannot be restored --------------------------------------------------------------------------------
def start_update(world: RouteWorld, *routes: str, author: str = ANNA) -> None:
    """Deploy a version of `shop_web` whose update takes a minute, and run until its step has been applied."""
    web = make_spec("shop_web", *routes, image="web:2", mode=Replicated(3), update=UpdateConfig(delay_s=20))
    assert world.deploy(declare(web), FailurePolicy.ROLLBACK, author=author).problems == ()
    world.pass_time(60, until=lambda: world.service("shop_web").revision > 1)


@pytest.mark.parametrize(("author", "hosts"), [(ANNA, ["b.test"]), ("a", ["a.test", "b.test"])])
def test_rollback_skips_a_shared_host_that_its_author_may_not_route(author: str, hosts: list[str]) -> None:
    world = RouteWorld()
    world.converge("blog_web", "a.test:80", by=BOB)
    world.ship(declare(make_spec("shop_web", "a.test/api:80", "b.test:80", image="web:1", mode=Replicated(3))))
    start_update(world, author=author)
    fail_rollout(world)
    assert world.list_hosts("shop_web") == hosts
    assert ("the routes of shop_web on a.test were not restored" in world.release.error) == (author == ANNA)


@pytest.mark.parametrize("author", [ANNA, "a"])
def test_rollback_skips_a_route_that_another_service_has_taken(author: str) -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_web", "a.test:80", "b.test:80", image="web:1", mode=Replicated(3))))
    start_update(world, "c.test:80", author=author)
    world.put("blog_web", "a.test:80")
    fail_rollout(world)
    assert (world.map_paths("a.test"), world.list_hosts("shop_web")) == ({"": "blog_web"}, ["b.test"])


def test_rollback_keeps_the_current_routes_at_the_host_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(route_requests, "HOSTS_MAX", 2)
    monkeypatch.setattr(route_requests, "HOSTS_PER_DEPLOYER_MAX", 2)
    world = RouteWorld()
    world.ship(declare(make_spec("shop_web", "a.test:80", "b.test:80", image="web:1", mode=Replicated(3))))
    start_update(world, "a.test:81")
    world.put("blog_web", "c.test:80", by=BOB)
    fail_rollout(world)
    assert [(route.host, route.port) for route in world.service("shop_web").spec.routes] == [("a.test", 80)]
    assert "the limit is 2" in world.release.error


def test_rollback_skips_its_routes_if_a_service_has_taken_the_proxies_port() -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_web", "a.test:80", image="web:1", mode=Replicated(3))))
    start_update(world)
    world.put("traefik", ports=(Port(443, 443),))
    fail_rollout(world)
    assert world.list_hosts("shop_web") == []


# --- hosts whose services have different rules ---------------------------------------------------------------------
NARROW, WIDE = "10.1.0.0/16", "10.0.0.0/8"


@pytest.mark.parametrize("fails", [True, False])
def test_operators_login_change_does_not_replace_another_services_secret(fails: bool) -> None:
    def declare_version(version: int) -> StackDeclaration:
        api = make_spec(
            "shop_api", "a.test/api:80,auth=shop_staff", image=f"api:{version}", after=(Dependency("shop_web"),)
        )
        web = make_web(version, PROTECTED)
        return declare(web, api, files=(secret(ONLY_ANN, "shop_logins"), secret(BOTH + b"\ncy:three", "shop_staff")))

    world = RouteWorld()
    world.ship(declare_version(1))
    start_rollout(world, declare_version(2))
    world.put_secret("shop_staff", BOTH)
    if fails:
        fail_rollout(world)
    else:
        assert world.finish().result is ReleaseResult.SUCCEEDED
    assert_logins(world, ONLY_ANN)
    assert world.store.files.get_latest(FileKind.SECRET, "shop_staff").data == BOTH


def test_service_added_during_the_release_does_not_keep_a_widened_rule() -> None:
    world = RouteWorld()
    world.ship(declare(make_web(1, f"a.test:80,allow={NARROW}")))
    start_rollout(world, declare(make_web(2, f"a.test:80,allow={WIDE}")))
    world.put("shop_extra", f"a.test/extra:80,allow={WIDE}")
    fail_rollout(world)
    assert world.get_site("a.test").allow == (NARROW,)


def test_departing_service_keeps_its_stricter_rule_until_its_successor_exists() -> None:
    world = RouteWorld()
    narrow = f"a.test/api:80,allow={NARROW}"
    world.ship(declare(make_spec("shop_web", f"a.test:80,allow={WIDE}"), make_spec("shop_api", narrow)))
    world.broken.add("web:2")
    web = make_spec("shop_web", f"a.test:80,allow={WIDE},allow={OFFICE}", image="web:2")
    release = world.ship(declare(web, make_spec("shop_api2", narrow, after=(Dependency("shop_web"),))), prune=True)
    assert (release.result, world.get_site("a.test").allow) == (ReleaseResult.FAILED, (NARROW,))


def test_rollback_keeps_an_operators_rule_when_it_moves_the_host_back() -> None:
    world = RouteWorld()
    world.ship(declare(make_web(1, f"a.test:80,allow={WIDE}")))
    start_rollout(world, declare(make_web(2), make_spec("shop_new", f"a.test:80,allow={WIDE}")))
    world.put("shop_new", f"a.test:80,allow={NARROW}")
    fail_rollout(world)
    assert world.get_site("a.test").allow == (NARROW,)


def test_rollback_does_not_spread_a_rule_that_an_operator_widened_on_one_service() -> None:
    world = RouteWorld()
    api = make_spec("shop_api", f"a.test/api:80,allow={NARROW}")
    world.ship(declare(make_web(1, f"a.test:80,allow={NARROW}"), api))
    start_rollout(world, declare(make_web(2, f"a.test:80,allow={NARROW}"), api))
    world.put("shop_api", f"a.test/api:80,allow={WIDE}")
    fail_rollout(world)
    assert world.get_site("a.test").allow == (NARROW,)
    assert world.service("shop_api").spec.routes[0].allow == (WIDE,)


def test_login_stays_revoked_when_the_rollback_moves_the_host_back() -> None:
    world = RouteWorld()
    world.ship(declare_logins(BOTH, make_web(1, PROTECTED)))
    start_rollout(world, declare_logins(BOTH + b"\ncy:three", make_web(2), make_spec("shop_new", PROTECTED)))
    world.put_secret("shop_logins", ONLY_ANN)
    fail_rollout(world)
    assert_logins(world, ONLY_ANN)


@pytest.mark.parametrize(
    ("strict", "loose"), [(f"allow={NARROW}", f"allow={WIDE}"), ("auth=staff", "auth=all")], ids=["allow", "auth"]
)
@pytest.mark.parametrize("is_loosened", [True, False])
@pytest.mark.parametrize("fails", [True, False])
def test_departing_service_passes_on_only_a_stricter_rule(
    strict: str, loose: str, is_loosened: bool, fails: bool
) -> None:
    old, new = (strict, loose) if is_loosened else (loose, strict)
    world, api = RouteWorld(), make_spec("shop_api", f"a.test/api:80,{old}")
    world.put_secret("all", BOTH)
    world.put_secret("staff", ONLY_ANN)
    # Either the release adds `api` and its rollback removes it, or the release replaces `web` and removes `api`.
    world.ship(declare(make_web(1, f"a.test:80,{old}"), *([] if fails else [api])))
    successor = make_spec("shop_new", f"a.test:80,{old}", after=(Dependency("shop_db"),))
    services = (make_web(2, f"a.test:80,{old}"), api) if fails else (make_spec("shop_db", image="db:1"), successor)
    world.slow.add("db:1")
    assert world.deploy(declare(*services), prune=True).problems == ()
    world.pass_time(1)
    world.put("shop_api", f"a.test/api:80,{new}")
    chosen = world.get_site("a.test")
    world.slow.clear()
    if fails:
        fail_rollout(world)
    else:
        assert world.finish().result is ReleaseResult.SUCCEEDED
    site = world.get_site("a.test")
    assert (site.logins, site.allow) == (chosen.logins, chosen.allow)


def test_rollback_keeps_a_narrower_allow_list_although_the_release_moved_the_host_and_changed_the_list() -> None:
    world = RouteWorld()
    world.ship(declare(make_web(1, f"a.test:80,allow={WIDE}")))
    start_rollout(world, declare(make_web(2), make_spec("shop_new", "a.test:80,allow=10.0.0.0/9")))
    world.put("shop_new", f"a.test:80,allow={NARROW}")
    fail_rollout(world)
    assert world.get_site("a.test").allow == (NARROW,)


@pytest.mark.parametrize("fails", [True, False])
def test_rule_of_a_service_without_a_step_does_not_replace_another_services_rule(fails: bool) -> None:
    def declare_version(version: int) -> StackDeclaration:
        web = make_web(version, f"a.test:80,allow={WIDE}", after=(Dependency("shop_db"),))
        api = make_spec("shop_api", f"a.test/api:80,allow={WIDE},allow={OFFICE}")
        return declare(make_spec("shop_db", image=f"db:{version}"), web, api)

    world = RouteWorld()
    world.ship(declare_version(1))
    world.slow.add("db:2")
    assert world.deploy(declare_version(2)).problems == ()
    world.pass_time(1)
    world.put("shop_api", f"a.test/api:80,allow={NARROW},allow={OFFICE}")
    world.slow.clear()
    if fails:
        fail_rollout(world)
    else:
        assert world.finish().result is ReleaseResult.SUCCEEDED
    assert world.get_site("a.test").allow == (NARROW,)
