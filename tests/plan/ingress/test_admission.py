"""Tests the leader's rules for routes: host ownership, conflicts, ports, races, rollbacks and mixed versions."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.certificates import HostCertificate
from swarm.model.changes import Create, Transaction
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeId, RaftId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ManagerStatus, Node
from swarm.model.specs import ContainerSpec, IngressSettings, NodeDescription, Port, TaskSpec
from swarm.model.stacks import StackDeclaration
from swarm.model.states import PortProtocol, PublishMode, Role, UpdateState
from swarm.model.store.store import Store
from swarm.model.users import User, UserRole
from swarm.model.versions import compute_message_version, compute_spec_version
from swarm.plan.ingress.sites import build_site
from swarm.plan.requests import routes as route_requests
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.services import rollback_service, update_service
from swarm.plan.requests.settings import update_settings
from swarm.plan.requests.transactions import check_manager_versions
from swarm.wire.messages.stacks import DeployStack
from tests.plan.ingress.admission_world import ANNA, BOB, ROLLS_BACK, RouteWorld, expect_refusal, make_spec
from tests.plan.stacks.world import OPERATOR


@pytest.fixture
def world() -> RouteWorld:
    """A world in which Anna's stack `shop` routes shop.example.com."""
    world = RouteWorld()
    world.converge("shop_web", "shop.example.com:80", by=ANNA)
    return world


# --- ownership -----------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    "route",
    [
        "shop.example.com:80",
        "shop.example.com/login:80",
        "shop.example.com:80,share=99",
        "shop.example.com/x:80,tls=off",
        "shop.example.com/x:80,allow=192.0.2.0/24",
        "shop.example.com/x,redirect=blog.example.com",
    ],
)
def test_deployer_gets_one_answer_for_any_route_on_a_foreign_host(world: RouteWorld, route: str) -> None:
    assert world.refuse("blog_web", route, by=BOB) == "shop.example.com belongs to stack shop"


def test_deployer_cannot_share_a_host_between_own_stacks(world: RouteWorld) -> None:
    assert world.refuse("wiki_web", "shop.example.com/wiki:80", by=ANNA) == "shop.example.com belongs to stack shop"
    world.put("shop_api", "shop.example.com/api:80", by=ANNA)
    world.put("shop_cart", "shop.example.com/cart:80", by=ANNA, labels={})
    moved = world.refuse("shop_api", "shop.example.com/api:80", by=ANNA, labels={STACK_LABEL: "wiki"})
    assert moved == "shop.example.com belongs to stack shop"


def test_forged_stack_label_gives_no_right_to_a_host(world: RouteWorld) -> None:
    world.set_users(User("bob", UserRole.DEPLOYER, ("blog",), has_power=True))
    world.put("blog_web", labels={STACK_LABEL: "shop"})
    refusal = world.refuse("blog_web", "shop.example.com/x:80", by=BOB, labels={STACK_LABEL: "shop"})
    assert refusal == "shop.example.com belongs to stack shop"


def test_host_of_a_service_without_a_stack_is_protected(world: RouteWorld) -> None:
    world.put("site", "example.org:80")
    world.put("docs", "example.org/docs:80")
    assert not [warning for warning in world.warnings if "shares" in warning]
    assert world.refuse("blog_web", "example.org/blog:80", by=BOB).startswith("example.org belongs to service ")


def test_wildcard_reserves_in_both_directions(world: RouteWorld) -> None:
    refusal = world.refuse("blog_web", "*.example.com:80", by=BOB)
    assert refusal == "*.example.com covers shop.example.com, which belongs to stack shop"
    world.put("blog_web", "*.blog.example.com:80", by=BOB)
    refusal = world.refuse("shop_api", "a.blog.example.com:80", by=ANNA)
    assert refusal == "a.blog.example.com belongs to stack blog, which routes *.blog.example.com"
    world.put("shop_api", "b.a.blog.example.com:80", by=ANNA)
    world.put("blog_api", "a.blog.example.com:80", by=BOB)


def test_only_an_admin_routes_a_wildcard_that_has_a_custom_certificate(world: RouteWorld) -> None:
    world.commit(Create(HostCertificate("*.example.org", is_custom=True, chain="chain")))
    assert "only an admin may route *.example.org" in world.refuse("blog_web", "*.example.org:80", by=BOB)
    world.put("blog_web", "blog.example.org:80", by=BOB)
    assert not world.get_site("blog.example.org").answers_challenges
    world.put("blog_web", "*.example.org:80")
    world.put("blog_api", "*.example.org/api:80", by=BOB)


def test_guest_keeps_only_what_the_admin_shared(world: RouteWorld) -> None:
    world.put("blog_web", "shop.example.com/blog:80")
    assert "shop.example.com belongs to stack shop; service blog_web now shares it" in world.warnings
    world.put("blog_web", "shop.example.com/blog:8000", by=BOB, image="app:2")
    for route in ("shop.example.com/login:80", "shop.example.com/blog:80,allow=192.0.2.0/24"):
        assert "belongs to stack shop" in world.refuse("blog_web", route, by=BOB)
    assert "belongs to stack shop" in world.refuse("blog_api", "shop.example.com/blog/api:80", by=BOB)
    # The owner stays the owner even when none of its original routes is left.
    world.put("shop_api", "shop.example.com/api:80", by=ANNA)
    world.remove("shop_web")
    world.put("shop_api", "shop.example.com/v2:80", by=ANNA)
    world.put("blog_web", by=BOB)
    _, rollback = rollback_service(world.store, "blog_web", None, NodeId(BOB), world.now)
    assert "belongs to stack shop" in expect_refusal(authorize_changes, world.store, rollback, NodeId(BOB))


def test_host_is_free_once_its_last_route_is_removed(world: RouteWorld) -> None:
    world.put("shop_web", by=ANNA)
    world.put("blog_web", "shop.example.com:80", by=BOB)
    assert world.service("blog_web").guest_hosts == ()


def test_host_stays_reserved_while_an_update_may_roll_back(world: RouteWorld) -> None:
    world.broken.add("app:2")
    world.converge("shop_web", "new.example.com:80", by=ANNA, image="app:2")
    refusal = world.refuse("blog_web", "shop.example.com:80", by=BOB)
    assert refusal == "shop.example.com belongs to stack shop until its update has finished"


def test_deployer_cannot_route_to_a_service_with_root_access(world: RouteWorld) -> None:
    world.put("shop_agent")
    stored = world.service("shop_agent")
    privileged = evolve(stored.spec, task=TaskSpec(ContainerSpec("app:1", cap_add=("SYS_ADMIN",))))
    world.declare(privileged)
    stored = world.service("shop_agent")
    routed = evolve(privileged, routes=make_spec("x", "agent.example.com:2375").routes)
    changes = update_service(world.store, stored.id, stored.version, routed, NodeId(ANNA), world.now)
    assert "host privileges" in expect_refusal(authorize_changes, world.store, changes, NodeId(ANNA))


def test_number_of_hosts_is_limited(world: RouteWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(route_requests, "HOSTS_PER_DEPLOYER_MAX", 2)
    monkeypatch.setattr(route_requests, "HOSTS_MAX", 4)
    assert "anna would route 3 hosts" in world.refuse("wiki_web", "a.test:80", "b.test:80", by=ANNA)
    world.put("blog_web", "a.test:80", "b.test:80", by=BOB)
    world.put("web", "c.test:80")
    assert "the cluster would route 5 hosts" in world.refuse("api", "d.test:80")
    world.put("web", "d.test:80")


@pytest.mark.parametrize(
    ("by", "cluster_limit", "refusal"),
    [(ANNA, 9, "anna would route 3 hosts"), (ANNA, 2, "cluster would route 3"), (OPERATOR, 2, "cluster would route 3")],
)
def test_dropped_host_counts_toward_the_limits_while_another_service_routes_it(
    world: RouteWorld, monkeypatch: pytest.MonkeyPatch, by: str, cluster_limit: int, refusal: str
) -> None:
    monkeypatch.setattr(route_requests, "HOSTS_PER_DEPLOYER_MAX", 2)
    monkeypatch.setattr(route_requests, "HOSTS_MAX", cluster_limit)
    world.put("shop_api", "shop.example.com/x:80", "a.test:80", "a.test/x:80", by=by)
    assert refusal in world.refuse("shop_api", "new.test:80", "a.test:80", by=by)
    assert refusal in world.refuse("shop_api", "new.test:80", "b.test:80", by=by)
    # Only this service routes a.test, so it may exchange that host for another.
    world.put("shop_api", "shop.example.com/x:80", "new.test:80", by=by)


# --- conflicts -----------------------------------------------------------------------------------------------------
def test_duplicate_route_is_refused_for_everybody(world: RouteWorld) -> None:
    duplicate = "shop.example.com is already routed by service shop_web"
    assert world.refuse("shop_api", "shop.example.com:80", by=ANNA) == duplicate
    assert world.refuse("blog_web", "shop.example.com:80") == f"shop.example.com belongs to stack shop; {duplicate}"


def test_canary_needs_a_compatible_primary_and_is_unique(world: RouteWorld) -> None:
    assert "no other service routes it" in world.refuse("shop_new", "shop.example.com/x:80,share=10")
    assert "no other service routes it" in world.refuse("shop_web", "shop.example.com:80,share=10")
    assert "uses protocol http" in world.refuse("shop_new", "shop.example.com:80,share=10,protocol=h2c")
    world.put("shop_new", "shop.example.com:80,share=10")
    assert "already has a canary" in world.refuse("shop_newer", "shop.example.com:80,share=10")
    (target,) = world.get_site("shop.example.com").targets
    assert [target.port, target.canary_port] == world.list_numbers("shop_web") + world.list_numbers("shop_new")
    assert target.canary_share == 10
    world.put("shop_web", "shop.example.com:80,protocol=h2c")
    assert any("receives no requests" in warning for warning in world.warnings)
    assert world.get_site("shop.example.com").targets[0].canary_share == 0


def test_canary_takes_over_when_its_primary_is_removed(world: RouteWorld) -> None:
    world.put("shop_new", "shop.example.com:80,share=10")
    world.put("shop_web")
    assert any("receives all requests" in warning for warning in world.warnings)
    assert world.map_paths("shop.example.com") == {"": "shop_new"}
    world.put("shop_new", "shop.example.com:8000,share=20", image="app:2")
    world.put("shop_new", "shop.example.com:8000", image="app:2")


def test_promotion_of_a_canary_can_be_rolled_back(world: RouteWorld) -> None:
    world.converge("shop_new", "shop.example.com:80,share=10")
    world.remove("shop_web")
    world.converge("shop_new", "shop.example.com:80", image="app:2")
    _, rollback = rollback_service(world.store, "shop_new", None, NodeId(ANNA), world.now)
    world.commit(*world.admit(rollback, ANNA))
    assert world.map_paths("shop.example.com") == {"": "shop_new"}


@pytest.mark.parametrize(
    ("existing", "route", "cycle"),
    [
        (["b.test,redirect=c.test", "c.test,redirect=a.test"], "a.test,redirect=b.test", "a.test to b.test to c.test to a.test"),
        (["b.test:80", "b.test/x,redirect=a.test"], "a.test,redirect=b.test", "a.test/x to b.test/x to a.test/x"),
        (["b.test,redirect=a.test"], "a.test/x,redirect=b.test", "a.test/x to b.test/x to a.test/x"),
        ([], "*.a.test,redirect=www.a.test", "*.a.test to www.a.test to www.a.test"),
        (["www.a.test:80"], "*.a.test,redirect=www.a.test", ""),
        (["b.test/x,redirect=a.test"], "a.test/xy,redirect=b.test", ""),
        (["b.test/x,redirect=a.test", "a.test/x:80"], "a.test,redirect=b.test", ""),
    ],
)  # fmt: skip
def test_redirect_cycles_are_found_across_services(existing: list[str], route: str, cycle: str) -> None:
    world = RouteWorld()
    world.put("old", *existing)
    if cycle:
        assert world.refuse("new", route) == f"these redirects form a cycle: {cycle}"
    else:
        world.put("new", route)


def test_endless_redirect_chain_is_refused(world: RouteWorld) -> None:
    assert "too many" in world.refuse("web", *(f"h{number}.test,redirect=h{number + 1}.test" for number in range(21)))


def test_disagreeing_host_settings_are_combined_strictly(world: RouteWorld) -> None:
    world.put("one", "a.test:80,allow=10.0.0.0/8,allow=2001:db8::/32,tls=off")
    assert not world.get_site("a.test").has_tls
    world.put("two", "a.test/x:80")
    assert sum("`allow`" in warning or "`tls`" in warning for warning in world.warnings) == 2
    assert (world.get_site("a.test").has_tls, len(world.get_site("a.test").allow)) == (True, 2)
    world.put("two", "a.test/x:80,allow=10.1.0.0/16,allow=192.0.2.0/24")
    assert any("must satisfy both" in warning for warning in world.warnings)
    assert (world.get_site("a.test").allow, world.get_site("a.test").logins) == (("10.1.0.0/16",), None)
    world.put("two", "a.test/x:80,allow=192.0.2.0/24")
    assert world.get_site("a.test").logins == ()


# --- races ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("first", "second", "are_both_accepted"),
    [
        ("a.x.test:80", "a.x.test/y:80", False),
        ("a.x.test:80", "*.x.test:80", False),
        ("*.x.test:80", "a.x.test:80", False),
        ("c.test,redirect=a.test", "a.test,redirect=b.test", False),
        ("a.x.test:80", "b.x.test:80", True),
    ],
)
def test_store_refuses_the_later_of_two_concurrent_claims(first: str, second: str, are_both_accepted: bool) -> None:
    world = RouteWorld()
    world.put("hop", "b.test,redirect=c.test")
    one, two = world.decide("shop_web", first, by=ANNA), world.decide("blog_web", second, by=BOB)
    assert world.is_accepted(one)
    assert world.is_accepted(two) == are_both_accepted


def test_snapshot_restores_the_index(world: RouteWorld) -> None:
    world.put("shop_new", "shop.example.com:80,share=10")
    restored = Store()
    restored.restore(world.store.dump(), world.store.version)
    assert build_site(restored, "shop.example.com") == world.get_site("shop.example.com")
    assert set(restored.routes.list_hidden_port_numbers()) == set(world.store.routes.list_hidden_port_numbers())


# --- ports ---------------------------------------------------------------------------------------------------------
def decide_settings(world: RouteWorld, **fields: Any) -> Transaction:
    cluster = world.store.cluster
    assert cluster is not None
    entropy: Any = None
    return update_settings(
        world.store, cluster.version, evolve(cluster.settings, ingress=IngressSettings(**fields)), entropy
    )


@pytest.mark.parametrize("mode", PublishMode)
@pytest.mark.parametrize("is_route_first", [True, False])
def test_routes_and_published_ports_exclude_each_other(mode: PublishMode, is_route_first: bool) -> None:
    world, ports = RouteWorld(), (Port(8443, 443, mode=mode),)
    route, published = world.decide("web", "a.test:80"), world.decide("traefik", ports=ports)
    order = (route, published) if is_route_first else (published, route)
    assert [world.is_accepted(transaction) for transaction in order] == [True, False]
    if is_route_first:
        assert world.refuse("traefik", ports=ports).startswith("routes need port 443, so service traefik can")
        world.put("quic", ports=(Port(443, 443, PortProtocol.UDP, mode=mode),))
        world.put("web", ports=ports)
    else:
        assert world.refuse("web", "a.test:80").startswith("routes need port 443, which service traefik publishes: ")
        assert "routes need port 443" in world.refuse("traefik", "a.test:80", ports=ports)
        world.put("traefik", "a.test:80")


@pytest.mark.parametrize("by", [OPERATOR, BOB])
def test_stack_that_publishes_a_proxy_port_gets_the_route_to_write(world: RouteWorld, by: str) -> None:
    with pytest.raises(SwarmError) as caught:
        world.decide("blog_web", ports=(Port(8443, 443), Port(8000, 80)), by=by)
    assert "`x-routes: [blog.example.com:8000]`" in caught.value.details["hint"]
    world.put("blog_web", "blog.example.com:8000", by=by)


def test_first_deploy_of_a_proxy_port_notes_the_route_to_write() -> None:
    world = RouteWorld()
    declaration = StackDeclaration("blog", services=(make_spec("blog_web", ports=(Port(443, 443), Port(8000, 80))),))
    [note] = world.deploy(declaration).notes
    assert "`x-routes: [blog.example.com:8000]`" in note
    world.pass_time(60)
    assert not world.deploy(declaration).notes


def test_clash_with_a_loopback_port_of_another_stack_is_no_missing_privilege(world: RouteWorld) -> None:
    ports = (Port(3000, 3000, mode=PublishMode.HOST, address="127.0.0.1"),)
    world.put("wiki_web", ports=ports, by=ANNA)
    with pytest.raises(SwarmError) as caught:
        world.decide("blog_web", ports=ports, by=BOB)
    assert "already uses it" in caught.value.text and "privileges" not in caught.value.text
    assert caught.value.details["hint"] == "publish another port"


def test_ingress_ports_cannot_move_to_a_port_in_use(world: RouteWorld) -> None:
    late = decide_settings(world, http_port=8080)
    world.put("api", ports=(Port(80, 8080),))
    assert not world.is_accepted(late)
    assert "which service api publishes" in expect_refusal(decide_settings, world, http_port=8080)
    assert "61000-65095" in expect_refusal(decide_settings, world, http_port=world.list_numbers("shop_web")[0])
    world.commit(*decide_settings(world, http_port=8000))
    world.put("api", ports=(Port(80, 80),))
    assert "routes need port 80" in expect_refusal(decide_settings, world)
    world.remove("shop_web")
    world.commit(*decide_settings(world))


def add_manager(world: RouteWorld, port: int, version: int = Feature.ROUTES) -> None:
    status, description = ManagerStatus(RaftId(1), f"10.0.0.1:{port}"), NodeDescription(hostname="m", version=version)
    world.commit(Create(Node(NodeId("m"), role=Role.MANAGER, description=description, manager=status)))


def test_proxies_cannot_take_the_port_of_the_managers() -> None:
    world = RouteWorld()
    add_manager(world, 443)
    assert "on which the managers listen" in world.refuse("web", "a.test:80")
    assert "on which the managers listen" in expect_refusal(decide_settings, world, http_port=81)
    world.commit(*decide_settings(world, https_port=8443))
    world.put("web", "a.test:80")


# --- automatic rollback --------------------------------------------------------------------------------------------
def start_failing_update(world: RouteWorld, *routes: str) -> None:
    """Start an update of `shop_web` that fails and rolls back once time passes."""
    world.broken.add("app:2")
    world.put("shop_web", *routes, image="app:2", update=ROLLS_BACK)
    world.settle()


def test_automatic_rollback_restores_routes(world: RouteWorld) -> None:
    site = world.get_site("shop.example.com")
    start_failing_update(world, "new.example.com:81")
    world.pass_time(60)
    assert (world.get_site("shop.example.com"), world.map_paths("new.example.com")) == (site, {})


@pytest.mark.parametrize(
    ("name", "route"), [("shop_api", "shop.example.com:80"), ("blog_web", "shop.example.com/x:80")]
)
def test_automatic_rollback_leaves_a_contested_host_alone(world: RouteWorld, name: str, route: str) -> None:
    world.broken.add("app:2")
    world.put("shop_web", image="app:2", update=ROLLS_BACK)
    world.put(name, route)
    world.pass_time(60)
    status = world.service("shop_web").update_status
    assert (world.images("web"), world.list_hosts("shop_web")) == (["app:1"], [])
    assert status is not None and status.state is UpdateState.ROLLBACK_COMPLETED


def test_automatic_rollback_keeps_later_route_changes(world: RouteWorld) -> None:
    start_failing_update(world, "shop.example.com:81")
    world.put("shop_web", "shop.example.com:81,allow=10.0.0.0/8", image="app:2", update=ROLLS_BACK)
    world.pass_time(60)
    (route,) = world.service("shop_web").spec.routes
    assert (world.images("web"), route.port, route.allow) == (["app:1"], 80, ("10.0.0.0/8",))


def test_update_pauses_if_its_rollback_needs_a_port_of_the_proxies() -> None:
    world = RouteWorld()
    world.converge("shop_web", ports=(Port(80, 80),))
    start_failing_update(world)
    world.put("api", "a.test:80")
    world.pass_time(60)
    status = world.service("shop_web").update_status
    assert status is not None and status.state is UpdateState.PAUSED
    assert "cannot roll back to revision 1: routes need port 80" in status.message


# --- mixed versions ------------------------------------------------------------------------------------------------
def test_older_manager_blocks_routes_and_settings() -> None:
    world = RouteWorld()
    add_manager(world, 2377, Feature.ROUTES - 1)
    world.put("web")
    assert "older version" in world.refuse("web", "a.test,redirect=b.test")
    assert "older version" in expect_refusal(check_manager_versions, world.store, decide_settings(world, http_port=81))
    (problem,) = world.deploy(StackDeclaration("shop", services=(make_spec("shop_web", "a.test:80"),))).problems
    assert "older version" in problem.text


def test_older_leader_and_workers_are_not_given_routes() -> None:
    routed, redirecting = make_spec("web", "a.test:80"), make_spec("web", "a.test,redirect=b.test")
    assert compute_spec_version(routed) == Feature.ROUTES > compute_spec_version(redirecting)
    requests = [DeployStack(StackDeclaration("shop", services=(spec,))) for spec in (redirecting, make_spec("web"))]
    assert [compute_message_version(request) == Feature.ROUTES for request in requests] == [True, False]
