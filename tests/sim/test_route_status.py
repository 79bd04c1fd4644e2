"""Tests the state of routes in a simulated cluster, from a fault on a node to the leader's replies."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.model.reports.routes import RouteProgress
from swarm.model.specs import Route
from swarm.testing.doubles.acme_ca import FakeAcmeCa, RefusedError
from swarm.testing.doubles.internet import SimInternet, make_proxy_server
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, ExplainService, GetService, UpdateService
from swarm.wire.messages.doctor import ExamineCluster
from swarm.wire.messages.routes import ListRoutes, WatchRoutes
from tests.sim.scenario_helpers import assert_no_violations, find_live_manager, get_leader_name, make_web_spec

ROUTE = Route("shop.example.com", 8000, has_tls=False)


async def wait_for_routes(world: World, service_id: str) -> list[RouteProgress]:
    async with world.stream(find_live_manager(world), WatchRoutes((service_id,), 30)) as reports:
        return [report async for report in reports]


def test_wait_ends_only_when_every_proxy_has_the_change_even_under_a_new_leader() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        slow = world.nodes["w1"].machine.proxy
        slow.work_s = 10
        id = (await world.ask("m1", CreateService(evolve(make_web_spec(1), routes=(ROUTE,))))).service.id
        assert (await wait_for_routes(world, id))[-1].urls == ("http://shop.example.com",)
        assert slow.served is not None and list(slow.served.sites) == [ROUTE.host]
        service = (await world.ask("m1", GetService(id))).service
        renamed = evolve(service.spec, routes=(evolve(ROUTE, host="new.example.com"),))
        await world.ask("m1", UpdateService(id, service.version, renamed))
        leader = get_leader_name(world)
        await world.crash(leader)
        await trio.sleep(5)
        reports = await wait_for_routes(world, id)
        assert "w1" in reports[0].waits_for and (reports[-1].failure, reports[-1].problems) == ("", ())
        assert list(slow.served.sites) == ["new.example.com"]
        world.start(leader)

    assert_no_violations("1", story)


def test_proxy_error_reaches_all_four_replies() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        world.nodes["w1"].machine.proxy.start_error = "port 80 is in use"
        id = (await world.ask("m1", CreateService(evolve(make_web_spec(1), routes=(ROUTE,))))).service.id
        expected = ["w1 serves no routes: port 80 is in use"]
        assert [problem.text for problem in (await wait_for_routes(world, id))[-1].problems] == expected
        (route,) = await world.ask("m1", ListRoutes())
        assert [problem.text for problem in route.problems] == expected
        assert (await world.ask("m1", ExplainService("web"))).routes == (route,)
        async with world.stream("m1", ExamineCluster(), to="doctor") as items:
            findings = [finding async for item in items for finding in item.findings]
        assert [finding.text for finding in findings if finding.check == "ingress"] == expected

    assert_no_violations("1", story)


async def refuse_new_orders(resource: str) -> None:
    if resource == "new-order":
        raise RefusedError(429, "rateLimited", "too many certificates", retry_after_s=7200)


@pytest.mark.parametrize(
    ("hook", "message"),
    [(None, "excludes this CA: add 0 issue"), (refuse_new_orders, "too many certificates; next attempt at")],
)
def test_refusal_of_the_ca_ends_the_wait_with_a_warning(hook: Any, message: str) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        machine, address = world.nodes["m1"].machine, "203.0.113.5"
        machine.internet = SimInternet(
            {ROUTE.host: (address,)}, {address: make_proxy_server(lambda: machine.proxy.served)}
        )
        ca = FakeAcmeCa(machine.internet, SimClock().now)
        ca.caa_excluded, ca.before = {"example.com"}, hook
        await world.crash("m1")  # a leader reads `machine.internet` only when it is elected
        world.start("m1")
        await world.converge(60)
        spec = evolve(make_web_spec(1), routes=(evolve(ROUTE, has_tls=True),))
        id = (await world.ask("m1", CreateService(spec))).service.id
        with trio.fail_after(20):
            *_, end = await wait_for_routes(world, id)
        (problem,) = end.problems
        assert message in problem.text and (problem.severity, end.failure) == ("warning", "")
        (route,) = await world.ask("m1", ListRoutes())
        assert (route.state, route.certificate, route.problems) == ("degraded", "missing", end.problems)

    assert_no_violations("1", story)
