"""Tests releases that change the `auth` or `allow` rule of a host with several services."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.specs import Dependency, StartCondition
from swarm.model.stacks import FailurePolicy, ReleaseKind, ReleaseResult, StackDeclaration
from tests.plan.ingress.admission_world import ANNA, ROLLS_BACK, RouteWorld, make_spec
from tests.plan.stacks.world import declare, job, secret


def declare_version(version: int, key: str, **api_fields: Any) -> StackDeclaration:
    """Declare `api`, and `web` which starts after it. No client satisfies the rules of two different versions."""
    rule = "auth=shop_logins" if key == "auth" else f"allow=10.{version}.0.0/16"
    api = make_spec("shop_api", "a.test/api:80", image=f"api:{version}", **api_fields)
    web = make_spec("shop_web", f"a.test:80,{rule}", image=f"web:{version}", after=(Dependency("shop_api"),))
    return declare(api, web, files=(secret(b"ann:%d" % version, "shop_logins"),) if key == "auth" else ())


def watch_rules(world: RouteWorld) -> list[object]:
    """Return a live list of the rules that the host has in turn. A lockout fails the test."""
    history: list[object] = []

    def record(*_: object) -> None:
        site = world.get_site("a.test")
        assert site.logins != (), "nobody can reach the host"
        if (site.logins, site.allow) not in history[-1:]:
            history.append((site.logins, site.allow))

    record()
    world.checks.append(record)
    return history


@pytest.mark.parametrize("key", ["auth", "allow"])
def test_rule_switches_at_once_in_a_deploy_and_stays_in_a_manual_rollback(key: str) -> None:
    world = RouteWorld()
    world.ship(declare_version(1, key), author=ANNA)
    history = watch_rules(world)
    assert not [it for it in world.deploy(declare_version(2, key), author=ANNA).warnings if "differ" in it]
    assert world.finish().result is ReleaseResult.SUCCEEDED
    world.pass_time(30)
    assert world.release.kind is ReleaseKind.DEPLOY
    assert world.deploy(declare_version(2, key)).steps == ()
    assert world.roll_back_stack(author=ANNA).problems == ()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert len(history) == 2


@pytest.mark.parametrize("key", ["auth", "allow"])
@pytest.mark.parametrize("broken", ["api:2", "web:2"])
@pytest.mark.parametrize("policy", [FailurePolicy.PAUSE, FailurePolicy.ROLLBACK])
@pytest.mark.parametrize("api_fields", [{}, {"update": ROLLS_BACK}])
def test_failed_release_locks_nobody_out(key: str, broken: str, policy: FailurePolicy, api_fields: Any) -> None:
    world = RouteWorld()
    world.ship(declare_version(1, key, **api_fields), author=ANNA)
    history = watch_rules(world)
    world.broken.add(broken)
    release = world.ship(declare_version(2, key, **api_fields), policy, author=ANNA)
    if policy is FailurePolicy.ROLLBACK:
        assert release.result is ReleaseResult.ROLLED_BACK, release.error
        assert len(history) == 2
        assert (world.images("api"), world.images("web")) == (["api:1"], ["web:1"])
        assert world.ship(declare_version(1, key, **api_fields)).error == ""
        assert history[2:] == history[:1]


@pytest.mark.parametrize("key", ["auth", "allow"])
def test_failure_before_the_rollout_keeps_the_new_rule_without_replacing_tasks(key: str) -> None:
    world = RouteWorld()
    old, new = declare_version(1, key), declare_version(2, key)
    world.ship(declare(evolve(old.services[1], after=()), files=old.files))
    history, tasks = watch_rules(world), world.running_ids()
    world.broken.add("migrate:2")
    after = (Dependency("shop_migrate", StartCondition.COMPLETED),)
    web = evolve(new.services[1], after=after)
    declaration = declare(new.services[0], job("migrate", "migrate:2", "api"), web, files=new.files)
    assert world.ship(declaration, FailurePolicy.ROLLBACK).result is ReleaseResult.ROLLED_BACK
    assert len(history) == 2
    assert world.running_ids() == tasks


@pytest.mark.parametrize("key", ["auth", "allow"])
@pytest.mark.parametrize("is_during_release", [True, False])
def test_release_overrides_an_operators_rule_only_if_it_began_later(key: str, is_during_release: bool) -> None:
    def change_rule() -> object:
        if key == "auth":
            world.put_secret("shop_logins", b"ann:secret")
        else:
            world.put("shop_web", "a.test:80,allow=192.0.2.0/24", image="web:1")
        site = world.get_site("a.test")
        return site.logins, site.allow

    world = RouteWorld()
    old = declare_version(1, key)
    old = evolve(old, services=(evolve(old.services[0], routes=()), old.services[1]))
    api, web = declare_version(2, key).services
    new = evolve(old, services=(evolve(api, routes=()), evolve(web, routes=old.services[1].routes)))
    world.ship(old)
    chosen = None if is_during_release else change_rule()
    world.pass_time(1)
    world.slow.add("api:2")
    world.deploy(new)
    world.pass_time(1)
    chosen = chosen or change_rule()
    world.slow.clear()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    site = world.get_site("a.test")
    assert set(world.images("web")) == {"web:2"}
    assert ((site.logins, site.allow) == chosen) is is_during_release


@pytest.mark.parametrize(("old", "new"), [("allow=10.0.0.0/8", "allow=10.1.0.0/16"), ("auth=all", "auth=staff")])
def test_release_keeps_an_operators_rule_when_it_moves_the_host(old: str, new: str) -> None:
    world = RouteWorld()
    world.put_secret("all", b"ann:one\nbob:two")
    world.put_secret("staff", b"ann:one")
    world.ship(declare(make_spec("shop_old", f"a.test:80,{old}"), make_spec("shop_db", image="db:1")))
    world.slow.add("db:2")
    successor = make_spec("shop_new", f"a.test:80,{old}", after=(Dependency("shop_db"),))
    world.deploy(declare(successor, make_spec("shop_db", image="db:2")), prune=True)
    world.pass_time(1)
    world.put("shop_old", f"a.test:80,{new}")
    chosen = world.get_site("a.test")
    world.slow.clear()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    site = world.get_site("a.test")
    assert (site.logins, site.allow) == (chosen.logins, chosen.allow)


def test_release_switches_to_another_secret_although_an_operator_rotates_the_old_one() -> None:
    def declare_with_secret(version: int, name: str) -> StackDeclaration:
        web = make_spec("shop_web", f"a.test:80,auth={name}", after=(Dependency("shop_db"),))
        files = (secret(b"ann:one\nbob:two\ncy:three", "shop_all"), secret(b"ann:one", "shop_staff"))
        return declare(web, make_spec("shop_db", image=f"db:{version}"), files=files)

    world = RouteWorld()
    world.ship(declare_with_secret(1, "shop_all"))
    world.slow.add("db:2")
    world.deploy(declare_with_secret(2, "shop_staff"))
    world.pass_time(1)
    world.put_secret("shop_all", b"ann:one\nbob:two")
    world.pass_time(1)
    assert len(world.get_site("a.test").logins) == 2
    world.slow.clear()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert world.service("shop_web").spec.routes[0].auth == "shop_staff"
    assert len(world.get_site("a.test").logins) == 1
