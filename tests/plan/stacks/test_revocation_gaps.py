"""Tests that a client stays denied between the steps of a deploy, and when a host's last rules are not known."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Delete, Kind, Update
from swarm.model.ids import NodeId
from swarm.model.specs import Route
from swarm.plan.ingress import last_rules
from swarm.plan.requests.services import remove_service, rollback_service
from tests.plan.ingress.admission_world import ROLLS_BACK, make_spec
from tests.plan.stacks.revocation_world import RevocationWorld
from tests.plan.stacks.test_revocations import roll_back_stack
from tests.plan.stacks.world import OPERATOR, declare


@pytest.fixture(params=["allow", "auth"])
def world(request: pytest.FixtureRequest) -> RevocationWorld:
    return RevocationWorld(request.param)


def roll_back(world: RevocationWorld, name: str) -> None:
    world.commit(*world.admit(rollback_service(world.store, name, 1, NodeId(OPERATOR), world.now)[1]))


def test_looser_rule_waits_for_the_service_with_the_stricter_one(world: RevocationWorld) -> None:
    world.ship(world.declare_version(1, x="a"))
    moved, seen = world.declare_version(2, x="ab", y="a"), set()
    world.checks.append(lambda *_: seen.add(world.admitted))
    release = world.ship(declare(*(evolve(spec, after=()) for spec in moved.services)))
    assert (release.error, seen) == ("", {"a"})


def test_deploy_without_a_safe_order_is_refused_with_a_remedy(world: RevocationWorld) -> None:
    world.ship(world.declare_version(1, x="a"))
    moved = world.declare_version(2, x="ab", y="a")
    (problem,) = world.deploy(moved).problems
    assert f"the same `{world.kind}`" in problem.text
    world.ship(world.declare_version(2, x="a", y="a"))
    assert (world.ship(moved).error, world.admitted) == ("", "a")


def test_invalid_range_of_a_later_service_is_reported() -> None:
    world = RevocationWorld("allow")
    world.ship(world.declare_version(1, x="a"))
    db, x, y, web = world.declare_version(2, x="ab", y="a").services
    y = evolve(y, routes=(evolve(y.routes[0], allow=("nonsense",)),))
    assert any("nonsense" in it.text for it in world.deploy(declare(db, x, y, web)).problems)


def test_host_whose_record_was_evicted_stays_closed(world: RevocationWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_rules, "LAST_RULES_MAX", 2)
    world.ship(world.declare_version(1, x="ab"))
    world.set_clients("x", "a")
    world.remove_service("x")
    for number in range(4):
        world.set_routes("db", f"h{number}.test:80,allow=10.0.0.0/8")
    world.pass_time(60)
    warnings = roll_back_stack(world)
    assert (world.admitted, world.images("x")) == ("", ["app:1"])
    assert any("a.test" in it and "`swarm stack deploy" in it for it in warnings)

    public = world.ship(declare(make_spec("shop_x", "a.test:80")))
    world.ship(world.declare_version(2), prune=True)
    world.pass_time(60)
    roll_back_stack(world, public.number)
    assert world.admitted == "abcd"


@pytest.mark.parametrize("name", ["old", "shop_x"])
@pytest.mark.parametrize(("first", "last", "restored"), [("ab", "a", ""), ("", "a", ""), ("ab", "ab", "ab")])
def test_revocation_outlasts_a_service_without_a_stack(
    world: RevocationWorld, name: str, first: str, last: str, restored: str
) -> None:
    world.converge(name, world.format_route("x", first) if first else "a.test:80")
    world.converge(name)
    world.converge("new", world.format_route("x", last))
    world.commit(*world.admit(remove_service(world.store, "new")[1]))
    world.pass_time(60)
    roll_back(world, name)
    assert world.admitted == restored

    world.converge(name, world.format_route("x", "a"))
    world.converge(name)
    roll_back(world, name)
    assert world.admitted == "a"


def test_revocation_outlasts_its_revision(world: RevocationWorld) -> None:
    world.converge("old", world.format_route("x", "ab"))
    world.converge("old", world.format_route("x", "a"))
    world.converge("old")
    world.converge("old", image="app:2")
    world.commit(Delete(Kind.REVISION, world.store.revision(world.service("old").id, 2).id))
    roll_back(world, "old")
    assert world.admitted == ""


@pytest.mark.parametrize(("name", "restored"), [("shop_y", "a"), ("new", "")])
def test_automatic_rollback_records_the_host_that_it_leaves(world: RevocationWorld, name: str, restored: str) -> None:
    world.ship(world.declare_version(1, x="ab"))
    world.remove_service("x")
    world.converge(name)
    world.broken.add("app:2")
    world.converge(name, world.format_route("x", "a"), image="app:2", update=ROLLS_BACK)
    world.commit(*world.admit(remove_service(world.store, name)[1]))
    world.pass_time(60)
    roll_back_stack(world)
    assert world.admitted == restored


@pytest.mark.parametrize("group", ["", "ab"])
def test_gap_in_the_history_closes_no_host_with_unchanged_rules(world: RevocationWorld, group: str) -> None:
    world.converge("old", world.format_route("x", group) if group else "a.test:80")
    for number in range(30):  # the reaper keeps the first revision, because the task still runs it
        world.put("old", f"h{number}.test:80")
    world.pass_time(60)
    assert world.store.revision(world.service("old").id, 2) is None
    roll_back(world, "old")
    assert world.admitted == (group or "abcd")


def test_rollback_restores_more_hosts_than_a_stack_records() -> None:
    world = RevocationWorld("allow")
    others = [f"h{number}.test:80" for number in range(last_rules.LAST_RULES_MAX + 10)]
    world.ship(declare(make_spec("shop_x", world.format_route("x", "ab"), *others)))
    world.set_routes("x", world.format_route("x", "a"), *others)
    world.ship(declare(make_spec("shop_x")))
    roll_back_stack(world)
    assert (world.admitted, len(world.list_hosts("shop_x"))) == ("a", len(others) + 1)


def test_host_that_stays_closed_gets_no_warning_about_a_kept_rule() -> None:
    world = RevocationWorld("auth")
    world.ship(world.declare_version(1, x="ab"))
    world.set_routes("x", world.format_route("x", "a") + ",allow=10.0.1.0/24")
    world.remove_service("x")
    stack = world.store.stacks.get("shop")
    disjoint = evolve(stack.last_rules[-1], route=Route("a.test", allow=("10.0.3.0/24",)))
    world.commit(Update(evolve(stack, last_rules=(*stack.last_rules, disjoint))))
    world.pass_time(60)
    warnings = " ".join(roll_back_stack(world))
    assert world.map_paths("a.test") == {}
    assert "stays without routes" in warnings
    assert "is kept for" not in warnings
