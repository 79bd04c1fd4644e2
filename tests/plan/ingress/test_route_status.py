"""Tests the states of routes, how long commands wait for them, and the doctor's findings."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.certificates import AcmeAccount, AcmeOrder, CertificateProblem
from swarm.model.changes import Create, Update
from swarm.model.ids import NodeId, RevisionNumber
from swarm.model.specs import HealthCheck, RestartPolicy, Route, RouteProtocol
from swarm.model.states import NodeState, RestartCondition, TaskState
from swarm.plan.doctor.route_findings import FINDINGS_PER_KIND_MAX
from swarm.plan.ingress.progress import CERTIFICATE_WAIT_S, PROBLEMS_MAX, STARTUP_WAIT_S, URLS_MAX
from swarm.plan.ingress.status import LISTEN_GRACE_S, NODE_PROBLEMS_MAX
from swarm.plan.slices import run_to_completion
from swarm.plan.what_if.predict import WhatIfScenario, predict_scenario
from tests.plan.ingress.route_failures import FAILURES, HOST, ROUTE, RouteFailure, RouteWorld
from tests.plan.world import CountingIds, spec


def measure_wait_s(world: RouteWorld) -> int:
    return len(list(world.watch_routes())) - 1


@pytest.mark.parametrize("failure", FAILURES, ids=lambda failure: failure.name)
def test_failure_sets_the_state_the_finding_and_the_outcome_of_the_wait(failure: RouteFailure) -> None:
    world = failure.build_world()
    assert world.list_routes(world.service("shop"))[0].state == failure.state
    (finding,) = (finding for finding in world.list_findings() if failure.message in finding.text)
    assert finding.remedy and finding.is_suggestion == failure.is_suggestion
    reports = list(world.watch_routes())
    assert (len(reports) - 1, bool(reports[-1].failure)) == (failure.wait_s, bool(failure.exit_code))


def test_healthy_routes_have_no_problems() -> None:
    world = RouteWorld(ROUTE, Route("www.example.com", redirect=HOST, has_tls=False), evolve(ROUTE, path="/api"))
    world.add_service("next", evolve(ROUTE, share=10, hidden_port=61_001))
    world.issue_certificate()
    world.configure(https_port=8443)
    world.add_node("down", NodeState.DOWN, proxy_error="out of date")
    assert [(it.url, it.service, it.certificate, it.state, it.problems) for it in world.list_routes()] == [
        (f"https://{HOST}:8443", "shop", "valid", "active", ()),
        (f"https://{HOST}:8443", "next", "valid", "active", ()),
        (f"https://{HOST}:8443/api", "shop", "valid", "active", ()),
        ("http://www.example.com", "shop", "off", "active", ()),
    ]
    assert world.list_findings() == []


def test_certificate_is_awaited_for_a_minute_after_the_change_and_not_again() -> None:
    world = RouteWorld()
    *_, last_wait, end = world.watch_routes()
    assert world.now - world.service("shop").created_at == CERTIFICATE_WAIT_S
    assert (last_wait.waits_for, last_wait.is_serving) == (f"the certificate of {HOST} is being ordered", True)
    assert (end.failure, end.urls) == ("", (f"https://{HOST}",))
    assert measure_wait_s(world) == 0


def test_first_order_is_awaited_although_the_check_failed() -> None:
    world = RouteWorld()
    world.pass_time(5)
    order = AcmeOrder("url", "key", world.now)
    world.put_certificate(problem="no answer", problem_kind=CertificateProblem.PORT_CLOSED, order=order)
    assert "no answer" in next(world.watch_routes()).waits_for
    world.put_certificate(failures=1)
    assert measure_wait_s(world) == 0


def test_wait_outlasts_the_delay_of_a_closed_port_report() -> None:
    world = RouteWorld(evolve(ROUTE, has_tls=False))
    reports = world.watch_routes()
    assert [next(reports).is_serving, next(reports).is_serving] == [False, False]
    world.close_ports()
    assert next(reports).waits_for == "shop.1 accepts no connections at port 8000 yet"
    assert world.list_routes()[0].state == "pending"
    world.pass_time(LISTEN_GRACE_S)
    assert world.list_routes()[0].state == "unavailable"
    world.close_ports(0)
    assert [(report.waits_for, report.problems) for report in reports] == [("", ())]


def test_slow_application_does_not_fail_the_wait() -> None:
    world = RouteWorld(evolve(ROUTE, has_tls=False))
    world.close_ports()
    reports = world.watch_routes()
    assert not any(next(reports).failure for _ in range(90))
    world.close_ports(0)
    assert [(report.is_serving, report.failure) for report in reports] == [(True, "")]


@pytest.mark.parametrize(
    ("health", "wait_s"), [(None, STARTUP_WAIT_S), (("NONE",), STARTUP_WAIT_S), (("CMD", "true"), 30)]
)
def test_closed_port_of_a_new_task_fails_sooner_with_a_health_check(health: tuple[str] | None, wait_s: int) -> None:
    world = RouteWorld()
    shop = world.service("shop").spec
    runtime = evolve(shop.task.runtime, health=health and HealthCheck(health))
    world.declare(evolve(shop, task=evolve(shop.task, runtime=runtime)))
    for _ in range(2):
        world.run()
        world.pass_time(1)
    world.close_ports()
    *waits, end = world.watch_routes()
    assert wait_s - 3 <= len(waits) <= wait_s and "accepts no connections" in end.failure


def test_each_cause_gets_its_own_grace_period() -> None:
    world = RouteWorld()
    world.unconfirmed.append("w1")
    reports = world.watch_routes()
    assert not any(next(reports).failure for _ in range(20))
    world.describe_nodes("w1 w2", proxy_error="the proxy has exited")
    assert not any(next(reports).failure for _ in range(3))
    world.describe_nodes("w1 w2", proxy_error="")
    world.unconfirmed[:] = ["w2"]
    assert len(list(reports)) == 31


def test_route_is_unavailable_as_soon_as_its_only_task_has_ended_for_good() -> None:
    world = RouteWorld(evolve(ROUTE, has_tls=False))
    once = evolve(spec("once"), routes=(Route("once.example.com", 8000, has_tls=False, hidden_port=61_001),))
    world.create(evolve(once, task=evolve(once.task, restart=RestartPolicy(RestartCondition.NONE))))
    world.run()
    world.report(world.running("once")[0].id, TaskState.COMPLETE)
    world.pass_time(1)
    assert world.list_routes(world.service("once"))[0].state == "unavailable"


def make_canary_world(**primary_fields: Any) -> RouteWorld:
    """Return a world in which `shop` is the canary of the service `app`, and the only service on the path /own."""
    world = RouteWorld(evolve(ROUTE, share=10), evolve(ROUTE, path="/own"))
    world.add_service("app", evolve(ROUTE, hidden_port=61_001, **primary_fields))
    world.issue_certificate()
    world.pass_time(120)
    return world


def list_shop_problems(world: RouteWorld) -> list[tuple[str, str]]:
    """Return the state and the last problem of each route of `shop`."""
    return [(route.state, route.problems[-1].text) for route in world.list_routes(world.service("shop"))]


def test_stopped_canary_leaves_its_share_to_the_primary() -> None:
    world = make_canary_world()
    world.scale(0, "shop")
    world.run()
    assert list_shop_problems(world) == [
        ("stopped", "shop is scaled to 0, so service app gets its share of the requests"),
        ("stopped", "shop is scaled to 0, so its requests get status 503"),
    ]


def test_crashed_canary_is_not_an_outage() -> None:
    world = make_canary_world()
    world.broken.add("1")
    world.report(world.running("shop")[0].id, TaskState.FAILED)
    world.pass_time(20)
    assert list_shop_problems(world) == [
        ("degraded", "shop has no running task for its route: service app gets its share of the requests"),
        ("unavailable", "shop has no running task for its route: requests get status 503, unless a task starts soon"),
    ]  # fmt: skip


@pytest.mark.parametrize("cause", ["stopped", "port-closed", "other-protocol"])
def test_stopped_canary_names_no_primary_that_cannot_take_its_share(cause: str) -> None:
    world = make_canary_world(protocol=RouteProtocol.H2C if cause == "other-protocol" else RouteProtocol.HTTP)
    if cause == "stopped":
        world.scale(0, "app")
    elif cause == "port-closed":
        world.describe_nodes("w1 w2", closed_ports=((world.running("app")[0].id, 8000),))
    world.scale(0, "shop")
    world.run()
    assert list_shop_problems(world)[0] == ("stopped", "shop is scaled to 0, so its requests get status 503")


def test_wait_without_patience_never_fails() -> None:
    world = RouteWorld()
    world.close_ports()
    reports = world.watch_routes(patience_s=0)
    assert not any(next(reports).failure for _ in range(100))


def test_old_task_does_not_serve_a_new_hidden_port() -> None:
    world = RouteWorld()
    shop = world.service("shop")
    world.declare(evolve(shop.spec, routes=(*shop.spec.routes, Route(HOST, 9000, "/api", has_tls=True))))
    world.issue_certificate()
    assert [(route.path, route.state) for route in world.list_routes()] == [("", "active"), ("/api", "pending")]


def test_removal_of_a_host_is_awaited() -> None:
    world = RouteWorld()
    world.pass_time(5)
    world.change_routes()
    world.unconfirmed += ["w1", "w2"]
    assert next(world.watch_routes()).waits_for == f"w1, w2 have not applied the latest change to {HOST} yet"


def test_latest_change_counts_even_if_the_rollback_target_is_older() -> None:
    world = RouteWorld(evolve(ROUTE, has_tls=False))
    other = evolve(ROUTE, host="other.example.com")
    world.change_routes(ROUTE, other)
    world.change_routes(ROUTE)
    # A change during an unfinished update keeps the rollback target.
    world.commit(Update(evolve(world.service("shop"), previous=RevisionNumber(1))))
    world.unconfirmed.append("w2")
    progress = next(world.watch_routes())
    assert any(other.host in problem.text for problem in progress.problems)
    assert progress.terms == ""


def test_only_the_first_automatic_route_names_the_terms() -> None:
    world = RouteWorld(evolve(ROUTE, has_tls=False))
    assert next(world.watch_routes()).terms == ""
    world.change_routes(ROUTE)
    assert next(world.watch_routes()).terms.endswith("terms of service: https://letsencrypt.org/repository/")
    world.configure(acme_url="https://ca.test/dir")
    world.commit(Create(AcmeAccount("https://ca.test/dir", "key", "thumbprint", "https://ca.test/terms")))
    assert next(world.watch_routes()).terms.endswith("terms of service: https://ca.test/terms")
    world.change_routes(evolve(ROUTE, path="/a"))
    assert next(world.watch_routes()).terms == ""
    other = RouteWorld()
    other.create(evolve(spec("blog"), routes=(Route("blog.example.com", redirect=HOST),)))
    assert next(other.watch_routes()).terms == ""


def test_reports_stay_small_with_many_hosts_and_nodes() -> None:
    world = RouteWorld(*[evolve(ROUTE, host=f"*.h{number}.example.com") for number in range(1000)])
    for number in range(10):
        world.add_node(f"x{number}", proxy_error="no permission")
    routes, progress = world.list_routes(), next(world.watch_routes())
    assert (len(routes), len(routes[0].problems)) == (1000, NODE_PROBLEMS_MAX + 2)
    assert (len(progress.urls), progress.omitted_urls, len(progress.problems)) == (URLS_MAX, 990, PROBLEMS_MAX)
    findings = world.list_findings()
    assert [finding.node for finding in findings[:10]] == [f"x{number}" for number in range(10)]
    assert len(findings) == 10 + FINDINGS_PER_KIND_MAX + 1 and "980 more problems" in findings[-1].text


def test_what_if_names_lost_proxies_but_not_drained_ones() -> None:
    world = RouteWorld()
    scenario = WhatIfScenario(lost=frozenset([NodeId("w1")]), drained=frozenset([NodeId("w2")]))
    result = run_to_completion(
        predict_scenario(world.store.dump(), world.store.version, scenario, world.now, CountingIds())
    )
    assert (result.lost_proxies, result.proxies_left) == (("w1",), 1)
