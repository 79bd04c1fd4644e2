"""Tests that a change waits for the clients that poll the Docker API."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.pollers import POLLERS_MAX, PollingClientTracker
from swarm.plan.networks.polls import POLL_APPLY_S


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
        assert await measure_wait(pollers) == pytest.approx(4.0 + POLL_APPLY_S), "caddy reads at 20"
        assert await measure_wait(pollers, 17.0) == 0.0, "what came before has been read"


async def test_change_waits_until_the_proxy_has_listed_the_tasks_of_every_service(autojump_clock: Any) -> None:
    pollers = PollingClientTracker()

    async def poll_many_services() -> None:
        for _ in range(5):
            pollers.record_poll("Traefik 3.7", trio.current_time())
            for _ in range(8):
                await trio.sleep(0.5)
                pollers.extend_poll("Traefik 3.7")
            await trio.sleep(6.0)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(poll_many_services)
        await trio.sleep(29.0)
        assert await measure_wait(pollers) == pytest.approx(5.0 + POLL_APPLY_S), "the poll lasts from 30 to 34"


async def test_stopped_proxy_delays_change_only_briefly(autojump_clock: Any) -> None:
    pollers = PollingClientTracker()
    await simulate_poller(pollers, "Traefik 3.1", 3.0, 4)
    assert await measure_wait(pollers) == pytest.approx(1.5 + POLL_APPLY_S)
    assert await measure_wait(pollers) == 0.0


async def test_number_of_tracked_programs_is_bounded(autojump_clock: Any) -> None:
    pollers = PollingClientTracker()
    for number in range(3 * POLLERS_MAX):
        pollers.record_poll(f"program {number}", 0.0)
    assert len(pollers._reads) == POLLERS_MAX
