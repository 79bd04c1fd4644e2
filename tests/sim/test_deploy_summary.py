"""Tests the last line of a deploy or rollback with the real command line on a simulated cluster."""

from __future__ import annotations

import re

import pytest
import trio

from swarm.plan.ingress.proxy_state import RouteCounters
from swarm.testing.doubles.proxy import MemoryProxy
from tests.sim.test_failed_releases import Operator, operate

ROUTED = {"x-routes": [{"host": "shop.test", "port": 80, "tls": "off"}]}


def test_last_line_has_the_time_and_what_happened_to_the_stacks_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    reads: dict[MemoryProxy, int] = {}
    hanging: set[MemoryProxy] = set()

    async def read_counters(proxy: MemoryProxy) -> tuple[RouteCounters, ...]:
        """Add two held requests and a failed one between any two samples, also for the host of another stack."""
        await trio.sleep(1000 if proxy in hanging else 0)
        count = reads[proxy] = reads.get(proxy, 50) + 1
        return tuple(
            [RouteCounters(host, "", 9 * count, 0, count, held=2 * count) for host in ("shop.test", "other.test")]
        )

    def story(operator: Operator) -> None:
        assert re.search(r"\nrelease 1 of shop took \d+ s\n$", operator.deploy("0")), "a stack without routes"
        assert operator.deploy("1", **ROUTED).endswith(" s; no request was held or failed\n")
        monkeypatch.setattr(MemoryProxy, "read_counters", read_counters)
        counts = "6 requests were held, 3 failed"
        began_s = operator.shell.evaluate(trio.current_time)
        text = operator.deploy("2", **ROUTED)
        assert text.endswith(
            f"release 3 of shop took {operator.shell.evaluate(trio.current_time) - began_s:.0f} s; {counts}\n"
        )
        assert "took" not in operator.deploy("2", **ROUTED), "nothing has changed"
        assert re.search(
            rf"\nerror: .*\nthe command failed after \d+ s; {counts}\n$",
            operator.deploy("crash", code=1, **ROUTED),
            re.DOTALL,
        )
        hanging.add(operator.world.nodes["m3"].machine.proxy)
        assert operator.run("stack rollback shop").endswith(
            "4 requests were held, 2 failed (m3: no answer, so not counted)\n"
        )
        assert "took" not in operator.deploy("3", "--quiet", **ROUTED) + operator.deploy("4", "--detach", **ROUTED)

    operate(story, managers=3)
