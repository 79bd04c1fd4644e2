"""Tests that neither a release nor a rollback admits a client whose access was revoked."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Delete, Kind
from swarm.model.features import VERSION
from swarm.model.specs import FileReference, Port
from swarm.model.stacks import FailurePolicy, ReleaseResult
from swarm.model.states import FileKind, PublishMode, Role
from tests.plan.ingress.admission_world import ANNA, ROLLS_BACK, make_spec
from tests.plan.stacks.revocation_world import KINDS, RevocationWorld, format_logins
from tests.plan.stacks.test_rollback import describe_node
from tests.plan.stacks.world import declare, list_steps


@pytest.fixture(params=KINDS)
def world(request: pytest.FixtureRequest) -> RevocationWorld:
    return RevocationWorld(request.param)


def roll_back_stack(world: RevocationWorld, number: int | None = 1) -> tuple[str, ...]:
    result = world.roll_back_stack(number)
    assert result.problems == ()
    assert world.finish().error == ""
    return result.warnings


def test_service_that_is_not_pruned_follows_the_rule_that_it_shared(world: RevocationWorld) -> None:
    world.ship(world.declare_version(1, x="ab", y="ab"))
    world.ship(world.declare_version(2, x="ac"))
    assert world.admitted == "ac"
    world.remove_service("x")
    assert world.admitted == "ac"


def test_service_that_is_not_pruned_keeps_a_rule_of_its_own() -> None:
    world = RevocationWorld("allow")
    world.ship(world.declare_version(1, x="ab", y="a"))
    world.ship(world.declare_version(2, x="abc"))
    assert world.admitted == "a"


@pytest.mark.parametrize("kind", ["allow", "auth"])
def test_two_revocations_outlast_the_removal_of_one_service(kind: str) -> None:
    world = RevocationWorld(kind)
    world.ship(world.declare_version(1, x="abc", y="abc"))
    world.start_release(world.declare_version(2, x="abc"), "db:2")
    world.set_clients("x", "ab")
    world.set_clients("y", "ac")
    release = world.finish()
    assert world.admitted == "a"
    # Two lists of addresses can be merged, but two secrets cannot.
    assert release.error == "" if kind == "allow" else "the same `auth`" in release.error


@pytest.mark.parametrize("fails", [True, False])
def test_operators_rule_and_a_releases_rule_lock_nobody_out(world: RevocationWorld, fails: bool) -> None:
    old, new = ("d", "ab") if fails else ("ab", "d")
    world.ship(world.declare_version(1, x=old, y=old))
    world.start_release(world.declare_version(2, x=new, y=new), "web:2" if fails else "db:2")
    world.set_clients("x", "a")
    world.broken |= {"web:2"} if fails else set()
    assert world.finish().result is (ReleaseResult.ROLLED_BACK if fails else ReleaseResult.SUCCEEDED)
    assert world.admitted == "a"


@pytest.mark.parametrize("fails", [True, False])
def test_deployers_release_moves_a_host_that_has_an_operators_secret(fails: bool) -> None:
    world = RevocationWorld("auth")
    world.put_secret("staff", format_logins("a"))
    world.ship(world.declare_version(1, x="ab"), author=ANNA)
    world.start_release(world.declare_version(2, y="ab"), "db:2", author=ANNA)
    world.set_routes("x", "a.test/x:80,auth=staff")
    world.broken |= {"web:2"} if fails else set()
    assert world.finish().failed_service == ("shop_web" if fails else "")
    assert (world.admitted, [*world.map_paths("a.test")]) == ("a", ["/x" if fails else "/y"])


@pytest.mark.parametrize("number", [None, 1])
@pytest.mark.parametrize(("changed", "restored"), [("a", "a"), ("ac", "ac"), ("abc", "ab")])
def test_service_rollback_only_narrows(world: RevocationWorld, number: int | None, changed: str, restored: str) -> None:
    world.ship(world.declare_version(1, x="ab"))
    world.set_clients("x", changed)
    world.roll_back_service("x", number, ANNA)
    assert world.admitted == restored


@pytest.mark.parametrize("is_automatic", [True, False])
@pytest.mark.parametrize("name", ["x", "y"])
@pytest.mark.parametrize(("changed", "restored"), [("a", "a"), ("ac", "ac"), ("abc", "ab")])
def test_stack_rollback_only_narrows(
    world: RevocationWorld, is_automatic: bool, name: str, changed: str, restored: str
) -> None:
    world.ship(world.declare_version(1, x="ab"))
    world.broken |= {"web:2"} if is_automatic else set()
    release = world.ship(world.declare_version(2, **{name: changed}), FailurePolicy.ROLLBACK, prune=True)
    report = release.error if is_automatic else " ".join(roll_back_stack(world))
    assert (world.admitted, world.images("x"), [*world.map_paths("a.test")]) == (restored, ["app:1"], ["/x"])
    assert ("is kept for" in report) == (restored != "ab")
    if world.kind == "rotation":
        assert world.store.files.get_latest(FileKind.SECRET, "shop_logins").data == format_logins(restored)


@pytest.mark.parametrize("kind", ["allow", "auth"])
@pytest.mark.parametrize("is_automatic", [True, False])
@pytest.mark.parametrize("old_group", ["ab", ""])
def test_revocation_outlasts_the_update_that_made_it(kind: str, is_automatic: bool, old_group: str) -> None:
    world = RevocationWorld(kind)
    world.ship(world.declare_version(1, x="ab", y=old_group))
    world.broken |= {"app:2"} if is_automatic else set()
    world.converge("shop_y", world.format_route("y", "a"), image="app:2", update=ROLLS_BACK)
    if not is_automatic:
        world.roll_back_service("y")
        world.pass_time(60)
    assert (world.admitted, world.images("y")) == ("a", ["app:1"])


def test_plan_of_a_rollback_has_no_step_for_a_rule_that_stays(world: RevocationWorld) -> None:
    world.ship(world.declare_version(1, x="ab"))
    world.ship(world.declare_version(1, x="a"))
    result = world.roll_back_stack()
    assert list_steps(result) == [] and any("is kept for" in it for it in result.warnings)


@pytest.mark.parametrize("how", ["svc update", "svc rm", "prune"])
def test_host_returns_with_its_last_rule(world: RevocationWorld, how: str) -> None:
    world.ship(world.declare_version(1, x="ab"))
    world.set_clients("x", "a")
    if how == "prune":
        world.ship(world.declare_version(2), prune=True)
    else:
        (world.set_routes if how == "svc update" else world.remove_service)("x")
    world.pass_time(60)
    world.new_leader()
    roll_back_stack(world)
    assert world.admitted == "a"


def test_revocation_outlasts_a_removal_before_the_successor_exists(world: RevocationWorld) -> None:
    def declare_with_port(version: int, name: str):
        declaration = world.declare_version(version, **{name: "ab"})
        db, routed, web = declaration.services
        return evolve(declaration, services=(db, evolve(routed, ports=(Port(81, 81, mode=PublishMode.INGRESS),)), web))

    world.ship(declare_with_port(1, "x"))
    world.deploy(declare_with_port(2, "y"), prune=True)
    world.set_clients("x", "a")
    history: list[str] = []
    world.checks.append(lambda *_: history.append(world.admitted))
    assert world.finish().error == ""
    assert set(history) == {"", "a"} and world.admitted == "a"


def test_deploy_does_not_give_a_route_the_older_version_that_the_tasks_mount() -> None:
    def declare_version(version: int):
        spec = make_spec("shop_x", "a.test:80,auth=logins", image=f"app:{version}")
        return declare(evolve(spec, task=evolve(spec.task, files=(FileReference(FileKind.SECRET, "logins"),))))

    world = RevocationWorld("auth")
    world.put_secret("logins", format_logins("ab"))
    world.ship(declare_version(1))
    world.put_secret("logins", format_logins("a"))
    world.roll_back_service("x")
    world.pass_time(60)
    assert world.deploy(declare_version(1)).steps == ()
    world.ship(declare_version(2))
    assert world.admitted == "a"


@pytest.mark.parametrize("fails", [True, False])
def test_client_that_an_operator_adds_during_a_release_stays(world: RevocationWorld, fails: bool) -> None:
    world.ship(world.declare_version(1, x="a"))
    world.start_release(world.declare_version(2, x="ab"), "db:2")
    world.set_clients("x", "abc")
    world.broken |= {"web:2"} if fails else set()
    world.finish()
    assert world.admitted == "abc"


@pytest.mark.parametrize("is_upgrade_finished", [True, False])
def test_revocation_during_an_upgrade_outlasts_a_rollback(world: RevocationWorld, is_upgrade_finished: bool) -> None:
    describe_node(world, Role.MANAGER, version=12)
    world.ship(world.declare_version(1, x="ab"))
    world.start_release(world.declare_version(2, y="ab"), "db:2")
    world.set_clients("x", "a")
    assert world.admitted == "a"
    if is_upgrade_finished:
        describe_node(world, Role.MANAGER, version=VERSION)
    world.new_leader()
    assert (world.finish().error, world.admitted) == ("", "a")
    roll_back_stack(world)
    assert world.admitted == "a"


def test_unrelated_update_after_a_rollback_keeps_the_revocation(world: RevocationWorld) -> None:
    world.ship(world.declare_version(1, x="ab"))
    world.set_clients("x", "a")
    world.roll_back_service("x")
    spec = world.service("shop_x").spec  # what `swarm stack export` writes
    world.ship(declare(evolve(spec, after=())))
    assert world.admitted == "a"


@pytest.mark.parametrize(("kind", "admitted"), [("allow", "a"), ("auth", "")])
def test_host_returns_with_the_revocations_of_all_its_services_or_not_at_all(kind: str, admitted: str) -> None:
    world = RevocationWorld(kind)
    world.ship(world.declare_version(1, x="abc", y="abc"))
    world.set_clients("x", "ab")
    world.set_clients("y", "ac")
    assert world.deploy(world.declare_version(2), prune=True).problems  # whichever is removed first admits a client
    world.commit(*world.admit(tuple(Delete(Kind.SERVICE, world.service(f"shop_{it}").id) for it in "xy")))
    world.pass_time(60)
    warnings = roll_back_stack(world)
    assert (world.admitted, world.images("x")) == (admitted, ["app:1"])
    assert any("a.test" in warning for warning in warnings)
