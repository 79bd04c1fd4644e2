"""Property test for the access rules of a host that both a release and an operator change."""

from __future__ import annotations

from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from swarm.model.specs import Dependency
from swarm.model.stacks import ReleaseResult
from swarm.plan.ingress.logins import hash_logins
from tests.plan.ingress.admission_world import RouteWorld, make_spec
from tests.plan.stacks.test_route_rollback import fail_rollout, make_web
from tests.plan.stacks.world import declare

ADDRESSES = {"a": "10.0.1.0/24", "b": "10.0.3.0/24", "c": "10.0.5.0/24"}
"""The address range of each client."""
GROUPS = ["a", "ab", "ac", "abc"]
"""The clients that a rule may admit. Every rule admits `a`."""
AFTER_DB = (Dependency("shop_db"),)

groups = st.sampled_from(GROUPS)
names = st.sampled_from("xyz")
layouts = st.dictionaries(names, groups, min_size=1, max_size=2)


def format_route(key, name, group):
    rule = f"auth={group}" if key == "auth" else ",".join(f"allow={ADDRESSES[client]}" for client in group)
    return f"a.test/{name}:80,{rule}"


def declare_version(key, version, layout):
    """Return a stack that is updated in three stages: a database, the services of the host, and `web`."""
    routed = [make_spec(f"shop_{it}", format_route(key, it, group), after=AFTER_DB) for it, group in layout.items()]
    web = make_web(version, after=tuple(Dependency(spec.name) for spec in routed))
    return declare(make_spec("shop_db", image=f"db:{version}"), *routed, web)


def list_admitted_clients(world, key):
    site = world.get_site("a.test")
    if key == "auth":
        return {it for it in ADDRESSES if site.logins is None or {*hash_logins(f"{it}:pw".encode())} <= {*site.logins}}
    return {it for it in ADDRESSES if not site.allow or ADDRESSES[it] in site.allow}


def run_until_web_is_updating(world):
    world.slow.clear()
    world.pass_time(600, until=lambda: "web:2" in world.images("web"))
    world.pass_time(5)


@settings(deadline=None)
@given(st.sampled_from(["allow", "auth"]), layouts, layouts, names, groups, st.booleans(), st.booleans())
@example("allow", {"x": "abc"}, {"y": "abc"}, "y", "ac", False, True)
@example("auth", {"x": "ac"}, {"z": "ac"}, "x", "a", False, False)
@example("auth", {"x": "abc", "y": "abc"}, {"x": "abc"}, "y", "ac", True, False)
def test_release_never_admits_a_client_that_an_operator_has_revoked(key, old, new, name, chosen, is_early, fails):
    assume(name in old or (name in new and not is_early))
    world = RouteWorld()
    for group in GROUPS:
        world.put_secret(group, "\n".join(f"{client}:pw" for client in group).encode())
    world.ship(declare_version(key, 1, old))
    world.slow.add("db:2")
    assert world.deploy(declare_version(key, 2, new), prune=True).problems == ()
    world.pass_time(1)
    if not is_early:
        run_until_web_is_updating(world)

    before = list_admitted_clients(world, key)
    world.put(f"shop_{name}", format_route(key, name, chosen), after=AFTER_DB)
    revoked = before - list_admitted_clients(world, key)
    if is_early:
        run_until_web_is_updating(world)
        assert not revoked & list_admitted_clients(world, key)
    if fails:
        fail_rollout(world)
    else:
        assert world.finish().result is ReleaseResult.SUCCEEDED

    admitted = list_admitted_clients(world, key)
    declared = set.intersection(*map(set, (old if fails else new).values()))
    assert not revoked & admitted
    assert "a" in admitted and admitted <= declared | set(chosen)


def test_rule_that_revokes_nobody_does_not_replace_the_rule_in_the_file():
    world = RouteWorld()
    world.ship(declare_version("allow", 1, {"x": "a"}))
    world.slow.add("db:2")
    assert world.deploy(declare_version("allow", 2, {"z": "ac"}), prune=True).problems == ()
    world.pass_time(1)
    world.put("shop_x", format_route("allow", "x", "ab"), after=AFTER_DB)
    world.slow.clear()
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert list_admitted_clients(world, "allow") == {"a", "c"}
