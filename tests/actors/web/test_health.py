"""Tests a node's liveness and readiness endpoints."""

from __future__ import annotations

import trio

from swarm.testing.world import World, run_world
from swarm.wire.messages.node import GetNodeStatus
from tests.actors.web.clients import get


def test_node_is_ready_only_while_it_has_a_leader() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        for node in ("m1", "w1"):
            ready = await get(world, node, "/ready")
            assert (ready.status, ready.body) == (200, b"ready\n")
        while any(member.learner for member in (await world.ask("m1", GetNodeStatus(), to="node")).members):
            await trio.sleep(1)
        for node in ("m2", "m3"):
            await world.crash(node)
        for node in ("m1", "w1"):
            with trio.fail_after(120):
                while (await get(world, node, "/ready")).status != 503:
                    await trio.sleep(1)
        assert b"leader" in (await get(world, "m1", "/ready")).body
        assert (await get(world, "m1", "/health")).body == b"ok\n"

    run_world("ready", story)
