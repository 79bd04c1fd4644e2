"""The progress that is reported to the caller that starts a node."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import trio

from swarm.actors.node.lifecycle import SLOW_START_WARNING_AFTER_S, StartCallbacks, _report_startup_progress


async def test_slow_startup_is_reported_once(autojump_clock: Any) -> None:
    """Regression test: `swarm up --detach` waited forever when the other managers were down too."""
    heard: list[str] = []

    async def read_status() -> Any:
        return SimpleNamespace(
            state="ready" if trio.current_time() > began + 3 * SLOW_START_WARNING_AFTER_S else "no leader",
            awaits_leader=False,
        )

    began = trio.current_time()
    told = StartCallbacks(
        waiting=lambda text: heard.append(f"waiting: {text}"),
        ready=lambda status, founded: heard.append("ready"),
        late=lambda state: heard.append(f"late: {state}"),
    )
    await _report_startup_progress(
        cast("Any", SimpleNamespace(read_status=read_status, news=trio.Event())), told, is_new_cluster=False
    )
    assert heard == ["waiting: no leader", "late: no leader", "ready"]


async def test_readiness_is_reported_immediately(autojump_clock: Any) -> None:
    """This holds even if the node becomes ready during a status read, which may then return the stale state."""
    front = SimpleNamespace(news=trio.Event(), state="no leader")

    async def read_status() -> Any:
        seen = SimpleNamespace(state=front.state, awaits_leader=False)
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
    await _report_startup_progress(cast("Any", front), told, is_new_cluster=False)
    assert ready_at[0] - began < 0.1
