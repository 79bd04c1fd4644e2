"""Tests that the live view costs the leader nothing while no client is watching."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.control.streams import overview
from swarm.testing.world import World
from swarm.wire.messages.overview import WatchCluster
from tests.sim.scenario_helpers import (
    assert_no_violations,
    boot_with_web_service,
    get_leader_name,
    make_web_spec,
    update_web_service,
)


def test_view_is_computed_only_while_it_has_readers(monkeypatch: pytest.MonkeyPatch) -> None:
    made, changes = [], overview.build_change_items

    def counted(*arguments: Any, **options: Any) -> Any:
        made.append(trio.current_time())
        return changes(*arguments, **options)

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        assert not made
        follower = next(name for name in ("m1", "m2", "m3") if name != get_leader_name(world))
        async with world.stream(follower, WatchCluster()) as inlet:
            await inlet.receive()
        await trio.sleep(1)
        assert made
        made.clear()
        await update_web_service(world, make_web_spec(4, "new"))
        await world.converge(60, stays_s=1)
        assert not made

    monkeypatch.setattr(overview, "build_change_items", counted)
    assert_no_violations("watching", story)
