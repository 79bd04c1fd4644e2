"""What whoever starts a node hears of it."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio

from swarm.actors.node.lifecycle import LATE_S, StartCallbacks, _report_start


async def test_whoever_waits_for_a_node_is_told_once_that_it_may_take_long(autojump_clock: Any) -> None:
    """`swarm up --detach` waited for good where the other managers were down too."""
    heard: list[str] = []

    async def read_status() -> Any:
        return SimpleNamespace(state="ready" if trio.current_time() > began + 3 * LATE_S else "no leader")

    began = trio.current_time()
    told = StartCallbacks(
        waiting=lambda text: heard.append(f"waiting: {text}"),
        ready=lambda status, founded: heard.append("ready"),
        late=lambda state: heard.append(f"late: {state}"),
    )
    await _report_start(cast("Any", SimpleNamespace(read_status=read_status, news=trio.Event())), told, founded=False)
    assert heard == ["waiting: no leader", "late: no leader", "ready"]


async def test_that_a_node_is_ready_is_told_at_once(autojump_clock: Any) -> None:
    """Even when the news came while it was looked at: that look may have been too early."""
    front = SimpleNamespace(news=trio.Event(), state="no leader")

    async def read_status() -> Any:
        seen = SimpleNamespace(state=front.state)
        await trio.sleep(0.01)
        if front.state != "ready":
            front.state = "ready"
            front.news.set()
            front.news = trio.Event()
        return seen

    front.read_status = read_status
    ready_at: list[float] = []
    told = StartCallbacks(waiting=lambda text: None, ready=lambda status, founded: ready_at.append(trio.current_time()))
    began = trio.current_time()
    await _report_start(cast("Any", front), told, founded=False)
    assert ready_at[0] - began < 0.1
