"""When members take snapshots and compact their logs, and how a member that is far behind receives a snapshot."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft.member import RaftMember
from swarm.actors.raft.messages import SetCompactionSettings
from swarm.actors.raft.start import MemberStartOptions
from swarm.ports.storage.raft_log.store import LogDamaged
from swarm.raft.messages import Index, RaftSnapshot
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.memory_log import MemoryLogStore
from tests.actors.raft.world import Dialler, ListStore, SeededEntropy, open_cluster


async def test_a_member_far_behind_catches_up_by_snapshot(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        behind = next(node for node in board.nodes.values() if node is not leader)
        await behind.crash()
        for node in board.nodes.values():
            if node.up:
                await node.raft.tell(SetCompactionSettings(snapshot_interval=50, kept_entries=5))
        for number in range(400):
            await leader.propose(b"%d" % number)
        await trio.sleep(1)
        view = await leader.status()
        assert view.first_index > 200
        await behind.start()
        await board.agree()
        assert behind.data == [b"%d" % number for number in range(400)]
        assert behind.disk.snapshot is not None
        await behind.crash()
        await behind.start()
        await board.agree()


async def test_without_an_interval_no_snapshot_is_taken(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.raft.tell(SetCompactionSettings(snapshot_interval=0, kept_entries=5))
        for number in range(20):
            await node.propose(b"%d" % number)
        await trio.sleep(1)
        assert node.disk.snapshot is None


async def test_leader_replaces_a_corrupt_snapshot_for_a_lagging_member(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        behind = next(node for node in board.nodes.values() if node is not leader)
        await behind.crash()
        await leader.raft.tell(SetCompactionSettings(snapshot_interval=50, kept_entries=5))
        for number in range(420):
            await leader.propose(b"%d" % number)
        await trio.sleep(1)
        disk, looks = leader.disk, 0
        spoilt, load = disk.snapshot, disk.load_snapshot

        async def load_what_is_whole() -> RaftSnapshot | None:
            nonlocal looks
            looks += 1
            if disk.snapshot is spoilt:
                raise LogDamaged("chunk 1 of 7 fails its check")
            return await load()

        disk.load_snapshot = load_what_is_whole  # type: ignore[method-assign]
        await behind.start()
        await board.agree()
        assert disk.snapshot is not spoilt
        assert looks < 10, "it is not read over and over"


async def test_no_snapshot_is_taken_while_one_is_sent(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(3) as board:
        leader = await board.leader()
        behind = next(node for node in board.nodes.values() if node is not leader)
        await behind.crash()
        await leader.raft.tell(SetCompactionSettings(snapshot_interval=50, kept_entries=5))
        for number in range(600):
            await leader.propose(b"%d" % number)
        await trio.sleep(1)
        await behind.start()
        while not leader.member.raft.snapshots_in_transfer:
            await trio.sleep(0.001)
        sent, more = leader.disk.snapshot, 0
        while leader.member.raft.snapshots_in_transfer:
            assert leader.disk.snapshot is sent
            await leader.propose(b"more")
            more += 1
        assert more > 100
        await board.agree()
        await leader.propose(b"last")
        await trio.sleep(1)
        assert leader.disk.snapshot is not sent


async def test_restarted_store_is_repopulated(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.raft.tell(SetCompactionSettings(snapshot_interval=30, kept_entries=5))
        for number in range(100):
            await node.propose(b"%d" % number)
        await trio.sleep(1)
        again: list[bytes] = []
        assert node.scope is not None
        await node.scope.start("second", lambda: ListStore(node.raft, again))
        await node.propose(b"last")
        await trio.sleep(0.1)
        assert again == [b"%d" % number for number in range(100)] + [b"last"]


async def test_corrupt_snapshot_fails_member_startup(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: the corruption was detected only while populating the store, so the member crashed instead of
    reporting it.
    """
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.raft.tell(SetCompactionSettings(snapshot_interval=5, kept_entries=0))
        for number in range(9):
            await node.propose(b"%d" % number)
        await trio.sleep(1)
        await node.crash()
        assert node.disk.snapshot is not None

        async def damaged() -> RaftSnapshot | None:
            raise LogDamaged("chunk 1 of 7 fails its check")

        node.disk.load_snapshot = damaged  # type: ignore[method-assign]
        with pytest.raises(LogDamaged, match="chunk 1"):
            async with open_scope("again") as scope:
                await scope.start(
                    "raft",
                    lambda: RaftMember(MemberStartOptions(node.me), node.disk, Dialler(board, node), SeededEntropy(1)),
                )


async def test_member_stopped_during_compaction_does_not_use_the_closed_disk(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: a manager that was restarted cleanly during a compaction exited with a traceback."""
    said: list[str] = []

    async def compact(self: MemoryLogStore, through: Index) -> None:
        said.append("compacting")
        await trio.sleep(1.0)
        said.append("compacted")

    async def aclose(self: MemoryLogStore) -> None:
        said.append("closing")
        await trio.sleep(2.0)
        said.append("closed")

    monkeypatch.setattr(MemoryLogStore, "compact", compact)
    monkeypatch.setattr(MemoryLogStore, "aclose", aclose)
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.raft.tell(SetCompactionSettings(snapshot_interval=20, kept_entries=0))
        for number in range(30):
            await node.propose(b"%d" % number)
        while not said:
            await trio.sleep(0.01)
        await node.stop()
        assert said == ["compacting", "closing", "closed"]


async def test_large_snapshot_is_not_rewritten_for_few_changes(autojump_clock: trio.testing.MockClock) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        await node.raft.tell(SetCompactionSettings(snapshot_interval=20, kept_entries=0))
        for _ in range(18):
            await node.propose(b"x" * 100_000)
        await trio.sleep(1)
        first = node.disk.snapshot
        assert first is not None
        for number in range(60):
            await node.propose(b"%d" % number)
        await trio.sleep(1)
        assert node.disk.snapshot is first
        for expected in (True, False):
            for _ in range(10):
                await node.propose(b"x" * 100_000)
            await trio.sleep(1)
            assert (node.disk.snapshot is first) is expected
