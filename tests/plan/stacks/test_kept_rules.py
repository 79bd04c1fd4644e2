"""Tests that keeping an access rule does not fail a rollback, and that the user learns how to change the rule."""

from __future__ import annotations

import shlex

import pytest

from swarm.commands.services.routes import apply_route_flags
from swarm.model.changes import Delete, Kind
from swarm.model.ingress.syntax import format_route
from swarm.model.stacks import FailurePolicy, ReleaseResult
from swarm.model.states import Role
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.slices import run_to_completion
from tests.plan.ingress.admission_world import ROLLS_BACK, RouteWorld, make_spec
from tests.plan.stacks.revocation_world import KINDS, RevocationWorld
from tests.plan.stacks.test_revocations import roll_back_stack
from tests.plan.stacks.test_rollback import describe_node
from tests.plan.stacks.world import declare

LOCKED = "a.test:80,allow=10.0.0.0/8"


def test_automatic_rollback_of_a_service_reports_the_command_that_unlocks_the_host() -> None:
    world = RouteWorld()
    world.converge("web", "a.test:80", "a.test/api:80")
    world.broken.add("app:2")
    world.converge("web", LOCKED, "a.test/api:80", image="app:2", update=ROLLS_BACK)
    service = world.service("web")
    text = run_to_completion(compute_service_progress(world.store, service.id, world.now)).text
    assert "`swarm svc update web " in text
    words = shlex.split(text.split("`")[-2])[4:]
    spec = apply_route_flags(service.spec, {"route_rm": words[1::4], "route_add": words[3::4]})
    assert [*map(format_route, spec.routes)] == ["a.test:80", "a.test/api:80"]


@pytest.mark.parametrize("policy", FailurePolicy)
def test_release_reports_the_rule_that_a_services_own_rollback_keeps(policy: FailurePolicy) -> None:
    world = RouteWorld()
    public = declare(make_spec("shop_web", "a.test:80"))
    world.ship(public)
    world.broken.add("app:2")
    release = world.ship(declare(make_spec("shop_web", LOCKED, image="app:2", update=ROLLS_BACK)), policy)
    assert release.error.count("`swarm stack deploy -f FILE shop`") == 1
    world.ship(public)
    assert world.get_site("a.test").allow == ()


@pytest.mark.parametrize("kind", ["allow", "auth"])
@pytest.mark.parametrize("is_automatic", [True, False])
@pytest.mark.parametrize("old", [{"x": "ab"}, {"x": "ab", "y": ""}, {"x": ""}])
def test_rules_that_cannot_be_merged_do_not_fail_a_rollback(kind: str, is_automatic: bool, old: dict[str, str]) -> None:
    world = RevocationWorld(kind)
    world.ship(world.declare_version(1, **old))
    world.broken |= {"web:2"} if is_automatic else set()
    release = world.ship(world.declare_version(2, x="ab", y="ac" if kind == "auth" else "c"), FailurePolicy.ROLLBACK)
    report = release.error if is_automatic else " ".join(roll_back_stack(world))
    assert release.result is not ReleaseResult.FAILED
    assert (world.images("x"), world.admitted) == (["app:1"], "a" if kind == "auth" else "")
    assert "shop_y stays on a.test" in report


def test_rules_that_cannot_be_merged_do_not_fail_the_rollback_of_a_service() -> None:
    world = RevocationWorld("auth")
    world.ship(world.declare_version(1, x="ab", y=""))
    world.converge("shop_y", world.format_route("y", "ac"), image="app:2")
    world.roll_back_service("y")
    world.pass_time(60)
    assert (world.admitted, world.images("y")) == ("a", ["app:1"])


def test_rollback_does_not_need_the_removed_secret_of_a_hosts_last_rule() -> None:
    world = RevocationWorld("auth")
    world.ship(world.declare_version(1, x="ab"))
    world.ship(world.declare_version(1, x="a"))
    world.ship(world.declare_version(2), prune=True)
    world.pass_time(60)
    world.commit(*(Delete(Kind.FILE, it.id) for it in world.store.files.all() if it.name == "shop_a"))
    warnings = roll_back_stack(world)
    assert (world.admitted, world.images("x")) == ("", ["app:1"])
    assert any("a.test" in it and "`swarm stack deploy" in it for it in warnings)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("has_older_manager", [False, True])
def test_deploy_warns_if_an_operators_rule_overrides_the_file(kind: str, has_older_manager: bool) -> None:
    world = RevocationWorld(kind)
    if has_older_manager:
        describe_node(world, Role.MANAGER, version=12)
    assert world.ship(world.declare_version(1, x="ab")).warnings == ()
    world.start_release(world.declare_version(2, x="abc"), "db:2")
    world.set_clients("x", "a")
    release = world.finish()
    assert (release.error, world.admitted, len(release.warnings)) == ("", "a", 0 if has_older_manager else 1)
    assert (world.ship(world.declare_version(2, x="abc")).warnings, world.admitted) == ((), "abc")


def test_long_address_lists_do_not_accumulate_in_the_stack() -> None:
    world = RouteWorld()
    world.ship(declare(make_spec("shop_web")))
    ranges = ",".join(f"allow=10.{number}.0.0/24" for number in range(256))
    for number in range(12):
        world.put("shop_web", f"h{number}.test:80,{ranges}")
    records = world.store.stacks.get("shop").last_rules
    assert sum(len(it.route.allow) for it in records) <= 2_000 and records[-1].route.host == "h10.test"
