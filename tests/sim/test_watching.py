"""The live view costs the leader nothing while nobody looks."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.control.streams import overview
from swarm.testing.world import World
from swarm.wire.messages.overview import WatchCluster
from tests.sim.scenario_helpers import begun, change, holds, leader_of, spec_of


def test_no_view_is_made_before_the_first_reader_or_after_the_last(monkeypatch: pytest.MonkeyPatch) -> None:
    made, changes = [], overview.changes

    def counted(*arguments: Any, **options: Any) -> Any:
        made.append(trio.current_time())
        return changes(*arguments, **options)

    async def story(world: World) -> None:
        await begun(world, 3, 1, 2)
        assert not made
        follower = next(name for name in ("m1", "m2", "m3") if name != leader_of(world))
        async with world.stream(follower, WatchCluster()) as inlet:
            await inlet.receive()
        await trio.sleep(1)
        assert made
        made.clear()
        await change(world, spec_of(4, "new"))
        await world.converge(60, stays_s=1)
        assert not made

    monkeypatch.setattr(overview, "changes", counted)
    holds("watching", story)
