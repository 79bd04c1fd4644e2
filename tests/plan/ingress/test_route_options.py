"""Tests the decisions about route options, the scopes of access rules, and maintenance."""

from __future__ import annotations

import pytest

from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.reports.routes import RouteState, RouteStatus
from swarm.model.stacks import FailurePolicy
from swarm.plan.ingress.maintenance import DEFAULT_PAGE
from swarm.plan.ingress.status import RouteAssessor, list_routed_services
from swarm.plan.requests import route_maintenance
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.route_inheritance import warn_about_shared_rules
from swarm.plan.requests.routes import warn_about_rules_on_paths
from swarm.plan.slices import run_to_completion
from tests.plan.ingress.admission_world import ANNA, BOB, RouteWorld, expect_refusal, make_spec
from tests.plan.ingress.test_protection import remove, roll_back
from tests.plan.stacks.world import OPERATOR, declare

ALLOW = "allow=10.0.0.0/8"
ADMIN_RULE = f"{ALLOW},allow_scope=/admin"


@pytest.fixture
def world() -> RouteWorld:
    return RouteWorld()


def assess(world: RouteWorld) -> list[RouteStatus]:
    assessor = RouteAssessor(world.store, world.now, lambda view, host: ())
    return run_to_completion(assessor.assess_services(list_routed_services(world.store)))


def start_maintenance(world: RouteWorld, host: str = "a.test", page: bytes | None = None, by: str = OPERATOR) -> None:
    user = find_author(world.store, NodeId(by))
    if changes := route_maintenance.start_maintenance(world.store, [host], page, user, world.now):
        world.commit(*world.admit(changes, by))


def end_maintenance(world: RouteWorld, by: str = OPERATOR) -> None:
    world.commit(*route_maintenance.end_maintenance(world.store, ["a.test"], find_author(world.store, NodeId(by))))


# --- options -------------------------------------------------------------------------------------------------------
def test_deployer_changes_options_without_restarting_a_task(world: RouteWorld) -> None:
    world.converge("shop_web", "a.test/api:80", by=ANNA)
    tasks = world.running_ids()
    world.converge("shop_web", f"a.test/api:80,strip_prefix=on,timeout=1h,compress=on,{ADMIN_RULE}", by=ANNA)
    (target,), (status,) = world.get_site("a.test").targets, assess(world)
    assert (target.strips_prefix, target.timeout_s, target.compresses) == (True, 3600, True)
    assert (status.options.allow, status.options.allow_scope) == (("10.0.0.0/8",), ("/admin",))
    assert tasks and world.running_ids() == tasks


def test_canary_with_other_options_causes_a_warning(world: RouteWorld) -> None:
    world.put("shop_web", "a.test/api:80,strip_prefix=on")
    world.put("shop_new", "a.test/api:80,share=5")
    assert "those of the primary route apply" in world.warnings[0]
    world.put("shop_new", "a.test/api:80,share=5,strip_prefix=on")
    assert world.warnings == ()


def test_older_ingress_node_blocks_new_options_and_is_reported(world: RouteWorld) -> None:
    world.converge("shop_web", f"a.test:80,{ADMIN_RULE}")
    world.add_node("old", version=Feature.ROUTE_OPTIONS - 1)
    assert "does not support `timeout`" in world.refuse("shop_web", f"a.test:80,{ADMIN_RULE},timeout=9s")
    assert "does not support maintenance pages" in expect_refusal(start_maintenance, world)
    world.put("shop_web", f"a.test:80,{ADMIN_RULE}", image="app:2")
    assert any("applies the access rules to all paths" in it.text for it in assess(world)[0].problems)


def test_rename_without_prune_gets_a_hint_that_names_it(world: RouteWorld) -> None:
    world.ship(declare(make_spec("shop_web", "a.test:80")))
    (problem,) = world.deploy(declare(make_spec("shop_app", "a.test:80"))).problems
    assert "--prune" in repr(problem) and "--route-rm" not in repr(problem)
    with pytest.raises(SwarmError) as refused:
        world.put("other", "a.test:80")
    assert "--route-rm" in refused.value.details["hint"]


# --- scopes --------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("web", "admin", "is_warned"),
    [
        ("a.test:80", f"a.test/admin:80,{ALLOW}", True),
        (f"a.test:80,{ADMIN_RULE}", f"a.test/admin:80,{ALLOW}", True),
        ("a.test:80", f"a.test/admin:80,{ADMIN_RULE}", False),
        (f"a.test:80,{ALLOW}", f"a.test/admin:80,{ALLOW}", False),
        (f"a.test:80,{ALLOW}", "a.test/admin:80", False),
    ],
)
def test_rule_on_a_path_that_covers_the_host_causes_a_warning(
    world: RouteWorld, web: str, admin: str, is_warned: bool
) -> None:
    specs = [make_spec("shop_web", web), make_spec("shop_admin", admin)]
    assert len(warn_about_rules_on_paths(world.store, specs)) == is_warned
    assert any("covers the whole host" in it for it in RouteWorld().deploy(declare(*specs)).warnings) == is_warned
    world.put("shop_web", web)
    assert len(warn_about_rules_on_paths(world.store, specs[1:])) == is_warned


STRIPPED = "a.test/api:80,strip_prefix=on"


@pytest.mark.parametrize(("key", "rule"), [("allow", ALLOW), ("auth", "auth=logins")])
@pytest.mark.parametrize(
    ("routes", "is_warned"),
    [
        ([STRIPPED + ",{rule},{scope}=/admin"], True),
        ([STRIPPED + ",{rule},{scope}=/admin,{scope}=/api/metrics"], True),
        ([STRIPPED + ",{rule},{scope}=/admin", "a.test:81"], True),  # it protects another program's /admin
        (["a.test/api:80,{rule},{scope}=/admin"], True),
        (
            [STRIPPED + ",{rule},{scope}=/admin", "a.test/v1:81,strip_prefix=on,{rule},{scope}=/admin", "a.test:81"],
            True,
        ),
        ([STRIPPED + ",{rule},{scope}=/api/admin"], False),
        ([STRIPPED + ",{rule},{scope}=/admin,{scope}=/api/admin"], False),
        ([STRIPPED + ",{rule},{scope}=/admin", "a.test:80"], False),  # both paths lead to one port, and are protected
        ([STRIPPED + ",{rule},{scope}=/admin", "a.test:81,{rule},{scope}=/admin"], False),
        ([STRIPPED + ",{rule},{scope}=/admin", "a.test/admin/ui:81"], False),
        (["a.test/api:80,{rule},{scope}=/admin", "a.test:81"], False),
        (["a.test/API/v1:80,strip_prefix=on,{rule},{scope}=/api"], False),
    ],
)
def test_scope_outside_its_route_causes_a_warning(
    world: RouteWorld, key: str, rule: str, routes: list[str], is_warned: bool
) -> None:
    spec = make_spec("shop_api", *(it.format(rule=rule, scope=f"{key}_scope") for it in routes))
    assert [f"{key}_scope=/api/admin" in it for it in warn_about_shared_rules(world.store, spec)] == [True] * is_warned


def test_scope_that_matches_no_route_is_reported_but_deploys_and_rolls_back(world: RouteWorld) -> None:
    mistaken = declare(make_spec("shop_api", f"{STRIPPED},{ADMIN_RULE}"))
    assert any("allow_scope=/api/admin" in it for it in RouteWorld().deploy(mistaken).warnings)
    world.ship(mistaken)
    world.put("shop_api", f"{STRIPPED},{ADMIN_RULE}", "a.test:81")
    assert not [it for status in assess(world) for it in status.problems if it.kind == "unused-scope"]
    roll_back(world, "shop_api")
    assert (world.map_paths("a.test"), world.get_site("a.test").allow_scope) == ({"/api": "shop_api"}, ("/admin",))
    (problem,) = [it for it in assess(world)[0].problems if it.kind == "unused-scope"]
    assert problem.severity == "note" and "/api/admin" in problem.text


def test_changing_a_scope_warns_about_the_paths_that_it_opens_or_closes(world: RouteWorld) -> None:
    world.put("shop_web", f"a.test:80,{ADMIN_RULE},allow_scope=/metrics")
    for rule, warning in (
        (ADMIN_RULE, "`allow` no longer protects a.test/metrics:"),
        (ALLOW, "`allow` now covers the whole host a.test instead of /admin,"),
        (ADMIN_RULE, "`allow` no longer protects the rest of a.test:"),
    ):
        world.put("shop_web", f"a.test:80,{rule}")
        assert [it[: len(warning)] for it in world.warnings] == [warning]


def test_rollback_removes_the_route_of_a_path_but_not_its_rule(world: RouteWorld) -> None:
    world.converge("shop_web", "a.test:80")
    world.converge("shop_web", "a.test:80", f"a.test/admin:80,{ADMIN_RULE}")
    roll_back(world, "shop_web")
    site = world.get_site("a.test")
    assert (world.map_paths("a.test"), site.allow, site.allow_scope) == ({"": "shop_web"}, ("10.0.0.0/8",), ("/admin",))


@pytest.mark.parametrize(
    ("leaving", "staying", "scope"),
    [
        (ADMIN_RULE, "tls=on", ("/admin",)),
        (ADMIN_RULE, f"{ALLOW},allow_scope=/b", ("/admin", "/b")),
        (ALLOW, ADMIN_RULE, ()),
    ],
)
def test_paths_stay_covered_when_a_service_leaves(
    world: RouteWorld, leaving: str, staying: str, scope: tuple[str, ...]
) -> None:
    world.put("shop_web", f"a.test:80,{staying}")
    world.put("shop_admin", f"a.test/admin:80,{leaving}")
    remove(world, "shop_admin")
    site = world.get_site("a.test")
    assert (site.allow, site.allow_scope) == (("10.0.0.0/8",), scope)


def test_deploy_narrows_a_rule_of_all_services_to_a_path(world: RouteWorld) -> None:
    for rule, scope in ((ALLOW, ()), (ADMIN_RULE, ("/admin",))):
        world.ship(declare(make_spec("shop_web", "a.test:80"), make_spec("shop_admin", f"a.test/admin:80,{rule}")))
        assert world.get_site("a.test").allow_scope == scope


def test_disjoint_rules_lock_only_their_paths(world: RouteWorld) -> None:
    world.put("shop_web", f"a.test:80,{ADMIN_RULE}")
    world.put("shop_api", "a.test/api:80,allow=192.0.2.0/24,allow_scope=/api")
    site = world.get_site("a.test")
    assert (site.logins, site.login_scope) == ((), ("/admin", "/api"))


def test_stripped_prefix_does_not_bypass_a_scope(world: RouteWorld) -> None:
    world.put("shop_web", f"a.test:80,{ADMIN_RULE}", "a.test/V1:80,strip_prefix=on", "a.test/other:81,strip_prefix=on")
    assert world.get_site("a.test").allow_scope == ("/admin", "/v1/admin")
    rule = ADMIN_RULE.replace("/admin", "/v1/admin")
    stripped = [f"b.test/{name}:80,strip_prefix=on" for name in ("v1", "v2")]
    world.put("shop_api", f"b.test:81,{rule}", "b.test/docs:80", *stripped)
    assert world.get_site("b.test").allow_scope == ("/v1/admin", "/v2/admin")
    world.put("shop_api", f"b.test:80,{rule}", stripped[0])
    assert "/admin" in world.get_site("b.test").allow_scope


# --- maintenance ---------------------------------------------------------------------------------------------------
def test_maintenance_outlasts_deploys_renames_and_rollbacks(world: RouteWorld) -> None:
    world.ship(declare(make_spec("shop_web", "a.test:80", "b.test:80")))
    tasks = world.running_ids()
    start_maintenance(world, page=b"<p>Back soon", by=ANNA)
    start_maintenance(world)
    world.pass_time(60)
    assert world.running_ids() == tasks
    assert [it.state == RouteState.MAINTENANCE for it in assess(world)] == [True, False]
    world.checks.append(lambda *_: pages.add(world.get_site("a.test").maintenance_page))
    pages: set[str] = set()
    world.ship(declare(make_spec("shop_app", "a.test:80")), prune=True)
    world.broken.add("app:2")
    world.ship(declare(make_spec("shop_app", "a.test:80", image="app:2")), FailurePolicy.ROLLBACK)
    world.roll_back_stack(1)
    world.finish()
    assert pages == {"<p>Back soon"}
    end_maintenance(world, ANNA)
    assert world.get_site("a.test").maintenance_page == ""


def test_maintenance_ends_when_another_stack_takes_the_host(world: RouteWorld) -> None:
    world.put("shop_web", "a.test:80")
    start_maintenance(world, page=b"<p>Shop")
    remove(world, "shop_web")
    world.put("blog_web", "a.test:80")
    assert world.get_site("a.test").maintenance_page == ""
    start_maintenance(world, by=BOB)
    assert world.get_site("a.test").maintenance_page == DEFAULT_PAGE


def test_only_the_owner_of_a_routed_host_may_switch_maintenance(world: RouteWorld) -> None:
    world.put("shop_web", "a.test:80")
    world.put("blog_guest", "a.test/blog:80")
    assert "belongs to another stack" in expect_refusal(start_maintenance, world, by=BOB)
    assert expect_refusal(start_maintenance, world, "b.test") == "no service routes b.test"
    assert "is not valid" in expect_refusal(start_maintenance, world, "a.test/blog")
    start_maintenance(world)
    assert "belongs to another stack" in expect_refusal(end_maintenance, world, BOB)


def test_records_of_unrouted_hosts_make_room(world: RouteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(route_maintenance, "HOSTS_MAX", 1)
    world.put("shop_web", "a.test:80", "b.test:80")
    start_maintenance(world)
    assert "at most 1 hosts" in expect_refusal(start_maintenance, world, "b.test")
    world.put("shop_web", "b.test:80")
    start_maintenance(world, "b.test")
    assert [*world.store.cluster.maintenance] == ["b.test"]


@pytest.mark.parametrize("limit", ["HOSTS_MAX", "PAGES_BYTES_MAX"])
def test_deployer_cannot_use_up_the_room_for_maintenance(
    world: RouteWorld, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(route_maintenance, limit, 4)
    world.put("shop_web", "a.test:80", "b.test:80")
    world.put("blog_web", "c.test:80")
    start_maintenance(world, page=b"x", by=ANNA)
    assert "one deployer" in expect_refusal(start_maintenance, world, "b.test", b"x", by=ANNA)
    start_maintenance(world, "c.test", b"x", by=BOB)
    start_maintenance(world, "b.test", b"x")
