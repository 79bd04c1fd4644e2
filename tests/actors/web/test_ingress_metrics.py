"""Tests the metrics of routes, proxies and certificates."""

from __future__ import annotations

import trio

from swarm.actors.ingress.messages import ProxyStatus
from swarm.actors.web.exposition import render_metrics
from swarm.actors.web.ingress_families import REPORTED_ROUTES_MAX, collect_proxy_metrics
from swarm.model.specs import ProcessSpec, Route, ServiceSpec, TaskSpec
from swarm.plan.ingress.proxy_state import ProxyState, RouteCounters, RouteTarget, Site
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from tests.actors.web.test_metrics import scrape

HOST = "shop.example.com"


def render(status: ProxyStatus) -> list[str]:
    text = render_metrics(collect_proxy_metrics(status), openmetrics=False)
    return [line for line in text.splitlines() if line.startswith("swarm_route_requests")]


def test_each_node_reports_its_requests_and_the_leader_the_certificates() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        assert not [name for name in await scrape(world, "m1") if "swarm_route" in name or "swarm_proxy" in name]
        routes = (Route(HOST, 8000, "/api"), Route("plain.example.com", 8000, has_tls=False))
        await world.ask("m1", CreateService(ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), routes=routes)))
        await trio.sleep(10)
        proxy = world.nodes["w1"].machine.proxy
        proxy.counters = (
            RouteCounters(HOST, "/api", 9, 2, 1, (4, 3, *[0] * 8, 2)),
            RouteCounters("removed.com", "", 5),
        )
        labels = f'host="{HOST}",path="/api",service="web"'
        worker = await scrape(world, "w1")
        assert worker["swarm_proxy_up"] == 1
        assert {name: value for name, value in worker.items() if "swarm_route" in name and "_total" in name} == {
            f"swarm_route_requests_total{{{labels}}}": 9,
            f'swarm_route_errors_total{{{labels},class="4xx"}}': 2,
            f'swarm_route_errors_total{{{labels},class="5xx"}}': 1,
        }
        bounds = ("0.005", "0.01", "10.0", "+Inf")
        assert [worker[f'swarm_route_request_duration_seconds_bucket{{{labels},le="{le}"}}'] for le in bounds] == [
            4,
            7,
            7,
            9,
        ]
        expiries = [name for node in ("m1", "w1") for name in await scrape(world, node) if "route_certificate" in name]
        assert expiries == [f'swarm_route_certificate_expiry_timestamp_seconds{{host="{HOST}"}}']
        proxy.start_error = "port 80 is in use"
        proxy.crash()
        await trio.sleep(1)
        assert (await scrape(world, "w1"))["swarm_proxy_up"] == 0

    assert run_world("route metrics", story).violations == []


def test_routes_beyond_the_limit_are_summed() -> None:
    hosts = [f"site{number:05}.com" for number in range(REPORTED_ROUTES_MAX + 3)]
    state = ProxyState(sites={host: Site(host, (RouteTarget(service="web"),)) for host in hosts})
    # The unused routes count toward the limit, so a route's series does not depend on the traffic of the others.
    counters = tuple(RouteCounters(host, requests=2) for host in hosts[-4:])
    assert render(ProxyStatus(True, True, counters, state)) == [
        f'swarm_route_requests_total{{host="{hosts[-4]}",path="/",service="web"}} 2',
        'swarm_route_requests_total{host="(others)",path="/",service="(others)"} 6',
    ]


def test_adopted_proxy_is_reported_without_service_names_and_labels_are_escaped() -> None:
    status = ProxyStatus(True, True, (RouteCounters(HOST, '/"} 1\nup\\', 1),))
    assert render(status) == [rf'swarm_route_requests_total{{host="{HOST}",path="/\"}} 1\nup\\",service=""}} 1']
