"""The Raft member as an actor: group commit, reads, restarts, full disks; under virtual time."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft import peers as raft_peers
from swarm.actors.raft.member import RaftMember
from swarm.actors.raft.messages import Propose, ReadIndex
from swarm.actors.raft.start import MemberStartOptions
from swarm.ports.storage.raft_log.store import LogDamaged
from swarm.raft.codec import encode
from swarm.raft.messages import RaftMessage
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import open_scope
from tests.actors.raft.world import Dialler, SeededEntropy, grow, open_cluster, propose_until_done


async def test_a_single_member_leads_at_once_and_commits(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        assert trio.current_time() < 0.1, "nobody else to wait for"
        node = board.nodes[1]
        assert await node.propose(b"one") > 0
        assert node.data == [b"one"]


async def test_three_members_replicate(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        for number in range(50):
            await leader.propose(b"%d" % number)
        await board.agree()
        assert board.nodes[3].data == [b"%d" % number for number in range(50)]


async def test_append_replaces_the_next_heartbeat(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[tuple[float, str]] = []

    def noting(message: RaftMessage) -> bytes:
        sent.append((trio.current_time(), type(message).__name__))
        return encode(message)

    async with open_cluster(3) as board:
        leader = await board.leader()
        await trio.sleep(2)
        monkeypatch.setattr(raft_peers, "encode", noting)
        for number in range(10):
            await trio.sleep(0.24)
            await leader.propose(b"%d" % number)
        assert [name for _, name in sent].count("Append") == 20, "each once"
        wrote_at = trio.current_time()
        await trio.sleep(0.4)
        beats = [at for at, name in sent if name == "Heartbeat"]
        assert len([at for at in beats if at < wrote_at]) <= 2, "one to each follower that was due already"
        assert [at - wrote_at for at in beats[-2:]] == [pytest.approx(0.3, abs=0.06)] * 2


async def test_a_proposal_of_another_term_is_refused(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        term = (await node.status()).term
        await node.raft.ask(Propose(b"x", term), timeout_s=1)
        with pytest.raises(SwarmError) as caught:
            await node.raft.ask(Propose(b"x", term - 1), timeout_s=1)
        assert caught.value.code is ErrorCode.NOT_LEADER and "term" in caught.value.text
        with pytest.raises(SwarmError) as caught:
            await node.propose(b"x" * 5_000_000)
        assert caught.value.code is ErrorCode.INVALID


async def test_many_proposals_share_a_write(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        before = leader.disk.writes
        async with trio.open_nursery() as nursery:
            for number in range(500):
                nursery.start_soon(leader.propose, b"%d" % number)
        assert leader.disk.writes - before <= 4


async def test_reads_are_answered_on_every_member(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        index = await leader.propose(b"x")
        for node in board.nodes.values():
            assert await node.raft.ask(ReadIndex(), timeout_s=1) >= index


async def test_a_read_survives_a_change_of_leader(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        index = await leader.propose(b"x")
        follower = next(node for node in board.nodes.values() if node is not leader)
        await leader.crash()
        assert await follower.raft.ask(ReadIndex(), timeout_s=5) >= index


async def test_restarted_member_recovers_from_its_disk(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        for round_ in range(3):
            for node in board.nodes.values():
                await propose_until_done(board, b"%d.%d" % (round_, node.number))
                await node.crash()
                await propose_until_done(board, b"%d.%d without" % (round_, node.number))
                await node.start()
        await board.agree()
        assert len(board.nodes[1].data) >= 18


async def test_all_members_restart_at_once(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        for number in range(10):
            await propose_until_done(board, b"%d" % number)
        for node in board.nodes.values():
            await node.crash()
        for node in board.nodes.values():
            await node.start()
        await board.leader()
        await board.agree()
        assert board.nodes[2].data == [b"%d" % number for number in range(10)]


async def test_a_full_disk_acknowledges_nothing_and_leadership_moves(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        await leader.propose(b"before")
        leader.disk.refuses = "no space left on device"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(propose_until_done, board, b"after")
        await trio.sleep(2)
        view = await leader.status()
        assert view.problem == "no space left on device" and view.role == "follower"
        leader.disk.refuses = ""
        await board.agree()
        assert (await leader.status()).problem == ""
        assert leader.data[0] == b"before" and b"after" in leader.data


async def test_proposal_on_a_full_disk_fails_as_unknown_soon_after_a_leader_change(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        await leader.propose(b"before")
        leader.disk.refuses = "no space left on device"
        asked_at = trio.current_time()
        with pytest.raises(SwarmError, match="may still take effect"):
            await leader.propose(b"lost to sight", timeout_s=20)
        assert trio.current_time() - asked_at < 3, "it need not wait for what it cannot learn"
        leader.disk.refuses = ""
        await board.agree()


async def test_leader_with_a_hanging_disk_loses_leadership(autojump_clock: trio.testing.MockClock) -> None:
    """A write that never returns raises no error, and the member keeps sending heartbeats."""
    async with open_cluster(3) as board:
        old = await board.leader()
        old.disk.latency_s = 60.0
        with pytest.raises(SwarmError):
            await old.propose(b"lost in thought", timeout_s=10.0)
        new = await board.leader()
        assert new is not old
        await new.propose(b"x")
        assert "has not completed" in (await old.status()).problem
        old.disk.latency_s = 0.0005
        await trio.sleep(60)
        await board.agree()
        assert (await old.status()).problem == ""


async def test_single_member_waits_for_its_full_disk_to_recover(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        node.disk.refuses = "no space left on device"
        with pytest.raises(SwarmError):
            await node.propose(b"x", timeout_s=3)
        node.disk.refuses = ""
        await node.propose(b"y", timeout_s=3)
        assert node.data == [b"x", b"y"]


async def test_force_new_cluster_keeps_all_data_and_lists_the_unreachable_members(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_cluster(3) as board:
        for number in range(10):
            await propose_until_done(board, b"%d" % number)
        await board.agree()
        for node in board.nodes.values():
            await node.crash()
        survivor = board.nodes[2]
        await survivor.start(MemberStartOptions(survivor.me, force_new_cluster=True))
        await board.leader()
        view = await survivor.status()
        assert sorted(view.given_up) == ["node1", "node3"] and len(view.members) == 1
        await survivor.propose(b"alone")
        assert survivor.data == [b"%d" % number for number in range(10)] + [b"alone"]
        await grow(board, 5)
        await trio.sleep(1)
        assert board.nodes[5].data == survivor.data


async def test_missing_log_fails_startup_instead_of_creating_a_new_cluster(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """SwarmKit silently bootstraps a new cluster in this case."""
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.crash()
        await node.disk.erase()
        with pytest.raises(SwarmError, match="this manager's Raft log is missing"):
            async with open_scope("again") as scope:
                await scope.start(
                    "raft",
                    lambda: RaftMember(MemberStartOptions(node.me), node.disk, Dialler(board, node), SeededEntropy(1)),
                )


async def test_corrupt_log_fails_startup_with_a_specific_error(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.crash()
        node.disk.damaged = "raft/log.db: record 7 fails its check"
        with pytest.raises(LogDamaged, match="record 7"):
            async with open_scope("again") as scope:
                await scope.start(
                    "raft",
                    lambda: RaftMember(MemberStartOptions(node.me), node.disk, Dialler(board, node), SeededEntropy(1)),
                )
