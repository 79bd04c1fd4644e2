"""Tests how the leader collects the counters and access logs of the proxies in a simulated cluster."""

from __future__ import annotations

import pytest
import trio

from swarm.model.specs import ProcessSpec, Route, ServiceSpec, TaskSpec
from swarm.plan.ingress.access_log import LINES_MAX
from swarm.plan.ingress.proxy_state import RouteCounters
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.traffic import GetAccessLog, GetTraffic

HOST = "shop.example.com"
SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), routes=(Route(HOST, 8000, has_tls=False),))


def make_line(second: int, host: str = HOST) -> str:
    return f"2026-01-02T03:04:{second:02}Z 192.0.2.1 {host} GET / 200 5 1 -- 0"


async def start_routed_cluster(world: World, managers: int, workers: int) -> None:
    await world.boot(managers=managers, workers=workers)
    await world.ask("m1", CreateService(SPEC))
    await trio.sleep(10)


def test_rates_cover_all_nodes_and_are_sampled_only_on_request() -> None:
    async def story(world: World) -> None:
        await start_routed_cluster(world, managers=3, workers=4)
        reads = 0

        async def read_counters() -> tuple[RouteCounters, ...]:
            nonlocal reads
            reads += 1
            return (RouteCounters(HOST, requests=round(trio.current_time() * 1000)),)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(world.nodes["m1"].machine.proxy), "read_counters", lambda _: read_counters())
            await trio.sleep(60)
            assert reads == 0
            report = await world.ask("m2", GetTraffic(), to="traffic")
            assert [(each.host, each.requests_per_s) for each in report.routes] == [
                (HOST, pytest.approx(7000, rel=0.05))
            ]
            assert await world.ask("m3", GetTraffic(), to="traffic") == report and reads == 14, (
                "watchers share the samples"
            )
            await world.stop("w1")
            await trio.sleep(60)
            assert reads == 14
            report = await world.ask("m1", GetTraffic(), to="traffic")
            assert report.silent_nodes == ("w1",) and report.routes[0].requests_per_s == pytest.approx(6000, rel=0.05)

    assert run_world("traffic", story).violations == []


def test_access_logs_are_merged_and_continue_after_their_offsets() -> None:
    async def story(world: World) -> None:
        await start_routed_cluster(world, managers=1, workers=1)
        manager, worker = (world.nodes[name].machine.proxy for name in ("m1", "w1"))
        manager.log = f"{make_line(1)}\n{make_line(3)}\n{make_line(4, 'other.com')}\n".encode()
        worker.log = f"{make_line(2)}\n".encode()
        page = await world.ask("m1", GetAccessLog(2, HOST), to="traffic")
        assert [(line.node, line.text) for line in page.lines] == [("w1", make_line(2)), ("m1", make_line(3))]
        assert page.is_incomplete and not page.has_all_requests

        worker.log += f"{make_line(5)}\n".encode()
        await world.stop("w1")
        page = await world.ask("m1", GetAccessLog(10, HOST, page.offsets), to="traffic")
        assert (page.lines, page.silent_nodes) == ((), ("w1",))
        world.start("w1")
        await trio.sleep(30)
        page = await world.ask("m1", GetAccessLog(10, HOST, page.offsets), to="traffic")
        assert [line.text for line in page.lines] == [make_line(5)] and not page.is_incomplete

        with pytest.raises(SwarmError, match="between 0 and"):
            await world.ask("m1", GetAccessLog(LINES_MAX + 1), to="traffic")

    assert run_world("access log", story).violations == []
