"""Raft members that leave, change their address, or reconnect."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft.messages import ChangeMembership, Leadership, MembershipAction, WatchLeadership
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.actors.raft.world import Dialler, FakeLink, open_cluster


async def test_removed_member_is_notified_and_stops_participating(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        gone = next(node for node in board.nodes.values() if node is not leader)
        seen: list[Leadership] = []

        async def watch() -> None:
            async with gone.raft.stream(WatchLeadership()) as inlet:
                async for item in inlet:
                    seen.append(item)

        board.nursery.start_soon(watch)
        await leader.raft.ask(ChangeMembership(MembershipAction.REMOVE, gone.me), timeout_s=5)
        await trio.sleep(0.5)
        assert seen[-1].removed
        await trio.sleep(20)
        assert (await leader.status()).role == "leader"
        assert len((await leader.status()).members) == 2


async def test_a_member_removed_while_away_learns_it_when_it_returns(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        gone = next(node for node in board.nodes.values() if node is not leader)
        await gone.crash()
        await leader.raft.ask(ChangeMembership(MembershipAction.REMOVE, gone.me), timeout_s=5)
        await gone.start()
        with trio.fail_after(10):
            async with gone.raft.stream(WatchLeadership()) as inlet:
                async for item in inlet:
                    if item.removed:
                        return


async def test_member_notified_of_its_removal_is_no_longer_dialed(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: every other member dialed it once per second forever, and did so for up to 64 removed members."""
    dialled = []
    dial = Dialler.get_or_dial

    async def noted(dialler: Dialler, address: str, *, timeout_s: float) -> FakeLink:
        dialled.append(address)
        return await dial(dialler, address, timeout_s=timeout_s)

    async with open_cluster(3) as board:
        leader = await board.leader()
        gone = next(node for node in board.nodes.values() if node is not leader)
        await gone.crash()
        await leader.raft.ask(ChangeMembership(MembershipAction.REMOVE, gone.me), timeout_s=5)
        await trio.sleep(10)
        await gone.start()
        await trio.sleep(10)
        assert gone.member.raft.is_removed
        await gone.stop()
        await trio.sleep(2)
        monkeypatch.setattr(Dialler, "get_or_dial", noted)
        await trio.sleep(60)
        assert dialled == []


async def test_link_that_is_already_closed_on_arrival_is_redialed(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Found by seed 957: the member crashed and took its node down with it."""
    gone = ["no sign of life for 30 s"] * 3

    def connection(link: FakeLink, lane: object) -> None:
        if gone:
            raise SwarmError(ErrorCode.UNAVAILABLE, gone.pop())

    monkeypatch.setattr(FakeLink, "connection", connection)
    async with open_cluster(3) as board:
        leader = await board.leader()
        await leader.propose(b"one")
        await board.agree()
        assert not gone


async def test_member_is_reached_at_its_updated_address(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        mover = next(node for node in board.nodes.values() if node is not leader)
        await mover.crash()
        mover.address = "elsewhere:4242"
        await mover.start()
        await leader.raft.ask(ChangeMembership(MembershipAction.UPDATE, mover.me), timeout_s=5)
        await board.agree()
        view = await leader.status()
        assert [m.address for m in view.members if m.raft_id == mover.number] == ["elsewhere:4242"]
        await trio.sleep(3)
        assert all(member.reachable for member in (await leader.status()).members)
