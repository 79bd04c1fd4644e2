"""Tests what a starting manager tells the operator while it has no leader."""

from __future__ import annotations

import trio

from swarm.actors.node.lifecycle import NO_LEADER_GRACE_S
from swarm.actors.raft.messages import NO_QUORUM_TEXT
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import RemoveNode
from swarm.wire.messages.node import GetNodeStatus


def test_lost_quorum_is_mentioned_only_after_the_grace_period() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        await world.converge(within_s=60)
        for name in ("m1", "m2", "m3"):
            await world.crash(name)
        world.start("m1")
        await trio.sleep(NO_LEADER_GRACE_S / 2)
        assert world.nodes["m1"].waiting == "waiting for a leader"
        await trio.sleep(NO_LEADER_GRACE_S)
        assert NO_QUORUM_TEXT in world.nodes["m1"].waiting
        assert "--force-new-cluster" in world.nodes["m1"].waiting

    assert run_world("startup without a quorum", story).violations == []


def test_note_about_lost_managers_ends_when_they_are_removed() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        await trio.sleep(3)
        for name in ("m1", "m2", "m3"):
            await world.crash(name)
        world.start("m1", force_new_cluster=True)
        await trio.sleep(60)
        for name in ("m2", "m3"):
            assert (await world.ask("m1", GetNodeStatus(), to="node")).notes
            await world.ask("m1", RemoveNode(name, force=True))
        assert (await world.ask("m1", GetNodeStatus(), to="node")).notes == ()

    assert run_world("lost managers", story).violations == []
