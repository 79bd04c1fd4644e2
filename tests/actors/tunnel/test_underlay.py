"""Tests how networks and the routing mesh wait for the tunnels."""

from __future__ import annotations

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarm.actors.tunnel.messages import TunnelRequirements, Underlay
from swarm.model.ids import NodeNumber


@pytest.mark.parametrize("second", ["networks", "mesh"])
async def test_wait_ends_with_the_setup_although_the_requirements_changed_meanwhile(second, autojump_clock) -> None:
    underlay = Underlay()
    underlay.why_not = ""
    underlay.set_requirements("mesh", TunnelRequirements(NodeNumber(1), ports=frozenset({4790})))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(underlay.wait_until_settled)
        await wait_all_tasks_blocked()
        underlay.set_requirements(second, TunnelRequirements(NodeNumber(1), ports=frozenset({4789})))
        underlay.set_reachable_peers({}, frozenset(), is_settled=False)
        await trio.sleep(1)
        assert nursery.child_tasks
        underlay.set_reachable_peers({}, frozenset(), is_settled=True)
    assert trio.current_time() == 1
