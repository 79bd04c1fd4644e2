"""Tests that a change waits for the clients that poll the Docker API."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.pollers import POLLERS_MAX, PollingClientTracker


async def simulate_poller(pollers: PollingClientTracker, program: str, period_s: float, times: int) -> None:
    for _ in range(times):
        pollers.record_poll(program, trio.current_time())
        await trio.sleep(period_s)


async def measure_wait(pollers: PollingClientTracker, since_s: float | None = None) -> float:
    began = trio.current_time()
    await pollers.wait_for_next_polls(began if since_s is None else since_s)
    return trio.current_time() - began


async def test_change_waits_for_next_poll_of_every_proxy(autojump_clock: Any) -> None:
    pollers = PollingClientTracker()
    assert await measure_wait(pollers) == 0.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(simulate_poller, pollers, "Traefik 3.1", 3.0, 10)
        nursery.start_soon(simulate_poller, pollers, "caddy", 5.0, 10)
        await trio.sleep(16.0)
        assert await measure_wait(pollers) == pytest.approx(4.0), "caddy reads at 20"
        assert await measure_wait(pollers, 17.0) == 0.0, "what came before has been read"


async def test_stopped_proxy_delays_change_only_briefly(autojump_clock: Any) -> None:
    pollers = PollingClientTracker()
    await simulate_poller(pollers, "Traefik 3.1", 3.0, 4)
    assert await measure_wait(pollers) == pytest.approx(1.5)
    assert await measure_wait(pollers) == 0.0


async def test_number_of_tracked_programs_is_bounded(autojump_clock: Any) -> None:
    pollers = PollingClientTracker()
    for number in range(3 * POLLERS_MAX):
        pollers.record_poll(f"program {number}", 0.0)
    assert len(pollers._reads) == POLLERS_MAX
